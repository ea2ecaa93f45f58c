//! Old copies among the parts of real nodes in memory, over real sockets, round by round.

use actix::Addr;

use super::*;
use crate::actors::replication::reaper::{AnswerSteady, Reaper};
use crate::actors::ring::ring_keeper::{BeginRecovery, CopyChanged, Flip};
use crate::actors::store::store_keeper::GetRoots;
use crate::actors::view::replica::{ReplicaContext, ReplicaWrite};
use crate::dynamo::fixture::all;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::OwnerSet;
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, ring_of, socket};
use crate::wire::state::encode_state;
use crate::wire::transfer::FlipReply;

type At<'a> = [(&'a str, &'a str); 3];

/// The first ring, in which `a` owns everything with `b`, one in which it goes to `b` and `c`, one
/// in which it is there, and one in which it comes back to `a`.
fn rings(at: &At<'_>) -> [Ring; 4] {
    let rows: [(&[&str], Option<&[&str]>); 4] = [
        (&["a", "b"], None),
        (&["a", "b"], Some(&["b", "c"])),
        (&["b", "c"], None),
        (&["b", "c"], Some(&["a", "b"])),
    ];
    let mut epoch = 4;
    rows.map(|(owners, incoming)| {
        epoch += 1;
        Ring {
            epoch,
            ..ring_of(at, owners, incoming)
        }
    })
}

/// `a` has records of what `b` and `c` own now; these two are served if they are not silent.
async fn given_away(silent: &[&str]) -> ([FakeNode; 3], [Ring; 4]) {
    let (nodes, rings) = owned(silent).await;
    let a = &nodes[0];
    a.install(rings[1].clone()).await;
    for partition in Partition::all() {
        let epoch = rings[1].epoch;
        let flip = Flip {
            epoch,
            partition,
            pulled: true,
        };
        let flipped = a.ring_keeper.send(flip).await.unwrap();
        assert_eq!(flipped, Ok(FlipReply::Flipped));
    }
    for node in &nodes {
        node.install(rings[2].clone()).await;
    }
    (nodes, rings)
}

/// `a` has records of what it owns with `b`.
async fn owned(silent: &[&str]) -> ([FakeNode; 3], [Ring; 4]) {
    let names = ["a", "b", "c"];
    let sockets = names.map(|_| socket());
    let at = [0, 1, 2].map(|i| {
        let address = sockets[i].1.as_str();
        let address = (!silent.contains(&names[i])).then_some(address);
        (names[i], address.unwrap_or("127.0.0.1:1"))
    });
    let (nodes, rings) = (names.map(FakeNode::new), rings(&at));
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(rings[0].clone()).await;
        node.serve(socket.try_clone().unwrap());
    }
    for n in 0..600 {
        nodes[0].write(&key(&format!("k{n}")), &state(&[1])).await;
    }
    (nodes, rings)
}

fn rounds(node: &FakeNode, time: Duration) -> QuarantineRounds {
    let past = QuarantineHistory::restore(&*node.engine).unwrap();
    QuarantineRounds::new(node.context(), time, past)
}

/// Until all digests are there.
async fn built(nodes: &[FakeNode]) {
    for node in nodes {
        while node.store.send(GetRoots).await.unwrap().contains(&None) {
            tokio::task::yield_now().await;
        }
    }
}

async fn try_write(node: &FakeNode, set: OwnerSet) -> Result<(), Fault> {
    let context = ReplicaContext {
        epoch: node.view.load().epoch(),
        set,
        deadline: Instant::now() + Duration::from_secs(5),
        trace: None,
        room: None,
        has_allowance: false,
        claimant: None,
    };
    let (key, state) = (key("new"), encode_state(&state(&[9])));
    let write = ReplicaWrite {
        key,
        state,
        context,
    };
    node.store.send(write).await.unwrap()
}

#[actix::test]
async fn old_copies_are_removed_once_all_members_and_owners_answer() {
    let (nodes, _) = given_away(&[]).await;
    let mut rounds = rounds(&nodes[0], Duration::ZERO);
    let status = rounds.run().await;
    assert_eq!((status.removed, status.waiting_for), (600, None));
    assert_eq!(nodes[0].state(&key("k0")), None);
    assert_eq!(nodes[0].view.load().retired().count(), 0);
    let status = nodes[0]
        .store
        .send(crate::actors::store::store_keeper::GetStoreStatus)
        .await;
    assert_eq!(status.unwrap().keys, 0);
    assert_eq!(rounds.run().await.removed, 600);
}

