//! The rule by which a shard gets its first voters, once.
//!
//! The first member of a ring founds the shard when every member has reported, under that same ring, that it knows of none.
//! A node takes a founding only from a member of its present ring, saves it before it reports it, and never takes another.
//! So a founding under an earlier ring either shows in those reports, or can no longer reach any member.

use std::collections::BTreeMap;

use super::report::ShardReport;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Member, Ring};
use crate::shard::{ReplicaHome, ShardRoster};

/// The roster that a node without a shard saves, if it can know one yet. The reports include its own.
pub(super) fn first_roster(
    ring: &Ring,
    me: &NodeId,
    reports: &BTreeMap<NodeId, ShardReport>,
) -> Option<ShardRoster> {
    let members = || ring.members.iter();
    if let Some(known) = members().find_map(|it| reports.get(&it.id)?.roster.clone()) {
        return Some(known);
    }
    let blank = |member: &Member| {
        let report = reports.get(&member.id)?;
        let is_unused = report.is_blank && report.epoch == ring.epoch;
        is_unused.then(|| (report.replica, ReplicaHome::of(member)))
    };
    let all: Vec<_> = members().map(blank).collect::<Option<_>>()?;
    let (shard, _) = *all.first().filter(|(_, founder)| founder.node == *me)?;
    Some(ShardRoster {
        shard,
        generation: 0,
        since: 0,
        voters: all.into_iter().take(ring.replicas).collect(),
        learners: BTreeMap::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, ring};

    const NAMES: [&str; 4] = ["n1", "n2", "n3", "n4"];

    fn blank_reports(ring: &Ring) -> BTreeMap<NodeId, ShardReport> {
        let report = |replica| ShardReport {
            replica,
            epoch: ring.epoch,
            is_blank: true,
            ..ShardReport::default()
        };
        NAMES.map(id).into_iter().zip((1..).map(report)).collect()
    }

    #[test]
    fn only_the_first_member_founds_a_shard_of_the_first_n() {
        let ring = ring(&NAMES);
        let reports = blank_reports(&ring);
        let roster = first_roster(&ring, &id("n1"), &reports).unwrap();
        let voters = Vec::from_iter(roster.replicas().map(|it| (it.0, it.1.node.as_str())));
        assert_eq!(voters, [(1, "n1"), (2, "n2"), (3, "n3")]);
        assert_eq!(first_roster(&ring, &id("n2"), &reports), None);
    }

    #[test]
    fn no_shard_is_founded_while_a_member_is_silent_used_or_under_another_ring() {
        let ring = ring(&NAMES);
        let mut reports = blank_reports(&ring);
        for (is_blank, epoch) in [(false, ring.epoch), (true, ring.epoch + 1)] {
            let report = reports.get_mut(&id("n4")).unwrap();
            report.is_blank = is_blank;
            report.epoch = epoch;
            assert_eq!(first_roster(&ring, &id("n1"), &reports), None);
        }
        reports.remove(&id("n4"));
        assert_eq!(first_roster(&ring, &id("n1"), &reports), None);
    }

    #[test]
    fn a_known_roster_is_taken_from_a_member_and_from_nobody_else() {
        let mut reports = blank_reports(&ring(&NAMES));
        let known = first_roster(&ring(&NAMES), &id("n1"), &reports);
        reports.get_mut(&id("n4")).unwrap().roster = known.clone();
        assert_eq!(first_roster(&ring(&NAMES), &id("n2"), &reports), known);
        assert_eq!(first_roster(&ring(&NAMES[..3]), &id("n2"), &reports), None);
    }
}
