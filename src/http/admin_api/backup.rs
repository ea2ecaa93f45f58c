//! `/backup`: the members that a backup needs, a hold on this node, and then its snapshot.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::stream::{StreamExt, once, unfold};
use serde_json::json;
use slog::o;

use super::api::{Answer, Api, Json};
use crate::actors::handles::cluster_query::ClusterQuery;
use crate::actors::requests::handle::{NodeHandle, Readiness};
use crate::actors::shard::handle::ShardHandle;
use crate::actors::store::local_reader::SnapshotRefusal;
use crate::actors::view::backup_holds::{BackupHolds, HOLD_TIME};
use crate::http::access::caller_of;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::wire::backup::{BACKUP_START, BackupBlock, BackupRoster};
use crate::wire::rounds::EntriesQuery;

pub(super) async fn roster(api: Api) -> Answer {
    let ring = api.ring()?;
    let members = ring.members.iter();
    let members = members.map(|member| (member.id.clone(), member.addresses.admin.clone()));
    Ok(line(&BackupRoster {
        node: api.node.view().me.clone(),
        cluster: ring.cluster.to_string(),
        epoch: ring.epoch,
        members: members.collect(),
        parting: api.node.survey(ClusterQuery::still_parting).await?,
        time_ms: api.node.boards.time().now(),
        has_strong_keys: ring.has_strong_rules() && !ring.has_shard(),
        has_shard: api.has_shard(),
    }))
}

pub(super) async fn hold(api: Api) -> Answer {
    begin(api.node.records.backup_holds(), HOLD_TIME)
}

fn begin(holds: &BackupHolds, time: Duration) -> Answer {
    let hold = holds.begin(time).ok_or_else(|| {
        Code::Overloaded.saying("Too many backups are beginning: try again in 30 s".to_owned())
    })?;
    Ok(line(&json!({"hold": format!("{hold:016x}")})))
}

/// `/backup/entries`: the next committed entries of the shard. A backup asks the members in turn until one leads.
pub(super) async fn entries(api: Api, Json(query): Json<EntriesQuery>) -> Answer {
    let shard = api.node.shard.as_ref();
    let shard = shard.ok_or_else(|| Code::NoSuchResource.about("this cluster has no shard"))?;
    let why = "No member that has answered leads the shard; see quorate shards";
    let entries = shard.committed_entries(query).await;
    let entries = entries.ok_or_else(|| Code::NotReady.saying(why.to_owned()))?;
    Ok(HttpResponse::Ok()
        .content_type("application/octet-stream")
        .body(rmp_serde::to_vec_named(&entries).unwrap_or_default()))
}

/// `/backup/{hold}`: streams this node's backup.
pub(super) async fn snapshot(request: HttpRequest, api: Api, hold: web::Path<String>) -> Answer {
    let hold = u64::from_str_radix(&hold, 16).or(Err(SnapshotRefusal::NoHold))?;
    let log = match caller_of(&request) {
        Some(caller) => api.node.log.new(o!("user.name" => caller.name.to_string())),
        None => api.node.log.clone(),
    };
    let (me, traffic) = (api.node.view().me.clone(), api.connections.traffic());
    let rows = api.node.shard.as_ref().and_then(ShardHandle::latest_rows);
    let blocks = (api.node.records.back_up(me, hold, rows, traffic, log)).await?;
    let blocks = unfold(Some((blocks, request, api)), async |state| {
        let (mut blocks, request, api) = state?;
        let block = blocks.recv().await?;
        Some(match reason_to_stop(&request, &api) {
            Some(why) => (Ok(BackupBlock::Failed(why.to_owned()).encode()), None),
            None => (Ok::<_, Infallible>(block), Some((blocks, request, api))),
        })
    });
    Ok(HttpResponse::Ok()
        .content_type("application/octet-stream")
        .insert_header(("cache-control", "no-store"))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(once(ready(Ok(BACKUP_START.into()))).chain(blocks)))
}

fn reason_to_stop(request: &HttpRequest, api: &Api) -> Option<&'static str> {
    let node = request.app_data::<web::Data<NodeHandle>>();
    if node.is_some_and(|node| node.readiness() == Readiness::Draining) {
        return Some("the node is shutting down");
    }
    let is_revoked = api.access.check(request).is_err();
    is_revoked.then_some("the token was revoked")
}

impl From<SnapshotRefusal> for ApiError {
    fn from(refusal: SnapshotRefusal) -> Self {
        let code = match refusal {
            SnapshotRefusal::Busy | SnapshotRefusal::NoMemory => Code::Overloaded,
            SnapshotRefusal::NoHold => Code::ParameterInvalid,
            SnapshotRefusal::Store(_) => Code::NotReady,
        };
        code.saying(refusal.to_string())
    }
}
