//! `/explore?key=`: a key's replicas, the copy on each, and the result of a read. Values are sent
//! as text, because a browser cannot represent every JSON number.

use actix_web::{HttpRequest, HttpResponse, web};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::actors::requests::replica_inspection::{Holding, Role};
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{Failure, Options, Read};
use crate::clock::Stamp;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Body, Shape, ShownValue, State, ValueType, Wanted};
use crate::dynamo::version::Clock;
use crate::http::admin_api::Api;
use crate::http::admin_api::records::dot;
use crate::http::answer::{acks_text, etag, line};
use crate::http::api_error::{ApiError, Code};
use crate::http::client_api::ClientApi;
use crate::http::correlation::trace_of;
use crate::http::request_parts::{key, parameter};
use crate::limits::ENTRIES_BYTES;
use crate::logging::shown_hash;
use crate::metrics::counter::Label;
use crate::metrics::operations::Outcome;
use crate::wire::trace::TraceId;
use crate::wire::value;

/// The most bytes shown of one value on one replica.
const PREVIEW_BYTES: usize = 4 * 1024;
/// The most bytes shown of all values of a read. A merge may take a set or map beyond its limit.
const READ_BYTES: usize = 2 * ENTRIES_BYTES;

pub(super) async fn explore(
    request: HttpRequest,
    api: Api,
    replicas: web::Data<ReplicaRouter>,
    records: web::Data<ClientApi>,
) -> Result<HttpResponse, ApiError> {
    // The key is in the query, since a browser would resolve `.` and `..` in a path.
    let encoded = parameter("key", request.uri().query().unwrap_or_default())?;
    let key = key(encoded, || {
        Code::ParameterInvalid.about("key must not be empty")
    })?;
    if api.is_on_shard(key.as_bytes()) {
        let read = read(&records, &key, trace_of(&request)).await?;
        let own = api.node.replica_figures().unwrap_or_default();
        let shard = json!({"leader": own.leader, "voters": own.voters});
        return Ok(line(&json!({"shard": shard, "replicas": [], "read": read})));
    }
    let ring = api.ring()?;
    let partition = key.hash().partition();
    // Inspect the replicas first, because a read repairs them.
    let holdings = replicas.holdings(&key, &ring).await;
    let read = read(&records, &key, trace_of(&request)).await?;
    Ok(line(&json!({
        "partition": partition.number(),
        "hash": shown_hash(key.hash()),
        "epoch": ring.epoch,
        "replicas": holdings.iter().map(holding).collect::<Vec<_>>(),
        "read": read,
    })))
}

async fn read(records: &ClientApi, key: &Key, trace: TraceId) -> Result<Value, ApiError> {
    let clocks = records.clocks()?;
    let read = Read::whole(key.clone(), Options::new(trace));
    let began = Instant::now();
    let mut answer = records.node.read(read.clone()).await;
    if let Err(Failure::Huge(_)) = answer {
        let wanted = Wanted::Entries(Vec::new());
        answer = records.node.read(Read { wanted, ..read }).await;
    }
    let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    Ok(match answer {
        Ok(answer) => {
            let mut room = READ_BYTES;
            let values = answer.state.values();
            let siblings = values
                .iter()
                .map(|value| value_shown(&answer.state, value, &mut room));
            let siblings: Vec<Value> = siblings.collect();
            json!({
                "outcome": if siblings.is_empty() { "not_found" } else { "done" },
                "took_us": took,
                "acks": acks_text(answer.acks),
                "clock": clocks.encode(key, &Clock::of(&answer.state)),
                "etag": etag(answer.state.tag()).1,
                "siblings": siblings,
            })
        }
        Err(failure) => json!({
            "outcome": Outcome::from(&failure).as_str(),
            "took_us": took,
            "acks": null,
            "clock": null,
            "etag": null,
            "siblings": [],
        }),
    })
}

fn holding(holding: &Holding) -> Value {
    let role = match holding.role {
        Role::Owner => "owner",
        Role::Incoming => "incoming",
        Role::Fallback => "fallback",
    };
    let siblings = holding.state.iter();
    let siblings = siblings.flat_map(|state| state.copies().into_iter().map(move |it| (state, it)));
    let siblings = siblings.map(|(state, copy)| {
        if copy.shape == Shape::Plain(&Body::Tombstone) {
            json!({ "dot": dot(&copy.dot), "tombstone": true })
        } else {
            value_shown(state, &copy, &mut { PREVIEW_BYTES })
        }
    });
    json!({
        "node": holding.node.as_str(),
        "role": role,
        "why": holding.state.as_ref().err().map(|fault| why(*fault)),
        "siblings": siblings.collect::<Vec<_>>(),
    })
}

/// Shows as much of a value as there is room for, and takes that from the room.
fn value_shown(state: &State, value: &ShownValue<'_>, room: &mut usize) -> Value {
    let huge = state
        .huge()
        .map(|it| (state.entry_count(), it.bytes as u64));
    let json = huge.map_or_else(
        || value::json(value.shape),
        |(entries, _)| format!("{entries} entries, too many to show").into(),
    );
    let text = String::from_utf8_lossy(&json);
    let end = text.floor_char_boundary(text.len().min(*room));
    *room -= end;
    let conflicts = match value.shape {
        Shape::Entries(ValueType::Map, entries) => {
            value::conflicts(entries).filter(|json| json.len() <= *room)
        }
        Shape::Plain(_) | Shape::Counter(_) | Shape::Entries(..) => None,
    };
    json!({
        "dot": dot(&value.dot),
        "type": value.shape.value_type(),
        "text": text.get(..end),
        "conflicts": conflicts.as_deref().map(String::from_utf8_lossy),
        "bytes": huge.map_or_else(|| value::length(value.shape), |(_, bytes)| bytes),
        "expires": value.expires.map(|end| Stamp(end).to_string()),
        "written": state.last_written(value, &[]).map(|time| Stamp(time).to_string()),
        "cut": end < text.len(),
    })
}

/// Why a replica shows nothing, in an operator's words.
fn why(fault: Fault) -> &'static str {
    match fault {
        Fault::StaleRing | Fault::RingBehind => "has a different ring; try again",
        Fault::NotOwner => "does not own the partition",
        Fault::NotReady => "has not fetched the partition yet",
        Fault::Flipped => "has handed the partition over to its new owners",
        Fault::Overloaded | Fault::Postponed | Fault::NoRoom(_) => "is overloaded",
        Fault::Huge(_) => "has too much to show",
        Fault::Pulling | Fault::Behind => "lacks earlier changes",
        Fault::Objects(_) => "does not confirm the write",
        Fault::StorageFull | Fault::HintsFull => "is out of space",
        Fault::Damaged => "has a damaged record, which will be repaired",
        Fault::Unreachable | Fault::Broken | Fault::TimedOut => "does not answer",
    }
}
