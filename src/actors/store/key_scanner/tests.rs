//! A node's keys over an engine in memory, held against a plain set.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::dynamo::listing::KeyCall;
use crate::dynamo::listing::sweep::{RingPosition, RingSweep};
use crate::dynamo::record::{Body, State};
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, PATIENCE, ring_of};

/// Node a, which owns every other partition with b. The third member is c.
async fn node() -> FakeNode {
    let node = FakeNode::new("a");
    let members = ["a", "b", "c"].map(|name| (name, "127.0.0.1:1"));
    let mut ring = ring_of(&members, &["a", "b"], None);
    for row in ring.placements.iter_mut().step_by(2) {
        row.owners.remove(0);
    }
    node.install(ring).await;
    node
}

fn deleted() -> State {
    let mut state = state(&[1]);
    state.siblings[0].body = Body::Tombstone;
    state
}

fn call(range: KeyRange, limit: usize) -> ReplicaKeys {
    ReplicaKeys::now(KeyCall {
        epoch: 5,
        range,
        within: Vec::new(),
        limit,
        with_hints: true,
        estimate: false,
        left_ms: u64::try_from(PATIENCE.as_millis()).unwrap(),
    })
}

fn ask(node: &FakeNode, asked: ReplicaKeys) -> Result<KeyReply, Fault> {
    let mut scanner = KeyScanner::new(
        node.records.clone(),
        node.view.clone(),
        ClusterTime::default(),
    );
    scanner.handle(asked, &mut Context::new())
}

fn is_own(name: &str) -> bool {
    key(name).hash().partition().number() % 2 == 1
}

/// All pages, and how many there were.
fn listed(node: &FakeNode, mut range: KeyRange, limit: usize) -> (Vec<String>, usize) {
    let (mut all, mut pages) = (Vec::new(), 0);
    loop {
        let page = ask(node, call(range.clone(), limit)).unwrap();
        assert!(page.keys.len() <= limit);
        let names = page.keys.iter().map(|found| found.key.to_vec());
        all.extend(names.map(|name| String::from_utf8(name).unwrap()));
        pages += 1;
        match page.until {
            Some(until) => range.after = Some(until),
            None => return (all, pages),
        }
    }
}

#[actix::test]
async fn pages_have_the_values_of_all_partitions_in_the_order_of_their_keys() {
    let node = node().await;
    let names = (0..600).map(|n| format!("{}/{n}", n % 7));
    let names: BTreeMap<String, bool> = names.zip(0..).map(|(name, n)| (name, n % 3 > 0)).collect();
    let own: Vec<(&String, &bool)> = names.iter().filter(|(name, _)| is_own(name)).collect();
    for (name, is_live) in &own {
        let state = if **is_live { state(&[1, 2]) } else { deleted() };
        node.write(&key(name), &state).await;
    }
    let live = |prefix: &str| -> Vec<String> {
        let live = own
            .iter()
            .filter(|(name, is_live)| **is_live && name.starts_with(prefix));
        live.map(|(name, _)| (*name).clone()).collect()
    };
    for (prefix, limit) in [("", 1000), ("", 10), ("3/", 1), ("6", 7), ("x", 5)] {
        let range = KeyRange {
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
            ..KeyRange::default()
        };
        let (all, pages) = listed(&node, range, limit);
        assert_eq!(all, live(prefix), "{prefix} {limit}");
        assert!(pages <= all.len() / limit + 1, "{prefix} {limit}: {pages}");
    }
    let found = ask(&node, call(KeyRange::default(), 1)).unwrap();
    assert_eq!((found.keys[0].siblings, found.keys[0].bytes), (2, 6));
}

#[actix::test]
async fn of_the_keys_behind_a_delimiter_only_the_first_is_told() {
    let node = node().await;
    let names = (0..600).map(|n| format!("{}/{n}", n % 7));
    let own: Vec<String> = names.filter(|name| is_own(name)).collect();
    for name in &own {
        node.write(&key(name), &state(&[1])).await;
    }
    let first = |n: usize| own.iter().filter(|o| o.starts_with(&format!("{n}/"))).min();
    let firsts: Vec<String> = (0..7).filter_map(first).cloned().collect();
    for limit in [1, 3, 100] {
        let range = KeyRange {
            delimiter: Bytes::from_static(b"/"),
            ..KeyRange::default()
        };
        let page = ask(&node, call(range, limit)).unwrap();
        let told: Vec<&[u8]> = page.keys.iter().map(|found| &found.key[..]).collect();
        let want = firsts.iter().take(limit).map(String::as_bytes);
        assert!(want.eq(told), "{limit}: {page:?}");
    }
}

