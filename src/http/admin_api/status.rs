//! `/status`: the state of this node, its ring and the other members.

use std::collections::BTreeSet;

use actix_web::HttpResponse;
use actix_web::http::header::HeaderName;
use serde_json::{Map, Value, json};

use super::api::{AdminApi, Api, names};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Member, Ring};
use crate::http::answer::line;
use crate::http::api_error::ApiError;
use crate::limits::SizedAllocator;
use crate::verdict::StrongPrefix;

pub(super) async fn status(api: Api) -> Result<HttpResponse, ApiError> {
    let node = &api.node;
    let store = node.store().await?;
    let view = node.view();
    let ring = view.ring.as_deref();
    let (depth, capacity) = node.in_flight();
    let (open, most) = api.connections.count();
    let traffic = api.connections.traffic();
    let mut shown = node_and_ring(&api, ring);
    if let (Some(ring), Some(shown)) = (ring, shown.get_mut("ring")) {
        let of_ring = json!({
            "waiting_for": awaited(&api, ring),
            "down": names(&ring.membership.down),
            "under_replicated": ring.members.len() < ring.replicas,
        });
        extend(shown, of_ring);
    }
    let redis = |address| json!({"address": address, "connections": node.redis.open(), "unsupported": node.redis.unsupported()});
    let more = json!({
        "incarnation": store.incarnation,
        "boot": store.boot,
        "members": members(&api, ring),
        "level": {
            "name": ring.map(Ring::level),
            "held_back_by": names(&node.standing().holding_level_back),
        },
        "vote_suspended": node.view().is_vote_suspended,
        "clock_correction_ms": node.boards.time().correction(),
        "queues": {
            "client": {"depth": depth, "capacity": capacity},
            "bytes": {"depth": traffic.used(), "capacity": traffic.memory.in_flight},
            "connections": {"depth": open, "capacity": most},
            "store": {"depth": store.depth, "capacity": store.capacity},
        },
        "redis": api.redis_address.as_ref().map(redis),
        "keys": store.keys,
        "tombstones": store.tombstones,
        "hints": store.hints,
        "bytes": store.bytes,
        "disk": store.disk,
        "disk_usage": store.disk_usage,
        "orders": store.orders,
        "memory": traffic.memory,
        "memory_pressure": traffic.pressure().as_str(),
        "store": {
            "durability": store.durability,
            "operations": store.operations,
            "commits": store.commits,
            "syncs": store.syncs,
            "damaged": store.damaged,
            "mended": store.mended,
            "partitions_without_digests": store.partitions_without_digests,
        },
        "anti_entropy": node.entropy().await?,
        "reaping": node.reaping().await?,
        "quarantine": node.quarantine().await?,
        "reads": node.reads(),
        "background": node.background.status().await?,
        "log": {"level": node.logs.level().as_str(), "lost": node.logs.lost()},
        "limits": api.limits,
        "credentials": credentials(&api),
    });
    extend(&mut shown, more);
    Ok(with_allocations(line(&shown)))
}

/// For the test that bounds them. A release build counts none.
fn with_allocations(mut answer: HttpResponse) -> HttpResponse {
    if let Some(count) = SizedAllocator::count() {
        let name = HeaderName::from_static("x-quorate-allocations");
        answer.headers_mut().insert(name, count.into());
    }
    answer
}

/// The state of each file of secrets, tokens or certificates, by its setting.
fn credentials(api: &AdminApi) -> Map<String, Value> {
    let reports = api.node.credentials.iter().filter_map(|file| file.report());
    let shown = reports.map(|report| {
        let shown = json!({
            "file": report.file,
            "reload_failed": report.reload_failed,
            "expires": report.validity.map(|validity| validity.end.to_string()),
            "problems": report.problems,
        });
        (report.setting.to_owned(), shown)
    });
    shown.collect()
}

/// The node's identity, state and ring.
pub(in crate::http) fn node_and_ring(api: &AdminApi, ring: Option<&Ring>) -> Value {
    let (view, standing) = (api.node.view(), api.node.standing());
    let of_ring = |ring: &Ring| {
        let mut shown = json!({
            "epoch": ring.epoch,
            "hash": ring.hash().to_string(),
            "moving": ring.moving(),
            "staged": ring.membership.staged.iter().map(ToString::to_string).collect::<Vec<_>>(),
        });
        // Without rules, members of different releases show the same ring.
        if let rules @ [_, ..] = &StrongPrefix::all(ring)[..] {
            extend(&mut shown, json!({"strong": rules}));
        }
        shown
    };
    json!({
        "node": view.me.as_str(),
        "version": env!("CARGO_PKG_VERSION"),
        "state": view.state(standing.state).to_string(),
        "waiting_for": standing.waiting,
        "cluster": ring.map(|ring| ring.cluster.to_string()),
        "site": view.linking().map(|linking| linking.name.as_str()),
        "ring": ring.map(of_ring),
    })
}

/// Adds the fields of an object to another one.
pub(in crate::http) fn extend(object: &mut Value, more: Value) {
    if let (Value::Object(fields), Value::Object(more)) = (object, more) {
        fields.extend(more);
    }
}

/// The unreachable members that block a move: those that have partitions to pull, and the voters if
/// the reachable ones are no majority.
fn awaited<'a>(api: &AdminApi, ring: &'a Ring) -> BTreeSet<&'a str> {
    let away = |id: &&NodeId| !api.is_reachable(id);
    let gainers = ring.gainers().into_iter().filter(away);
    let voters = ring.voters().map(|member| &member.id);
    let (unreachable, reachable): (Vec<_>, Vec<_>) = voters.partition(away);
    let is_majority = reachable.len() > unreachable.len();
    let unreachable = unreachable
        .into_iter()
        .filter(|_| ring.is_moving() && !is_majority);
    gainers.chain(unreachable).map(NodeId::as_str).collect()
}

/// The members of a ring, as this node knows them.
pub(in crate::http) fn members(api: &AdminApi, ring: Option<&Ring>) -> Vec<Value> {
    let Some(ring) = ring else { return Vec::new() };
    ring.members
        .iter()
        .map(|m| member_json(api, ring, m))
        .collect()
}

fn member_json(api: &AdminApi, ring: &Ring, member: &Member) -> Value {
    let health = api.node.health_of(&member.id);
    let standing = api.node.standing();
    let version = match standing.versions.get(&member.id) {
        Some(version) => Some(version.as_str()),
        None => health.is_none().then_some(env!("CARGO_PKG_VERSION")),
    };
    let mut shown = json!({
        "name": member.id.as_str(),
        "state": api.node.state_of(ring, &member.id).to_string(),
        "version": version,
        "zone": member.zone,
        "weight": member.weight,
        "client": member.addresses.client,
        "admin": member.addresses.admin,
        "peer": member.addresses.peer,
        "reachable": health.as_ref().is_none_or(|health| health.is_reachable()),
        "preferred": health.as_ref().is_none_or(|health| health.is_preferred()),
        "latency_us": health.as_ref().map(|health| health.latency().as_micros()),
        "clock_lead_ms": health.as_ref().and_then(|health| health.clock_lead()),
        "queued": health.as_ref().map_or(0, |health| health.queued()),
    });
    if let Some(problem) = standing.problems.get(&member.id) {
        extend(&mut shown, json!({"problem": problem}));
    }
    shown
}
