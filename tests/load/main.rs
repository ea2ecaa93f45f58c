//! Real nodes under a load that takes whole cores for a minute. Requests must meet their deadlines
//! meanwhile, so these tests need a machine with little else to do.

#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a failure here fails the test"
)]

mod contention;
// Only an optimised build reads 8 MiB well within the deadline.
#[cfg(feature = "extra")]
mod largest;
mod memory;
mod pressure;
mod replacements;
mod several;
#[path = "../support/mod.rs"]
mod support;
mod verify;
