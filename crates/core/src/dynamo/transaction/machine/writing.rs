//! Turns the effects of a run into the calls of its commit.

use std::collections::{BTreeMap, BTreeSet};

use super::{LockGrant, TransactionMachine, TransactionPhase};
use crate::dynamo::command::KeyCommand;
use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::key::Key;
use crate::dynamo::transaction::commit::{TransactionWrites, is_removal};
use crate::dynamo::transaction::strong_commit::{StrongCommit, StrongEffects};
use crate::dynamo::update::LockStep;

impl TransactionMachine {
    /// Takes the effects of a run at the time `at`. A key that was only read is replicated too if other
    /// owners lack its state, so that no later read shows less. `effects` has an entry for each key that the run has used.
    pub fn write(&mut self, at: u64, mut effects: BTreeMap<Key, Vec<KeyCommand>>) {
        let (mut writes, mut strong) = (TransactionWrites::default(), StrongEffects::new());
        let strong_keys = effects.keys().filter(|key| self.is_strong(key)).count();
        for (key, LockGrant { report, .. }) in &self.grants {
            let (used, version) = (effects.remove(key), report.version);
            if report.is_strong && (strong_keys > 1 || used.as_ref().is_none_or(Vec::is_empty)) {
                strong.extend(used.map(|effects| (key.clone(), (version, effects))));
                continue;
            }
            let commands = used.unwrap_or_default();
            if commands.is_empty() && report.is_settled {
                continue;
            }
            let list = if is_removal(&commands, at) {
                &mut writes.removals
            } else {
                &mut writes.first
            };
            list.push(self.call(key, LockStep::Commit { at, version }, commands));
        }
        writes.removes_last = self.removes_last;
        if !strong.is_empty() {
            let call = |key: &Key, step, effects| self.call(key, LockStep::Intent(step), effects);
            self.strong = StrongCommit::new(
                (self.holder, at),
                strong,
                [self.contested.as_ref(), self.only_shared.as_ref()],
                call,
            );
        }
        (self.phase, self.is_running) = (TransactionPhase::Checking(writes, None), false);
    }

    /// Like [`Self::write`], for effects that must become visible one after the other. The last of
    /// `steps` is written first. `used` has the run's keys, without effects.
    pub(in crate::dynamo::transaction) fn write_backwards(
        &mut self,
        at: u64,
        steps: Vec<(Key, Vec<KeyCommand>)>,
        used: BTreeMap<Key, Vec<KeyCommand>>,
    ) {
        self.write(at, used);
        let (mut calls, mut later) = (Vec::new(), BTreeSet::new());
        // If a key occurs in several steps, its first step changes its version. The commands on such a key therefore
        // rely on the lock instead of the version.
        let mut counts = BTreeMap::<Key, usize>::new();
        for (key, _) in &steps {
            *counts.entry(key.clone()).or_default() += 1;
        }
        for (key, commands) in steps {
            let only = self
                .grants
                .get(&key)
                .filter(|_| counts.get(&key) == Some(&1));
            let step = match (only.map(|it| it.report.version), later.insert(key.clone())) {
                (Some(version), _) => LockStep::Commit { at, version },
                (None, true) => LockStep::Resolve { at, read: None },
                (None, false) => LockStep::Apply { at },
            };
            calls.push(self.call(&key, step, commands));
        }
        if let TransactionPhase::Checking(writes, _) = &mut self.phase {
            writes.first.retain(|call| !later.contains(&call.key));
            writes.singly = calls;
        }
    }

    /// Whether a key is locked, and strong.
    pub(in crate::dynamo::transaction) fn is_strong(&self, key: &Key) -> bool {
        self.grants.get(key).is_some_and(|it| it.report.is_strong)
    }

    /// The anchor and the id, if the transaction has left a verdict. That may be forgotten once all intents are applied by
    /// the calls of [`Self::release`].
    pub fn verdict(&self) -> Option<(Key, u128)> {
        self.strong.verdict()
    }

    /// The calls that apply or drop the intents. They unlock their keys.
    pub(super) fn end_intents(&mut self) -> Vec<WriteOperation> {
        let (keys, step) = self.strong.end();
        for name in keys
            .iter()
            .filter_map(|key| self.grants.get(key)?.report.lease)
        {
            self.leases
                .entry(name)
                .and_modify(|it| it.locks = it.locks.saturating_sub(1));
        }
        let call = |key| self.call(key, LockStep::Intent(step.clone()), Vec::new());
        keys.iter().map(call).collect()
    }
}
