//! What an operator may set while a node runs: `/log-level`, and the limits of `/background`.

use std::num::NonZeroU64;

use actix_web::HttpResponse;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::api::{Api, Json};
use crate::actors::view::background::{SetLimits, WorkKind};
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code};
use crate::http::body::fields;
use crate::logging::LevelName;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Level {
    level: String,
}

pub(super) async fn log_level(api: Api) -> HttpResponse {
    let level = LevelName(api.node.logs.level());
    line(&json!({"level": level.as_str()}))
}

pub(super) async fn set_log_level(
    api: Api,
    Json(wanted): Json<Level>,
) -> Result<HttpResponse, ApiError> {
    let level = LevelName::parse(&wanted.level).ok_or(Code::LevelUnknown)?;
    api.node.set_log_level(LevelName(level));
    Ok(log_level(api).await)
}

/// How work that no client waits for is doing.
pub(super) async fn background(api: Api) -> Result<HttpResponse, ApiError> {
    Ok(line(&api.node.background.status().await?))
}

/// How fast it may go: bytes per second by kind, or null.
pub(super) async fn limit_background(
    api: Api,
    Json(wanted): Json<Box<RawValue>>,
) -> Result<HttpResponse, ApiError> {
    let fields = fields(wanted.get().as_bytes(), |name| {
        WorkKind::named(name).is_some()
    })?;
    let limits = fields.iter().filter_map(|(name, value)| {
        let (kind, limit) = (WorkKind::named(name)?, serde_json::from_str(value.get()));
        let invalid = || {
            let name = kind.as_str();
            Code::FieldInvalid.about(format!("{name} must be a positive integer or null"))
        };
        Some(
            limit
                .map(|limit| (kind, limit))
                .map_err(|_invalid| invalid()),
        )
    });
    let limits = limits.collect::<Result<Vec<(WorkKind, Option<NonZeroU64>)>, ApiError>>()?;
    Ok(line(&api.node.background.limit(SetLimits(limits)).await?))
}
