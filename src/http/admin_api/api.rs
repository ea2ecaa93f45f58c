//! The state that the admin handlers share.

use std::future::{Ready, ready};
use std::sync::Arc;

use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpRequest, HttpResponse, Resource, web};
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::requests::handle::Readiness;
use crate::actors::watch::hub::WatchHub;
use crate::connections::Connections;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::dynamo::ring::check_sharing;
use crate::dynamo::shard_scope::ShardRefusal;
use crate::http::access::{Access, caller_of};
use crate::http::api_error::{ApiError, Code, excerpt};
use crate::http::body;
use crate::limits::Limits;
use crate::metrics::requests::RequestCounts;
use crate::wire::events::{ClusterEvent, EventGroup, Requester};
use crate::wire::findings::ClusterVerdict;

/// The size limit of a body. The longest valid request has about 200 bytes.
const BODY_BYTES: usize = 4096;

/// The dependencies of one worker's handlers.
#[derive(Clone)]
pub struct AdminApi {
    /// The node's actors.
    pub node: AdminHandle,
    /// Shown in the status.
    pub limits: Limits,
    /// The read quorum, R.
    pub read_quorum: usize,
    /// The write quorum, W.
    pub write_quorum: usize,
    /// The access rules.
    pub access: Access,
    /// The answer counts of this listener and of the client listener.
    pub requests: Arc<RequestCounts>,
    /// The advertised address of the listener for Redis clients, if there is one.
    pub redis_address: Option<String>,
    /// The connections of the client listener and of the listener for Redis clients.
    pub connections: Arc<Connections>,
    /// The watchers of all listeners.
    pub watches: WatchHub,
    /// The verdict that the metrics show, and until when they may use it.
    pub scraped_verdict: Arc<Mutex<Option<(ClusterVerdict, Instant)>>>,
}

pub(in crate::http) type Api = web::Data<AdminApi>;
pub(super) type Answer = Result<HttpResponse, ApiError>;

impl AdminApi {
    /// Whether the cluster has a shard, or is founding it.
    pub(in crate::http) fn has_shard(&self) -> bool {
        self.node.boards.has_shard() && !self.node.view().awaits_shard()
    }

    /// Whether the shard has the value of a key.
    pub(in crate::http) fn is_on_shard(&self, key: &[u8]) -> bool {
        self.node.boards.has_shard() && self.node.view().key_table().in_force.is_strong(key)
    }

    /// Why a change from one ring to another does not suit the shard. A fault that is there already blocks no change.
    pub(in crate::http) fn refusal_for_shard(ring: &Ring, next: &Ring) -> Option<ShardRefusal> {
        let is_checked = check_sharing(ring).is_ok();
        check_sharing(next).err().filter(|_| is_checked)
    }

    /// The ring in force, if the node belongs to one.
    pub(in crate::http) fn ring(&self) -> Result<Arc<Ring>, ApiError> {
        let ring = self.node.view().ring.clone();
        ring.ok_or_else(|| ApiError::not_ready(Readiness::New))
    }

    /// Whether this node can reach a member. It always reaches itself.
    pub(super) fn is_reachable(&self, id: &NodeId) -> bool {
        let health = self.node.health_of(id);
        health.is_none_or(|health| health.is_reachable())
    }
}

/// Extracts a request's JSON body. A query is refused, since a `dry_run` or an `epoch` there would
/// be ignored.
pub(super) struct Json<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest for Json<T> {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, Result<Self, Self::Error>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let (request, payload) = (
            request.clone(),
            web::Payload::from_request(request, payload),
        );
        Box::pin(async move {
            let api = request.app_data::<Api>();
            let timeout =
                api.map_or_else(|| Limits::default().body_timeout, |a| a.limits.body_timeout);
            let body = body::read(request.headers(), payload.await?, BODY_BYTES, timeout).await?;
            if !request.query_string().is_empty() {
                let query = excerpt(request.query_string().as_bytes());
                let why = format!("{query}; this call takes its options in the body");
                return Err(Code::ParameterUnknown.about(why).into());
            }
            body::check_declared(request.headers())?;
            let json = serde_json::from_slice(&body).map_err(ApiError::from)?;
            Ok(Self(json))
        })
    }
}

/// Extracts the token and the address of a request, for the event that records its act.
pub(super) struct ActingOperator(pub(super) Requester);

impl FromRequest for ActingOperator {
    type Error = actix_web::Error;
    type Future = Ready<Result<Self, Self::Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(Self(Requester {
            token: caller_of(request).map(|caller| caller.name.to_string()),
            address: request.peer_addr().map(|it| it.ip().to_string()),
        })))
    }
}

impl ActingOperator {
    /// Records that the operator has changed a setting that lasts until the node stops.
    pub(super) fn has_set(&self, api: &AdminApi, text: String) {
        let event = ClusterEvent::new(EventGroup::Change, "setting", text);
        api.node.record_act(event, &self.0);
    }
}

/// A resource that takes these methods, and refuses any other.
pub(in crate::http) fn resource(path: &str, methods: &'static str) -> Resource {
    let refuse = move || {
        ready(Err::<HttpResponse, _>(ApiError::method_not_allowed(
            methods,
        )))
    };
    web::resource(path).default_service(web::to(refuse))
}

pub(super) fn names(ids: &[NodeId]) -> Vec<&str> {
    ids.iter().map(NodeId::as_str).collect()
}
