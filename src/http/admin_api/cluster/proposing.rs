//! Proposes the changes that operators ask for. Only a commit is bound to one epoch, that of its reviewed plan.

use std::sync::Arc;

use actix_web::HttpResponse;
use serde_json::json;

use super::plan::{mark_dry_run, next_ring};
use crate::actors::requests::request::Applied;
use crate::dynamo::membership::promise::Loss;
use crate::dynamo::ring::{Change, Ring};
use crate::http::admin_api::api::AdminApi;
use crate::http::admin_api::api::{ActingOperator, Answer, Api};
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::verdict::change_event;
use crate::wire::events::ClusterEvent;

/// How many epochs a change may lose to other changes.
const ATTEMPTS: usize = 20;

/// Runs `attempt` with the current ring, and again whenever another change has come first. The attempt must make all its
/// checks itself, so that they judge the ring that it changes.
pub(in crate::http::admin_api) async fn on_latest_ring<T>(
    api: &Api,
    attempt: impl AsyncFn(Arc<Ring>) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    for _ in 0..ATTEMPTS {
        match attempt(api.ring()?).await {
            Err(refusal) if refusal.code() == Code::RingChanged => {}
            outcome => return outcome,
        }
    }
    Err(Code::RingChanged.saying(format!(
        "Other changes of the ring came first {ATTEMPTS} times: repeat the command"
    )))
}

/// Like `apply_or_preview`, for a change that fits any epoch.
pub(super) async fn apply_on_latest(
    api: &Api,
    by: &ActingOperator,
    change: &Change,
    dry_run: bool,
) -> Answer {
    let attempt = async |ring| apply_or_preview(api, by, ring, change.clone(), dry_run).await;
    on_latest_ring(api, attempt).await
}

/// Like `propose`, for a change that fits any epoch.
pub(in crate::http::admin_api) async fn propose_on_latest(
    api: &Api,
    by: &ActingOperator,
    change: &Change,
) -> Result<(Arc<Ring>, bool), ApiError> {
    on_latest_ring(api, async |ring| {
        propose(api, by, ring, change.clone()).await
    })
    .await
}

/// Applies a change, or shows its result in a dry run.
pub(super) async fn apply_or_preview(
    api: &Api,
    by: &ActingOperator,
    ring: Arc<Ring>,
    change: Change,
    dry_run: bool,
) -> Answer {
    if dry_run {
        let next = next_ring(&ring, &change)?;
        let moving = next.as_ref().unwrap_or(&ring).moving();
        return Ok(change_answer(&ring, next.is_some(), moving, true));
    }
    let (ring, changed) = propose(api, by, ring, change).await?;
    Ok(change_answer(&ring, changed, ring.moving(), false))
}

pub(super) fn change_answer(
    ring: &Ring,
    changed: bool,
    moving: usize,
    dry_run: bool,
) -> HttpResponse {
    let mut made = json!({"epoch": ring.epoch, "changed": changed, "moving": moving});
    mark_dry_run(&mut made, dry_run);
    line(&made)
}

/// Proposes a change, unless it is already in effect. Returns the ring in force afterwards, and
/// whether it has changed.
pub(super) async fn propose(
    api: &Api,
    by: &ActingOperator,
    ring: Arc<Ring>,
    change: Change,
) -> Result<(Arc<Ring>, bool), ApiError> {
    let event = change_event(&change);
    propose_as(api, by, ring, change, event).await
}

/// Like `propose`, but the caller supplies the event that records the change.
pub(in crate::http::admin_api) async fn propose_as(
    api: &Api,
    ActingOperator(by): &ActingOperator,
    ring: Arc<Ring>,
    change: Change,
    event: Option<ClusterEvent>,
) -> Result<(Arc<Ring>, bool), ApiError> {
    let Some(wanted) = next_ring(&ring, &change)? else {
        return Ok((ring, false));
    };
    if let Some(why) = AdminApi::refusal_for_shard(&ring, &wanted) {
        return Err(Code::ChangeRefused.about(why));
    }
    // The act must precede its effects, which other members may record before the proposal has ended.
    let began = api.node.boards.time().estimate();
    let proposed = api.node.propose(ring.epoch, change).await?;
    let ring = api.ring()?;
    // Another proposer may have completed this change.
    let is_made = (ring.epoch, ring.hash()) == (wanted.epoch, wanted.hash());
    let record = |remark: &str| {
        if let Some(mut event) = event {
            event.text += remark;
            event.time_ms = began;
            event.epochs = Some((wanted.epoch, wanted.epoch));
            api.node.record_act(event, by);
        }
    };
    match proposed {
        Err(Loss::WrongEpoch { current }) if !is_made => Err(ring_changed(current)),
        Err(Loss::CannotFollow(why)) if !is_made => Err(Code::ChangeRefused.about(why)),
        Err(loss) if !is_made => {
            // Another member may still complete the change, and would not know who has asked for it.
            record(" (only asked for; the members did not agree in time)");
            let message = format!(
                "The members did not agree: {loss}. A change needs a majority of the members: start those that `quorate status` names, and repeat the command"
            );
            Err(ApiError::new(Code::NotAgreed, message, Applied::Unknown))
        }
        Ok(_) | Err(_) => {
            record("");
            Ok((ring, true))
        }
    }
}

pub(super) fn ring_changed(epoch: u64) -> ApiError {
    let message = format!("The ring has changed to epoch {epoch}: review the plan again");
    Code::RingChanged.saying(message)
}
