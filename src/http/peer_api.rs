//! The peer listener, for calls between nodes. A caller authenticates by TLS, or by a header if TLS
//! is off. Once the cluster exists, every call carries its id.

mod intake;
pub mod sites;
pub(super) mod stream;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::time::Duration;

use actix::{Addr, MailboxError};
use actix_web::dev::RequestHead;
use actix_web::guard::Post;
use actix_web::http::StatusCode;
use actix_web::web::Bytes;
use actix_web::{Error, HttpRequest, HttpResponse, ResponseError, web};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::intake::BatchIntake;
use super::access::is_address;
use super::body;
use crate::actors::channels::feed::FEED_PATH;
use crate::actors::channels::sentinel::{SENTINEL_PATH, SentinelBoard};
use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::handles::cluster_query::{ClusterQuery, RunQuery, USAGE_PATH};
use crate::actors::handles::node_statistics;
use crate::actors::handles::peer_handle::PeerHandle;
use crate::actors::handles::watcher::{GetEvents, KeepEvents, Watcher};
use crate::actors::moves::former::PART_PATH;
use crate::actors::moves::key_mover::AnswerMove;
use crate::actors::moves::members::MOVE_PATH;
use crate::actors::peers::call::PROCESS_PATH;
use crate::actors::peers::client::{
    CLUSTER_HEADER, LEVEL_HEADER, NO_SECRET, PROCESS_HEADER, PROOF_HEADER, RING_LEVEL_HEADER,
    TO_HEADER,
};
use crate::actors::peers::prober::{PING_PATH, pong};
use crate::actors::replication::anti_entropy::{AnswerKeys, AnswerLeaves, AnswerRoots, AnswerSync};
use crate::actors::replication::key_puller::AnswerKeyPull;
use crate::actors::replication::reaper::{AnswerReap, AnswerSteady};
use crate::actors::replication::remover::{AnswerCompare, AnswerFlush, KeepUses};
use crate::actors::replication::transfer_source::GivePage;
use crate::actors::ring::lifecycle::{FoundCluster, Greet};
use crate::actors::ring::ring_keeper::{Accept, Predict};
use crate::actors::store::commit_feed::NOTICES_PATH;
use crate::actors::view::replica::ReplicaKeys;
use crate::actors::view::ring_view::InstallRing;
use crate::actors::view::standing::GoingDown;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Level;
use crate::limits::MAX_PEER_MESSAGE_BYTES;
use crate::security::peers::{PeerKey, format_process_id};
use crate::wire::events::{EVENTS_PATH, KEEP_EVENTS_PATH};
use crate::wire::peer::{BATCH_PATH, Batch, FROM_HEADER, KEYS_PATH};
use crate::wire::pulls::KEY_PULL_PATH;
use crate::wire::removal::{COMPARE_PATH, FLUSH_PATH, KEEP_USES_PATH};
use crate::wire::ring::decode_ring;
use crate::wire::rounds::{COPIES_PATH, LOG_PAGE_PATH};
use crate::wire::site::{MEMBER_PATH, OWNER_PATH};
use crate::wire::top::CLIENTS_PATH;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Long enough for the largest message.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Mounts all calls under one prefix. Route patterns would be tried one after the other.
pub fn configure(config: &mut web::ServiceConfig) {
    let calls = web::scope("/peer/v1").guard(Post());
    config.service(calls.default_service(web::to(serve)));
    config.default_service(web::to(nothing_here));
}

/// Answers a caller that has used the wrong port.
async fn nothing_here() -> HttpResponse {
    HttpResponse::NotFound().body(
        "This address is for other nodes. Clients use port 8080 and operators 8081, or the ports \
         set by --client and --admin\n",
    )
}

/// Reads the body only after the caller has passed the checks.
async fn serve(request: HttpRequest, payload: web::Payload) -> Result<HttpResponse, Error> {
    let node = request.app_data::<web::Data<PeerHandle>>();
    let node = node.ok_or_else(|| CallRefusal::from(GoingDown))?;
    check(node, request.head(), request.conn_data())?;
    let (headers, limit) = (request.headers(), MAX_PEER_MESSAGE_BYTES);
    let body = body::read(headers, payload, limit, BODY_TIMEOUT);
    let mut intake = BatchIntake::new(&node.traffic);
    let is_batch = request.path() == BATCH_PATH;
    let batch_bytes = body::announced(headers).filter(|bytes| is_batch && *bytes <= limit);
    let batch_bytes = batch_bytes.unwrap_or(0);
    let body = intake.receive(batch_bytes, body).await;
    let body = body.ok_or_else(no_memory)??;
    intake.received(batch_bytes);
    Ok(dispatch(node, &request, body).await?)
}

