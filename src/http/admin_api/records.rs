//! `/ring`, `/replica` and `/merkle`: the owners of partitions and keys, and this node's copies.

use actix_web::{HttpRequest, HttpResponse, web};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::api::{Api, names};
use crate::actors::view::standing::GoingDown;
use crate::clock::Stamp;
use crate::dynamo::key::Partition;
use crate::dynamo::record::{Body, Shape, ShownValue, State, ValueType};
use crate::dynamo::shard_scope::ShardRefusal;
use crate::dynamo::version::{Dot, WriterId};
use crate::http::access::caller_of;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::http::request_parts::key_below;
use crate::logging::shown_hash;
use crate::security::tokens::Grant;
use crate::wire::value::json;

#[derive(Serialize)]
struct RingAnswer<'a> {
    epoch: u64,
    hash: String,
    partitions: Vec<Vec<&'a str>>,
    incoming: Vec<(u16, Vec<&'a str>)>,
    crowded: Vec<u16>,
}

pub(super) async fn ring(api: Api) -> Result<HttpResponse, ApiError> {
    let ring = api.ring()?;
    let moving = (0..).zip(&ring.placements);
    let moving = moving.filter_map(|(p, row)| row.incoming.as_ref().map(|to| (p, names(to))));
    let owners = ring.placements.iter().map(|row| names(&row.owners));
    Ok(line(&RingAnswer {
        epoch: ring.epoch,
        hash: ring.hash().to_string(),
        partitions: owners.collect(),
        incoming: moving.collect(),
        crowded: ring.crowded().map(Partition::number).collect(),
    }))
}

/// `/ring/{key}`: the nodes that a key belongs to.
pub(super) async fn home(request: HttpRequest, api: Api) -> Result<HttpResponse, ApiError> {
    let key = key_below("/ring/", request.uri().path())?;
    let ring = api.ring()?;
    // Any other caller could compare the hashes of guessed keys with those in the logs.
    let may_read = caller_of(&request).is_none_or(|it| it.may(Grant::Read, key.as_bytes()));
    let hash = may_read.then(|| shown_hash(key.hash()));
    let is_on_shard = api.is_on_shard(key.as_bytes());
    if let Some(own) = api.node.replica_figures().filter(|_| is_on_shard) {
        let shown = json!({"shard": 0, "hash": hash, "owners": own.voters, "leader": own.leader});
        return Ok(line(&shown));
    }
    let partition = key.hash().partition();
    let row = ring.placement(partition);
    let shown = json!({ "partition": partition.number(),
        "hash": hash,
        "owners": names(&row.owners),
        "incoming": row.incoming.as_deref().map(names),
        "fallbacks": names(&ring.fallbacks(partition)),
    });
    Ok(line(&shown))
}

#[derive(Serialize)]
struct ReplicaAnswer {
    siblings: Vec<SiblingAnswer>,
    context: Value,
}

#[derive(Serialize)]
struct SiblingAnswer {
    dot: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    /// In the place of the value of a huge key.
    #[serde(skip_serializing_if = "Option::is_none")]
    entries: Option<usize>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    of: Option<ValueType>,
    #[serde(skip_serializing_if = "Option::is_none")]
    written: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tombstone: bool,
}

/// `/replica/{key}`: this node's copy of a record.
pub(super) async fn replica(request: HttpRequest, api: Api) -> Result<HttpResponse, ApiError> {
    let key = key_below("/replica/", request.uri().path())?;
    if api.is_on_shard(key.as_bytes()) {
        return Err(ShardRefusal("a look at the ring's replicas").into());
    }
    let held = api.node.replica(&key).or(Err(GoingDown))?;
    let state = held.unwrap_or_default();
    let vector = state.context.vector().iter();
    let vector = vector.map(|(of, n)| (writer(of), json!(n)));
    let cloud: Vec<String> = state.context.cloud().iter().map(dot).collect();
    Ok(line(&ReplicaAnswer {
        siblings: state
            .copies()
            .iter()
            .map(|it| sibling(it, &state))
            .collect(),
        context: json!({"vector": vector.collect::<Map<_, _>>(), "cloud": cloud}),
    }))
}

fn sibling(copy: &ShownValue<'_>, state: &State) -> SiblingAnswer {
    let entries = state.huge().map(|_| state.entry_count());
    SiblingAnswer {
        entries,
        dot: dot(&copy.dot),
        value: serde_json::from_slice(&json(copy.shape))
            .ok()
            .filter(|_| entries.is_none()),
        of: copy.shape.value_type(),
        written: (copy.written > 0).then(|| Stamp(copy.written).to_string()),
        expires: copy.expires.map(|end| Stamp(end).to_string()),
        tombstone: copy.shape == Shape::Plain(&Body::Tombstone),
    }
}

/// Formats a dot, which identifies a write.
pub(in crate::http) fn dot(dot: &Dot) -> String {
    format!("{}.{}", writer(&dot.writer), dot.n)
}

fn writer(writer: &WriterId) -> String {
    format!("{}.{}", writer.incarnation, writer.ordinal)
}

#[derive(Deserialize)]
pub(super) struct Leaves {
    partition: Option<u16>,
}

/// `/merkle`: the digests that owners compare. Shows the roots of this node's partitions, or the
/// leaves of one partition.
pub(super) async fn merkle(api: Api, of: web::Query<Leaves>) -> Result<HttpResponse, ApiError> {
    let Some(number) = of.partition else {
        let roots = api
            .node
            .roots()
            .await?
            .into_iter()
            .map(|(partition, root)| {
                let root = root.map(|root| root.to_string());
                (partition.number().to_string(), json!(root))
            });
        let (epoch, roots) = (api.node.view().epoch(), roots.collect::<Map<_, _>>());
        return Ok(HttpResponse::Ok().json(json!({"epoch": epoch, "roots": roots})));
    };
    let partition = Partition::new(number).ok_or(Code::NoSuchResource)?;
    let leaves = api.node.leaves(partition).await?.map(|leaves| {
        let leaves = (0_u16..).zip(leaves.as_slice());
        let leaves = leaves.filter(|(_, leaf)| **leaf != 0);
        let leaves = leaves.map(|(n, leaf)| (n.to_string(), json!(format!("{leaf:016x}"))));
        leaves.collect::<Map<_, _>>()
    });
    Ok(HttpResponse::Ok().json(json!({"partition": number, "leaves": leaves})))
}
