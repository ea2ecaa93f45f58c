//! Reaping among the parts of real nodes in memory, over real sockets, sweep by sweep.

use tokio::task::yield_now;

use super::*;
use crate::actors::store::store_keeper::GetRoots;
use crate::actors::view::background::WorkKind;
use crate::dynamo::fixture::cache_rule;
use crate::dynamo::key::PARTITIONS;
use crate::dynamo::pacing::LONGEST_PAUSE;
use crate::dynamo::reaping::LEAST_TRACKED;
use crate::dynamo::record::{Body, ONLY_EXPIRED, State};
use crate::dynamo::version::{AnchorVerdict, Intent, Ledger};
use crate::storage::{Engine, Mutation, Sync};
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, PATIENCE, ring_of, socket};
use crate::wire::record::encode_record;
use crate::wire::state::encode_state;

const GRACE: Duration = Duration::from_millis(40);
/// A node that nothing has happened to for as long as matters.
const STEADY: Duration = Duration::from_hours(1);

/// What is left of a write of life 1 that life 2 has deleted.
fn tombstone() -> State {
    let mut state = state(&[1, 2]);
    state.siblings.remove(0);
    state.siblings[0].body = Body::Tombstone;
    state
}

/// Two owners of everything and a member that owns nothing, all served but for the silent ones.
async fn three(silent: &[&str]) -> [FakeNode; 3] {
    members(&["a", "b"], silent).await
}

/// Three members, of which these own everything, and these are not served.
async fn members(owners: &[&str], silent: &[&str]) -> [FakeNode; 3] {
    let names = ["a", "b", "c"];
    let sockets = names.map(|_| socket());
    let at = |i: usize| {
        if silent.contains(&names[i]) {
            "127.0.0.1:1"
        } else {
            sockets[i].1.as_str()
        }
    };
    let at = [("a", at(0)), ("b", at(1)), ("c", at(2))];
    let nodes = names.map(FakeNode::new);
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(ring_of(&at, owners, None)).await;
        node.serve_with_grace(socket.try_clone().unwrap(), GRACE);
        while node.store.send(GetRoots).await.unwrap().contains(&None) {
            yield_now().await;
        }
    }
    nodes
}

fn sweeps(node: &FakeNode) -> Sweeps {
    Sweeps::new(node.context(), GRACE)
}

/// Sweeps for several graces, or until something is reaped.
async fn sweep_on(node: &FakeNode) -> ReapingStatus {
    sweep_for(node, 5 * GRACE).await
}

/// The time counts from the end of the first sweep, since a tombstone's grace begins only when a sweep has seen it.
async fn sweep_for(node: &FakeNode, time: Duration) -> ReapingStatus {
    let (mut sweeps, mut seen) = (sweeps(node), None::<Instant>);
    loop {
        let is_last = seen.is_some_and(|it| it.elapsed() > time);
        let status = sweeps.sweep(STEADY).await;
        seen.get_or_insert_with(Instant::now);
        if status.reaped > 0 || is_last {
            return status;
        }
        yield_now().await;
    }
}

fn blocked(status: &ReapingStatus) -> Vec<&str> {
    status.blocked.keys().map(String::as_str).collect()
}

#[actix::test]
async fn p7_a_delete_that_all_owners_hold_is_forgotten_after_the_grace() {
    let [a, b, _c] = three(&[]).await;
    for node in [&a, &b] {
        node.write(&key("gone"), &tombstone()).await;
        node.write(&key("kept"), &state(&[1])).await;
    }
    let first = sweeps(&a).sweep(STEADY).await;
    assert_eq!((first.candidates, first.reaped), (1, 0));
    assert_eq!(blocked(&first), ["waiting for the grace"]);
    let last = sweep_for(&a, PATIENCE).await;
    assert_eq!((last.candidates, last.reaped), (0, 1));
    for node in [&a, &b] {
        assert_eq!(node.state(&key("gone")), None);
        assert_eq!(node.state(&key("kept")), Some(state(&[1])));
    }
}

