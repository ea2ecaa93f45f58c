//! The program as its users run it: its commands, its checks and its log.

mod cli;
mod first_contact;
mod logs;
#[path = "../support/mod.rs"]
mod support;
mod values;
mod verify;
