//! `/top`: the hottest keys, the slowest requests and the busiest queues of all members.

use std::cmp::Reverse;

use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::actors::peers::client::PeerClient;
use crate::actors::requests::queue_length::measure;
use crate::actors::requests::sample::{TOP_ROWS, busiest, hottest};
use crate::dynamo::key::{Key, KeyHash};
use crate::http::access::caller_of;
use crate::http::admin_api::Api;
use crate::http::admin_api::status::extend;
use crate::http::answer::line;
use crate::http::api_error::ApiError;
use crate::http::client_api::ClientApi;
use crate::http::correlation::trace_of;
use crate::http::listing::name;
use crate::logging::shown_hash;
use crate::security::tokens::Grant;
use crate::wire::top::SampledKey;

pub(super) async fn top(
    request: HttpRequest,
    api: Api,
    peers: web::Data<PeerClient>,
    records: web::Data<ClientApi>,
) -> Result<HttpResponse, ApiError> {
    let (ring, caller) = (api.ring()?, caller_of(&request));
    let (mut keys, mut slowest, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    let mut queues = Vec::new();
    for (node, report) in api.node.all_tops(&peers, &ring).await {
        let Some(report) = report else {
            silent.push(node.to_string());
            continue;
        };
        keys.extend(report.keys);
        queues.extend(report.queues);
        slowest.extend(report.slowest.into_iter().map(|slow| (node.clone(), slow)));
    }
    let row = |key: &SampledKey, mut fields: Value| {
        let may_read = |key: &&[u8]| caller.iter().all(|caller| caller.may(Grant::Read, key));
        let shown = key.name.as_deref().filter(may_read).map(name);
        let hash = shown_hash(KeyHash::from_u64(key.hash));
        extend(&mut fields, json!({"key": shown, "hash": hash}));
        fields
    };
    let keys = hottest(keys.into_iter(), TOP_ROWS).into_iter();
    let keys = keys.map(|hot| row(&hot.key, json!({"reads": hot.reads, "writes": hot.writes})));
    slowest.sort_by_key(|(_, slow)| Reverse(slow.took_us));
    let slowest = slowest.iter().take(TOP_ROWS).map(|(node, slow)| {
        let fields = json!({
            "node": node.as_str(),
            "protocol": slow.protocol,
            "operation": slow.operation,
            "outcome": slow.outcome,
            "trace": slow.trace,
            "took_us": slow.took_us,
            "age_ms": slow.age_ms,
            "waits": slow.waits,
        });
        row(&slow.key, fields)
    });
    let queues = busiest(queues.into_iter(), TOP_ROWS)
        .into_iter()
        .map(async |queue| {
let (length, oldest_ms) = match Key::new(queue.key.clone()) {
Ok(key) => measure(&records.node, key, trace_of(&request)).await.unzip(),
Err(_) => (None, None),
};
let fields = json!({"commands": queue.commands, "length": length, "oldest_ms": oldest_ms, "waiting": queue.waiting});
            let hash = KeyHash::of(&queue.key).as_u64();
            row(
                &SampledKey {
                    hash,
                    name: Some(queue.key),
                },
                fields,
            )
        });
    let queues = join_all(queues).await;
    Ok(line(&json!({
        "keys": keys.collect::<Vec<_>>(),
        "slowest": slowest.collect::<Vec<_>>(),
        "queues": queues,
        "silent": silent,
    })))
}