async fn dispatch(node: &PeerHandle, request: &HttpRequest, body: Bytes) -> Answer {
    match request.path() {
        BATCH_PATH => {
            let batch = admitted_batch(node, request.head(), &body)?;
            encoded(Ok(node.batch(batch).await?.encode()))
        }
        PING_PATH => {
            Ok(HttpResponse::Ok().body(pong(&body, &node.view.load(), node.boards.health())))
        }
        // Identifies this process.
        PROCESS_PATH => {
            let process_id = node.proof.process_id().map(format_process_id);
            Ok(HttpResponse::Ok().body(process_id.unwrap_or_default()))
        }
        "/peer/v1/hello" => reply(node.lifecycle.send(Greet(decoded(&body)?)).await?),
        KEYS_PATH => reply(node.scanner.send(ReplicaKeys::now(decoded(&body)?)).await?),
        NOTICES_PATH => reply(node.notices(&decoded(&body)?).await?),
        FEED_PATH => reply(node.channels.answer(&decoded(&body)?).await),
        SENTINEL_PATH => {
            let name: String = decoded(&body)?;
            reply(SentinelBoard::answer(node.sentinel.as_ref(), &name))
        }
        "/peer/v1/found" => reply(node.lifecycle.send(FoundCluster(decoded(&body)?)).await?),
        "/peer/v1/ring/get" => Ok(HttpResponse::Ok().body(node.ring().map_err(conflict)?)),
        "/peer/v1/ring" => {
            let ring = decode_ring(&body).or(Err(malformed()))?;
            or_conflict(node.ring_keeper.send(InstallRing(ring)).await?)
        }
        "/peer/v1/predict" => or_conflict(node.ring_keeper.send(Predict(decoded(&body)?)).await?),
        "/peer/v1/accept" => or_conflict(node.ring_keeper.send(Accept(decoded(&body)?)).await?),
        "/peer/v1/flip" => or_conflict(node.flip(decoded(&body)?).await?),
        "/peer/v1/pull" => or_fault(node.transfer_source.send(GivePage(decoded(&body)?)).await?),
        "/peer/v1/digest" => or_fault(node.digest(decoded(&body)?).await?),
        "/peer/v1/merkle/roots" => or_fault(node.entropy.send(AnswerRoots(decoded(&body)?)).await?),
        "/peer/v1/merkle/leaves" => {
            or_fault(node.entropy.send(AnswerLeaves(decoded(&body)?)).await?)
        }
        "/peer/v1/merkle/keys" => or_fault(node.entropy.send(AnswerKeys(decoded(&body)?)).await?),
        "/peer/v1/merkle/sync" => match AnswerSync(decoded(&body)?) {
            call if call.0.has_only_tombstones() => or_fault(node.reaper.send(call).await?),
            call => or_fault(node.entropy.send(call).await?),
        },
        "/peer/v1/steady" => or_fault(node.reaper.send(AnswerSteady(decoded(&body)?)).await?),
        "/peer/v1/reap" => or_fault(node.reaper.send(AnswerReap(decoded(&body)?)).await?),
        KEY_PULL_PATH => or_fault(node.puller.send(AnswerKeyPull(decoded(&body)?)).await?),
        MOVE_PATH if let Some(mover) = &node.mover => {
            reply(mover.send(AnswerMove(decoded(&body)?)).await?)
        }
        COMPARE_PATH => or_fault(node.remover.send(AnswerCompare(decoded(&body)?)).await?),
        KEEP_USES_PATH => reply(node.remover.send(KeepUses(decoded(&body)?)).await?),
        FLUSH_PATH => or_fault(node.remover.send(AnswerFlush(decoded(&body)?)).await?),
        _ => answer_query(node, request, &body).await,
    }
}

