//! `/cluster`: membership changes. Changes are staged, shown as a plan, and then committed as one
//! epoch.

mod blocked;
mod cache;
pub(super) mod plan;
pub(super) mod proposing;
mod strong;
#[cfg(test)]
mod tests;
mod wanted;

use std::sync::Arc;

use actix_web::web;
use futures_util::future::{try_join, try_join3};
use serde::Deserialize;
use serde_json::json;

pub(super) use self::blocked::blocked_now;
use self::blocked::blocked_transfers;
use self::plan::{Plan, holds_its_data, mark_dry_run, next_ring, spared};
use self::proposing::{
    apply_on_latest, apply_or_preview, change_answer, on_latest_ring, propose, propose_on_latest,
    ring_changed,
};
use self::wanted::WantedChange;
use super::api::{ActingOperator, Answer, Api, Json, names, resource};
use super::status::extend;
use crate::actors::handles::cluster_query::{Answers, ClusterQuery, every_transfer};
use crate::dynamo::key::MAX_KEY_BYTES;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{
    Change, ExpiryRule, MemberChange, PlanError, Ring, left_below, plan as planned,
};
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::limits::LONGEST_TTL;
use crate::text::counted;
use crate::wire::transfers::{Burden, LimitCall, TransferStage};

/// Mounts the routes below `/cluster`.
pub(super) fn configure(config: &mut web::ServiceConfig) {
    config
        .service(
            resource("/plan", "GET, POST")
                .get(show_plan)
                .post(preview_change),
        )
        .service(resource("/stage", "POST").post(stage))
        .service(resource("/revert", "POST").post(revert))
        .service(resource("/commit", "POST").post(commit))
        .service(resource("/cancel", "POST").post(cancel))
        .service(resource("/down", "POST").post(|api, by, about| steer(api, by, about, true)))
        .service(resource("/up", "POST").post(|api, by, about| steer(api, by, about, false)))
        .service(resource("/expiry", "GET, POST").get(rules).post(expire))
        .service(
            resource("/cache", "GET, POST")
                .get(cache::list)
                .post(cache::change),
        )
        .service(
            resource("/strong", "GET, POST")
                .get(strong::list)
                .post(strong::change),
        )
        .service(resource("/transfers", "GET, PUT").get(transfers).put(limit));
}

async fn show_plan(api: Api) -> Answer {
    let ring = api.ring()?;
    Plan::of(&ring, false).answer(&api, &ring).await
}

/// The plan as if one more change were staged.
async fn preview_change(api: Api, Json(wanted): Json<WantedChange>) -> Answer {
    let ring = api.ring()?;
    let next = match wanted.into_change(&ring)? {
        Some(change) => next_ring(&ring, &Change::Stage(change))?,
        None => None,
    };
    Plan::preview(&api, &ring, next.as_ref()).await
}

