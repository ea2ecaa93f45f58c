//! The modules of `processes.rs` that contain a test for plain `cargo test`. They are a separate
//! program, so that `cargo test` need not compile the other modules.

#![expect(
    clippy::disallowed_methods,
    reason = "other processes live in real time"
)]
#![expect(dead_code, reason = "the other files use the other helpers")]

mod cluster {
    mod everyday;
    mod joining;
    mod membership;
    mod quorums;
    mod watch;
}
mod commands {
    mod cli;
    mod entries;
    mod exact;
    mod fake_node;
    mod first_contact;
    mod manual;
    mod values;
    mod verify;
}
mod faults {
    mod backup;
    mod copies;
    mod cut_logs;
    mod durability;
    mod hints;
}
mod load {
    pub(crate) mod memory;
}
mod redis {
    mod listener;
    mod node;
    mod order;
    mod pipelines;
    mod scripts;
    mod transactions;
}
#[expect(unreachable_pub, reason = "it is written like a library")]
mod support;
