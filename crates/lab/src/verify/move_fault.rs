//! Faults in the middle of a change of members.

use std::time::Duration;

use quorate_check::history::RecordedFault;
use quorate_check::history::{ChangeStage, MoveRole};
use serde_json::json;
use tokio::time::sleep;

use super::members::{MembershipChange, MoveFault};
use super::operator::{
    ListedTransfer, Operator, Patience, commit, describe, flipped, left, send_until_taken,
    transfers,
};
use crate::Error;
use crate::harness::Cluster;
use crate::harness::treatment::Treatment;

const POLL_EVERY: Duration = Duration::from_millis(20);

/// Drives a change to the fault's stage, injects the fault, heals it, and records its target.
/// Returns `false` if the fault missed the change.
pub(super) async fn inject(
    cluster: &mut Cluster,
    operator: &mut Operator,
    fault: &MoveFault,
    record: &mut RecordedFault,
) -> Result<bool, Error> {
    "none: the change finished too soon".clone_into(&mut record.target);
    slow_down(cluster, operator, true).await;
    let (mut patience, mut most, mut had_effect) = (Patience::new(), 0, false);
    while patience.lasts(flipped(cluster, operator)).await {
        sleep(POLL_EVERY).await;
        cluster.check()?;
        let Some(status) = operator.poll_status(cluster).await else {
            continue;
        };
        if operator.is_over(cluster, &status) {
            break;
        }
        if fault.when == ChangeStage::Asked && operator.is_staged(cluster, &status) {
            had_effect = during_commit(cluster, operator, status.ring.epoch, fault, record).await?;
            break;
        }
        if status.ring.moving == 0 {
            operator.advance(cluster, &status).await;
            continue;
        }
        let all = transfers(cluster, operator).await;
        if has_reached(fault.when, &all, &mut most) {
            had_effect = during_move(cluster, operator, &all, fault, record).await?;
            break;
        }
    }
    slow_down(cluster, operator, false).await;
    Ok(had_effect)
}

/// Limits all nodes to one transfer at a time, so that a fault can hit the move; or lifts the
/// limit.
async fn slow_down(cluster: &Cluster, operator: &Operator, slow: bool) {
    let limits = if slow {
        json!({"at_once": 1, "bytes_s": 500_000})
    } else {
        json!({"at_once": 4, "bytes_s": null})
    };
    // Each node separately, since a new one may not reach the others yet.
    let joining = operator.change.joining();
    for node in cluster.running().into_iter().chain(joining) {
        send_until_taken(&cluster.admin(node), "PUT", "/cluster/transfers", &limits).await;
    }
}

/// Limits the transfers of one node to this many bytes a second, or lifts the limit.
pub(super) async fn throttle(cluster: &Cluster, node: usize, rate: Option<u64>) {
    let limit = json!({"transfers": rate});
    send_until_taken(&cluster.admin(node), "PUT", "/background", &limit).await;
}

/// Whether the move has reached this stage. `most` tracks the highest count of unflipped
/// partitions.
fn has_reached(when: ChangeStage, all: &[ListedTransfer], most: &mut usize) -> bool {
    let left = left(all).count();
    *most = left.max(*most);
    match when {
        // An automatic move has no request that a fault could hit.
        ChangeStage::Asked | ChangeStage::Begun => left > 0,
        ChangeStage::Half => *most > 0 && left * 2 <= *most,
        ChangeStage::Late => *most > 0 && left * 10 <= *most,
    }
}

/// Kills a node during the commit request, or just after it.
async fn during_commit(
    cluster: &mut Cluster,
    operator: &mut Operator,
    epoch: u64,
    fault: &MoveFault,
    record: &mut RecordedFault,
) -> Result<bool, Error> {
    let role = fault.kill.unwrap_or(MoveRole::Proposer);
    let node = with_role(cluster, operator, &[], role);
    let asked = operator.contact(cluster).unwrap_or_default();
    let admin = cluster.admin(asked);
    let killing = async {
        sleep(fault.after).await;
        cluster.kill(node)
    };
    let (is_agreed, killed) = tokio::join!(commit(&admin, epoch), killing);
    let had_effect = killed? && (!is_agreed || still_moves(cluster, operator).await);
    sleep(fault.hold).await;
    restart(cluster, operator, node)?;
    record.target = format!(
        "{}, the {} of {}, {} ms after it was requested{}",
        cluster.name(node),
        role.name(),
        describe(cluster, operator.change),
        fault.after.as_millis(),
        if is_agreed { " and agreed" } else { "" }
    );
    (record.role, record.moment) = (Some(role), Some(fault.when));
    Ok(had_effect)
}

