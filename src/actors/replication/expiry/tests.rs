//! Expiry among the parts of real nodes in memory, sweep by sweep.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::{Instant, pause};

use super::*;
use crate::actors::store::store_keeper::GetRoots;
use crate::actors::view::ring_view::View;
use crate::dynamo::fixture::id;
use crate::dynamo::record::{Body, Lifetime, State};
use crate::dynamo::sites::{SharedPrefixes, SiteChange};
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, ring_of, socket};

const DAY: i64 = 86_400_000;

/// Writes of these lives, the first of which has a value that has been due for so long.
fn expired(incarnations: &[u64], ago_ms: u64) -> State {
    let mut state = state(incarnations);
    let first = &mut state.siblings[0].body;
    *first = Body::of(first.value().cloned(), Some(stamp().0 - SETTLE_MS - ago_ms));
    state
}

/// The same value without an end.
fn renewal_of(old: &State) -> State {
    let (mut renewed, dot) = (old.clone(), state(&[2]).siblings[0].dot);
    renewed.context.add(dot);
    renewed.entries.lifetimes.push(Lifetime {
        renewed: vec![old.siblings[0].request.id],
        ..Lifetime::new(dot, 1, None)
    });
    renewed
}

/// Two owners of everything, of which the first takes its turn first.
async fn two() -> [FakeNode; 2] {
    let (sockets, nodes) = ([socket(), socket()], ["a", "b"].map(FakeNode::new));
    let at = [("a", &*sockets[0].1), ("b", &*sockets[1].1)];
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(ring_of(&at, &["a", "b"], None)).await;
        node.serve(socket.try_clone().unwrap());
    }
    nodes
}

/// One that knows how far the other node's clock is ahead.
fn expiry(node: &FakeNode, other: &str, lead_ms: i64) -> Expiry {
    let context = node.context();
    context.boards.health().of(&id(other)).note_clock(lead_ms);
    Expiry(context)
}

#[actix::test]
async fn what_has_expired_goes_from_all_owners_and_what_stays_is_untouched() {
    let [a, b] = two().await;
    let kept = state(&[1]);
    for node in [&a, &b] {
        node.write(&key("gone"), &expired(&[1], 1)).await;
        node.write(&key("both"), &expired(&[1, 2], 1)).await;
        node.write(&key("kept"), &kept).await;
    }
    assert_eq!(expiry(&a, "b", 0).sweep().await, 2);
    for node in [&a, &b] {
        let held = |name| node.state(&key(name)).unwrap();
        assert!(!held("gone").is_live());
        assert_eq!(held("both").live().len(), 1);
        assert_eq!(held("kept"), kept);
    }
    assert_eq!(a.state(&key("gone")), b.state(&key("gone")));
    assert_eq!(expiry(&a, "b", 0).sweep().await, 0);
}

#[actix::test]
async fn a_value_that_was_renewed_meanwhile_stays() {
    let [a, b] = two().await;
    let (old, new) = (expired(&[1], 1), state(&[1, 2]));
    let mut renewed = new.clone();
    renewed.siblings.remove(0);
    a.write(&key("k"), &old).await;
    b.write(&key("k"), &renewed).await;
    assert_eq!(expiry(&a, "b", 0).sweep().await, 1);
    assert_eq!(b.state(&key("k")).unwrap().live(), renewed.live());
}

#[actix::test]
async fn a_renewal_that_only_the_other_owner_has_keeps_the_value() {
    let [a, b] = two().await;
    let old = expired(&[1], 1);
    let renewed = renewal_of(&old);
    a.write(&key("k"), &old).await;
    b.write(&key("k"), &renewed).await;
    assert_eq!(expiry(&a, "b", 0).sweep().await, 0);
    assert_eq!(
        [a, b].map(|node| node.state(&key("k"))),
        [(); 2].map(|()| Some(renewed.clone()))
    );
}

