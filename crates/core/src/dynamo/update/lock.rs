//! What a transaction asks of a key's deciding owner. Each call travels as a write, and so finds that owner
//! as any write does.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One attempt of a transaction. An older transaction sorts first.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct LockHolder {
    /// When the transaction arrived, and a random number. All its attempts share this.
    pub age: (u64, u64),
    pub attempt: u32,
}

/// A transaction's request to the deciding owner of a key, such as to take or release the key's lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockCall {
    pub holder: LockHolder,
    pub step: LockStep,
    /// The latest [time of a script](crate::dynamo::time::next_script_time) at the caller.
    #[serde(default, skip_serializing_if = "crate::wire::is_zero")]
    pub script_time: u64,
}

/// `at` is the transaction's time, or 0 if that is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockStep {
    /// Locks the key, and returns its record unless that is larger.
    Take { most_bytes: usize },
    /// Like `Take`, but only if no other transaction holds the key or waits for it. It needs the level `handover`.
    TakeFree { most_bytes: usize },
    /// Runs commands on the locked key, and stores nothing.
    Try { at: u64 },
    /// Applies commands if the record still has this version, and unlocks the key.
    Commit { at: u64, version: u64 },
    /// The same for a locked record that a merge has changed. With the state that was read, the commands are
    /// concurrent to that merge.
    Resolve { at: u64, read: Option<Bytes> },
    /// Applies commands to the locked key, which stays locked for further ones. It needs the level `handover`.
    Apply { at: u64 },
    /// Extends the lease of all the holder's keys at this node.
    Renew,
    /// Unlocks them all.
    End,
    /// An ordinary write that the holder's own lock does not stop.
    Pass,
    /// A step of the commit on strong keys. It needs the level `strong`.
    Intent(IntentStep),
}

/// What the holder of a strong key does for a transaction on several keys (P21). Only `Prepare` respects locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IntentStep {
    /// Reads the key, and fails unless it has this version and no intent.
    Check { version: u64 },
    /// Stores the commands as an intent, if the record still has this version.
    Prepare {
        id: u128,
        anchor: Bytes,
        at: u64,
        version: u64,
        /// Earlier transactions whose verdicts may go with the same write.
        finished: Vec<u128>,
    },
    /// Applies the anchor's intent if it is still there, and leaves a verdict that lists the other keys. It
    /// unlocks the anchor only if the next transaction is unlikely to need the other keys, which are still locked.
    Commit {
        id: u128,
        others: Vec<Bytes>,
        unlocks: bool,
    },
    /// Applies or drops the intent if it is still there, and unlocks the key.
    End { id: u128, applies: bool },
    /// Reports whether the anchor has the transaction's verdict. If not, the transaction can never commit afterwards.
    Abort { id: u128 },
    /// Writes the record anew, so that all owners have it, and reports the [transaction](LockHolder::transaction_of) that
    /// holds its lock in place of a lease.
    Inspect,
    /// Removes verdicts.
    Forget(Vec<u128>),
}

impl LockStep {
    /// Whether a repetition could take effect twice, so that it needs a receipt and its outcome can be unknown.
    pub fn needs_receipt(&self) -> bool {
        self.intent_step()
            .map_or(self.writes(), |it| matches!(it, IntentStep::Commit { .. }))
    }

    pub fn intent_step(&self) -> Option<&IntentStep> {
        if let Self::Intent(step) = self {
            return Some(step);
        }
        None
    }

    /// Whether a holder's reply to it is used without a majority. A later step checks the version that it reports.
    pub fn is_tentative(&self) -> bool {
        !self.writes() && self.intent_step().is_none()
    }
    /// Whether it changes its key, so that the new state must be replicated.
    pub fn writes(&self) -> bool {
        matches!(
            self,
            Self::Commit { .. } | Self::Resolve { .. } | Self::Apply { .. } | Self::Pass
        ) || self
            .intent_step()
            .is_some_and(|it| !matches!(it, IntentStep::Check { .. }))
    }

    pub fn unlocks_key(&self) -> bool {
        matches!(
            self,
            Self::Commit { .. }
                | Self::Resolve { .. }
                | Self::Intent(IntentStep::End { .. } | IntentStep::Commit { unlocks: true, .. })
        )
    }

    /// Whether its key only leads to a node.
    pub fn is_about_lease(&self) -> bool {
        matches!(self, Self::Renew | Self::End)
    }

    pub fn takes(&self) -> bool {
        matches!(self, Self::Take { .. } | Self::TakeFree { .. })
    }
}

impl LockHolder {
    /// The id of this attempt's intents.
    pub fn intent_id(self) -> u128 {
        u128::from(self.age.1) << 64 | u128::from(self.age.0 << 20 ^ u64::from(self.attempt))
    }

    /// The number that all intents of one transaction share in their ids.
    pub fn transaction_of(id: u128) -> u64 {
        (id >> 64) as u64
    }
}

impl LockCall {
    /// A call without the time of a script.
    pub fn new(holder: LockHolder, step: LockStep) -> Box<Self> {
        Box::new(Self {
            holder,
            step,
            script_time: 0,
        })
    }

    /// Its step, unless it is an ordinary write.
    pub fn own_step(&self) -> Option<&LockStep> {
        Some(&self.step).filter(|step| **step != LockStep::Pass)
    }
}
