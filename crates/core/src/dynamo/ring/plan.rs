//! The step from one ring to the next: a pure function, so that every member computes the same.

use super::balance::rebalance;
use super::membership_state::{Departed, MAX_DEPARTED, MAX_STAGED, UnderWay};
use super::roster::{Roster, add};
use super::{
    Change, ClusterId, Departure, ExpiryRule, Level, MAX_EXPIRY_RULES, Member, MemberChange,
    MembershipState, Placement, PlanError, Ring,
};
use crate::dynamo::node_id::NodeId;

/// The ring after a change. Equal arguments give equal rings on every node; the order of members
/// does not matter.
pub fn plan(previous: Option<&Ring>, change: &Change) -> Result<Ring, PlanError> {
    let ring = || previous.ok_or(PlanError::NoRing);
    match change {
        Change::Found { .. } if previous.is_some() => Err(PlanError::AlreadyFounded),
        Change::Found {
            cluster,
            replicas,
            members,
        } => found(*cluster, *replicas, members),
        Change::Join(member) => commit(ring()?, &[MemberChange::Join(member.clone())]),
        Change::Commit(changes) => commit(ring()?, changes),
        Change::Recover(member) => recover(ring()?, member),
        Change::Retire => retire(ring()?),
        Change::Cancel => cancel(ring()?),
        Change::Stage(change) => stage(ring()?, change),
        Change::Revert(node) => revert(ring()?, node.as_ref()),
        Change::Steer { node, down } => steer(ring()?, node, *down),
        Change::Expiry(rule) => expire(ring()?, rule),
        Change::Cache(rule) => changed(ring()?, |it| it.set_cache_rule(&rule.prefix, Some(rule))),
        Change::Uncache(prefix) => changed(ring()?, |it| it.set_cache_rule(prefix, None)),
        Change::Strong(prefix) => changed(ring()?, |it| it.change_strong_rule(prefix, true)),
        Change::Unstrong(prefix) => changed(ring()?, |it| it.change_strong_rule(prefix, false)),
        Change::SettleStrong => changed(ring()?, Ring::settle_strong_rules),
        Change::Keys(change) => changed(ring()?, |it| it.change_keys(change)),
        Change::Raise(level) => raise(ring()?, *level),
        Change::Link(linking) => changed(ring()?, |it| it.link(linking)),
    }
}

fn found(cluster: ClusterId, replicas: usize, founders: &[Member]) -> Result<Ring, PlanError> {
    let mut members = Vec::with_capacity(founders.len());
    for founder in founders {
        add(&mut members, founder)?;
    }
    if members.is_empty() {
        return Err(PlanError::NoMembers);
    }
    let rows = rebalance(&members, &[], owners_each(replicas, &members), &[]);
    let placed = |owners| Placement {
        owners,
        incoming: None,
    };
    Ok(Ring {
        cluster,
        epoch: 1,
        replicas,
        placements: rows.into_iter().map(placed).collect(),
        members,
        membership: MembershipState::default(),
    })
}

/// A replaced member hands all its partitions to its successor. All other changes rebalance. During
/// a move only lost members can be removed, and the move restarts without them.
fn commit(ring: &Ring, changes: &[MemberChange]) -> Result<Ring, PlanError> {
    let roster = Roster::after(ring, changes)?;
    let goes_on = |c: &MemberChange| c.interrupts() || matches!(c, MemberChange::Spare(_));
    if ring.is_moving() && !changes.iter().all(goes_on) {
        return Err(PlanError::StillMoving);
    }
    let n = owners_each(ring.replicas, &roster.staying);
    let before: Vec<Vec<NodeId>> = (ring.placements.iter())
        .map(|row| roster.without_forgotten(&row.owners))
        .collect();
    let targets = ring
        .placements
        .iter()
        .map(|row| target_owners(row, &roster, n));
    let handed_on: Vec<Vec<NodeId>> = targets.map(|row| roster.with_successors(&row)).collect();
    let after = if roster.only_replaces {
        handed_on
    } else {
        rebalance(&roster.staying, &handed_on, n, &roster.spared)
    };
    let mut next = next(ring);
    next.membership.committed = Some(next.epoch);
    next.placements = before.into_iter().zip(after).map(placed).collect();
    depart(&mut next, ring, &roster.forgotten, Departure::Forgotten);
    next.membership
        .staged
        .retain(|staged| !changes.contains(staged) && !roster.joined.contains(staged.node()));
    begin(&mut next, ring, roster);
    settle(&mut next);
    Ok(next)
}

