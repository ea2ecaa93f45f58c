//! The state that the admin handlers share.

use std::future::ready;
use std::sync::Arc;

use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpRequest, HttpResponse, Resource, web};
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;

use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::requests::handle::Readiness;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::http::access::Access;
use crate::http::api_error::ApiError;
use crate::http::body;
use crate::http::connections::Connections;
use crate::limits::Limits;
use crate::metrics::requests::RequestCounts;

/// Longest body: all that a request may say takes some 200 bytes.
const BODY_BYTES: usize = 4096;

/// The dependencies of one worker's handlers.
#[derive(Clone)]
pub struct AdminApi {
    /// The node's actors.
    pub node: AdminHandle,
    /// Shown in the status.
    pub limits: Limits,
    /// R.
    pub read_quorum: usize,
    /// W.
    pub write_quorum: usize,
    /// The access rules.
    pub access: Access,
    /// Where answers are counted, on this listener and the clients'.
    pub requests: Arc<RequestCounts>,
    /// Those of clients.
    pub connections: Arc<Connections>,
}

pub(in crate::http) type Api = web::Data<AdminApi>;

impl AdminApi {
    /// The ring in force, if the node belongs to one.
    pub(in crate::http) fn ring(&self) -> Result<Arc<Ring>, ApiError> {
        let ring = self.node.view().ring.clone();
        ring.ok_or_else(|| ApiError::not_ready(Readiness::New))
    }

    /// Whether a member answers this node; this node does.
    pub(super) fn is_reachable(&self, id: &NodeId) -> bool {
        let health = self.node.health_of(id);
        health.is_none_or(|health| health.is_reachable())
    }
}

/// A request's JSON.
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
            body::check_declared(request.headers())?;
            let json = serde_json::from_slice(&body).map_err(ApiError::from)?;
            Ok(Self(json))
        })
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
