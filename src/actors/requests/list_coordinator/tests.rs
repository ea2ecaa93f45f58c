//! One page, step by step, against nodes that answer what each test says.

use tokio::task::JoinHandle;
use tokio::time::pause;

use super::*;
use crate::dynamo::fixture::owned_by;
use crate::dynamo::key::PARTITIONS;
use crate::dynamo::listing::KeyFound;
use crate::dynamo::listing::sweep::{RingPosition, RingSweep};
use crate::dynamo::quorum::Shortfall;
use crate::dynamo::quorum::{FLIPPED, SERVES, SERVES_NEXT};
use crate::testing::fake::{Answer, Stage, held, in_time, member, options, settle};

/// Three members that own everything, and a read that asks only as many as it needs.
fn three() -> Stage {
    let stage = Stage::new(&["a", "b", "c"], None);
    stage.publish(ring_at(5));
    stage.past_the_tenth();
    stage
}

fn ring_at(epoch: u64) -> Ring {
    let mut ring = owned_by(&["a", "b", "c"], None);
    (ring.epoch, ring.members) = (epoch, ["a", "b", "c"].map(|n| member(n, "peer:1")).into());
    ring
}

fn start(stage: &Stage, list: List) -> JoinHandle<Result<ListAnswer, Failure>> {
    actix::spawn(ListCoordinator::new(stage.router.clone(), list, in_time(2000)).run())
}

fn all() -> List {
    List {
        with_estimate: false,
        without_time: false,
        range: KeyRange::default(),
        within: vec![Bytes::new()],
        limit: 3,
        with_values: false,
        options: options(),
    }
}

