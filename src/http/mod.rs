//! The listeners and their APIs. All validation of input happens here, and no state is kept.
//!
//! `docs/openapi.json` is the contract, and `tests/bad_input` checks the answers against it. A
//! change that keeps the contract needs no change outside this module.

pub mod access;
pub mod admin_api;
mod answer;
pub mod api_error;
mod body;
mod change;
pub mod client_api;
mod condition;
pub mod console_api;
mod correlation;
mod exchange;
mod import;
pub mod listener;
mod listing;
mod many;
pub mod peer_api;
mod plain;
mod request;
mod request_parts;
mod upload;