#[actix::test]
async fn the_first_owner_tracks_as_many_tombstones_as_its_memory_allows() {
    let [a, b, _c] = three(&[]).await;
    let keys = (0..).map(|n| key(&format!("k{n}")));
    let keys = keys.filter(|it| it.hash().partition().number() == 0);
    for key in keys.take(LEAST_TRACKED + 300) {
        for node in [&a, &b] {
            node.write(&key, &tombstone()).await;
        }
    }
    let mut sweeps = sweeps(&a);
    sweeps.capacity = usize::from(PARTITIONS) * (LEAST_TRACKED + 200);
    assert_eq!(sweeps.sweep(STEADY).await.candidates, LEAST_TRACKED + 200);
    let mut status = ReapingStatus::default();
    while status.reaped == 0 {
        status = sweeps.sweep(STEADY).await;
    }
    assert_eq!(status.reaped, LEAST_TRACKED as u64 + 200);
    assert_eq!(sweeps.sweep(STEADY).await.candidates, 100);
}

#[actix::test]
async fn p13_the_tombstones_of_a_cache_are_reaped_while_paced_work_stands_still() {
    let nodes = three(&[]).await;
    let mut ring = (*nodes[0].view.load().ring.clone().unwrap()).clone();
    ring.epoch += 1;
    ring.membership.caches = vec![cache_rule("c/", Some(1)), cache_rule("c/kept/", None)];
    for node in &nodes {
        node.install(ring.clone()).await;
    }
    for node in &nodes[..2] {
        for name in ["a", "c/1", "c/2", "c/kept/1", "d"] {
            node.write(&key(name), &tombstone()).await;
        }
    }
    let context = nodes[0].context();
    context.background.charge(WorkKind::Reaping, 1 << 40);
    let mut sweeps = Sweeps::new(context, GRACE);
    sweeps.scope = SweepScope::Caches;
    let reaping = async { while sweeps.sweep(STEADY).await.reaped < 3 {} };
    tokio::time::timeout(LONGEST_PAUSE, reaping).await.unwrap();
    let left =
        ["a", "c/1", "c/2", "c/kept/1", "d"].map(|name| nodes[1].state(&key(name)).is_some());
    assert_eq!(left, [true, false, false, false, true]);
}

#[actix::test]
async fn an_ordinary_sweep_passes_over_a_cache_and_reaps_what_follows_it() {
    let nodes = three(&[]).await;
    let mut ring = (*nodes[0].view.load().ring.clone().unwrap()).clone();
    ring.epoch += 1;
    ring.membership.caches = vec![cache_rule("c/", Some(1))];
    let in_one_partition = |prefix: &'static str| {
        let keys = (0..).map(move |number| key(&format!("{prefix}{number}")));
        keys.filter(|it| it.hash().partition() == key("a").hash().partition())
    };
    let cached: Vec<_> = in_one_partition("c/").take(300).collect();
    let others = [key("a"), in_one_partition("d").next().unwrap()];
    for node in &nodes {
        node.install(ring.clone()).await;
    }
    for key in cached.iter().chain(&others) {
        nodes[0].write(key, &tombstone()).await;
    }
    let (mut sweeps, began) = (Sweeps::new(nodes[0].context(), GRACE), Instant::now());
    while sweeps.sweep(STEADY).await.reaped < 2 {
        assert!(began.elapsed() < PATIENCE);
    }
    assert!(others.iter().all(|key| nodes[0].state(key).is_none()));
    assert!(cached.iter().all(|key| nodes[0].state(key).is_some()));
}

#[actix::test]
async fn a_later_owner_asks_nobody_before_its_turn_and_then_does_all() {
    let [a, b, _c] = three(&[]).await;
    a.write(&key("k"), &state(&[1])).await;
    b.write(&key("k"), &tombstone()).await;
    let mut sweeps = sweeps(&b);
    assert_eq!(sweeps.sweep(STEADY).await.candidates, 1);
    assert_eq!(a.state(&key("k")), Some(state(&[1])));
    let (began, mut ticks) = (Instant::now(), tokio::time::interval(GRACE / 4));
    while sweeps.sweep(STEADY).await.reaped == 0 {
        assert!(ticks.tick().await < began + PATIENCE);
    }
    assert!(began.elapsed() >= GRACE);
    assert_eq!([&a, &b].map(|node| node.state(&key("k"))), [None, None]);
}

