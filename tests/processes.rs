//! Every test that starts real processes. The tests are one program, so that `support` compiles once.
//!
//! A test that `cargo test` leaves out names its tier in `#[ignore]`; see `CONTRIBUTING.md`. `cargo
//! test` runs the tests without `#[ignore]` from `basics.rs`.

#![expect(
    clippy::disallowed_methods,
    reason = "other processes live in real time"
)]

mod balancer;
mod cluster;
mod commands;
mod console;
mod docker;
mod elk;
mod faults;
mod load;
mod machine;
mod programs;
mod redis;
#[expect(unreachable_pub, reason = "it is written like a library")]
mod support;
