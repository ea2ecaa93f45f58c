//! The effects of the staged changes.

use std::collections::BTreeMap;

use actix_web::HttpResponse;
use serde_json::{Value, json};

use super::blocked::blocked_move;
use crate::actors::handles::cluster_query::{Answers, ClusterQuery};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{
    Change, Load, Member, MemberChange, Outline, PlanError, Ring, left_below, plan,
};
use crate::http::admin_api::api::{AdminApi, Answer, names};
use crate::http::admin_api::status::extend;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::wire::transfers::Burden;

/// The plan that a request asks to see.
pub(super) struct Plan {
    /// Its staged changes.
    pub(super) staged: Vec<MemberChange>,
    /// The members that are to gain nothing. By default, those that do not answer.
    pub(super) without: Option<Vec<NodeId>>,
    /// Whether the request has changed the plan.
    pub(super) changed: bool,
    pub(super) dry_run: bool,
}

impl Plan {
    /// The changes staged in this ring, by this request or earlier ones.
    pub(super) fn of(ring: &Ring, changed: bool) -> Self {
        Self {
            staged: ring.membership.staged.clone(),
            without: None,
            changed,
            dry_run: false,
        }
    }

    /// Answers a dry run with the plan of the ring `next`. That is `None` if nothing would change.
    pub(super) async fn preview(api: &AdminApi, ring: &Ring, next: Option<&Ring>) -> Answer {
        let mut plan = Self::of(next.unwrap_or(ring), next.is_some());
        plan.dry_run = true;
        plan.answer(api, ring).await
    }

    /// Answers with the plan's effect on the ring.
    pub(super) async fn answer(self, api: &AdminApi, ring: &Ring) -> Answer {
        let burdens = api.node.survey(ClusterQuery::burdens).await?;
        Ok(self.show(api, ring, &burdens))
    }

    /// Shows the plan, from replies that the members have already given.
    pub(super) fn show(
        self,
        api: &AdminApi,
        ring: &Ring,
        burdens: &Answers<Burden>,
    ) -> HttpResponse {
        let staged: Vec<String> = self.staged.iter().map(ToString::to_string).collect();
        // Treat the changes as staged in the ring in force.
        let mut staged_ring = ring.clone();
        staged_ring.membership.staged = self.staged;
        let mut changes = staged_ring.committable();
        let spared = self
            .without
            .unwrap_or_else(|| spared(api, &staged_ring, &changes));
        let mut shown = json!({
            "epoch": ring.epoch,
            "changed": self.changed,
            "staged": staged,
            "moving_now": ring.moving(),
            "spared": names(&spared),
        });
        let next = if changes.is_empty() {
            Ok(staged_ring)
        } else {
            changes.extend(spared.into_iter().map(MemberChange::Spare));
            plan(Some(&staged_ring), &Change::Commit(changes))
        };
        let fields = match next {
            Ok(next) => effects(api, (ring, &next), burdens),
            Err(why) => json!({"error": why.to_string()}),
        };
        extend(&mut shown, fields);
        mark_dry_run(&mut shown, self.dry_run);
        line(&shown)
    }
}

/// Marks the answer of a dry run.
pub(super) fn mark_dry_run(answer: &mut Value, dry_run: bool) {
    if dry_run {
        extend(answer, json!({"dry_run": true}));
    }
}

/// The ring that a change would produce; `None` if the change is already in effect.
pub(in crate::http::admin_api) fn next_ring(
    ring: &Ring,
    change: &Change,
) -> Result<Option<Ring>, ApiError> {
    match plan(Some(ring), change) {
        Ok(next) => Ok(Some(next)),
        Err(PlanError::NothingToChange) => Ok(None),
        Err(PlanError::NotMoving) if matches!(change, Change::Cancel) => Ok(None),
        Err(why) => Err(Code::ChangeRefused.about(why)),
    }
}

