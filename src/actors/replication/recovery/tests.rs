//! Lost stores among the parts of real nodes in memory, over real sockets.

use super::*;
use crate::actors::requests::replica_router::Quorums;
use crate::actors::ring::ring_keeper::{BeginRecovery, CopyChanged};
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::replica::{ReplicaContext, ReplicaRead, ReplicaWrite};
use crate::dynamo::fixture::{all, id};
use crate::dynamo::key::PARTITIONS;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::{ReplicaEvent, View};
use crate::dynamo::ring::{MemberNumber, OwnerSet};
use crate::testing::fake::{key, member, state};
use crate::testing::fake_node::{FakeNode, ring_of, socket};
use crate::wire::state::encode_state;

const ALL: usize = PARTITIONS as usize;

/// Two owners that serve, of which the second may be silent; `a` is made by the test.
async fn two(silent: bool) -> (FakeNode, FakeNode, Ring) {
    let sockets = [socket(), socket()];
    let c = if silent { "127.0.0.1:1" } else { &sockets[1].1 };
    let at = [("a", "127.0.0.1:1"), ("b", sockets[0].1.as_str()), ("c", c)];
    let ring = ring_of(&at, &["a", "b", "c"], None);
    let nodes = ["b", "c"].map(FakeNode::new);
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(ring.clone()).await;
        node.serve(socket.try_clone().unwrap());
    }
    let [b, c] = nodes;
    (b, c, ring)
}

/// A node that has lost its disk, from its claim to its return.
async fn wiped(ring: &Ring) -> FakeNode {
    let a = FakeNode::new("a");
    let mut before = ring.clone();
    before.epoch -= 1;
    before.members[0].data_id = 99;
    a.install(before).await;
    assert!(a.view.load().stranger, "another disk is the member");
    a.install(ring.clone()).await;
    a
}

fn reads(records: &LocalRecords, node: &FakeNode, name: &str) -> Result<bool, Fault> {
    let context = ReplicaContext {
        epoch: node.view.load().epoch(),
        set: OwnerSet::Current,
        deadline: Instant::now() + PAUSE,
        trace: None,
        room: None,
        has_allowance: false,
        claimant: None,
    };
    let key = key(name);
    let read = records.read(
        &node.view.load(),
        &ReplicaRead {
            key,
            wanted: crate::dynamo::record::Wanted::Whole,
            context,
        },
    );
    read.map(|state| state.is_some())
}

#[actix::test]
async fn p4_a_wiped_node_serves_no_reads_until_it_has_everything_again() {
    let (b, c, ring) = two(false).await;
    for n in 0..100 {
        // Every write is on two of the three, of which one was lost.
        let holder = if n % 2 == 0 { &b } else { &c };
        holder.write(&key(&format!("k{n}")), &state(&[n])).await;
    }
    let a = wiped(&ring).await;
    assert_eq!(a.view.load().recovering().count(), ALL);
    assert_eq!(reads(&a.records, &a, "k1"), Err(Fault::NotReady));
    a.write(&key("k1"), &state(&[7])).await;
    Recovery::new(a.context()).recover_all().await;
    assert!(a.view.load().recovering().next().is_none());
    for n in (0..100).filter(|n| *n != 1) {
        assert_eq!(a.state(&key(&format!("k{n}"))), Some(state(&[n])));
    }
    assert_eq!(
        a.state(&key("k1")),
        Some(state(&[1, 7])),
        "written meanwhile"
    );
    assert_eq!(reads(&a.records, &a, "k1"), Ok(true));
}

#[actix::test]
async fn p4_a_wiped_node_waits_for_as_many_others_as_a_write_may_be_on() {
    let (b, _c, ring) = two(true).await;
    b.write(&key("k"), &state(&[1])).await;
    let a = wiped(&ring).await;
    Recovery::new(a.context()).recover_all().await;
    assert_eq!(a.state(&key("k")), Some(state(&[1])), "pulled all the same");
    assert_eq!(a.view.load().recovering().count(), ALL);
    assert_eq!(reads(&a.records, &a, "k"), Err(Fault::NotReady));
}

