//! What a transaction may do with strong keys (P21).

use super::{ON_STRONG_KEYS, TransactionOutcome, not_atomic};
use crate::commands::failures::shown;
use crate::dynamo::key::Key;
use crate::dynamo::ring::Strength;
use crate::dynamo::transaction::{RunStop, TransactionMachine};
use crate::resp::database::Database;
use crate::resp::workspace::Workspace;

impl Database {
    /// The outcome of a transaction on these keys that cannot be atomic. With a strong key it must not run in parts either.
    pub(super) fn not_atomic_on<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a Key>,
        why: &'static str,
    ) -> TransactionOutcome {
        let view = self.server.view.load();
        if keys.any(|key| view.is_strong(key)) {
            return Ok(Err(not_atomic(ON_STRONG_KEYS, why)));
        }
        Err(why)
    }

    /// Stops the transaction that has just run if the run's writes cannot be one commit. Strong keys commit only with
    /// other strong keys. A home may move, so those that sites share commit only with each other.
    pub(super) fn check_strength(&self, workspace: &Workspace) {
        let (view, mut run) = (self.server.view.load(), workspace.notes());
        let Some(strong) = run.written_keys().find(|key| view.is_strong(key)) else {
            return;
        };
        let is_shared = |key: &Key| {
            view.linking()
                .is_some_and(|it| it.list.shared.has(key.as_bytes()))
        };
        let why = run.written_keys().find_map(|key| {
            let difference = match (view.is_strong(key), is_shared(key), is_shared(strong)) {
                (false, ..) => "which is under no strong rule",
                (true, true, false) | (true, false, true) => "and sites share only one of them",
                (true, true, true) | (true, false, false) => return None,
            };
            Some(format!(
                "it writes the strong key {} and the key {}, {difference}",
                shown(strong),
                shown(key)
            ))
        });
        if let Some(why) = why {
            run.stop(RunStop::Failed(not_atomic("transaction", &why)));
        }
    }

    /// Whether the transaction must wait until the rule of one of its keys is gone. Such a key takes no new intent.
    pub(super) fn awaits_end_of_rule(&self, locks: &TransactionMachine) -> bool {
        let (view, mut keys) = (self.server.view.load(), locks.grants().keys());
        let ring = view
            .ring
            .as_ref()
            .filter(|it| it.has_strong_rules() && keys.len() > 1);
        ring.is_some_and(|it| keys.any(|key| it.strength(key.as_bytes()) == Strength::Ending))
    }
}