#[actix::test]
async fn p13_on_a_full_disk_a_renewal_that_cannot_be_stored_holds_up_no_other_key() {
    let (engine, sockets) = (Arc::default(), [socket(), socket()]);
    let (a, b) = (FakeNode::over("a", &engine), FakeNode::new("b"));
    let at = [("a", &*sockets[0].1), ("b", &*sockets[1].1)];
    let names = (0..).map(|n| key(&format!("k{n}")));
    let is_beside = |it: &Key| it.hash().partition() == key("renewed").hash().partition();
    let (old, gone) = (expired(&[1], 1), names.into_iter().find(is_beside).unwrap());
    for (node, (socket, _)) in [&a, &b].into_iter().zip(&sockets) {
        node.install(ring_of(&at, &["a", "b"], None)).await;
        node.serve(socket.try_clone().unwrap());
        node.write(&gone, &old).await;
        node.write(&key("renewed"), &old).await;
    }
    b.write(&key("renewed"), &renewal_of(&old)).await;
    engine.failure.store(5, Ordering::SeqCst);
    assert_eq!(expiry(&a, "b", 0).sweep().await, 1);
    assert!(!a.state(&gone).unwrap().is_live());
    assert_eq!(a.state(&key("renewed")), Some(old));
}

#[actix::test]
async fn nothing_is_removed_while_most_owners_cannot_be_read() {
    let (at, node) = (
        ["a", "b"].map(|name| (name, "127.0.0.1:1")),
        FakeNode::new("a"),
    );
    node.install(ring_of(&at, &["a", "b"], None)).await;
    node.write(&key("k"), &expired(&[1], 1)).await;
    assert_eq!(expiry(&node, "b", 0).sweep().await, 0);
    assert!(node.state(&key("k")).unwrap().is_live());
}

#[actix::test]
async fn one_clock_that_is_wrong_or_unknown_removes_nothing() {
    let [a, b] = two().await;
    a.write(&key("k"), &expired(&[1], 1)).await;
    for behind in [-DAY, -1000 - SETTLE_MS.cast_signed()] {
        assert_eq!(expiry(&a, "b", behind).sweep().await, 0);
    }
    assert_eq!(Expiry(a.context()).sweep().await, 0);
    assert!(a.state(&key("k")).unwrap().is_live());
    assert_eq!(expiry(&a, "b", DAY).sweep().await, 1);
    drop(b);
}

#[actix::test]
async fn the_second_owner_waits_for_the_first() {
    let [_a, b] = two().await;
    b.write(&key("new"), &expired(&[1], TURN_MS / 2)).await;
    b.write(&key("old"), &expired(&[1], TURN_MS)).await;
    assert_eq!(expiry(&b, "a", 0).sweep().await, 1);
    assert!(b.state(&key("new")).unwrap().is_live());
    assert!(!b.state(&key("old")).unwrap().is_live());
}

#[actix::test]
async fn the_second_owner_does_not_wait_for_one_that_is_not_heard() {
    let ((socket, address), [node, c]) = (socket(), ["b", "c"].map(FakeNode::new));
    let at = [("a", "127.0.0.1:1"), ("b", "127.0.0.1:1"), ("c", &*address)];
    for owner in [&node, &c] {
        owner.install(ring_of(&at, &["a", "b", "c"], None)).await;
    }
    c.serve(socket);
    node.write(&key("k"), &expired(&[1], 1)).await;
    assert_eq!(expiry(&node, "c", 0).sweep().await, 1);
}

/// P7: the value that was replaced would be shown if it came back.
#[actix::test]
async fn only_a_key_that_never_had_other_values_needs_no_grace() {
    let [a, b] = two().await;
    let mut replaced = expired(&[1, 2], 1);
    replaced.siblings.pop();
    a.write(&key("once"), &expired(&[1], 1)).await;
    a.write(&key("replaced"), &replaced).await;
    a.write(&key("deleted"), &expired(&[1], 1)).await;
    let mut deleted = state(&[2]);
    deleted.siblings[0].body = Body::Tombstone;
    b.write(&key("deleted"), &deleted).await;
    assert_eq!(expiry(&a, "b", 0).sweep().await, 3);
    for (name, goes_early) in [("once", true), ("replaced", false), ("deleted", false)] {
        let held = b.state(&key(name)).unwrap();
        assert_eq!(
            (held.is_live(), held.has_only_expired()),
            (false, goes_early),
            "{name}"
        );
    }
}