#[actix::test]
async fn a_member_that_does_not_answer_keeps_them() {
    let (nodes, _) = given_away(&["c"]).await;
    let status = rounds(&nodes[0], Duration::ZERO).run().await;
    assert_eq!(status.removed, 0);
    let why = "c to acknowledge epoch 7";
    assert_eq!(status.waiting_for.as_deref(), Some(why));
    assert!(status.partitions > 200, "{status:?}");
    assert_eq!(nodes[0].state(&key("k0")), Some(state(&[1])));
}

#[actix::test]
async fn an_owner_that_has_lost_records_keeps_them() {
    let (nodes, _) = given_away(&[]).await;
    let begun = nodes[1].ring_keeper.send(BeginRecovery);
    assert_eq!(begun.await.unwrap(), Ok(()));
    let status = rounds(&nodes[0], Duration::ZERO).run().await;
    assert_eq!(status.removed, 0);
    assert_eq!(
        status.waiting_for.as_deref(),
        Some("b to recover"),
        "it is to discard its own"
    );
}

#[actix::test]
async fn what_has_been_waited_for_survives_a_restart() {
    let (nodes, _) = given_away(&[]).await;
    let time = Duration::from_secs(50);
    let mut first = rounds(&nodes[0], time);
    first.run().await;
    first.last_round -= Duration::from_secs(30);
    let status = first.run().await;
    assert_eq!((status.seconds_left, status.removed), (19, 0));
    let mut second = rounds(&nodes[0], time);
    second.last_round -= Duration::from_secs(21);
    assert_eq!(second.run().await.removed, 600);
}

/// Copies that may have writes which their owners lack.
fn unsent(node: &FakeNode) -> usize {
    let view = node.view.load();
    view.retired().filter(|(_, unsent)| *unsent).count()
}

/// What the owners have deleted and forgotten since must not come back with it.
#[actix::test]
async fn p7_an_old_copy_is_discarded_before_its_partition_is_owned_again() {
    let (nodes, [.., back]) = given_away(&[]).await;
    let [a, ..] = &nodes;
    assert_eq!(try_write(a, OwnerSet::Incoming).await, Err(Fault::NotOwner));
    a.install(back.clone()).await;
    assert_eq!(a.view.load().retired().count(), 0);
    assert_eq!(try_write(a, OwnerSet::Incoming).await, Ok(()));
    assert_eq!(a.state(&key("new")), None, "it is held back as a hint");
    let partition = key("k0").hash().partition();
    let changed = |partition, event| CopyChanged {
        epoch: back.epoch,
        partition,
        event,
    };
    let noted = changed(partition, ReplicaEvent::Pulled);
    assert!(a.ring_keeper.send(noted).await.unwrap().is_err());
    // A crash forgets nothing of it.
    let again = FakeNode::start("a", a.engine.clone());
    let outdated = all(&again.view.load(), View::has_old_copy);
    assert!(outdated.contains(&partition));
    assert_eq!(outdated, all(&a.view.load(), View::has_old_copy));
    for p in outdated {
        while !a.store.send(Clear(p)).await.unwrap().unwrap().is_empty {}
        assert_eq!(
            a.ring_keeper
                .send(changed(p, ReplicaEvent::Settled))
                .await
                .unwrap(),
            Ok(())
        );
    }
    assert_eq!(a.state(&key("k0")), None);
    assert_eq!(try_write(a, OwnerSet::Incoming).await, Ok(()));
    let p = key("new").hash().partition();
    let refused = a.store.send(Clear(p)).await.unwrap();
    assert_eq!(
        refused,
        Err(Fault::NotReady),
        "what is owned is not cleared"
    );
    let again = FakeNode::start("a", a.engine.clone());
    assert!(all(&again.view.load(), View::has_old_copy).is_empty());
    assert!(again.state(&key("new")).is_some());
}

#[actix::test]
async fn a_node_that_starts_finds_its_old_copies() {
    let (nodes, _) = given_away(&[]).await;
    let again = FakeNode::start("a", nodes[0].engine.clone());
    let view = again.view.load();
    let found: Vec<_> = view.retired().collect();
    assert!(found.contains(&(key("k0").hash().partition(), false)));
    assert!(found.len() > 200 && found.len() <= 256);
}

