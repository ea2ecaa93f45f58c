//! Lists of seeded clusters, held against plain sets: what was always there, and what never was.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::dynamo::fixture::seeds;
use crate::dynamo::fixture::{Dice, member};
use crate::dynamo::fixture::{id, owned_by};
use crate::dynamo::key::Partition;
use crate::dynamo::quorum::{FLIPPED, SERVES_NEXT};

const MEMBERS: [&str; 5] = ["a", "b", "c", "d", "e"];
const R: usize = 2;
const W: usize = 2;

/// What a node holds of a key: which record, and whether that has a value.
type Held = BTreeMap<NodeId, (u64, bool)>;

/// A cluster at rest but for the partitions that move.
struct Model {
    ring: Ring,
    /// The partitions that the incoming owners serve already.
    flipped: BTreeSet<Partition>,
    keys: BTreeMap<Bytes, Held>,
    /// Whether a key has a value, as every read shows; nothing if a write is under way.
    truth: BTreeMap<Bytes, Option<bool>>,
}

fn some_of(nodes: &[NodeId], count: usize, dice: &mut Dice) -> Vec<NodeId> {
    let mut left = nodes.to_vec();
    (0..count)
        .map(|_| left.remove(dice.below(left.len())))
        .collect()
}

fn some_key(dice: &mut Dice) -> Bytes {
    let letters = b"ab/\x00\xff";
    let length = 1 + dice.below(5);
    (0..length)
        .map(|_| letters[dice.below(letters.len())])
        .collect()
}

impl Model {
    fn new(dice: &mut Dice) -> Self {
        let mut ring = owned_by(&["a", "b", "c"], None);
        ring.members = MEMBERS.map(member).into();
        let (members, mut flipped) = (MEMBERS.map(id), BTreeSet::new());
        let moves = dice.hits(50);
        for (partition, row) in Partition::all().zip(&mut ring.placements) {
            row.owners = some_of(&members, 3, dice);
            if moves && dice.hits(30) {
                row.incoming = Some(some_of(&members, 3, dice));
                if dice.hits(50) {
                    flipped.insert(partition);
                }
            }
        }
        let mut model = Self {
            ring,
            flipped,
            keys: BTreeMap::new(),
            truth: BTreeMap::new(),
        };
        for _ in 0..dice.below(200) {
            model.write(some_key(dice), dice);
        }
        model
    }

    /// W owners hold what was acknowledged last, and of those to be as many; the others anything older.
    fn write(&mut self, key: Bytes, dice: &mut Dice) {
        let row = self.ring.placement(KeyHash::of(&key).partition());
        let (mut held, is_there) = (Held::new(), dice.hits(50));
        for node in row.writers() {
            if dice.hits(50) {
                held.insert(node.clone(), (1, dice.hits(50)));
            }
        }
        for owners in [Some(&row.owners), row.incoming.as_ref()]
            .into_iter()
            .flatten()
        {
            for node in some_of(owners, W, dice) {
                held.insert(node, (2, is_there));
            }
        }
        let is_settled = dice.hits(90);
        if !is_settled {
            held.insert(row.owners[0].clone(), (3, dice.hits(50)));
        }
        self.truth
            .insert(key.clone(), is_settled.then_some(is_there));
        self.keys.insert(key, held);
    }

    fn roles(&self, node: &NodeId, partition: Partition) -> u8 {
        let (row, flipped) = (
            self.ring.placement(partition),
            self.flipped.contains(&partition),
        );
        let now = if flipped { FLIPPED } else { SERVES };
        let is_next = flipped && row.incoming.iter().flatten().any(|id| id == node);
        let next = if is_next { SERVES_NEXT } else { 0 };
        next | if row.owners.contains(node) { now } else { 0 }
    }

    /// The reply of a node that scans at most this many records.
    fn told(&self, node: &NodeId, range: &KeyRange, limit: usize, looks: usize) -> KeyReply {
        let roles: Vec<u8> = Partition::all().map(|p| self.roles(node, p)).collect();
        let (mut reply, mut folded) = (KeyReply::default(), None);
        let start = range.start();
        let serves = |key: &Bytes| roles[KeyHash::of(key).partition().index()] & !FLIPPED != 0;
        let held = self.keys.iter().filter(|(key, held)| {
            let is_behind = start.as_ref().is_none_or(|start| *key > start.as_bytes());
            is_behind && key.starts_with(&range.prefix) && held.contains_key(node) && serves(key)
        });
        let mut held = held.map(|(key, held)| (key, held[node])).peekable();
        let mut looked = 0;
        while let Some((key, (digest, is_there))) = held.next() {
            looked += 1;
            let prefix = range.folded(key).map(<[u8]>::to_vec);
            if is_there && (prefix.is_none() || prefix != folded) {
                folded = prefix;
                reply.keys.push(KeyFound {
                    expiries: Vec::new(),
                    key: key.clone(),
                    digest,
                    siblings: 1,
                    bytes: 1,
                    types: Vec::new(),
                });
            }
            if (reply.keys.len() == limit || looked == looks) && held.peek().is_some() {
                reply.until = Some(key.clone());
                break;
            }
        }
        reply.roles = roles.into();
        reply
    }

