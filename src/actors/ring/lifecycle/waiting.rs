//! Publishes and logs the node's state and its reason for waiting. The reason follows from the
//! outcomes of its greetings.

use std::time::Duration;

use actix::prelude::Context;
use slog::{debug, info, warn};

use super::Lifecycle;
use crate::actors::peers::client::{NO_SECRET, NO_TLS, PeerClientError};
use crate::actors::view::standing::Standing;
use crate::dynamo::membership::lifecycle::{LifecycleEvent, NO_ZONE, NodeState, SeedOutcome};
use crate::dynamo::ring::Member;
use crate::security::entrance::TLS_ONLY;
use crate::wire::hello::HelloReply;

/// A reason is logged once it has lasted this long. It changes quickly while nodes start together.
const SETTLED: Duration = Duration::from_secs(1);

fn outcome(answer: &Result<HelloReply, PeerClientError>, greeter: &Member) -> SeedOutcome {
    match answer {
        Ok(HelloReply::Hello { hello, .. }) if hello.from == *greeter => SeedOutcome::Itself,
        Ok(HelloReply::Hello { hello, .. }) if hello.state == NodeState::New => SeedOutcome::New,
        Ok(HelloReply::Hello { .. } | HelloReply::Refused(_)) => SeedOutcome::Member,
        Err(PeerClientError::Refused { message, .. })
            if message == NO_SECRET || message.starts_with(TLS_ONLY) =>
        {
            SeedOutcome::OtherSecret
        }
        Err(PeerClientError::Refused { message, .. }) if message == NO_TLS => {
            SeedOutcome::WithoutTls
        }
        Err(PeerClientError::Refused { status: 426, .. }) => SeedOutcome::OtherRelease,
        Err(PeerClientError::Refused { status: ..500, .. }) => SeedOutcome::Stranger,
        // A node that is shutting down refuses too.
        Err(
            PeerClientError::Refused { .. }
            | PeerClientError::Unreachable
            | PeerClientError::Broken
            | PeerClientError::TimedOut,
        ) => SeedOutcome::Silent,
    }
}

/// Explains a zone or weight that was set, and differs from the one in the ring.
pub(super) fn ignored_setting(set: &Member, known: &Member) -> Option<String> {
    let (setting, value) = if set.zone != known.zone && set.zone != NO_ZONE {
        ("zone", set.zone.clone())
    } else if set.weight != known.weight && set.weight != 1 {
        ("weight", set.weight.to_string())
    } else {
        return None;
    };
    Some(format!(
        "--{setting} applies only when a node joins; to change it: quorate cluster {setting} {} {value}",
        set.id
    ))
}

/// The last logged reason, and the next candidate.
#[derive(Debug, Default)]
pub(super) struct WaitLog {
    logged: Option<String>,
    waiting: Option<String>,
    since: Duration,
}

impl WaitLog {
    /// Returns each lasting reason for waiting once.
    fn reason_to_log(&mut self, standing: &Standing, now: Duration) -> Option<&str> {
        let waiting = standing
            .waiting
            .as_ref()
            .filter(|_| standing.state == NodeState::New);
        if waiting != self.waiting.as_ref() {
            (self.waiting, self.since) = (waiting.cloned(), now);
        }
        let has_settled = now.saturating_sub(self.since) >= SETTLED;
        if waiting.is_none() || !has_settled || self.waiting == self.logged {
            return None;
        }
        self.logged.clone_from(&self.waiting);
        self.logged.as_deref()
    }
}

impl Lifecycle {
    /// Publishes the current state.
    pub(super) fn publish_state(&mut self) {
        let standing = Standing {
            state: self.machine.state(),
            waiting: self.machine.waiting_for(),
            problems: self.machine.problems(),
            versions: self.versions.clone(),
            holding_level_back: self.machine.holding_level_back(),
            vouched_by: self.rollback.vouched_by(),
            processes: self.processes.clone(),
        };
        if let Some(waiting) = self
            .wait_log
            .reason_to_log(&standing, self.started.elapsed())
        {
            info!(self.node.log, "waiting to found or join a cluster";
                "event.action" => "waiting", "quorate.waiting_for" => waiting);
        }
        self.publisher.publish(standing);
    }

    /// Logs the outcome of a greeting, and reports it to the state machine.
    pub(super) fn note_outcome(
        &mut self,
        address: &str,
        answer: &Result<HelloReply, PeerClientError>,
        ctx: &mut Context<Self>,
    ) {
        let (outcome, error) = (outcome(answer, &self.me), answer.as_ref().err());
        // A repeated error is not logged again.
        match error.filter(|_| self.machine.outcome_at(address) != Some(outcome)) {
            Some(PeerClientError::Refused { message, .. }) => {
                warn!(self.node.log, "greeting refused by another node";
                    "quorate.address.peer" => address, "error.message" => message);
            }
            Some(error) => debug!(self.node.log, "no response to a greeting";
                "quorate.address.peer" => address, "error.message" => %error),
            None => {}
        }
        let address = address.to_owned();
        self.handle_event(LifecycleEvent::Greeted { address, outcome }, ctx);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_zone_or_weight_that_differs_from_the_ring_names_its_command() {
        let known = crate::dynamo::fixture::member("n1");
        let rows = [
            ("z", 100, None),
            (NO_ZONE, 1, None),
            ("b", 100, Some("zone n1 b")),
            ("z", 2, Some("weight n1 2")),
        ];
        for (zone, weight, command) in rows {
            let zone = zone.to_owned();
            let set = Member {
                zone,
                weight,
                ..known.clone()
            };
            let why = ignored_setting(&set, &known);
            assert_eq!(
                why.as_ref().and_then(|why| why.split("cluster ").nth(1)),
                command
            );
        }
    }

    #[test]
    fn the_log_tells_once_what_a_new_node_waits_for_when_it_has_settled() {
        let mut log = WaitLog::default();
        let rows = [
            (0, NodeState::New, "n2", None),
            (900, NodeState::New, "n3", None),
            (1800, NodeState::New, "n3", None),
            (1900, NodeState::New, "n3", Some("n3")),
            (9000, NodeState::New, "n3", None),
            // One late answer, and all is as before.
            (9100, NodeState::New, "n2", None),
            (9200, NodeState::New, "n3", None),
            (20_000, NodeState::New, "n3", None),
            (21_000, NodeState::Pending, "7 partitions", None),
            (29_000, NodeState::Pending, "7 partitions", None),
        ];
        for (at, state, waiting, reason_to_log) in rows {
            let standing = Standing {
                state,
                waiting: Some(waiting.to_owned()),
                problems: BTreeMap::new(),
                versions: BTreeMap::new(),
                holding_level_back: Vec::new(),
                vouched_by: None,
                processes: BTreeMap::new(),
            };
            let logged = log.reason_to_log(&standing, Duration::from_millis(at));
            assert_eq!(logged, reason_to_log, "after {at} ms");
        }
    }
}