#[actix::test]
async fn what_is_kept_for_others_is_told_if_it_is_wanted() {
    let node = node().await;
    let name = (0..99).map(|n| format!("k{n}")).find(|name| !is_own(name));
    let name = key(&name.unwrap());
    node.keep(1, &name, &state(&[1])).await;
    for with_hints in [true, false] {
        let mut asked = call(KeyRange::default(), 9);
        asked.call.with_hints = with_hints;
        let reply = ask(&node, asked).unwrap();
        assert_eq!(reply.with_hints, with_hints);
        assert_eq!(reply.keys.len(), usize::from(with_hints));
    }
}

#[actix::test]
async fn a_node_tells_nothing_under_another_ring_or_too_late() {
    let node = node().await;
    let roles = ask(&node, call(KeyRange::default(), 9)).unwrap().roles;
    let serves = |n: usize| roles.get(n) == Some(&SERVES);
    assert!((0..256).all(|n| serves(n) == (n % 2 == 1)));
    for (epoch, left_ms, fault) in [
        (4, 99, Fault::StaleRing),
        (6, 99, Fault::RingBehind),
        (5, 0, Fault::Overloaded),
    ] {
        let call = KeyCall {
            epoch,
            left_ms,
            ..call(KeyRange::default(), 9).call
        };
        assert_eq!(ask(&node, ReplicaKeys::now(call)), Err(fault));
    }
}

#[actix::test]
async fn a_page_of_deleted_keys_ends_when_its_time_is_over_and_says_how_far_it_has_come() {
    let node = node().await;
    let names = (0..999_999).map(|n| format!("k{n:06}"));
    let names = names.filter(|name| key(name).hash().partition().number() == 1);
    let mut names: Vec<String> = names.take(READ_AHEAD + 2).collect();
    let live = names.pop().unwrap();
    for name in &names {
        node.write(&key(name), &deleted()).await;
    }
    node.write(&key(&live), &state(&[1])).await;
    let scan = Scan {
        now: 0,
        records: &node.records,
        range: KeyRange::default(),
        share: 9,
    };
    let sources = Partition::all().map(KeySource::Records).collect();
    let page = scan.page(sources, 9, Duration::ZERO).unwrap();
    let reached = Bytes::from(names[READ_AHEAD - 1].clone());
    assert_eq!((page.keys, page.until), (Vec::new(), Some(reached)));
    assert_eq!(listed(&node, KeyRange::default(), 9).0, [live]);
}

#[actix::test]
async fn a_node_with_half_of_the_keys_estimates_all_in_a_range() {
    let node = node().await;
    for (n, name) in (0..4000)
        .map(|n| (n, format!("{n:04}")))
        .filter(|(_, name)| is_own(name))
    {
        let state = if n % 4 == 0 { deleted() } else { state(&[1]) };
        node.write(&key(&name), &state).await;
    }
    for (prefix, after, keys) in [
        ("", None, 3000),
        ("1", None, 750),
        ("", Some("2"), 1500),
        ("x", None, 0),
    ] {
        let (prefix, after) = (prefix.into(), after.map(Bytes::from));
        let mut asked = call(
            KeyRange {
                prefix,
                after,
                ..KeyRange::default()
            },
            1,
        );
        asked.call.estimate = true;
        let estimate = ask(&node, asked).unwrap().estimate.unwrap();
        assert!(
            estimate.abs_diff(keys) <= keys / 10,
            "{estimate} for {keys}"
        );
    }
}

#[actix::test]
async fn a_sweep_returns_every_key_once_whether_its_pages_divide_partitions_or_not() {
    let node = node().await;
    let mut live = Vec::new();
    for n in 0..1500 {
        let name = format!("{}/{n}", n % 3);
        match (is_own(&name), n % 5) {
            (true, 0) => node.write(&key(&name), &deleted()).await,
            (true, _) => node.write(&key(&name), &state(&[1])).await,
            (false, 1) => node.keep(1, &key(&name), &state(&[1])).await,
            (false, _) => continue,
        }
        if n % 5 != 0 && n % 3 != 1 {
            live.push(Bytes::from(name));
        }
    }
    live.sort_by_key(|key| RingPosition::of(key));
    for (enough, limit) in [(1000, 1000), (50, 1000), (2, 2)] {
        let (mut next, mut all, mut pages) = (Some(RingPosition(0)), Vec::new(), 0);
        while let Some(from) = next {
            let mut asked = call(KeyRange::default(), limit);
            asked.call.range.sweep = Some(RingSweep { from, enough });
            asked.call.within = vec!["0/".into(), "2/".into()];
            let page = ask(&node, asked).unwrap();
            assert!(page.keys.len() <= limit.min(enough + 20));
            all.extend(page.keys.into_iter().map(|found| found.key));
            (next, pages) = (page.swept_to, pages + 1);
        }
        assert_eq!(all, live, "{enough} {limit}");
        assert!(pages <= live.len() / enough + 1, "{enough}: {pages}");
    }
}