    /// One page, as a coordinator makes it.
    fn page(&self, mut range: KeyRange, limit: usize, dice: &mut Dice) -> Page<Bytes> {
        let mut page = Page::default();
        loop {
            let end = self.grow(&mut page, &range, limit, dice);
            if page.end(&range, end.as_ref()) {
                return page;
            }
            range.after = end;
        }
    }

    /// Adds to a page, and gives the last key looked at; one of the nodes may be away.
    fn grow(
        &self,
        page: &mut Page<Bytes>,
        range: &KeyRange,
        limit: usize,
        dice: &mut Dice,
    ) -> Option<Bytes> {
        let mut survey = Survey::new(&self.ring, R);
        let mut order = some_of(&MEMBERS.map(id), MEMBERS.len(), dice);
        if dice.hits(50) {
            survey.quorum.fail(order.remove(0));
        }
        for node in order {
            if survey.quorum.shortfall().is_none() {
                break;
            }
            let looks = 1 + dice.below(40);
            let reply = self.told(&node, range, limit, looks);
            survey.add(node, reply);
        }
        assert_eq!(survey.quorum.shortfall(), None);
        let (candidates, until) = survey.merged(range);
        let mut left = candidates.len();
        for candidate in candidates {
            left -= 1;
            let key = candidate.key.as_bytes().clone();
            let truth = self.truth[&key];
            if candidate.agreed.is_some() {
                assert_ne!(truth, Some(false), "{key:?} was deleted");
            }
            let is_there = candidate.agreed.is_some() || truth.unwrap_or_else(|| dice.hits(50));
            let goes_on = page.take(&candidate, is_there.then(|| key.clone()));
            if !goes_on || left > 0 && page.count() >= limit {
                return Some(key);
            }
        }
        until
    }

    /// Everything in the range that is surely there, or that may be: keys and prefixes.
    fn expected(&self, range: &KeyRange, may_be: bool) -> BTreeSet<Bytes> {
        let is_wanted = |truth: &Option<bool>| truth.unwrap_or(may_be);
        let after = range.start();
        let keys = self.truth.iter().filter(|(key, truth)| {
            let is_behind = after.as_ref().is_none_or(|after| *key > after.as_bytes());
            is_wanted(truth) && is_behind && key.starts_with(&range.prefix)
        });
        let shown = |key: &Bytes| range.folded(key).map_or(key.clone(), |p| key.slice_ref(p));
        keys.map(|(key, _)| shown(key)).collect()
    }
}

#[test]
fn all_pages_together_show_what_was_always_there_and_nothing_that_never_was() {
    for seed in seeds(4000) {
        let mut dice = Dice(seed);
        let model = Model::new(&mut dice);
        let some = |dice: &mut Dice| {
            if dice.hits(50) {
                Bytes::new()
            } else {
                some_key(dice)
            }
        };
        let mut range = KeyRange {
            prefix: some(&mut dice).slice(..0),
            base: 0,
            after: dice.hits(20).then(|| some_key(&mut dice)),
            delimiter: some(&mut dice),
            sweep: None,
        };
        if dice.hits(30) {
            range.prefix = some_key(&mut dice).slice(..1);
            range.base = dice.below(2);
        }
        let (least, most) = (model.expected(&range, false), model.expected(&range, true));
        let (mut shown, mut start) = (BTreeSet::new(), range.start());
        loop {
            let page = model.page(range.clone(), 1 + dice.below(20), &mut dice);
            for name in page.keys.iter().chain(&page.prefixes) {
                assert!(shown.insert(name.clone()), "seed {seed}: {name:?} twice");
            }
            assert!(page.keys.is_sorted() && page.prefixes.is_sorted());
            let Some(next) = page.next else { break };
            range.go_on(next);
            assert!(range.start() > start, "seed {seed}: no progress: {range:?}");
            start = range.start();
        }
        assert!(
            shown.is_superset(&least),
            "seed {seed}: {shown:?}, not {least:?}"
        );
        assert!(
            shown.is_subset(&most),
            "seed {seed}: {shown:?}, not {most:?}"
        );
    }
}

