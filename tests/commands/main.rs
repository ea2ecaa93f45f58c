//! The program as its users run it: its commands, its checks and its log.

mod changes;
mod cli;
mod crash_points;
mod fake_node;
mod first_contact;
mod logs;
#[cfg(feature = "components")]
mod manual;
#[path = "../support/mod.rs"]
mod support;
mod values;
mod verify;