/// The unreachable members, which are to gain no partitions by these changes. Empty if none of them
/// would gain any.
pub(super) fn spared(api: &AdminApi, ring: &Ring, changes: &[MemberChange]) -> Vec<NodeId> {
    let away = |m: &&Member| !api.is_reachable(&m.id) && !ring.is_down(&m.id);
    let goes = |m: &&Member| changes.iter().any(|change| change.takes_out(&m.id));
    let away: Vec<NodeId> = (ring.voters().filter(away))
        .filter(|m| !goes(m))
        .map(|m| m.id.clone())
        .collect();
    let next = plan(Some(ring), &Change::Commit(changes.to_vec()));
    let waits = next.is_ok_and(|next| next.gainers().iter().any(|id| away.contains(id)));
    if waits { away } else { Vec::new() }
}

fn effects(api: &AdminApi, (ring, next): (&Ring, &Ring), burdens: &Answers<Burden>) -> Value {
    let outline = Outline::of(ring, next);
    let known: BTreeMap<&NodeId, Burden> = burdens
        .iter()
        .filter_map(|(node, b)| Some((node, (*b)?)))
        .collect();
    let costs: Vec<Burden> = outline
        .loads
        .iter()
        .map(|load| cost(load, &outline, &known))
        .collect();
    let nodes = outline.loads.iter().zip(&costs).map(|(load, cost)| {
        json!({
            "node": load.node.as_str(),
            "before": load.before,
            "after": load.after,
            "gains": load.gains.len(),
            "keys": cost.keys,
            "bytes": cost.bytes,
        })
    });
    let seconds = costs
        .iter()
        .map(|cost| cost.bytes / cost.rate_bytes_s.max(1))
        .max();
    let below = |count| left_below(ring, next, count, |id| holds_its_data(id, burdens));
    let gainers = next.gainers().into_iter();
    let waits_for: Vec<&str> = gainers
        .filter(|id| next.is_down(id) || !api.is_reachable(id))
        .map(NodeId::as_str)
        .collect();
    let silent = burdens
        .iter()
        .filter(|(_, b)| b.is_none())
        .map(|(node, _)| node.as_str());
    let mut effects = json!({
        "plan": next.hash().to_string(),
        "moving": outline.moving,
        "nodes": nodes.collect::<Vec<_>>(),
        "seconds": seconds.unwrap_or(0),
        "zones_violated": numbers(&outline.crowded),
        "under_replicated": numbers(&outline.short),
        "replicas": next.replicas,
        "replicas_after": next.replicas.min(outline.loads.iter().filter(|l| l.after > 0).count()),
        "below_read_quorum": numbers(&below(api.read_quorum)),
        "lost": numbers(&below(1)),
        "silent": silent.collect::<Vec<_>>(),
        "waits_for": waits_for,
    });
    if api.has_shard() {
        extend(&mut effects, json!({"has_shard": true}));
    }
    // A commit restarts every transfer, so all moving partitions are checked. If there is nothing to
    // commit, none is checked here, because only `/cluster/transfers` knows which transfers are done.
    let is_commit = next.epoch != ring.epoch;
    extend(
        &mut effects,
        json!(blocked_move(api, next, burdens, |_| is_commit)),
    );
    effects
}

/// Whether a member answers and has lost nothing.
pub(super) fn holds_its_data(id: &NodeId, burdens: &Answers<Burden>) -> bool {
    let burden = burdens.iter().find(|(node, _)| node == id);
    let is_whole = |burden: Burden| burden.recovering == 0 && burden.damaged == 0;
    burden.is_some_and(|(_, burden)| burden.is_some_and(is_whole))
}