#[test]
fn a_range_begins_behind_a_key_a_prefix_or_all_that_is_before_its_own() {
    let range = |prefix: &'static str, next: Option<&'static str>, delimiter: &'static str| {
        let mut range = KeyRange {
            prefix: prefix.into(),
            base: prefix.len(),
            after: None,
            delimiter: delimiter.into(),
            sweep: None,
        };
        if let Some(next) = next {
            range.go_on(next.into());
        }
        range
    };
    // Range, and for some keys whether each is behind its start.
    let rows: [(KeyRange, &[(&str, bool)]); 6] = [
        (range("", None, ""), &[("\0", true)]),
        (range("b", None, ""), &[("a\u{10ffff}", false), ("b", true)]),
        (range("b\0", None, ""), &[("b", false), ("b\0", true)]),
        (range("b", Some("ba"), ""), &[("ba", false), ("ba\0", true)]),
        (range("b", Some("a"), ""), &[("az", false), ("b", true)]),
        (
            range("", Some("b/"), "/"),
            &[("b/", false), ("b/\u{10ffff}", false), ("b0", true)],
        ),
    ];
    for (range, keys) in rows {
        let start = range.start();
        for (key, is_behind) in keys {
            let behind = start
                .as_ref()
                .is_none_or(|start| key.as_bytes() > start.as_bytes());
            assert_eq!(behind, *is_behind, "{range:?} {key:?}");
        }
    }
}

#[test]
fn a_key_is_folded_up_to_the_first_delimiter_behind_the_prefix() {
    let rows = [
        ("", "/", "a/b/c", Some("a/")),
        ("a/", "/", "a/b/c", Some("a/b/")),
        ("a/", "/", "a/b", None),
        ("a", "/", "a/", Some("a/")),
        ("", "--", "a-b--c", Some("a-b--")),
        ("", "", "a/b", None),
        ("abc", "/", "a", None),
    ];
    for (prefix, delimiter, key, folded) in rows {
        let range = KeyRange {
            prefix: prefix.into(),
            base: prefix.len(),
            after: None,
            delimiter: delimiter.into(),
            sweep: None,
        };
        let want = folded.map(str::as_bytes);
        assert_eq!(
            range.folded(key.as_bytes()),
            want,
            "{prefix} {delimiter} {key}"
        );
    }
}

/// Who answers, who fails, whether hints count, and how many are there where some are missing.
type Row = (
    &'static [&'static str],
    &'static [&'static str],
    bool,
    Option<usize>,
);

/// Owners a, b, c of five members.
#[test]
fn fallbacks_stand_in_only_for_owners_that_do_not_answer_and_never_for_all() {
    let mut ring = owned_by(&["a", "b", "c"], None);
    ring.members = MEMBERS.map(member).into();
    for row in ring.placements.iter_mut().step_by(2) {
        row.owners = vec![id("d"), id("e"), id("a")];
    }
    let rows: [Row; 6] = [
        (&["a", "b"], &[], true, Some(1)),
        (&["a", "b", "d"], &[], true, None),
        (&["a", "d"], &["b"], true, None),
        (&["a", "d"], &["b"], false, Some(1)),
        (&["d", "e"], &["b"], true, Some(0)),
        (&["d", "e"], &["a", "b", "c"], true, Some(0)),
    ];
    for (told, failed, with_hints, got) in rows {
        let mut survey = Survey::new(&ring, 2);
        for name in told {
            let owns = |p| ring.placement(p).owners.contains(&id(name));
            let roles: Vec<u8> = Partition::all().map(|p| u8::from(owns(p))).collect();
            let reply = KeyReply {
                roles: roles.into(),
                with_hints,
                ..KeyReply::default()
            };
            survey.add(id(name), reply);
        }
        for name in failed {
            survey.quorum.fail(id(name));
        }
        let short = survey.quorum.shortfall().map(|short| short.got);
        assert_eq!(short, got, "{told:?} {failed:?} {with_hints}");
    }
}

#[test]
fn the_first_nodes_that_make_every_quorum_are_enough() {
    let mut ring = owned_by(&["a", "b", "c"], None);
    let order = ["a", "b", "c"].map(id);
    for (needed, enough) in [(1, 1), (2, 2), (3, 3), (9, 3)] {
        assert_eq!(Survey::new(&ring, needed).quorum.enough(&order), enough);
    }
    ring.placements[7].owners = vec![id("c")];
    assert_eq!(Survey::new(&ring, 1).quorum.enough(&order), 3);
    assert_eq!(Survey::new(&ring, 1).quorum.enough(&order[..2]), 2);
}