#[actix::test]
async fn an_owner_that_has_not_heard_of_a_delete_hears_of_it_first() {
    let [a, b, _c] = three(&[]).await;
    a.write(&key("k"), &tombstone()).await;
    b.write(&key("k"), &state(&[1])).await;
    let first = sweeps(&a).sweep(STEADY).await;
    assert_eq!(first.reaped, 0);
    assert_eq!(b.state(&key("k")), Some(tombstone()));
    assert_eq!(sweep_for(&a, PATIENCE).await.reaped, 1);
    assert_eq!((a.state(&key("k")), b.state(&key("k"))), (None, None));
}

/// At two of three the third would bring the value back.
#[actix::test]
async fn p7_the_last_of_three_owners_has_heard_of_a_delete_before_it_is_forgotten() {
    let nodes = members(&["a", "b", "c"], &[]).await;
    let [a, b, c] = &nodes;
    for node in [a, b] {
        node.write(&key("k"), &tombstone()).await;
    }
    c.write(&key("k"), &state(&[1])).await;
    assert_eq!(sweep_for(a, PATIENCE).await.reaped, 1);
    for (node, name) in nodes.iter().zip(["a", "b", "c"]) {
        assert_eq!(node.state(&key("k")), None, "{name}");
    }
}

#[actix::test]
async fn p7_a_write_that_the_delete_has_not_seen_survives_it() {
    let [a, b, _c] = three(&[]).await;
    a.write(&key("k"), &tombstone()).await;
    b.write(&key("k"), &state(&[3])).await;
    assert_eq!(sweep_on(&a).await.reaped, 0);
    for node in [&a, &b] {
        assert!(node.state(&key("k")).unwrap().is_live());
    }
}

#[actix::test]
async fn p7_nothing_is_forgotten_while_a_member_may_still_know_better() {
    let rows: [(&[&str], &str); 2] = [
        (&["c"], "c does not answer"),
        (&["b"], "an owner did not answer"),
    ];
    for (silent, why) in rows {
        let [a, b, _c] = three(silent).await;
        for node in [&a, &b] {
            node.write(&key("k"), &tombstone()).await;
        }
        let status = sweep_on(&a).await;
        assert_eq!((status.reaped, blocked(&status)), (0, vec![why]));
        assert_eq!(a.state(&key("k")), Some(tombstone()), "{why}");
    }
    let [a, b, c] = three(&[]).await;
    let record = encode_record(&encode_state(&state(&[1])), None);
    let partition = key("k").hash().partition();
    for node in [&a, &b] {
        node.write(&key("k"), &tombstone()).await;
    }
    // As after a move away from it.
    let left = Mutation::Put(partition, key("k"), record);
    c.engine.commit(vec![left], Sync::Disk).unwrap();
    c.store
        .send(crate::actors::store::store_keeper::RebuildDigests(
            partition,
        ))
        .await
        .unwrap();
    let status = sweep_on(&a).await;
    assert_eq!(blocked(&status), ["c has records that it does not own"]);
    let unsteady = sweeps(&a).sweep(Duration::ZERO).await;
    assert_eq!(unsteady.reaped, 0);
}

/// Each owner goes by its own state, whoever asks.
#[actix::test]
async fn p7_an_owner_that_is_not_steady_removes_nothing() {
    let [a, b, _c] = three(&[]).await;
    for node in [&a, &b] {
        node.write(&key("k"), &tombstone()).await;
    }
    b.keep(0, &key("other"), &state(&[1])).await;
    assert!(!snapshot(&b.context()).clear, "it keeps a hint");
    let call = crate::wire::reaping::ReapCall {
        epoch: 5,
        partition: key("k").hash().partition().number(),
        records: Vec::new(),
    };
    let refused = b.reaper(STEADY).start().send(AnswerReap(call)).await;
    assert!(refused.unwrap().is_err());
}

#[actix::test]
async fn the_second_owner_waits_a_grace_longer_than_the_first() {
    let [a, b, _c] = three(&[]).await;
    for node in [&a, &b] {
        node.write(&key("k"), &tombstone()).await;
    }
    let (mut sweeps, began) = (sweeps(&b), Instant::now());
    while sweeps.sweep(STEADY).await.reaped == 0 {
        assert!(began.elapsed() < PATIENCE, "never");
        yield_now().await;
    }
    assert!(began.elapsed() >= 2 * GRACE);
    assert_eq!(a.state(&key("k")), None);
}