/// Of five replicas with W = 3 one was forgotten, which may have been one of the three.
#[actix::test]
async fn p4_a_forgotten_owner_counts_among_those_that_a_write_may_be_on() {
    let (b, c, mut ring) = two(false).await;
    ring.members.push(member("d", "127.0.0.1:1"));
    (ring.epoch, ring.replicas) = (ring.epoch + 1, 5);
    for row in &mut ring.placements {
        row.owners.push(id("d"));
    }
    for node in [&b, &c] {
        node.install(ring.clone()).await;
    }
    let a = wiped(&ring).await;
    let context = NodeContext {
        quorums: Quorums { read: 3, write: 3 },
        ..a.context()
    };
    Recovery::new(context).recover_all().await;
    assert_eq!(a.view.load().recovering().count(), ALL, "d may know more");
}

#[actix::test]
async fn p1_a_recovery_that_was_cut_short_goes_on_after_a_restart() {
    let (_b, _c, ring) = two(false).await;
    let a = wiped(&ring).await;
    let first = Partition::new(0).unwrap();
    let recovered = CopyChanged {
        epoch: ring.epoch,
        partition: first,
        event: ReplicaEvent::Recovered,
    };
    a.ring_keeper.send(recovered).await.unwrap().unwrap();
    let again = FakeNode::start("a", a.engine.clone());
    assert_eq!(again.view.load().recovering().count(), ALL - 1);
    Recovery::new(again.context()).recover_all().await;
    assert!(again.view.load().recovering().next().is_none());
    let last = FakeNode::start("a", a.engine.clone());
    assert!(last.view.load().recovering().next().is_none());
}

#[actix::test]
async fn p7_what_only_an_older_store_still_holds_is_discarded() {
    let (b, c, ring) = two(false).await;
    let a = FakeNode::new("a");
    a.install(ring).await;
    a.write(&key("reaped"), &state(&[1])).await;
    a.write(&key("kept"), &state(&[2])).await;
    let hint = ReplicaWrite {
        key: key("reaped"),
        state: encode_state(&state(&[1])),
        context: ReplicaContext {
            epoch: a.view.load().epoch(),
            set: OwnerSet::Fallback(MemberNumber(2)),
            deadline: Instant::now() + Duration::from_secs(1),
            trace: None,
            room: None,
            has_allowance: false,
            claimant: None,
        },
    };
    a.store.send(hint.clone()).await.unwrap().unwrap();
    assert_eq!(*a.records.hint_targets(), [id("c")]);
    for node in [&b, &c] {
        node.write(&key("kept"), &state(&[2, 3])).await;
    }
    a.ring_keeper.send(BeginRecovery).await.unwrap().unwrap();
    assert_eq!(all(&a.view.load(), View::is_rolled_back).len(), ALL);
    let refused = a.store.send(hint).await.unwrap();
    assert_eq!(refused, Err(Fault::NotReady), "it would be discarded too");
    Recovery::new(a.context()).recover_all().await;
    assert!(a.view.load().recovering().next().is_none());
    assert_eq!(a.state(&key("reaped")), None);
    assert!(!a.records.holds_hints());
    assert_eq!(a.state(&key("kept")), Some(state(&[2, 3])));
}

#[actix::test]
async fn p1_nothing_is_discarded_while_one_of_the_others_is_silent() {
    let (b, _c, ring) = two(true).await;
    let a = FakeNode::new("a");
    a.install(ring).await;
    b.write(&key("k"), &state(&[1])).await;
    a.write(&key("only"), &state(&[2])).await;
    a.ring_keeper.send(BeginRecovery).await.unwrap().unwrap();
    Recovery::new(a.context()).recover_all().await;
    assert_eq!(a.state(&key("only")), Some(state(&[2])));
    assert_eq!(all(&a.view.load(), View::is_rolled_back).len(), ALL);
    assert_eq!(reads(&a.records, &a, "only"), Err(Fault::NotReady));
}

/// Nobody knows more than all others together, even if each of them has lost something.
#[actix::test]
async fn two_that_recover_at_once_end_each_other_s_wait() {
    let (b, c, ring) = two(false).await;
    b.write(&key("k"), &state(&[1])).await;
    let a = wiped(&ring).await;
    // What the other has lost is not known to it as discarded: it only recovers.
    let p = key("k").hash().partition();
    c.ring_keeper.send(BeginRecovery).await.unwrap().unwrap();
    for partition in Partition::all() {
        let settled = CopyChanged {
            epoch: ring.epoch,
            partition,
            event: ReplicaEvent::Settled,
        };
        c.ring_keeper.send(settled).await.unwrap().unwrap();
    }
    Recovery::new(a.context()).recover_all().await;
    assert!(!a.view.load().is_recovering(p));
    assert_eq!(a.state(&key("k")), Some(state(&[1])));
}