/// Answers a call that another node makes on behalf of an operator or of another site.
async fn answer_query(node: &PeerHandle, request: &HttpRequest, body: &[u8]) -> Answer {
    let queries = &node.cluster_query;
    let admin = || {
        request
            .app_data::<web::Data<AdminHandle>>()
            .ok_or(GoingDown)
    };
    let watcher = || request.app_data::<Addr<Watcher>>().ok_or(GoingDown);
    match request.path() {
        LOG_PAGE_PATH => reply(node.log_page(&decoded(body)?).await?),
        COPIES_PATH => or_fault(node.records.copies(&node.view, decoded(body)?).await),
        PART_PATH => or_fault(node.records.stored_part(decoded(body)?).await),
        USAGE_PATH => {
            let wanted = decoded(body)?;
            let usage = RunQuery(move |query: ClusterQuery| query.own_usage(wanted));
            or_fault(queries.send(usage).await?)
        }
        "/peer/v1/transfers" => reply(queries.send(RunQuery(ClusterQuery::own_transfers)).await?),
        "/peer/v1/burden" => reply(queries.send(RunQuery(ClusterQuery::own_burden)).await?),
        "/peer/v1/limit" => {
            let limits = decoded(body)?;
            let limit = RunQuery(move |query: ClusterQuery| query.limit_own(limits));
            reply(queries.send(limit).await?)
        }
        MEMBER_PATH => or_fault(admin()?.sites.answer_member(decoded(body)?).await?),
        OWNER_PATH => or_fault(admin()?.sites.answer_as_owner(decoded(body)?).await?),
        // For the console of another node.
        node_statistics::PATH => reply(admin()?.figures().await?),
        node_statistics::HISTORY_PATH => reply(admin()?.history()),
        node_statistics::TOP_PATH => reply(admin()?.top()),
        CLIENTS_PATH => reply(node.boards.clients().named()),
        EVENTS_PATH => reply(watcher()?.send(GetEvents).await?),
        KEEP_EVENTS_PATH => reply(watcher()?.send(KeepEvents(decoded(body)?)).await?),
        _ => Err(CallRefusal(
            StatusCode::NOT_FOUND,
            "no such call".to_owned(),
        )),
    }
}

fn admitted_batch(
    node: &PeerHandle,
    request: &RequestHead,
    body: &Bytes,
) -> Result<Batch, CallRefusal> {
    if header(request, FROM_HEADER).is_some_and(|from| node.view.load().is_outdated(from)) {
        let message = "the caller left the cluster before tombstones were removed, so its records \
            may be stale";
        return Err(conflict(message));
    }
    Batch::decode(body).or(Err(malformed()))
}

/// A refused call: its status and the reason.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct CallRefusal(StatusCode, String);

impl ResponseError for CallRefusal {
    fn status_code(&self) -> StatusCode {
        self.0
    }

    fn error_response(&self) -> HttpResponse {
        let mut answer = HttpResponse::build(self.0);
        // The caller may have a valid secret by now, which only a new handshake can prove.
        if self.0 == StatusCode::UNAUTHORIZED {
            answer.force_close();
        }
        let answer = answer.content_type("text/plain; charset=utf-8");
        answer.body(self.1.clone())
    }
}

impl From<GoingDown> for CallRefusal {
    fn from(going_down: GoingDown) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, going_down.to_string())
    }
}

impl From<MailboxError> for CallRefusal {
    fn from(_: MailboxError) -> Self {
        GoingDown.into()
    }
}

type Answer = Result<HttpResponse, CallRefusal>;