/// Keys with their digests.
#[expect(clippy::unnecessary_wraps, reason = "as a node answers")]
fn told(keys: &[(&'static str, u64)], until: Option<&'static str>) -> Result<KeyReply, Fault> {
    let found = |(key, digest): &(&'static str, u64)| KeyFound {
        expiries: Vec::new(),
        key: Bytes::from(*key),
        digest: *digest,
        siblings: 1,
        bytes: 3,
        types: Vec::new(),
    };
    Ok(KeyReply {
        estimate: None,
        swept_to: None,
        roles: vec![SERVES; usize::from(PARTITIONS)].into(),
        with_hints: true,
        keys: keys.iter().map(found).collect(),
        until: until.map(Bytes::from),
    })
}

fn names(page: &ListAnswer) -> Vec<&[u8]> {
    let keys = page.keys.iter();
    keys.map(|listed| &listed.key.as_bytes()[..]).collect()
}

async fn asked(stage: &mut Stage, node: &str) -> (KeyCall, Answer<KeyReply>) {
    let (who, asked, answer) = stage.keys().await;
    assert_eq!(who, node);
    (asked.call, answer)
}

#[actix::test]
async fn keys_on_which_a_quorum_agrees_are_listed_without_a_read() {
    pause();
    let mut stage = three();
    let page = start(&stage, all());
    let (call, from_a) = asked(&mut stage, "a").await;
    assert_eq!((call.epoch, call.limit, call.with_hints), (5, 3, true));
    let (_, from_b) = asked(&mut stage, "b").await;
    from_a.send(told(&[("k1", 7), ("k2", 8)], None)).unwrap();
    settle().await;
    from_b.send(told(&[("k1", 7), ("k2", 8)], None)).unwrap();
    let page = page.await.unwrap().unwrap();
    assert_eq!((names(&page), &page.next), (vec![&b"k1"[..], b"k2"], &None));
    stage.assert_quiet();
}

#[actix::test]
async fn only_what_the_client_may_read_is_asked_for() {
    pause();
    let mut stage = three();
    // Prefix and start of each call, and the answer to it.
    let rows = [
        ("b/", None, vec![]),
        ("d/", None, vec![("d/1", 7)]),
        ("d/", Some("d/1"), vec![]),
        ("e/", Some("d/1"), vec![("e/1", 7)]),
    ];
    let mut rows = rows.iter();
    let (mut after, mut pages) = (None, Vec::new());
    for calls in [2, 2] {
        let mut list = all();
        list.within = ["b/", "d/", "e/"].map(Bytes::from).into();
        list.range.after = after;
        let page = start(&stage, list);
        for (prefix, after, keys) in rows.by_ref().take(calls) {
            for node in ["a", "b"] {
                let (call, answer) = asked(&mut stage, node).await;
                assert_eq!(&call.range.prefix[..], prefix.as_bytes());
                assert_eq!(call.range.after.as_deref(), after.map(str::as_bytes));
                answer.send(told(keys, None)).unwrap();
            }
        }
        let page = page.await.unwrap().unwrap();
        pages.push(names(&page).concat());
        after = page.next;
    }
    assert_eq!(
        (pages, after),
        (vec![b"d/1".to_vec(), b"e/1".to_vec()], None)
    );
    stage.assert_quiet();
}

#[actix::test]
async fn what_a_read_shows_decides_where_replicas_differ() {
    pause();
    for (incarnations, want) in [(&[7][..], vec![&b"k1"[..], b"k2"]), (&[], vec![b"k2"])] {
        let mut stage = three();
        let page = start(&stage, all());
        let (_, from_a) = asked(&mut stage, "a").await;
        let (_, from_b) = asked(&mut stage, "b").await;
        from_a.send(told(&[("k1", 7), ("k2", 8)], None)).unwrap();
        from_b.send(told(&[("k2", 8)], None)).unwrap();
        for _ in 0..2 {
            let (_, read, answer) = stage.read().await;
            assert_eq!(&read.key.as_bytes()[..], b"k1");
            answer.send(Ok(held(incarnations))).unwrap();
        }
        assert_eq!(names(&page.await.unwrap().unwrap()), want);
        stage.assert_quiet();
    }
}

#[actix::test]
async fn with_values_every_key_is_read() {
    pause();
    let mut stage = three();
    let with_values = true;
    let page = start(
        &stage,
        List {
            with_values,
            ..all()
        },
    );
    for node in ["a", "b"] {
        let (_, answer) = asked(&mut stage, node).await;
        answer.send(told(&[("k1", 7)], None)).unwrap();
    }
    for _ in 0..2 {
        let (_, _, answer) = stage.read().await;
        answer.send(Ok(held(&[7, 8]))).unwrap();
    }
    let page = page.await.unwrap().unwrap();
    let state = page.keys[0].state.as_ref().unwrap();
    assert_eq!((state.live().len(), page.keys[0].bytes), (2, 6));
}

#[actix::test]
async fn another_node_is_asked_when_one_fails_or_takes_long() {
    for fails in [true, false] {
        pause();
        let mut stage = three();
        let (page, began) = (start(&stage, all()), Instant::now());
        let (_, from_a) = asked(&mut stage, "a").await;
        let (_, from_b) = asked(&mut stage, "b").await;
        from_a.send(told(&[("k", 7)], None)).unwrap();
        let _silent = if fails {
            from_b.send(Err(Fault::Unreachable)).unwrap();
            None
        } else {
            Some(from_b)
        };
        let (_, from_c) = asked(&mut stage, "c").await;
        assert_eq!(began.elapsed().is_zero(), fails);
        from_c.send(told(&[("k", 7)], None)).unwrap();
        assert_eq!(names(&page.await.unwrap().unwrap()), [b"k"]);
        tokio::time::resume();
    }
}

#[actix::test]
async fn too_few_owners_are_no_quorum_and_silent_ones_are_not_waited_for() {
    pause();
    let mut stage = three();
    let page = start(&stage, all());
    let (_, from_a) = asked(&mut stage, "a").await;
    let (_, _from_b) = asked(&mut stage, "b").await;
    from_a.send(told(&[], None)).unwrap();
    let (_, from_c) = asked(&mut stage, "c").await;
    stage.lose(&["b"]);
    from_c.send(Err(Fault::Unreachable)).unwrap();
    let shortfall = match page.await.unwrap() {
        Err(Failure::QuorumNotMet(shortfall, Applied::No, _)) => shortfall,
        other => panic!("another end: {other:?}"),
    };
    assert_eq!(shortfall, Shortfall { needed: 2, got: 1 });
}

#[actix::test]
async fn a_page_ends_at_its_limit_or_where_a_node_has_stopped_to_look() {
    pause();
    let keys = [("k1", 1), ("k2", 1), ("k3", 1), ("k4", 1)];
    let rows = [
        (3, None, 3, Some("k3")),
        (4, None, 4, None),
        (9, Some("k2"), 2, Some("k2")),
    ];
    for (limit, until, count, next) in rows {
        let mut stage = three();
        let page = start(&stage, List { limit, ..all() });
        for node in ["a", "b"] {
            let (_, answer) = asked(&mut stage, node).await;
            let until = until.filter(|_| node == "b");
            answer.send(told(&keys, until)).unwrap();
        }
        let page = page.await.unwrap().unwrap();
        assert_eq!(page.count(), count);
        assert_eq!(page.next.as_deref(), next.map(str::as_bytes));
    }
}

#[actix::test]
async fn what_has_no_value_is_passed_over_until_half_of_the_time_is_over() {
    pause();
    let mut stage = three();
    let page = start(&stage, all());
    let mut after = None;
    for until in ["k0", "k1", "k2", "k3", "k4", "k5", "k6", "k7", "k8", "k9"] {
        for node in ["a", "b"] {
            let (call, answer) = asked(&mut stage, node).await;
            assert_eq!(call.range.after.as_deref(), after.map(str::as_bytes));
            tokio::time::advance(Duration::from_millis(50)).await;
            answer.send(told(&[], Some(until))).unwrap();
        }
        after = Some(until);
    }
    let page = page.await.unwrap().unwrap();
    assert_eq!((page.count(), page.next), (0, Some(Bytes::from("k9"))));
}

#[actix::test]
async fn a_newer_ring_is_followed() {
    pause();
    let mut stage = three();
    let page = start(&stage, all());
    let (_, _from_a) = asked(&mut stage, "a").await;
    let (_, from_b) = asked(&mut stage, "b").await;
    stage.publish(ring_at(6));
    from_b.send(Err(Fault::StaleRing)).unwrap();
    for node in ["a", "b"] {
        let (call, answer) = asked(&mut stage, node).await;
        assert_eq!(call.epoch, 6);
        answer.send(told(&[], None)).unwrap();
    }
    assert_eq!(page.await.unwrap().unwrap(), ListAnswer::default());
}

#[actix::test]
async fn p9_a_receiver_that_replied_before_the_handover_is_asked_again() {
    pause();
    let mut stage = three();
    let mut moving = owned_by(&["b"], Some(&["a"]));
    moving.members = ["a", "b"].map(|name| member(name, "peer:1")).into();
    stage.publish(moving);
    let page = start(&stage, all());
    let with_role = |role| {
        let roles = vec![role; usize::from(PARTITIONS)].into();
        told(&[], None).map(|reply| KeyReply { roles, ..reply })
    };
    for (node, role) in [("a", 0), ("b", FLIPPED), ("a", SERVES_NEXT)] {
        let (_, answer) = asked(&mut stage, node).await;
        answer.send(with_role(role)).unwrap();
    }
    assert_eq!(page.await.unwrap().unwrap(), ListAnswer::default());
    stage.assert_quiet();
}

fn sweeping() -> List {
    let (mut list, from) = (all(), RingPosition(0));
    list.range.sweep = Some(RingSweep { from, enough: 3 });
    list
}

#[actix::test]
async fn a_sweep_ends_where_the_first_reply_ends() {
    pause();
    let mut stage = three();
    let mut keys = [("k1", 7), ("k2", 7), ("k3", 7)];
    keys.sort_by_key(|(key, _)| RingPosition::of(key.as_bytes()));
    let swept_to = Some(RingPosition::of(keys[2].0.as_bytes()));
    let page = start(&stage, sweeping());
    let (_, from_a) = asked(&mut stage, "a").await;
    let (_, from_b) = asked(&mut stage, "b").await;
    from_a.send(told(&keys, None)).unwrap();
    let shorter = told(&keys[..2], None).map(|reply| KeyReply { swept_to, ..reply });
    from_b.send(shorter).unwrap();
    let page = page.await.unwrap().unwrap();
    assert_eq!(names(&page), [keys[0].0.as_bytes(), keys[1].0.as_bytes()]);
    assert_eq!(page.next_position, swept_to);
    stage.assert_quiet();
}