/// The owners that a row has or is moving to. A current owner replaces an incoming one that is
/// forgotten, or that is spared and has yet to pull the partition.
fn target_owners(row: &Placement, roster: &Roster, n: usize) -> Vec<NodeId> {
    let Some(incoming) = &row.incoming else {
        return roster.without_forgotten(&row.owners);
    };
    let mut target_owners = roster.without_forgotten(incoming);
    target_owners.retain(|id| row.owners.contains(id) || !roster.spared.contains(id));
    let stays = |id: &&NodeId| roster.staying.iter().any(|m| m.id == **id);
    for holder in row.owners.iter().filter(stays) {
        if target_owners.len() < n
            && target_owners.len() < incoming.len()
            && !target_owners.contains(holder)
        {
            target_owners.push(holder.clone());
        }
    }
    target_owners
}

/// Sets the members of the next ring, and records the move if there is one.
fn begin(next: &mut Ring, ring: &Ring, roster: Roster) {
    let earlier = next.membership.under_way.take();
    if !next.is_moving() {
        next.members.clone_from(&roster.staying);
        for (id, how) in roster.leaving {
            depart(next, ring, &[id], how);
        }
        return;
    }
    next.members = roster.members();
    let before = earlier.as_ref().map_or(&ring.members, |c| &c.before);
    let stays = |m: &&Member| !roster.forgotten.contains(&m.id);
    next.membership.under_way = Some(UnderWay {
        since: next.epoch,
        before: before.iter().filter(stays).cloned().collect(),
        forgot: !roster.forgotten.is_empty() || earlier.is_some_and(|c| c.forgot),
        leaving: roster.leaving,
    });
}

/// A row with the same owners does not move, and keeps their order. A row without owners has no
/// source to pull from.
fn placed((owners, after): (Vec<NodeId>, Vec<NodeId>)) -> Placement {
    let same = owners.len() == after.len() && owners.iter().all(|id| after.contains(id));
    let (owners, incoming) = match (owners.is_empty(), same) {
        (true, _) => (after, None),
        (false, true) => (owners, None),
        (false, false) => (owners, Some(after)),
    };
    Placement { owners, incoming }
}

/// Recovery moves no partition, so it is allowed during a move.
fn recover(ring: &Ring, member: &Member) -> Result<Ring, PlanError> {
    let mut next = next(ring);
    let known = next.members.iter_mut().find(|m| m.id == member.id);
    let known = known.ok_or_else(|| PlanError::NotMember(member.id.clone()))?;
    if known.data_id == member.data_id {
        return Err(PlanError::AlreadyMember(member.id.clone()));
    }
    known.data_id = member.data_id;
    known.addresses = member.addresses.clone();
    Ok(next)
}

fn retire(ring: &Ring) -> Result<Ring, PlanError> {
    if !ring.is_moving() {
        return Err(PlanError::NotMoving);
    }
    let mut next = next(ring);
    for row in &mut next.placements {
        if let Some(incoming) = row.incoming.take() {
            row.owners = incoming;
        }
    }
    let under_way = next.membership.under_way.take();
    for (id, how) in under_way.into_iter().flat_map(|c| c.leaving) {
        next.members.retain(|m| m.id != id);
        depart(&mut next, ring, &[id], how);
    }
    settle(&mut next);
    Ok(next)
}

/// Until the move ends, every acknowledged write is on a quorum of the previous owners, so
/// cancelling loses nothing. A node that has not heard of the cancellation may read from new owners
/// that lack later writes. A read therefore asks the previous owners too (`quorum::read`,
/// `tests/model`).
fn cancel(ring: &Ring) -> Result<Ring, PlanError> {
    if !ring.is_moving() {
        return Err(PlanError::NotMoving);
    }
    let mut next = next(ring);
    let under_way = next
        .membership
        .under_way
        .take()
        .filter(|change| !change.forgot);
    next.members = under_way.ok_or(PlanError::CannotCancel)?.before;
    next.membership.committed = None;
    for member in &mut next.members {
        if let Some(now) = ring.member(&member.id) {
            member.data_id = now.data_id;
            member.addresses = now.addresses.clone();
        }
    }
    for row in &mut next.placements {
        row.incoming = None;
    }
    settle(&mut next);
    Ok(next)
}