async fn stage(api: Api, by: ActingOperator, Json(wanted): Json<WantedChange>) -> Answer {
    on_latest_ring(&api, async |ring| {
        let Some(change) = wanted.clone().into_change(&ring)? else {
            return Plan::of(&ring, false).answer(&api, &ring).await;
        };
        let burdens = api.node.survey(ClusterQuery::burdens).await?;
        if !wanted.accepts_loss() {
            refuse_loss((&ring, api.write_quorum), &change, &burdens)?;
        }
        let (ring, changed) = propose(&api, &by, ring, Change::Stage(change)).await?;
        Ok(Plan::of(&ring, changed).show(&api, &ring, &burdens))
    })
    .await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Revert {
    node: Option<NodeId>,
    #[serde(default)]
    dry_run: bool,
}

async fn revert(api: Api, by: ActingOperator, Json(wanted): Json<Revert>) -> Answer {
    let ring = api.ring()?;
    let change = Change::Revert(wanted.node);
    if wanted.dry_run {
        let next = next_ring(&ring, &change)?;
        return Plan::preview(&api, &ring, next.as_ref()).await;
    }
    let (ring, changed) = propose_on_latest(&api, &by, &change).await?;
    Plan::of(&ring, changed).answer(&api, &ring).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CommitRequest {
    epoch: u64,
    /// The members that gain no partitions, as the plan showed.
    without: Option<Vec<NodeId>>,
    #[serde(default)]
    dry_run: bool,
}

async fn commit(api: Api, by: ActingOperator, Json(wanted): Json<CommitRequest>) -> Answer {
    let CommitRequest {
        epoch,
        without,
        dry_run,
    } = wanted;
    let ring = api.ring()?;

    let committed = ring.membership.committed;
    if committed.is_some_and(|made| made.checked_sub(1) == Some(epoch)) {
        let gainers = ring.gainers();
        // In that case a different plan was committed.
        if without.iter().flatten().any(|node| gainers.contains(node)) {
            return Err(ring_changed(ring.epoch));
        }
        if dry_run {
            return Plan::preview(&api, &ring, None).await;
        }
        return Ok(change_answer(&ring, false, ring.moving(), false));
    }
    if ring.epoch != epoch {
        return Err(ring_changed(ring.epoch));
    }
    let mut changes = ring.committable();
    let without = match without {
        Some(without) => without,
        // The shown plan spared no member. If one is spared now, the plan has changed.
        None if spared(&api, &ring, &changes).is_empty() => Vec::new(),
        None => return Err(Code::PlanChanged.into()),
    };
    changes.extend(without.iter().cloned().map(MemberChange::Spare));
    let change = Change::Commit(changes);
    if dry_run {
        let is_new = next_ring(&ring, &change)?.is_some();
        let plan = Plan {
            without: Some(without),
            dry_run,
            ..Plan::of(&ring, is_new)
        };
        return plan.answer(&api, &ring).await;
    }
    apply_or_preview(&api, &by, ring, change, false).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Cancel {
    #[serde(default)]
    force: bool,
    #[serde(default)]
    dry_run: bool,
}

async fn cancel(api: Api, by: ActingOperator, Json(wanted): Json<Cancel>) -> Answer {
    let meant = api.ring()?;
    on_latest_ring(&api, async |ring| {
        let is_same_move = ring.is_moving() && ring.move_epoch() == meant.move_epoch();
        if ring.epoch != meant.epoch && !is_same_move {
            let why = "the move has ended meanwhile, or another one has begun; see `quorate cluster transfers`";
            return Err(Code::ChangeRefused.about(why));
        }
        cancel_move(&api, &by, ring, &wanted).await
    })
    .await
}

async fn cancel_move(api: &Api, by: &ActingOperator, ring: Arc<Ring>, wanted: &Cancel) -> Answer {
    let all = api.node.survey(ClusterQuery::transfers);
    let (all, burdens) = try_join(all, api.node.survey(ClusterQuery::burdens)).await?;
    let transfers = all.iter().filter_map(|(_, transfers)| transfers.as_ref());
    let has_flipped = transfers.flatten().any(|t| t.step == TransferStage::Flipped)
        // The new owner may be down, but the previous owners know of the flip too.
        || burdens.iter().any(|(_, b)| b.is_some_and(|b| b.flipped > 0));
    if has_flipped && !wanted.force {
        return Err(Code::ChangeRefused.about(format_args!(
            "{}. To cancel anyway, pass --force, or set force in the request",
            PlanError::Flipped
        )));
    }
    apply_or_preview(api, by, ring, Change::Cancel, wanted.dry_run).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SteerRequest {
    node: NodeId,
    #[serde(default)]
    dry_run: bool,
}

/// Marks a member as down, so that requests avoid it, or as up again.
async fn steer(
    api: Api,
    by: ActingOperator,
    Json(about): Json<SteerRequest>,
    down: bool,
) -> Answer {
    let node = about.node;
    apply_on_latest(&api, &by, &Change::Steer { node, down }, about.dry_run).await
}

async fn rules(api: Api) -> Answer {
    Ok(line(&json!({"rules": api.ring()?.membership.expiry})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Expire {
    prefix: String,
    default: Option<u64>,
    max: Option<u64>,
    #[serde(default)]
    dry_run: bool,
}

/// Sets or removes the expiry rule of a prefix.
async fn expire(api: Api, by: ActingOperator, Json(wanted): Json<Expire>) -> Answer {
    let Expire {
        prefix,
        default,
        max,
        dry_run,
    } = wanted;
    let is_time = |seconds: &u64| (1..=LONGEST_TTL).contains(seconds);
    if prefix.len() > MAX_KEY_BYTES || ![default, max].iter().flatten().all(is_time) {
        let why = "`prefix` must be at most 1024 bytes, and `default` and `max` from one second \
            to 100 years";
        return Err(Code::FieldInvalid.about(why));
    }
    let rule = ExpiryRule {
        prefix,
        default,
        max,
    };
    apply_on_latest(&api, &by, &Change::Expiry(rule), dry_run).await
}

async fn transfers(api: Api) -> Answer {
    let epoch = api.node.view().epoch();
    let (all, burdens, mut parting) = try_join3(
        api.node.survey(ClusterQuery::transfers),
        api.node.survey(ClusterQuery::burdens),
        api.node.survey(ClusterQuery::still_parting),
    )
    .await?;
    let kept = burdens.iter().filter_map(|(node, burden)| {
        let kept = burden.as_ref()?.kept;
        let shown = json!({
            "node": node.as_str(),
            "partitions": kept.partitions,
            "keys": kept.keys,
            "seconds_left": kept.seconds_left,
        });
        (kept.partitions > 0).then_some(shown)
    });
    let view = api.node.view();
    if view.epoch() != epoch {
        // A move has just ended, and its departing nodes were still members during the query.
        parting = api.node.survey(ClusterQuery::still_parting).await?;
    }
    let ring = view.ring.as_deref();
    let transfers = ring.map_or_else(Vec::new, |ring| every_transfer(ring, &all));
    let mut shown = json!({
        "node": view.me.as_str(),
        "epoch": view.epoch(),
        "moving": ring.map_or(0, Ring::moving),
        "transfers": transfers,
        "kept": kept.collect::<Vec<_>>(),
        "silent": answered(&all, false),
        "parting": names(&parting),
    });
    if let Some(ring) = ring {
        let blocked = blocked_transfers(&api, ring, &burdens, &transfers);
        extend(&mut shown, json!(blocked));
    }
    Ok(line(&shown))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Limit {
    at_once: Option<u32>,
    bytes_s: Option<u64>,
    #[serde(default)]
    dry_run: bool,
}

async fn limit(api: Api, by: ActingOperator, Json(wanted): Json<Limit>) -> Answer {
    let Limit {
        at_once,
        bytes_s,
        dry_run,
    } = wanted;
    if at_once == Some(0) || bytes_s == Some(0) {
        let why = "at_once or bytes_s must be a positive integer or null";
        return Err(Code::FieldInvalid.about(why));
    }
    let all: Answers<()> = if dry_run {
        // The members that answer this query would get the setting.
        let all = api.node.survey(ClusterQuery::burdens).await?;
        let all = all
            .into_iter()
            .map(|(node, burden)| (node, burden.map(drop)));
        all.collect()
    } else {
        let limits = LimitCall { at_once, bytes_s };
        let [at_once, bytes_s] = [at_once.map(u64::from), bytes_s].map(|it| json!(it));
        let text =
            format!("the limits of transfers were set: at_once {at_once}, bytes_s {bytes_s}");
        by.has_set(&api, text.replace("null", "automatic"));
        api.node.survey(move |query| query.limit(limits)).await?
    };
    let mut fields = json!({
        "at_once": at_once,
        "bytes_s": bytes_s,
        "limited": answered(&all, true),
        "silent": answered(&all, false),
    });
    mark_dry_run(&mut fields, dry_run);
    Ok(line(&fields))
}

/// The members that gave an answer, or those that gave none.
fn answered<T>(all: &Answers<T>, wanted: bool) -> Vec<&str> {
    let these = all.iter().filter(|(_, answer)| answer.is_some() == wanted);
    these.map(|(node, _)| node.as_str()).collect()
}

/// Refuses a change that may lose data. Each acknowledged write is on `write` members, as a record
/// or a hint. So nothing is lost if fewer members than that lack their data or are to be forgotten.
/// This does not hold while partitions move, since some owners may not have a write yet.
fn refuse_loss(
    (ring, write): (&Ring, usize),
    change: &MemberChange,
    burdens: &Answers<Burden>,
) -> Result<(), ApiError> {
    let next = planned(Some(ring), &Change::Commit(vec![change.clone()]));
    let next = next.map_err(|why| Code::ChangeRefused.about(why))?;
    let holds_data = |id: &NodeId| holds_its_data(id, burdens);
    let is_forgotten = |id: &NodeId| {
        let mut changes = ring.membership.staged.iter().chain([change]);
        changes.any(|change| matches!(change, MemberChange::Forget(gone) if gone == id))
    };
    let without = |id: &&NodeId| is_forgotten(id) || !holds_data(id);
    let without = ring.members.iter().map(|m| &m.id).filter(without).count();
    if !ring.is_moving() && without < write {
        return Ok(());
    }
    // Accepting the loss would not help.
    let heard = answered(burdens, true);
    let voting = ring.voters().filter(|it| heard.contains(&it.id.as_str()));
    if 2 * voting.count() <= ring.voters().count() {
        return Err(Code::NotAgreed.saying(format!(
            "A change needs a majority of the members, and these do not answer: {}. Start them, or follow the advice of `quorate status`",
            answered(burdens, false).join(", ")
        )));
    }
    let fewer = left_below(ring, &next, usize::MAX, |_| true).len();
    let none = left_below(ring, &next, 1, holds_data).len();
    let risk = if fewer == 0 && ring.is_moving() {
        "A move is in progress, so this node may hold writes that their other owners lack"
            .to_owned()
    } else {
        let fewer = counted(fewer, "partition");
        format!("{fewer} would be left with fewer replicas, and {none} with none")
    };
    Err(Code::DataLossNotAccepted.saying(format!(
        "{risk}. To proceed, pass --accept-data-loss, or set accept_data_loss in the request"
    )))
}