/// A node that owns everything alone.
async fn alone(node: FakeNode) -> (Expiry, FakeNode) {
    node.install(ring_of(&[("a", "127.0.0.1:1")], &["a"], None))
        .await;
    (Expiry(node.context()), node)
}

#[actix::test]
async fn values_that_were_stored_before_a_start_are_found() {
    let (_, before) = alone(FakeNode::new("a")).await;
    before.write(&key("k"), &expired(&[1], 1)).await;
    let (view, engine) = (View::without_ring(id("a")), &before.engine);
    let (expiry, node) = alone(FakeNode::start_over(view, engine.clone(), engine.clone())).await;
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    while node
        .context()
        .store
        .send(GetRoots)
        .await
        .unwrap()
        .contains(&None)
    {
        ticks.tick().await;
    }
    assert_eq!(expiry.sweep().await, 1);
}

#[actix::test]
async fn a_scan_for_a_renewed_value_rests_and_is_not_repeated_before_the_next_end() {
    let (expiry, node) = alone(FakeNode::new("a")).await;
    let (partition, tomorrow) = (key("k").hash().partition(), stamp().0 + DAY.unsigned_abs());
    let mut renewed = state(&[1, 2]);
    renewed.siblings.remove(0);
    renewed.siblings[0].body = Body::Expiring("1".into(), tomorrow);
    node.write(&key("k"), &expired(&[1], 1)).await;
    node.write(&key("k"), &renewed).await;
    pause();
    for is_scanned in [true, false] {
        let began = Instant::now();
        assert_eq!(expiry.sweep().await, 0);
        assert_eq!(began.elapsed() >= REST, is_scanned);
    }
    assert_eq!(node.records.next_expiry().take(partition), Some(tomorrow));
}

#[actix::test]
async fn p17_a_site_confirms_an_expiry_only_by_its_own_time_and_for_the_same_record() {
    let [a, _b] = two().await;
    let (key, old) = (key("k"), expired(&[1], 1));
    a.write(&key, &old).await;
    let (due, digest) = (
        [(old.expiry_times().next().unwrap(), key.clone())],
        a.records.digest(&key),
    );
    for (lead, digest, confirms) in [
        (0, digest, true),
        (-DAY, digest, false),
        (0, digest + 1, false),
    ] {
        let confirmed = expiry(&a, "b", lead)
            .confirm(key.hash().partition(), &due, &[digest])
            .await;
        assert_eq!(confirmed, Ok(vec![confirms]));
    }
}

#[actix::test]
async fn p17_a_removal_takes_only_the_record_that_the_sites_have_confirmed() {
    let create = SiteChange::Create(id("eu"), SharedPrefixes::new(vec!["k".to_owned()]));
    let linking = SiteChange::Add(id("us"), Vec::new()).after(Some(&create.after(None).unwrap()));
    let (node, mut ring) = (
        FakeNode::new("a"),
        ring_of(&[("a", "127.0.0.1:1")], &["a"], None),
    );
    ring.membership.linking = Some(linking.unwrap().into());
    let context = as_owner(ring.epoch, CALL_TIME);
    node.install(ring).await;
    node.write(&key("k"), &expired(&[1], 1)).await;
    let earlier = node.records.digest(&key("k"));
    node.write(&key("k"), &expired(&[2], 1)).await;
    for (digest, removed) in [(earlier, 0), (node.records.digest(&key("k")), 1)] {
        let (due, confirmed) = (vec![(stamp().0, key("k"))], [(key("k"), digest)].into());
        let done = node
            .store
            .send(RemoveExpired {
                due,
                confirmed,
                context,
            })
            .await;
        assert_eq!(done.unwrap().unwrap().len(), removed);
    }
}