/// Estimates a node's transfer from the owners' average partition size and its own rate.
fn cost(load: &Load, outline: &Outline, known: &BTreeMap<&NodeId, Burden>) -> Burden {
    let held = |node: &NodeId| {
        let load = outline.loads.iter().find(|load| load.node == *node);
        load.map_or(1, |load| load.before.max(1) as u128)
    };
    let sum = |of: fn(&Burden) -> u128| {
        let gains = load.gains.iter().map(|(_, from)| {
            let owners = from.iter();
            let shares = owners.filter_map(|node| Some(of(known.get(node)?) * SCALE / held(node)));
            mean(shares)
        });
        u64::try_from((gains.sum::<u128>() + SCALE / 2) / SCALE).unwrap_or(u64::MAX)
    };
    Burden {
        keys: sum(owned_keys),
        bytes: sum(owned_bytes),
        rate_bytes_s: known
            .get(&load.node)
            .map_or(DEFAULT_RATE, |b| b.rate_bytes_s),
        ..Burden::default()
    }
}

/// The number of keys, without those of retired partitions.
fn owned_keys(burden: &Burden) -> u128 {
    burden.keys.saturating_sub(burden.kept.keys).into()
}

/// Estimates the bytes of the owned keys from their share of all keys. The size of the retired
/// partitions is not known.
fn owned_bytes(burden: &Burden) -> u128 {
    u128::from(burden.bytes) * owned_keys(burden) / u128::from(burden.keys.max(1))
}

/// The fixed-point scale of shares, so that rounding errors do not add up over partitions.
const SCALE: u128 = 1 << 32;

fn mean(of: impl Iterator<Item = u128>) -> u128 {
    let (sum, count) = of.fold((0, 0), |(sum, count), one| (sum + one, count + 1));
    sum / count.max(1)
}

/// The rate assumed for a node that has reported none.
const DEFAULT_RATE: u64 = 16 << 20;

fn numbers(partitions: &[Partition]) -> Vec<u16> {
    partitions.iter().map(|p| p.number()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::transfers::OldCopies;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn burden(keys: u64, bytes: u64, kept: u64) -> Burden {
        Burden {
            keys,
            bytes,
            rate_bytes_s: 7,
            kept: OldCopies {
                keys: kept,
                ..OldCopies::default()
            },
            ..Burden::default()
        }
    }

    /// Columns: keys and bytes of a, with its retired keys; keys and bytes of b; partitions gained
    /// of the 256 that both own; keys and bytes to pull.
    #[test]
    fn what_a_node_pulls_is_the_share_of_its_partitions_in_what_their_owners_hold() {
        let rows = [
            ((500, 50_000, 0), (500, 50_000), 192, 375, 37_500),
            ((500, 50_000, 0), (500, 50_000), 256, 500, 50_000),
            // Fewer keys than partitions.
            ((100, 1000, 0), (100, 1000), 128, 50, 500),
            ((1, 300, 0), (1, 300), 128, 1, 150),
            ((1, 300, 0), (1, 300), 127, 0, 149),
            ((3, 100, 0), (3, 100), 255, 3, 100),
            // Owners that differ, as while one catches up.
            ((200, 0, 0), (100, 0), 256, 150, 0),
            // Retired partitions do not count.
            ((750, 75_000, 250), (500, 50_000), 128, 250, 25_000),
            (
                (u64::MAX, u64::MAX, 0),
                (u64::MAX, u64::MAX),
                256,
                u64::MAX,
                u64::MAX,
            ),
        ];
        for (row, (a, b, gained, keys, bytes)) in rows.into_iter().enumerate() {
            let owners = vec![id("a"), id("b")];
            let load = |node: &str, before, gained| Load {
                node: id(node),
                before,
                after: 256,
                gains: Partition::all()
                    .take(gained)
                    .map(|p| (p, owners.clone()))
                    .collect(),
            };
            let outline = Outline {
                moving: gained,
                loads: vec![load("a", 256, 0), load("b", 256, 0), load("c", 0, gained)],
                crowded: Vec::new(),
                short: Vec::new(),
            };
            let ids = [id("a"), id("b")];
            let held = [burden(a.0, a.1, a.2), burden(b.0, b.1, 0)];
            let known = ids.iter().zip(held).collect();
            let found = cost(&load("c", 0, gained), &outline, &known);
            assert_eq!((found.keys, found.bytes), (keys, bytes), "row {row}");
            assert_eq!(found.rate_bytes_s, DEFAULT_RATE);
        }
    }
}