/// As in a cluster that is restored from copies of different times: each was waiting for the
/// others.
#[actix::test]
async fn p2_owners_that_have_gone_back_in_time_together_keep_and_share_what_they_hold() {
    let (b, c, ring) = two(false).await;
    let a = FakeNode::new("a");
    let (listener, at) = socket();
    let mut here = ring.clone();
    here.members[0].addresses.peer = at;
    here.epoch += 1;
    for node in [&a, &b, &c] {
        node.install(here.clone()).await;
    }
    a.serve(listener);
    a.write(&key("of-a"), &state(&[1])).await;
    b.write(&key("of-b"), &state(&[2])).await;
    c.write(&key("of-c"), &state(&[3])).await;
    for node in [&a, &b] {
        let begun = node.ring_keeper.send(BeginRecovery).await.unwrap();
        assert_eq!(begun, Ok(()));
    }
    for _ in 0..2 {
        for node in [&a, &b] {
            Recovery::new(node.context()).recover_all().await;
        }
    }
    for node in [&a, &b] {
        assert!(node.view.load().recovering().next().is_none());
        for (name, n) in [("of-a", 1), ("of-b", 2), ("of-c", 3)] {
            assert_eq!(node.state(&key(name)), Some(state(&[n])), "{name}");
        }
    }
}

#[test]
fn old_records_go_only_where_enough_others_have_lost_nothing() {
    // Others, of which whole and lost, and how many have every write.
    let rows = [
        (2, (2, 0), 2, Disposition::Discarded),
        (2, (1, 0), 2, Disposition::Undecided),
        (2, (1, 1), 2, Disposition::Kept),
        // Whatever the silent one has, it is not enough.
        (2, (0, 1), 2, Disposition::Kept),
        (4, (3, 1), 3, Disposition::Discarded),
        (4, (2, 1), 3, Disposition::Undecided),
        (4, (2, 2), 3, Disposition::Kept),
        // With W = N any other owner has them all, and with W = 1 all are needed.
        (2, (1, 1), 1, Disposition::Discarded),
        (2, (2, 0), 3, Disposition::Discarded),
        (1, (1, 0), 2, Disposition::Discarded),
        (0, (0, 0), 1, Disposition::Kept),
    ];
    for (others, told, needed, disposition) in rows {
        assert_eq!(
            Disposition::of(others, told, needed),
            disposition,
            "{others} others, {told:?}, {needed} needed"
        );
    }
}

/// A member that is alone in its ring, and was found older by one that waits to join.
#[actix::test]
async fn p1_an_old_copy_that_nobody_else_owns_is_kept() {
    let a = FakeNode::new("a");
    a.install(ring_of(&[("a", "127.0.0.1:1")], &["a"], None))
        .await;
    a.write(&key("only"), &state(&[1])).await;
    a.ring_keeper.send(BeginRecovery).await.unwrap().unwrap();
    assert_eq!(all(&a.view.load(), View::is_rolled_back).len(), ALL);
    Recovery::new(a.context()).recover_all().await;
    assert!(a.view.load().recovering().next().is_none());
    assert_eq!(reads(&a.records, &a, "only"), Ok(true));
}

/// A backup from the middle of a move, or from before it: what it may have flipped it serves no
/// more, also when it has recovered, for newer writes may be with the new owners alone.
#[actix::test]
async fn p4_what_a_restored_backup_may_have_flipped_stays_so_when_it_is_recovered() {
    let (_b, _c, ring) = two(false).await;
    let mut moving = ring.clone();
    let p = key("k").hash().partition();
    moving.placements[p.index()].incoming = Some(["b", "c"].map(id).to_vec());
    for knows_the_move in [true, false] {
        let a = FakeNode::new("a");
        let mut before = if knows_the_move { &moving } else { &ring }.clone();
        before.epoch -= u64::from(!knows_the_move);
        a.install(before).await;
        a.ring_keeper.send(BeginRecovery).await.unwrap().unwrap();
        a.install(moving.clone()).await;
        Recovery::new(a.context()).recover_all().await;
        assert!(a.view.load().recovering().next().is_none());
        assert_eq!(reads(&a.records, &a, "k"), Err(Fault::Flipped));
        assert_eq!(reads(&a.records, &a, "kept"), Ok(false), "it moves not");
    }
}