fn stage(ring: &Ring, change: &MemberChange) -> Result<Ring, PlanError> {
    Roster::after(ring, std::slice::from_ref(change))?;
    let mut next = next(ring);
    let staged = &mut next.membership.staged;
    if staged.contains(change) {
        return Err(PlanError::NothingToChange);
    }
    staged.retain(|earlier| !change.supersedes(earlier));
    staged.push(change.clone());
    if staged.len() > MAX_STAGED {
        return Err(PlanError::TooMuchStaged);
    }
    Ok(next)
}

fn revert(ring: &Ring, node: Option<&NodeId>) -> Result<Ring, PlanError> {
    let mut next = next(ring);
    let is_dropped = |staged: &MemberChange| node.is_none_or(|node| staged.concerns(node));
    next.membership.staged.retain(|staged| !is_dropped(staged));
    if next.membership.staged.len() == ring.membership.staged.len() {
        return Err(PlanError::NothingToChange);
    }
    Ok(next)
}

fn steer(ring: &Ring, node: &NodeId, down: bool) -> Result<Ring, PlanError> {
    if ring.member(node).is_none() {
        return Err(PlanError::NotMember(node.clone()));
    }
    if ring.is_down(node) == down {
        return Err(PlanError::NothingToChange);
    }
    let mut next = next(ring);
    next.membership.down.retain(|other| other != node);
    if down {
        next.membership.down.push(node.clone());
        next.membership.down.sort_unstable();
    }
    Ok(next)
}

fn expire(ring: &Ring, rule: &ExpiryRule) -> Result<Ring, PlanError> {
    let mut next = next(ring);
    let rules = &mut next.membership.expiry;
    rules.retain(|other| other.prefix != rule.prefix);
    if !rule.is_empty() {
        if rules.len() >= MAX_EXPIRY_RULES {
            return Err(PlanError::TooManyRules);
        }
        rules.push(rule.clone());
        rules.sort_unstable();
    }
    if next.membership.expiry == ring.membership.expiry {
        return Err(PlanError::NothingToChange);
    }
    Ok(next)
}

fn changed(
    ring: &Ring,
    change: impl FnOnce(&mut Ring) -> Result<(), PlanError>,
) -> Result<Ring, PlanError> {
    let mut next = next(ring);
    change(&mut next)?;
    Ok(next)
}

fn raise(ring: &Ring, level: Level) -> Result<Ring, PlanError> {
    if level < ring.level() {
        return Err(PlanError::NothingToChange);
    }
    let mut next = next(ring).at_level(level);
    if next.has_shard() && !ring.has_shard() {
        next.begin_upgrade();
    }
    Ok(next)
}

fn next(ring: &Ring) -> Ring {
    let mut next = ring.clone();
    next.epoch += 1;
    next
}

fn depart(next: &mut Ring, ring: &Ring, ids: &[NodeId], how: Departure) {
    let epoch = next.epoch;
    for member in ids.iter().filter_map(|id| ring.member(id)) {
        next.membership.departed.push(Departed {
            id: member.id.clone(),
            data_id: member.data_id,
            how,
            epoch,
        });
    }
    let surplus = next.membership.departed.len().saturating_sub(MAX_DEPARTED);
    next.membership.departed.drain(..surplus);
}

/// Drops staged changes and down marks that no longer fit the members.
fn settle(next: &mut Ring) {
    let staged = std::mem::take(&mut next.membership.staged);
    let fits = |change: &MemberChange| Roster::after(next, std::slice::from_ref(change)).is_ok();
    let staged: Vec<MemberChange> = staged.into_iter().filter(fits).collect();
    next.membership.staged = staged;
    let members = &next.members;
    next.membership
        .down
        .retain(|id| members.iter().any(|m| m.id == *id));
}

fn owners_each(replicas: usize, members: &[Member]) -> usize {
    replicas.clamp(1, members.len().max(1))
}
