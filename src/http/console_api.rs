//! The console: a page for operators, what it asks for, and the way to the records for it. All of
//! it stands on the admin listener, behind that one's guard; only the page itself, which holds no
//! data, is open.

pub(super) mod assets;
mod events;
mod explore;

use actix::Addr;
use actix_web::{HttpResponse, web};
use serde_json::json;

use super::admin_api::status::{extend, members, node_and_ring};
use super::admin_api::{Api, resource};
use super::answer::line;
use super::api_error::ApiError;
use super::client_api::{self, ClientApi};
use crate::actors::handles::watcher::Watcher;
use crate::actors::peers::client::PeerClient;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::metrics::histogram::MICROS;

/// What the console of one worker needs beside what the admin listener has.
#[derive(Clone)]
pub struct ConsoleApi {
    /// To the other nodes, for their figures.
    pub client: PeerClient,
    /// To the replicas, for what they hold.
    pub router: ReplicaRouter,
    /// Tells what happens.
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
        .service(resource("/explore", "GET").get(explore::explore))
        .service(resource("/events", "GET").get(events::events));
    client_api::configure(config, records);
}

/// `/figures`: what this node knows of every member, and what each says of itself.
async fn figures(api: Api, peers: web::Data<PeerClient>) -> Result<HttpResponse, ApiError> {
    let view = api.node.view();
    let ring = view.ring.as_deref();
    let mut members = members(&api, ring);
    if let Some(ring) = ring {
        let told = api.node.all_figures(&peers, ring).await?;
        for (member, (_, figures)) in members.iter_mut().zip(told) {
            extend(member, json!({"figures": figures}));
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
