//! The keys that have changed since a cursor: `POST /v1/?many=changes`, and the routes of a following backup.

use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;

use super::{Api, ClientApi};
use crate::actors::requests::request::Failure;
use crate::actors::watch::rounds::RoundReader;
use crate::dynamo::key::Key;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::http::{body, listing};
use crate::wire::rounds::{ChangesAnswer, ChangesQuery, ROUND_KEYS, rules_digest};

type Answer = Result<HttpResponse, ApiError>;

pub(super) fn are_asked_for(request: &HttpRequest) -> bool {
    request.method() == Method::POST && request.query_string() == "many=changes"
}

/// Returns the changed keys, limited to those that the caller may read.
pub(super) async fn serve(api: &ClientApi, request: &HttpRequest, payload: web::Payload) -> Answer {
    let readable = |prefix: &[u8]| listing::readable(request, prefix);
    let mut answer = changes(api, (request, reader(request)?), payload, readable).await?;
    answer.flushes.clear();
    Ok(line(&answer))
}

/// Serves `/backup/changes`: returns the changed keys, without limiting them to those that the caller may read. The keys
/// of the shard are left out, since a backup reads its log.
pub(in crate::http) async fn for_backup(
    api: Api,
    request: HttpRequest,
    payload: web::Payload,
) -> Answer {
    let all = |prefix: &[u8]| Ok(vec![Bytes::copy_from_slice(prefix)]);
    let RoundReader(node, router, _) = reader(&request)?.clone();
    let of_ring = RoundReader(node, router, None);
    let mut answer = changes(&api, (&request, &of_ring), payload, all).await?;
    let ring = reader(&request)?.ring().map_err(refusal(&api))?;
    let admins = ring.members.iter().map(|it| it.addresses.admin.clone());
    answer.cluster.admins = admins.collect();
    answer.cluster.rules = Some(rules_digest(&ring));
    Ok(line(&answer))
}

/// Serves `/backup/states`: takes a list of keys in MessagePack, and returns their merged states.
pub(in crate::http) async fn states_for_backup(
    api: Api,
    request: HttpRequest,
    payload: web::Payload,
) -> Answer {
    let body = api.body(&request, payload).await?;
    let names = rmp_serde::from_slice::<Vec<Bytes>>(&body).ok();
    let names = names.filter(|names| names.len() <= ROUND_KEYS);
    let keys = names.and_then(|names| names.into_iter().map(|it| Key::new(it).ok()).collect());
    let why = || format!("Send a list of at most {ROUND_KEYS} keys in MessagePack");
    let keys = keys.ok_or_else(|| Code::BodyInvalid.saying(why()))?;
    let states = reader(&request)?.merged_copies(keys).await;
    let states = rmp_serde::to_vec_named(&states.map_err(refusal(&api))?);
    Ok(HttpResponse::Ok()
        .content_type("application/octet-stream")
        .body(states.unwrap_or_default()))
}

async fn changes(
    api: &ClientApi,
    (request, reader): (&HttpRequest, &RoundReader),
    payload: web::Payload,
    within: impl Fn(&[u8]) -> Result<Vec<Bytes>, ApiError>,
) -> Result<ChangesAnswer, ApiError> {
    let body = api.body(request, payload).await?;
    body::check_declared(request.headers())?;
    body::fields(&body, |name| matches!(name, "prefix" | "cursor"))?;
    let why = "prefix must be a string, and cursor that of the last answer";
    let query = serde_json::from_slice(&body).map_err(|_misshapen| Code::FieldInvalid.about(why));
    let ChangesQuery { prefix, cursor } = query?;
    let (within, cursor) = (within(prefix.as_bytes())?, cursor.unwrap_or_default().0);
    let answer = reader.changes(&within, cursor).await;
    let mut answer = answer.map_err(refusal(api))?;
    let ring = reader.ring().map_err(refusal(api))?;
    let overlaps =
        |rule: &[u8]| (within.iter()).any(|it| it.starts_with(rule) || rule.starts_with(it));
    for (rule, strength) in ring.strengths() {
        if ring.has_strong_rules() && overlaps(rule.as_bytes()) {
            answer.cluster.strengths.push((rule.to_owned(), strength));
        }
    }
    let caches = ring.cached_keys();
    let evicting = caches.prefixes().filter(|it| overlaps(it.as_bytes()));
    answer.cluster.evicting = evicting.map(str::to_owned).collect();
    let caches = ring.membership.caches.iter().filter(|it| it.size.is_some());
    answer.cluster.cache_prefixes = caches.map(|it| it.prefix.clone()).collect();
    answer.cluster.key_table = ring.has_shard().then(|| ring.key_table().clone());
    Ok(answer)
}

fn reader(request: &HttpRequest) -> Result<&RoundReader, Code> {
    request.app_data().ok_or(Code::NoSuchResource)
}

fn refusal(api: &ClientApi) -> impl Fn(Failure) -> ApiError {
    |failure| api.refusal(failure, true, |_| String::new())
}