/// It was cut off while its partitions went to others, and may have taken writes that only it has.
#[actix::test]
async fn p1_what_nobody_has_pulled_is_given_to_the_owners_once() {
    let (nodes, [.., gone, _]) = owned(&[]).await;
    let [a, b, c] = &nodes;
    for node in [b, c] {
        node.install(gone.clone()).await;
    }
    b.write(&key("k1"), &state(&[2])).await;
    a.install(gone.clone()).await;
    assert_eq!(unsent(a), 256);
    let status = rounds(a, Duration::ZERO).run().await;
    let waits = status.waiting_for.unwrap();
    assert!(
        waits.ends_with("to receive it") && status.removed == 0,
        "{waits}"
    );
    let partition = key("k0").hash().partition();
    let cleared = a.store.send(Clear(partition)).await.unwrap();
    assert_eq!(cleared, Err(Fault::NotReady));
    let reaper = a.reaper(Duration::ZERO).start();
    let steady = SteadyCall {
        epoch: gone.epoch,
        partitions: vec![partition.number()],
    };
    let said = |reaper: &Addr<Reaper>| reaper.send(AnswerSteady(steady.clone()));
    let held_up = said(&reaper).await.unwrap().unwrap().leftovers;
    assert_eq!(held_up, [partition.number()], "no delete is forgotten yet");
    // A crash forgets nothing of it.
    let again = FakeNode::start("a", a.engine.clone());
    assert!(
        again
            .view
            .load()
            .retired()
            .any(|it| it == (partition, true))
    );
    while unsent(a) > 0 {
        send_unsent(&a.context()).await;
    }
    for node in [b, c] {
        assert_eq!(node.state(&key("k0")), Some(state(&[1])));
    }
    assert_eq!(b.state(&key("k1")), Some(state(&[1, 2])));
    let said = said(&reaper).await.unwrap().unwrap();
    assert!(said.leftovers.is_empty());
    let again = FakeNode::start("a", a.engine.clone());
    assert_eq!(unsent(&again), 0);
    assert_eq!(rounds(a, Duration::ZERO).run().await.removed, 600);
}

#[actix::test]
async fn what_is_owed_is_given_when_all_owners_but_one_take_it() {
    for (silent, left) in [(&["c"][..], 0), (&["b", "c"], 256)] {
        let (nodes, [.., gone, _]) = owned(silent).await;
        for node in &nodes {
            node.install(gone.clone()).await;
        }
        built(&nodes).await;
        send_unsent(&nodes[0].context()).await;
        assert_eq!(unsent(&nodes[0]), left, "{silent:?}");
    }
}

/// What was deleted in it may have been forgotten by the owners.
#[actix::test]
async fn p7_nothing_is_owed_of_a_store_that_is_too_old() {
    for late in [false, true] {
        let (nodes, [.., gone, _]) = owned(&[]).await;
        let a = &nodes[0];
        if late {
            a.install(gone.clone()).await;
        }
        let begun = a.ring_keeper.send(BeginRecovery).await.unwrap();
        assert_eq!(begun, Ok(()));
        if !late {
            a.install(gone.clone()).await;
        }
        assert_eq!(unsent(a), 0, "{late}");
    }
}

#[actix::test]
async fn a_partition_that_comes_back_while_it_is_owed_is_kept() {
    let (nodes, [.., gone, back]) = owned(&[]).await;
    let a = &nodes[0];
    a.install(gone).await;
    a.install(back).await;
    let view = a.view.load();
    assert!(all(&view, View::has_old_copy).is_empty());
    assert_eq!(unsent(a), 0);
    assert_eq!(a.state(&key("k0")), Some(state(&[1])));
}

/// The others may have forgotten deletes since.
#[actix::test]
async fn p7_who_is_no_member_any_more_gives_nothing() {
    let (nodes, [.., mut gone, _]) = owned(&[]).await;
    gone.members.retain(|member| member.id.as_str() != "a");
    for node in &nodes {
        node.install(gone.clone()).await;
    }
    built(&nodes).await;
    send_unsent(&nodes[0].context()).await;
    assert_eq!(unsent(&nodes[0]), 256);
    assert_eq!(nodes[1].state(&key("k0")), None);
}
