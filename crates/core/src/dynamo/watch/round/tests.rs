//! A reader of the commit logs, while their members restart, are silent, join and leave.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::RoundProgress::{Behind, Complete, Gap};
use super::*;
use crate::dynamo::fixture::{id, ring};
use crate::dynamo::key::KeyHash;
use crate::dynamo::watch::{CommitLog, Interest};

const W: usize = 2;

/// The logs of some members, and their reader.
struct LoggedCluster {
    ring: Ring,
    logs: BTreeMap<NodeId, CommitLog>,
    processes: u64,
    cursor: RoundCursor,
    named: BTreeSet<Bytes>,
}

impl LoggedCluster {
    fn new(names: &[&str]) -> Self {
        let logs = (0..).zip(names).map(|(n, it)| (id(it), CommitLog::new(n)));
        Self {
            ring: ring(names),
            logs: logs.collect(),
            processes: names.len() as u64,
            cursor: RoundCursor::default(),
            named: BTreeSet::new(),
        }
    }

    fn restart(&mut self, member: &NodeId) {
        self.processes += 1;
        self.logs
            .insert(member.clone(), CommitLog::new(self.processes));
    }

    fn commit(&mut self, member: &NodeId, key: &Bytes) {
        self.logs.get_mut(member).unwrap().push(key.clone());
    }

    /// Commits a key on the fewest owners that can acknowledge it.
    fn write(&mut self, key: &Bytes, random: &mut fastrand::Rng) {
        let row = self.ring.placement(KeyHash::of(key).partition());
        for owner in random.choose_multiple(row.owners.clone(), W) {
            self.commit(&owner, key);
        }
    }

    fn page(&self, member: &NodeId) -> (NodeId, LogPage) {
        let mut all = Interest::default();
        all.widen(&Bytes::new());
        let page = self.logs[member].page(self.cursor.position(member), &all);
        (member.clone(), page)
    }

    fn take(&mut self, pages: BTreeMap<NodeId, LogPage>) -> Option<RoundProgress> {
        let progress = self.cursor.advance(&self.ring, W, &pages)?;
        let keys = pages.into_values().filter_map(|page| page.notices.keys);
        self.named.extend(keys.flatten());
        Some(progress)
    }

    fn step(&mut self, answering: &str) -> Option<RoundProgress> {
        let pages = answering.split(' ').map(|name| self.page(&id(name)));
        self.take(pages.collect())
    }
}

#[test]
fn a_complete_step_has_named_every_acknowledged_write_since_the_last_gap() {
    let (mut completed, mut gaps) = (0, 0);
    for seed in 0..150 {
        let mut random = fastrand::Rng::with_seed(seed);
        let names = &["a", "b", "c", "d", "e"][..random.usize(3..=5)];
        let (mut cluster, mut written) = (LoggedCluster::new(names), BTreeSet::new());
        for _ in 0..30 {
            let (before, mut pages) = (written.clone(), BTreeMap::new());
            // The members are not asked at the same moment.
            for member in names.iter().map(|name| id(name)) {
                let key = Bytes::from(random.u64(..).to_string());
                cluster.write(&key, &mut random);
                written.insert(key);
                match random.u8(..12) {
                    0 => continue,
                    1 => cluster.restart(&member),
                    _ => {}
                }
                pages.extend([cluster.page(&member)]);
            }
            match cluster.take(pages) {
                Some(Complete) => {
                    assert!(before.is_subset(&cluster.named), "seed {seed}");
                    completed += 1;
                }
                Some(Gap) => (written, gaps) = (BTreeSet::new(), gaps + 1),
                Some(Behind) | None => {}
            }
        }
    }
    assert!(completed > 2 * gaps && gaps > 300, "{completed} {gaps}");
}

#[test]
fn nodes_restart_one_after_the_other_without_a_gap() {
    let mut cluster = LoggedCluster::new(&["a", "b", "c"]);
    assert_eq!(cluster.step("a b c"), Some(Gap));
    for (member, others) in [("a", "b c"), ("b", "a c"), ("c", "a b")] {
        cluster.restart(&id(member));
        let steps = [others, "a b c", "a b c"].map(|it| cluster.step(it));
        assert_eq!(steps, [Some(Complete); 3], "{member}");
    }
    cluster.restart(&id("a"));
    cluster.restart(&id("b"));
    assert_eq!(cluster.step("a b c"), Some(Gap));
}

#[test]
fn too_few_answers_lose_nothing() {
    let mut cluster = LoggedCluster::new(&["a", "b", "c"]);
    cluster.step("a b c");
    for member in ["a", "b"] {
        cluster.commit(&id(member), &"k".into());
    }
    assert_eq!(cluster.step("c"), None);
    assert_eq!(cluster.step("a c"), Some(Complete));
    assert_eq!(cluster.named, ["k".into()].into());
}

#[test]
fn a_restarted_member_counts_only_when_the_others_have_caught_up() {
    let mut cluster = LoggedCluster::new(&["a", "b", "c"]);
    cluster.step("a b c");
    for n in 0..10_000 {
        cluster.commit(&id("a"), &n.to_string().into());
    }
    cluster.restart(&id("c"));
    let steps = ["a b c", "a b c", "b c"].map(|it| cluster.step(it));
    assert_eq!(steps, [Some(Behind), Some(Behind), Some(Gap)]);
}

#[test]
fn a_doubted_member_stands_in_for_no_other() {
    let mut cluster = LoggedCluster::new(&["a", "b", "c"]);
    cluster.step("a b c");
    cluster.cursor.doubt(&id("a"));
    assert_eq!(cluster.step("a c"), Some(Gap));
}

#[test]
fn across_a_change_of_the_ring_fewer_than_w_members_may_be_new_or_gone() {
    let rows: [(&[&str], _); 4] = [
        (&["a", "b", "c", "d"], Complete),
        (&["a", "b"], Complete),
        (&["a", "b", "d"], Gap),
        (&["a", "b", "c", "d", "e"], Gap),
    ];
    for (names, wanted) in rows {
        let mut cluster = LoggedCluster::new(&["a", "b", "c", "d", "e"]);
        cluster.ring = ring(&["a", "b", "c"]);
        cluster.step("a b c");
        cluster.ring = ring(names);
        cluster.ring.epoch += 1;
        assert_eq!(cluster.step(&names.join(" ")), Some(wanted), "{names:?}");
    }
}
