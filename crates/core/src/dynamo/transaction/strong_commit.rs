//! The commit of a transaction on strong keys, which is applied whole or not at all (P21). Its safety rests on conditional
//! writes of single keys, and not on the locks.
//!
//! 1. Each written key stores an intent. If several keys were only read, a first check has a majority accept their states.
//! 2. The keys that were only read are checked. A check beside the intents would let two transactions each miss the
//!    other's write.
//! 3. The anchor applies its intent and leaves a verdict. The clients are then answered.
//! 4. The other keys apply their intents, which unlocks them. The verdict is forgotten afterwards.
//!
//! A transaction that writes its only strong key needs none of this, since its commit is one conditional write.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use super::commit::CALLS_AT_ONCE;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::coordinator::{Failure, WriteOperation};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::LockRefusal;
use crate::dynamo::update::{IntentStep, LockHolder};

/// A transaction that has taken longer does not commit. A version stays unique only until the key's tombstone is removed,
/// which takes at least two minutes.
const LONGEST_COMMIT: Duration = Duration::from_secs(100);

/// The strong keys that a run has used, each with the version that it has read and with its effects.
pub(super) type StrongEffects = BTreeMap<Key, (u64, Vec<KeyCommand>)>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum CommitOutcome {
    /// The anchor has not been asked, or has refused.
    #[default]
    Uncommitted,
    /// Only the anchor can tell, so the intents stay for the next request that meets them.
    Unknown,
    Committed,
}

/// The progress of one such commit. The default has nothing to do.
#[derive(Debug, Default)]
pub(super) struct StrongCommit {
    id: u128,
    /// The calls that have yet to be sent. The last stage comes first, and each waits for the end of the one before.
    stages: Vec<Vec<WriteOperation>>,
    /// The anchor's commit.
    decision: Option<WriteOperation>,
    anchor: Option<Key>,
    /// The keys that may have an intent.
    prepared: Vec<Key>,
    outcome: CommitOutcome,
    failure: Option<Failure>,
}

impl StrongCommit {
    /// The anchor is preferably the `contested` key, or else the key with the most effects. The next round probably writes
    /// that key too, and so removes the verdict at no cost. If waiting transactions share only the anchor, its commit
    /// unlocks it.
    pub(super) fn new(
        (holder, at): (LockHolder, u64),
        used: StrongEffects,
        [contested, only_shared]: [Option<&Key>; 2],
        call: impl Fn(&Key, IntentStep, Vec<KeyCommand>) -> WriteOperation,
    ) -> Self {
        let id = holder.intent_id();
        let (read, written): (StrongEffects, StrongEffects) = used
            .into_iter()
            .partition(|(_, (_, effects))| effects.is_empty());
        let check = |(key, &(version, _)): (&Key, &(u64, _))| {
            call(key, IntentStep::Check { version }, Vec::new())
        };
        let checks: Vec<_> = read.iter().map(check).collect();
        let mut first = if checks.len() > 1 {
            checks.clone()
        } else {
            Vec::new()
        };
        let ranked = written.iter().max_by_key(|(key, (_, effects))| {
            (contested == Some(*key), effects.len(), Reverse(*key))
        });
        let (anchor, mut decision) = (ranked.map(|(key, _)| key.clone()), None);
        if let Some(anchor) = &anchor {
            let others = written.keys().filter(|key| *key != anchor);
            let others = others.map(|key| key.as_bytes().clone()).collect();
            let unlocks = only_shared == Some(anchor);
            decision = Some(call(
                anchor,
                IntentStep::Commit {
                    id,
                    others,
                    unlocks,
                },
                Vec::new(),
            ));
            first.extend(written.into_iter().map(|(key, (version, effects))| {
                let (anchor, finished) = (anchor.as_bytes().clone(), Vec::new());
                call(
                    &key,
                    IntentStep::Prepare {
                        id,
                        anchor,
                        at,
                        version,
                        finished,
                    },
                    effects,
                )
            }));
        }
        let mut stages = vec![checks, first];
        stages.retain(|it| !it.is_empty());
        Self {
            id,
            stages,
            decision,
            anchor,
            ..Self::default()
        }
    }

    /// The next calls; none once the transaction has committed, or may commit its ordinary keys.
    pub(super) fn next_calls(&mut self, now: Duration) -> Result<Vec<WriteOperation>, Failure> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        } else if self.id != 0 && self.outcome == CommitOutcome::Uncommitted && now > LONGEST_COMMIT
        {
            return Err(Failure::Locked(LockRefusal::Lost));
        }
        let Some(stage) = self.stages.last_mut() else {
            if self.decision.is_some() {
                self.outcome = CommitOutcome::Unknown;
            }
            return Ok(Vec::from_iter(self.decision.take()));
        };
        let calls = stage.split_off(stage.len().saturating_sub(CALLS_AT_ONCE));
        self.stages.pop_if(|it| it.is_empty());
        let prepares = calls.iter().filter(|it| !it.op.commands().is_empty());
        self.prepared.extend(prepares.map(|it| it.key.clone()));
        Ok(calls)
    }

    /// Takes the outcome of a step.
    pub(super) fn count(&mut self, step: &IntentStep, failure: Option<&Failure>) {
        if !matches!(step, IntentStep::Commit { .. }) {
            let failure = failure.map(|it| it.clone().without_effect());
            self.failure = self.failure.take().or(failure);
            return;
        }
        self.failure = failure.cloned();
        self.outcome = match failure {
            None => CommitOutcome::Committed,
            Some(Failure::Locked(_)) => CommitOutcome::Uncommitted,
            Some(_) => CommitOutcome::Unknown,
        };
    }

    /// The anchor and the id, if the transaction has left a verdict.
    pub(super) fn verdict(&self) -> Option<(Key, u128)> {
        let has_verdict = self.outcome == CommitOutcome::Committed && self.prepared.len() > 1;
        self.anchor
            .clone()
            .filter(|_| has_verdict)
            .zip(Some(self.id))
    }

    /// Ends the commit. Returns the keys whose intents must be applied or dropped, and the step that does so.
    pub(super) fn end(&mut self) -> (Vec<Key>, IntentStep) {
        let Self {
            id,
            anchor,
            mut prepared,
            outcome,
            ..
        } = take(self);
        let applies = outcome == CommitOutcome::Committed;
        prepared.retain(|key| match outcome {
            CommitOutcome::Uncommitted => true,
            CommitOutcome::Unknown => false,
            CommitOutcome::Committed => anchor.as_ref() != Some(key),
        });
        (prepared, IntentStep::End { id, applies })
    }
}
