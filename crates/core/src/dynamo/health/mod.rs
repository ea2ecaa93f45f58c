//! The health of another node, judged by the calls to it: whether it answers, and whether it is as
//! fast as the others. It decides which replica is asked first, and never moves ownership.
//!
//! Times are durations since a common start. This module reads no clock.

mod allowance;
mod delays;
mod detector;
mod hedge;
mod pace;
mod retries;

use std::time::Duration;

pub use delays::{Delays, FlightWindow, LeastDelay};
pub use detector::Detector;
pub use hedge::Hedge;
pub use retries::RetryBudget;

/// A node is no longer preferred once a light call is unanswered for this long.
pub const SILENT_AFTER: Duration = Duration::from_millis(300);
/// A node counts as dead once a light call is unanswered for this long.
pub const DEAD_AFTER: Duration = Duration::from_millis(800);
/// The limit for a durable call, which includes a sync.
pub const STUCK_AFTER: Duration = Duration::from_secs(1);
/// A node is preferred again after this time without trouble. Repeated trouble doubles it.
pub const CALM: Duration = Duration::from_secs(2);
/// The upper limit of that time.
pub const LONGEST_CALM: Duration = Duration::from_secs(16);

/// The rating of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reachability {
    /// It answers in normal time, or was never tried.
    Preferred,
    /// It answers, but late, or it has just begun to answer again.
    Slow,
    /// It does not answer.
    Unreachable,
}

/// The kind of a call. Only latencies of one kind are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// Answered from memory: pings and reads.
    Light,
    /// Answered after a sync: writes and decisions.
    Durable,
}

/// Rates each node against the latency of the others.
pub fn review(nodes: &mut [&mut Detector], now: Duration) {
    for call in [Call::Light, Call::Durable] {
        let paces: Vec<Option<Duration>> = nodes.iter().map(|node| node.pace(call)).collect();
        for (at, node) in nodes.iter_mut().enumerate() {
            let others = paces.iter().enumerate().filter(|(other, _)| *other != at);
            node.compare(call, lower_median(others.filter_map(|(_, pace)| *pace)));
        }
    }
    for node in nodes {
        node.judge(now);
    }
}

/// The lower median, so that one slow node of two does not raise the standard.
fn lower_median(paces: impl Iterator<Item = Duration>) -> Option<Duration> {
    let mut paces: Vec<Duration> = paces.collect();
    paces.sort_unstable();
    paces.get(paces.len().saturating_sub(1) / 2).copied()
}

#[cfg(test)]
mod tests;
