//! The console: its page, its API and its access to records. All are on the admin listener and
//! follow its access rules, except for the page, which holds no data.

pub(super) mod assets;
mod events;
mod explore;
mod top;

use actix::Addr;
use actix_web::{HttpResponse, web};
use serde_json::json;

use super::admin_api::status::{extend, members, node_and_ring};
use super::admin_api::{Api, resource};
use super::answer::line;
use super::api_error::ApiError;
use super::client_api::{self, ClientApi};
use crate::actors::handles::freshness::Freshness;
use crate::actors::handles::watcher::Watcher;
use crate::actors::peers::client::PeerClient;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::metrics::histogram::MICROS;

/// The console's dependencies beyond those of the admin API.
#[derive(Clone)]
pub struct ConsoleApi {
    /// Fetches the statistics of other nodes.
    pub client: PeerClient,
    /// For inspecting replicas.
    pub router: ReplicaRouter,
    /// The source of events.
    pub watcher: Addr<Watcher>,
}

/// Adds the console to the application of the admin listener; `records` serves `/v1` there as on
/// the clients' listener.
pub fn configure(config: &mut web::ServiceConfig, console: ConsoleApi, records: ClientApi) {
    config
        .app_data(web::Data::new(console.client))
        .app_data(web::Data::new(console.router))
        .app_data(web::Data::new(console.watcher))
        .service(resource("/", "GET").get(assets::asset))
        .service(resource("/console/{file}", "GET").get(assets::asset))
        .service(resource("/figures", "GET").get(figures))
        .service(resource("/top", "GET").get(top::top))
        .service(resource("/explore", "GET").get(explore::explore))
        .service(resource("/events", "GET").get(events::events));
    client_api::configure(config, records);
}

/// `/figures`: this node's view of every member, each member's own statistics, and whether it is behind.
async fn figures(api: Api, peers: web::Data<PeerClient>) -> Result<HttpResponse, ApiError> {
    let view = api.node.view();
    let ring = view.ring.as_deref();
    let mut members = members(&api, ring);
    if let Some(ring) = ring {
        let told = api.node.all_figures(&peers, ring).await?;
        let judged = Freshness::of_all(&told).into_iter().zip(told);
        for (member, (freshness, (_, figures))) in members.iter_mut().zip(judged) {
            extend(member, json!({"figures": figures, "freshness": freshness}));
        }
    }
    let mut shown = node_and_ring(&api, ring);
    let more = json!({
        "replicas": ring.map(|ring| ring.replicas),
        "bounds_us": MICROS,
        "members": members,
    });
    extend(&mut shown, more);
    Ok(line(&shown))
}
