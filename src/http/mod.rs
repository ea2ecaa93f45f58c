//! The edge: listeners, and what is spoken on them. Everything that can be refused is refused here,
//! and nothing is kept here.
//!
//! `docs/openapi.json` is the contract, and `tests/bad_input` holds the answers against it.
//! Whatever keeps that contract can change here alone.

pub mod access;
pub mod admin_api;
mod answer;
pub mod api_error;
mod body;
pub mod client_api;
mod condition;
pub mod connections;
pub mod console_api;
mod correlation;
mod exchange;
mod import;
pub mod listener;
mod listing;
pub mod peer_api;
mod plain;
mod request;
mod request_parts;
pub mod timed_stream;