/// Cuts links and kills a node while partitions move.
async fn during_move(
    cluster: &mut Cluster,
    operator: &mut Operator,
    all: &[ListedTransfer],
    fault: &MoveFault,
    record: &mut RecordedFault,
) -> Result<bool, Error> {
    let disturbed = cluster.disturbed();
    cluster.treat(&fault.cut, Treatment::Cut);
    let mut killed = None;
    if let Some(role) = fault.kill {
        let node = with_role(cluster, operator, all, role);
        killed = cluster.kill(node)?.then_some((role, node));
    }
    let moves = still_moves(cluster, operator).await;
    // Where links are cut too, the node is back before they are.
    let rest = if fault.cut.is_empty() {
        Duration::ZERO
    } else {
        fault.hold / 2
    };
    sleep(fault.hold.saturating_sub(rest)).await;
    if let Some((_, node)) = killed {
        restart(cluster, operator, node)?;
    }
    sleep(rest).await;
    cluster.treat(&[], Treatment::Cut);
    let had_effect = if fault.cut.is_empty() {
        killed.is_some()
    } else {
        cluster.disturbed() > disturbed
    };
    let victim =
        |(role, node): (MoveRole, _)| format!("{}, the {}", cluster.name(node), role.name());
    let links = (!fault.cut.is_empty()).then(|| link_names(cluster, &fault.cut));
    let hit: Vec<String> = links.into_iter().chain(killed.map(victim)).collect();
    record.target = format!(
        "{}, {} of {} partitions of {} left",
        hit.join(" and "),
        left(all).count(),
        all.len(),
        describe(cluster, operator.change)
    );
    record.role = killed.map(|(role, _)| role);
    // An automatic move has no request that a fault could hit.
    record.moment = Some(fault.when.max(ChangeStage::Begun));
    Ok(moves && had_effect)
}

/// Starts a node that was killed, which may be the one that leaves.
fn restart(cluster: &mut Cluster, operator: &Operator, node: usize) -> Result<(), Error> {
    cluster.start_node(node)?;
    if operator.change.departing() == Some(node) {
        cluster.leaves(node);
    }
    Ok(())
}

/// The node that has this role now, or will have it once partitions move.
fn with_role(
    cluster: &Cluster,
    operator: &Operator,
    all: &[ListedTransfer],
    role: MoveRole,
) -> usize {
    let change = operator.change;
    let asked = operator.contact(cluster).unwrap_or_default();
    // A node that is to be forgotten is already dead.
    let is_there = |node: &usize| change != MembershipChange::Forget(*node);
    let place = |name: &String| cluster.place(name).filter(is_there);
    let mut moving = left(all).chain(all);
    let named = match role {
        MoveRole::Proposer => Some(asked),
        MoveRole::Source => (moving.find_map(|t| t.from.as_ref().and_then(place)))
            .or(change.departing().filter(is_there)),
        MoveRole::Receiver => moving.find_map(|t| place(&t.to)).or(change.joining()),
    };
    // If no node has the role, any other member is chosen.
    let other = || cluster.running().into_iter().find(|node| *node != asked);
    named.or_else(other).unwrap_or(asked)
}

/// Whether the move continues after the fault, which shows that the fault interrupted it.
async fn still_moves(cluster: &Cluster, operator: &mut Operator) -> bool {
    for _ in 0..cluster.members().len() {
        if let Some(status) = operator.poll_status(cluster).await {
            return status.ring.moving > 0;
        }
    }
    false
}

pub(super) fn link_names(cluster: &Cluster, links: &[(usize, usize)]) -> String {
    let name = |node: &usize| cluster.name(*node);
    let each = links
        .iter()
        .map(|(a, b)| format!("{}>{}", name(a), name(b)));
    each.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_struck_at_its_beginning_in_its_middle_or_just_before_its_end() {
        let transfers = |left: usize| -> Vec<ListedTransfer> {
            let step = |n| if n < left { "pulling" } else { "flipped" };
            let one = |n| serde_json::json!({"from": null, "to": "n1", "step": step(n)});
            let all = (0..40).map(|n| serde_json::from_value(one(n)));
            all.collect::<Result<_, _>>().unwrap()
        };
        // Partitions left; is it its beginning, its middle, its end?
        let rows = [
            (0, [false, false, false]),
            (40, [true, false, false]),
            (21, [true, false, false]),
            (20, [true, true, false]),
            (4, [true, true, true]),
            (0, [false, true, true]),
        ];
        let moments = [ChangeStage::Begun, ChangeStage::Half, ChangeStage::Late];
        for (moment, column) in moments.iter().zip(0..) {
            let mut most = 0;
            for (left, want) in &rows {
                let now = has_reached(*moment, &transfers(*left), &mut most);
                assert_eq!(Some(&now), want.get::<usize>(column), "{left}, {moment:?}");
            }
        }
    }
}
