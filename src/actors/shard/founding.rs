//! The rules by which a shard gets its first voters: once, and again after a restore of all members.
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
        era: shard,
        since: 0,
        voters: all.into_iter().take(ring.replicas).collect(),
        learners: BTreeMap::new(),
    })
}

/// What becomes of the rows that a node was restored with.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RestoredRowsFate {
    /// Another member has a replica, which may have later writes.
    Outdated,
    /// The shard continues from them, with a replica at this home.
    OnlyCopy(ReplicaHome),
}

/// `None` while a member that may have a replica is silent, or may know of further members, unless an operator has
/// accepted the rows.
pub(super) fn restored_rows_fate(
    ring: &Ring,
    me: &NodeId,
    reports: &BTreeMap<NodeId, ShardReport>,
    is_accepted: bool,
) -> Option<RestoredRowsFate> {
    if reports.iter().any(|(node, it)| node != me && !it.is_blank) {
        return Some(RestoredRowsFate::Outdated);
    }
    let agrees = |it: &Member| reports.get(&it.id).is_some_and(|it| it.epoch == ring.epoch);
    let own = ring.members.iter().find(|it| it.id == *me)?;
    (is_accepted || ring.members.iter().all(agrees))
        .then(|| RestoredRowsFate::OnlyCopy(ReplicaHome::of(own)))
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

    #[test]
    fn restored_rows_count_only_when_every_other_member_is_known_to_have_no_replica() {
        let ring = ring(&NAMES);
        let fate = |change: fn(&mut BTreeMap<NodeId, ShardReport>)| {
            let mut reports = blank_reports(&ring);
            reports.get_mut(&id("n2")).unwrap().is_blank = false;
            change(&mut reports);
            restored_rows_fate(&ring, &id("n2"), &reports, false)
        };
        let home = ReplicaHome::of(&ring.members[1]);
        assert_eq!(fate(|_| {}), Some(RestoredRowsFate::OnlyCopy(home)));
        assert_eq!(fate(|all| drop(all.remove(&id("n4")))), None);
        assert_eq!(fate(|all| all.get_mut(&id("n4")).unwrap().epoch += 1), None);
        let beside_a_replica = fate(|all| all.get_mut(&id("n4")).unwrap().is_blank = false);
        assert_eq!(beside_a_replica, Some(RestoredRowsFate::Outdated));
    }
}
