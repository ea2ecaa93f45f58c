//! The program as its users run it: its commands, its checks and its log.

mod changes;
mod cli;
mod crash_points;
mod dev_faults;
mod fake_node;
mod first_contact;
mod logs;
mod manual;
#[path = "../support/mod.rs"]
mod support;
mod terminal;
mod values;
mod verify;
