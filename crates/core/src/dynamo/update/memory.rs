//! What a deciding owner remembers of recent requests, beside what its records remember.
//!
//! A coordinator without a reply asks the next owner, and a client or balancer the next node. Both
//! attempts must count as one write. Times are durations since the node's start.

use std::time::Duration;

use super::claim::{digest_of_others, shows_no_rival};
use super::decide::{known, replay};
use super::request_table::RequestTable;
use super::{DecideRequest, Decided, Moment, WriteConditions, WriteOp, WriteRefusal, decide};
use crate::dynamo::key::KeyHash;
use crate::dynamo::record::{State, TimeAndLimits};
use crate::dynamo::version::{Reason, Remembered, WriterId};

/// A coordinator confirms the reply to a decision long before this.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// A dead node is probed within a second and marked unreachable within another one. A busy node
/// takes somewhat longer.
const NOTICED_AFTER: Duration = Duration::from_secs(3);

/// A write whose clock covers nothing as recent as this may be a retry after a timeout. A record
/// remembers enough of those to last until the lost node is noticed.
const LATE_AFTER: Duration = Duration::from_millis(375);
const _: () =
    assert!(LATE_AFTER.as_millis() * Reason::Late.most() as u128 >= NOTICED_AFTER.as_millis());

/// The size of a table: a minute of a thousand requests a second.
const MAX_REQUESTS: usize = 1 << 16;
/// The size of the table for batches that are sent twice, which happens within a second.
const MAX_RESENT: usize = 1 << 13;
/// The size of the table of versions, which must last from a WATCH to its EXEC.
const MAX_VERSIONS: usize = 1 << 13;

/// How and when a write has reached its deciding owner.
#[derive(Debug, Clone, Copy)]
pub struct WriteArrival {
    pub key: KeyHash,
    /// The limits of the record, and the cluster's time.
    pub bounds: TimeAndLimits,
    /// The node's own time.
    pub now: Duration,
    /// Whether the coordinator is another node. The reply may then be lost.
    pub is_remote: bool,
    /// When the latest of the unreachable members was lost, if there is one.
    pub lost_since: Option<Duration>,
}

/// The requests that one node has decided or received lately.
#[derive(Debug, Default)]
pub struct RequestMemory {
    /// Decisions for other nodes whose replies are not confirmed yet. Only these become doubtful, when
    /// they are overdue or the record would forget them. If all did, each clock would name them.
    unconfirmed: RequestTable<Duration, MAX_REQUESTS>,
    /// Decisions whose requests have an `Idempotency-Key`. Their times tell late writes and possible
    /// retries from the others.
    keyed: RequestTable<Duration, MAX_REQUESTS>,
    /// When the remembered decisions of other nodes arrived here. Without it, every write of a client
    /// that changes nodes would seem late, and evict those that are.
    received: RequestTable<Duration, MAX_REQUESTS>,
    /// Stored writes with an `Idempotency-Key` that would replace newer values, or be refused, if
    /// they were decided again. The record forgets them after eight more.
    repeatable: RequestTable<Remembered, MAX_REQUESTS>,
    /// The same without such a key. Only a connection that breaks repeats them. They are kept apart,
    /// since they would evict the keyed ones, which must last for a minute.
    resendable: RequestTable<Remembered, MAX_RESENT>,
    /// The entries for those two tables that wait for their commit.
    uncommitted: Vec<(u128, Remembered)>,
    /// For exclusive writes that may come again: the digest of what other writers had written at the decision.
    judged_on: RequestTable<u64, MAX_REQUESTS>,
    /// For a version of a key whose write has only restated it: the earliest one that shows the same.
    first_versions: RequestTable<i64, MAX_VERSIONS>,
    /// The entries of that table that wait for their commit.
    uncommitted_versions: Vec<u128>,
}

impl RequestMemory {
    /// Like [`decide`], but also recognises retries that the record has forgotten, and makes the
    /// record remember the requests that may come again.
    pub fn decide(
        &mut self,
        (record, own_writer): (&State, Option<WriterId>),
        write: &DecideRequest,
        at: WriteArrival,
        new_writer: impl FnOnce() -> WriterId,
    ) -> Result<Decided, WriteRefusal> {
        let (id, place) = (write.request.id, place_of_write(at.key, write));
        let earlier = self.repeatable.of(place).or(self.resendable.of(place));
        let mut decided = match earlier.filter(|earlier| record.context.covers(earlier.dot)) {
            Some(earlier) => replay(known(record, write), own_writer, write, earlier),
            None => decide(record, own_writer, write, at.bounds, new_writer),
        }?;
        if decided.found_nothing {
            return Ok(decided);
        }
        let is_keyed = write.remember == Some(Reason::Keyed);
        let depends_on_record = !matches!(write.op, WriteOp::Put(_) | WriteOp::Delete)
            || write.terms != WriteConditions::default();
        if depends_on_record && (is_keyed || at.is_remote) {
            let (dot, request) = (decided.dot, write.request);
            let reason = write.remember.unwrap_or(Reason::Remote);
            self.uncommitted.push((
                place,
                Remembered {
                    dot,
                    reason,
                    request,
                },
            ));
        }
        let state = &mut decided.state;
        if is_keyed {
            self.keyed.add(id, at.now);
            state.remember_late(write, |id| self.is_recent(id, at.now));
            if let Some(lost) = at.lost_since {
                state.remember_retries(write, |id| self.moment(id, lost));
            }
        }
        let is_overdue = |since| at.now.saturating_sub(since) >= OVERDUE_AFTER;
        state.doubt(|id| self.unconfirmed.of(id).is_some_and(is_overdue));
        if at.is_remote && write.remember != Some(Reason::Doubtful) {
            self.unconfirmed.add(id, at.now);
            state.remember_remote(id, |id| self.unconfirmed.of(id).is_some());
        }
        Ok(decided)
    }