/// The owner to be may still be pulling what the delete is of, from an owner that missed it.
#[actix::test]
async fn p7_nothing_is_forgotten_while_the_partition_is_on_its_way_to_another_owner() {
    let nodes = three(&[]).await;
    let [a, b, c] = &nodes;
    for node in [a, b] {
        node.write(&key("k"), &tombstone()).await;
    }
    let at_rest = a.view.load().ring.as_deref().cloned().unwrap();
    let mut moving = at_rest.clone();
    let row = &mut moving.placements[key("k").hash().partition().index()];
    row.incoming = Some(["b", "c"].map(crate::dynamo::fixture::id).to_vec());
    moving.epoch = 6;
    for node in &nodes {
        node.install(moving.clone()).await;
    }
    let mut sweeps = sweeps(a);
    let status = sweeps.sweep(STEADY).await;
    assert_eq!(blocked(&status), ["partition is moving"]);
    assert_eq!((status.reaped, status.candidates), (0, 0));
    assert_eq!(sweep_on(a).await.reaped, 0);
    assert_eq!(a.state(&key("k")), Some(tombstone()));
    // Nor does an owner that has heard of the move remove what another one has decided before.
    let call = crate::wire::reaping::ReapCall {
        epoch: at_rest.epoch,
        partition: key("k").hash().partition().number(),
        records: vec![(key("k").as_bytes().clone(), encode_state(&tombstone()))],
    };
    let refused = b.reaper(GRACE).start().send(AnswerReap(call)).await;
    assert!(refused.unwrap().is_err());
    assert_eq!(b.state(&key("k")), Some(tombstone()));
    assert_eq!(c.state(&key("k")), None);
}

#[actix::test]
async fn a_tombstone_of_expired_values_alone_waits_for_steady_members_but_not_for_its_own_age() {
    let mut expired = tombstone();
    expired.siblings[0].request.fingerprint = ONLY_EXPIRED;
    // A node that is alone answers for its own steadiness.
    let alone = FakeNode::new("a");
    alone
        .install(ring_of(&[("a", "127.0.0.1:1")], &["a"], None))
        .await;
    while alone.store.send(GetRoots).await.unwrap().contains(&None) {
        yield_now().await;
    }
    alone.write(&key("expired"), &expired).await;
    alone.write(&key("deleted"), &tombstone()).await;
    let mut sweeps = Sweeps::new(alone.context(), STEADY);
    for (steady, reaped) in [(STEADY / 2, 0), (STEADY, 1), (STEADY, 1)] {
        assert_eq!(sweeps.sweep(steady).await.reaped, reaped);
    }
    assert_eq!(alone.state(&key("expired")), None);
    assert_eq!(alone.state(&key("deleted")), Some(tombstone()));
}

#[actix::test]
async fn p20_the_tombstone_of_a_strong_key_outlasts_a_short_grace_even_if_its_value_has_expired() {
    let [a, b, _c] = three(&[]).await;
    let mut stamped = tombstone();
    stamped.siblings[0].request.fingerprint = ONLY_EXPIRED;
    stamped.ledger = Some(std::sync::Arc::default());
    for node in [&a, &b] {
        node.write(&key("gone"), &stamped).await;
    }
    let status = sweep_on(&a).await;
    assert_eq!((status.candidates, status.reaped), (1, 0));
}

#[actix::test]
async fn p21_a_tombstone_with_an_intent_or_a_verdict_is_not_reaped() {
    let [a, b, _c] = three(&[]).await;
    let (mut with_intent, mut with_verdict) = (Ledger::default(), Ledger::default());
    with_intent.marks.intent = Some(Intent {
        id: 1,
        anchor: "verdict".into(),
        at: 0,
        effects: "".into(),
    });
    with_verdict.marks.verdicts = vec![AnchorVerdict {
        id: 1,
        others: vec!["intent".into()],
    }];
    for (name, ledger) in [("intent", with_intent), ("verdict", with_verdict)] {
        let state = State {
            ledger: Some(ledger.into()),
            ..tombstone()
        };
        for node in [&a, &b] {
            node.write(&key(name), &state).await;
        }
    }
    assert_eq!(sweep_on(&a).await.candidates, 0);
}
