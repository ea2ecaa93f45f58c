//! Where the time of one operation goes, and which replicas have answered it.

use std::time::Duration;

use tokio::time::Instant;

use crate::dynamo::coordinator::{Failure, Knowledge};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Placement;

/// What a request has waited for before it reached the admission.
#[derive(Debug, Clone, Copy, Default)]
pub struct EarlierWaits {
    /// When the request began to wait for admission.
    pub queued: Option<Instant>,
}

/// What an operation waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    Admission,
    DecidingOwner,
    Replicas,
}

/// The duration of an operation, divided by the kind of wait.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct WaitSplit {
    /// The total time of each kind of wait, in the order of the variants of [`Awaited`].
    pub(super) parts: [Duration; 3],
    /// The longest single wait for a node.
    pub(super) slowest: Option<(Duration, NodeId)>,
}

/// Keeps the [`WaitSplit`] of a running operation. It reads the clock only when the kind of wait changes.
#[derive(Debug)]
pub(super) struct WaitLedger {
    ended: WaitSplit,
    awaited: Awaited,
    since: Instant,
    /// The node on which the present wait depends, as far as is known.
    node: Option<NodeId>,
    /// The nodes that the operation has called, in the order in which the calls ended. The flag is true for an answer.
    calls: Vec<(NodeId, bool)>,
}

impl EarlierWaits {
    /// Records that the request begins to wait for admission. If an earlier attempt has recorded a time, that time
    /// stays.
    pub fn queue(&mut self) {
        self.queued.get_or_insert_with(Instant::now);
    }

    /// How long a request waited for admission, given the time of its admission.
    pub(super) fn until(self, admitted: Instant) -> Duration {
        let queued = self.queued.unwrap_or(admitted);
        admitted.saturating_duration_since(queued)
    }
}

impl WaitSplit {
    pub(super) fn add(&mut self, awaited: Awaited, time: Duration) {
        if let Some(part) = self.parts.get_mut(awaited as usize) {
            *part += time;
        }
    }

    fn note_wait_for(&mut self, node: Option<&NodeId>, time: Duration) {
        if let Some(node) = node.filter(|_| self.slowest.iter().all(|(most, _)| time > *most)) {
            self.slowest = Some((time, node.clone()));
        }
    }
}

impl WaitLedger {
    pub(super) fn new(awaited: Awaited, since: Instant) -> Self {
        Self {
            ended: WaitSplit::default(),
            awaited,
            since,
            node: None,
            calls: Vec::new(),
        }
    }

    /// Ends the current wait and begins a new one. `node` is set if only one node is awaited. The current wait simply
    /// continues if it is of the same kind and `node` is `None`.
    pub(super) fn begin(&mut self, awaited: Awaited, node: Option<&NodeId>) {
        if awaited != self.awaited || node.is_some() {
            let now = Instant::now();
            self.ended = self.split_at(now);
            (self.awaited, self.since, self.node) = (awaited, now, node.cloned());
        }
    }

    /// Notes the end of a call. A wait is attributed to the node whose call ended last.
    pub(super) fn note_call(&mut self, node: &NodeId, has_answered: bool) {
        self.node = Some(node.clone());
        self.calls.push((node.clone(), has_answered));
    }

    /// Attributes a write's current wait to the node that its preceding read has waited for.
    pub(super) fn follow(&mut self, read: &Self) {
        self.node.clone_from(&read.node);
    }

    /// Adds to a quorum failure the owners that have caused it. A reachable owner that has not answered yet is named
    /// only after the deadline, since it may still answer until then.
    pub(super) fn explain(
        &mut self,
        failure: &mut Failure,
        (key, deadline): (&Key, Instant),
        node: &impl Knowledge,
    ) {
        let (view, is_late) = (node.view(), Instant::now() >= deadline);
        let placements = view
            .ring
            .iter()
            .map(|it| it.placement(key.hash().partition()));
        let is_silent = |owner: &&NodeId| {
            let last = self.calls.iter().rfind(|(called, _)| called == *owner);
            last.map_or(is_late || !node.reaches(owner), |(_, answered)| !answered)
        };
        let owners = placements.flat_map(Placement::writers);
        let mut silent: Vec<_> = owners.filter(is_silent).cloned().collect();
        silent.sort();
        if is_late && self.awaited == Awaited::Replicas {
            self.node = silent.first().cloned().or(self.node.take());
        }
        // If the failure comes from the read before a write, that read has already named the owners.
        if let Failure::QuorumNotMet(.., named) = failure
            && named.is_empty()
        {
            *named = silent;
        }
    }

    /// Takes the waits so far, to be passed on with the answer. Calls that end later do not change them.
    pub(super) fn hand_over(&mut self) -> Self {
        std::mem::replace(
            self,
            Self {
                node: self.node.clone(),
                ..Self::new(self.awaited, self.since)
            },
        )
    }

    /// The split of an operation that ends now.
    pub(super) fn split_at(&self, now: Instant) -> WaitSplit {
        let (mut split, time) = (
            self.ended.clone(),
            now.saturating_duration_since(self.since),
        );
        split.add(self.awaited, time);
        split.note_wait_for(self.node.as_ref(), time);
        split
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::dynamo::fixture::id;

    #[tokio::test(start_paused = true)]
    async fn each_wait_counts_once_and_the_longest_names_its_node() {
        let ms = Duration::from_millis;
        let mut ledger = WaitLedger::new(Awaited::Admission, Instant::now());
        advance(ms(1)).await;
        ledger.begin(Awaited::DecidingOwner, Some(&id("a")));
        advance(ms(2)).await;
        ledger.begin(Awaited::DecidingOwner, Some(&id("a")));
        advance(ms(30)).await;
        ledger.begin(Awaited::Replicas, None);
        let split = ledger.split_at(Instant::now());
        assert_eq!(split.slowest, Some((ms(30), id("a"))));
        for (node, time) in [("b", 5), ("c", 35)] {
            ledger.begin(Awaited::Replicas, None);
            advance(ms(time)).await;
            ledger.note_call(&id(node), true);
        }
        let split = ledger.split_at(Instant::now());
        assert_eq!(split.parts, [1, 32, 40].map(ms));
        assert_eq!(split.slowest, Some((ms(40), id("c"))));
    }
}
