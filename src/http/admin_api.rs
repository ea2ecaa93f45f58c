//! The admin listener, for operators. It listens on loopback or requires a token.

mod api;
mod backup;
mod cluster;
mod metrics;
pub(super) mod records;
mod settings;
mod shards;
mod sites;
pub(super) mod status;
#[cfg(test)]
mod tests;
mod usage;
pub(super) mod verdict;

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceFactory, ServiceRequest, ServiceResponse};
use actix_web::middleware::from_fn;
use actix_web::{App, Error, HttpResponse, web};

pub use api::AdminApi;
pub(super) use api::{Api, resource};

use super::api_error::{ApiError, Code};
use super::client_api::changes;
use super::correlation::correlate;

/// The application for one worker of the admin listener.
pub fn app(
    api: AdminApi,
) -> App<
    impl ServiceFactory<
        ServiceRequest,
        Config = (),
        Response = ServiceResponse<impl MessageBody>,
        Error = Error,
        InitError = (),
    >,
> {
    let log_level = resource("/log-level", "GET, PUT");
    let background = resource("/background", "GET, PUT");
    let backup = resource("/backup", "GET, POST");
    App::new()
        .app_data(web::Data::from(api.requests.clone()))
        .app_data(web::Data::new(api.access.clone()))
        .app_data(web::Data::new(api))
        .wrap(from_fn(correlate))
        .service(resource("/status", "GET").get(status::status))
        .service(resource("/metrics", "GET").get(metrics::metrics))
        .service(resource("/ring", "GET").get(records::ring))
        .service(resource("/ring/{key:.+}", "GET").get(records::home))
        .service(resource("/replica/{key:.+}", "GET").get(records::replica))
        .service(resource("/merkle", "GET").get(records::merkle))
        .service(resource("/shards", "GET").get(shards::list))
        .service(resource("/shards/recover", "POST").post(shards::recover))
        .service(resource("/usage", "GET").get(usage::usage))
        .service(
            log_level
                .get(settings::log_level)
                .put(settings::set_log_level),
        )
        .service(
            background
                .get(settings::background)
                .put(settings::limit_background),
        )
        .service(backup.get(backup::roster).post(backup::hold))
        .service(resource("/backup/changes", "POST").post(changes::for_backup))
        .service(resource("/backup/states", "POST").post(changes::states_for_backup))
        .service(resource("/backup/entries", "POST").post(backup::entries))
        .service(resource("/backup/{hold}", "GET").get(backup::snapshot))
        .service(web::scope("/cluster").configure(cluster::configure))
        .configure(sites::configure)
        .default_service(web::to(nothing_here))
}

async fn nothing_here() -> Result<HttpResponse, ApiError> {
    let hint = "This address is for operators; docs/api.md lists its paths";
    Err(ApiError::from(Code::NoSuchResource).with("hint", hint))
}
