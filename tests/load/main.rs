//! Real nodes under a load that takes whole cores for a minute. Requests must meet their deadlines
//! meanwhile, so these tests need a machine with little else to do.

#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a failure here fails the test"
)]

mod contention;
mod largest;
mod memory;
mod pressure;
mod replacements;
mod several;
#[path = "../support/mod.rs"]
mod support;
mod verify;