    /// Returns whether the state of a decided exclusive write may include a rival of that write. Only the state of a
    /// retry can. The first attempt is noted here, so that its retry succeeds while the key has had one order.
    pub fn may_hide_rival(
        &mut self,
        write: &DecideRequest,
        decided: &Decided,
        at: WriteArrival,
    ) -> bool {
        let Decided { state, dot, .. } = decided;
        let place = place_of_write(at.key, write);
        let digest = digest_of_others(*dot, &state.context);
        if decided.is_repeated {
            return self.judged_on.of(place) != Some(digest)
                && !shows_no_rival(state, *dot, write.request);
        }
        if write.remember.is_some() || at.is_remote {
            self.judged_on.add(place, digest);
        }
        false
    }

    /// A copy of what the decision of one write on this record can need, for another thread.
    #[must_use]
    pub fn part_for(&self, key: KeyHash, record: &State, write: &DecideRequest) -> Self {
        let (mut part, place) = (Self::default(), place_of_write(key, write));
        part.repeatable.copy(&self.repeatable, place);
        part.resendable.copy(&self.resendable, place);
        part.judged_on.copy(&self.judged_on, place);
        let states = [record].into_iter().chain(write.read.state());
        let known = states
            .flat_map(|it| &it.remembered)
            .chain(&write.seen.remembered);
        for id in known.map(|it| it.request.id).chain([write.request.id]) {
            part.unconfirmed.copy(&self.unconfirmed, id);
            part.keyed.copy(&self.keyed, id);
            part.received.copy(&self.received, id);
        }
        part
    }

    /// Learns what such a part has noted of its write, which joins the current commit.
    pub fn take_part(&mut self, part: Self, write: &DecideRequest) {
        self.unconfirmed.copy(&part.unconfirmed, write.request.id);
        self.keyed.copy(&part.keyed, write.request.id);
        for (place, digest) in part.judged_on.iter() {
            self.judged_on.add(place, digest);
        }
        self.uncommitted.extend(part.uncommitted);
    }

    /// Notes that a write has given a key a new version, and has changed nothing that readers see.
    pub fn note_restated(&mut self, key: KeyHash, [before, after]: [i64; 2]) {
        let (place, first) = (place_of(key, after), self.first_version(key, before));
        self.first_versions.add(place, first);
        self.uncommitted_versions.push(place);
    }

    /// The earliest known version of a key that shows the same as this one.
    pub fn first_version(&self, key: KeyHash, version: i64) -> i64 {
        (self.first_versions.of(place_of(key, version))).unwrap_or(version)
    }

    /// Marks the writes that are decided so far, for [`Self::undo`].
    pub fn checkpoint(&self) -> usize {
        self.uncommitted.len()
    }

    /// Forgets the writes that were decided since a checkpoint, and will not be stored. Another write gets
    /// their dots, which would make a retry look applied, and a change look like none.
    pub fn undo(&mut self, checkpoint: usize) {
        self.first_versions.forget(&self.uncommitted_versions);
        self.uncommitted.truncate(checkpoint);
    }

    /// Ends a commit of the writes that were decided since the last one.
    pub fn commit(&mut self, is_stored: bool) {
        if !is_stored {
            self.undo(0);
        }
        self.uncommitted_versions.clear();
        for (place, write) in self.uncommitted.drain(..) {
            if write.reason == Reason::Keyed {
                self.repeatable.add(place, write);
            } else {
                self.resendable.add(place, write);
            }
        }
    }

    /// Notes the remembered requests that another node's state brings to a record.
    pub fn note_received(&mut self, record: &State, incoming: &State, now: Duration) {
        let is_news = |r: &&Remembered| incoming.holds(r.dot) && !record.context.covers(r.dot);
        for news in incoming.remembered.iter().filter(is_news) {
            self.received.add(news.request.id, now);
        }
    }

    /// Notes that the replies to these decisions have reached their coordinators.
    pub fn confirm(&mut self, ids: &[u128]) {
        self.unconfirmed.forget(ids);
    }

    /// Whether a keyed write was decided or received here within [`LATE_AFTER`].
    fn is_recent(&self, id: u128, now: Duration) -> bool {
        let at = self.keyed.of(id).max(self.received.of(id));
        at.is_some_and(|at| now.saturating_sub(at) < LATE_AFTER)
    }

    /// When a keyed write was decided, relative to the loss of a node that may have applied it too.
    fn moment(&self, id: u128, lost: Duration) -> Option<Moment> {
        match lost.checked_sub(self.keyed.of(id)?) {
            None | Some(Duration::ZERO) => Some(Moment::Since),
            Some(before) => (before <= NOTICED_AFTER).then_some(Moment::JustBefore),
        }
    }
}

/// Requests for different keys may share an id.
fn place_of_write(key: KeyHash, write: &DecideRequest) -> u128 {
    write.request.id ^ u128::from(key.as_u64())
}

fn place_of(key: KeyHash, version: i64) -> u128 {
    u128::from(key.as_u64()) << 64 | u128::from(version.cast_unsigned())
}
