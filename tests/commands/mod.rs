//! The program as its users run it: its commands, its checks and its log.

mod advice;
mod changes;
mod cli;
mod crash_points;
mod dev_faults;
mod entries;
mod exact;
mod fake_node;
mod first_contact;
mod import;
mod logs;
mod manual;
mod many;
mod on_call;
mod production_tokens;
mod queues;
mod site_advice;
mod sites;
mod strong;
mod top;
mod values;
mod verify;
mod watch;