/// Unlike a status from 500 on, this tells the caller that nothing was applied.
fn no_memory() -> CallRefusal {
    let message = "the node has no memory for this batch now";
    CallRefusal(StatusCode::TOO_MANY_REQUESTS, message.to_owned())
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T, CallRefusal> {
    rmp_serde::from_slice(body).or(Err(malformed()))
}

fn reply<T: Serialize>(message: T) -> Answer {
    encoded(rmp_serde::to_vec_named(&message))
}

fn or_conflict<T: Serialize, E: Display>(result: Result<T, E>) -> Answer {
    reply(result.map_err(conflict)?)
}

fn or_fault<T: Serialize>(result: Result<T, Fault>) -> Answer {
    or_conflict(result.map_err(|fault| format!("refused: {fault:?}")))
}

fn encoded(bytes: Result<Vec<u8>, rmp_serde::encode::Error>) -> Answer {
    let broken = |error: rmp_serde::encode::Error| {
        CallRefusal(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
    };
    Ok(HttpResponse::Ok()
        .content_type("application/msgpack")
        .body(bytes.map_err(broken)?))
}

fn conflict(why: impl Display) -> CallRefusal {
    CallRefusal(StatusCode::CONFLICT, why.to_string())
}

fn malformed() -> CallRefusal {
    let why = "not a message of the peer protocol".to_owned();
    CallRefusal(StatusCode::BAD_REQUEST, why)
}

fn header<'a>(request: &'a RequestHead, name: &str) -> Option<&'a str> {
    let value = request.headers().get(name);
    value.and_then(|value| value.to_str().ok())
}

/// Refuses callers without the secret, or of another cluster, level or engine. An unknown process
/// with a member's name may make only the calls that introduce it. The key of a TLS connection is
/// checked for each call, since its secret may have been removed after the handshake.
fn check(
    node: &PeerHandle,
    request: &RequestHead,
    key: Option<&PeerKey>,
) -> Result<(), CallRefusal> {
    const OPEN: [&str; 5] = [
        "/peer/v1/hello",
        PROCESS_PATH,
        "/peer/v1/found",
        "/peer/v1/ping",
        "/peer/v1/ring/get",
    ];
    let header = |name| header(request, name);
    let is_proved = match key {
        Some(key) => node.proof.accepts_key(key),
        None => node.proof.accepts(header(PROOF_HEADER).unwrap_or_default()),
    };
    if !is_proved {
        return Err(CallRefusal(StatusCode::UNAUTHORIZED, NO_SECRET.to_owned()));
    }
    // The proof is public, so a web page could send it under a name that resolves to loopback.
    if key.is_none() && header("host").is_some_and(|host| !is_address(host)) {
        let why = "without a cluster secret, the Host header must be an IP address or localhost";
        return Err(CallRefusal(StatusCode::FORBIDDEN, why.to_owned()));
    }
    let misdirected = |message| Err(CallRefusal(StatusCode::MISDIRECTED_REQUEST, message));
    let view = node.view.load();
    if let Some(wanted) = header(TO_HEADER).filter(|wanted| *wanted != view.me.as_str()) {
        return misdirected(format!("this node is {}, not {wanted}", view.me));
    }
    let ours = view.ring.as_ref().map(|ring| ring.cluster.to_string());
    if let (Some(theirs), Some(ours)) = (header(CLUSTER_HEADER), ours)
        && theirs != ours
    {
        return misdirected(format!("this node belongs to cluster {ours}"));
    }
    check_level(request, view.level())?;
    let process_id =
        header(PROCESS_HEADER).and_then(|process_id| u64::from_str_radix(process_id, 16).ok());
    match header(FROM_HEADER).filter(|_| !OPEN.contains(&request.uri.path())) {
        Some(from) if !node.recognises(from, process_id) => Err(conflict(
            "a different process is registered under the caller's node name",
        )),
        Some(_) | None => Ok(()),
    }
}

/// Each side must read the forms that the other writes, or it would drop the parts of a record that
/// it does not know.
fn check_level(request: &RequestHead, level: Level) -> Result<(), CallRefusal> {
    let number = |name| header(request, name).and_then(|number| number.parse::<u8>().ok());
    let reads = number(LEVEL_HEADER).unwrap_or_default();
    let theirs = number(RING_LEVEL_HEADER).map_or(0, |from_one| from_one.saturating_sub(1));
    let message = if reads < Level::OLDEST_PEER.number() {
        format!(
            "the caller runs a release before 0.7.0, and quorate {VERSION} cannot work beside it: {}",
            Level::WAYS_UP
        )
    } else if reads < level.number() {
        format!(
            "the cluster is at the feature level {level}, so each node needs quorate {VERSION} or later"
        )
    } else if theirs > Level::NEWEST.number() {
        format!(
            "the caller's ring is at feature level {theirs}, whose records quorate {VERSION} \
            cannot read: upgrade the called node"
        )
    } else {
        return Ok(());
    };
    Err(CallRefusal(StatusCode::UPGRADE_REQUIRED, message))
}
