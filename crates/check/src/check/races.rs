//! P14: through any fault, the owners acknowledge at most one of the racing creates or conditional writes of a key.

use std::collections::BTreeMap;

use super::key::{KeyHistory, horizon};
use super::violation::{Breach, Findings, describe};
use crate::history::{ClientAction, ClientOutcome, Expected, History, Operation};

/// Finds two acknowledged writes whose conditions exclude each other. A create that counted a fallback is exempt.
pub(super) fn check(key: &KeyHistory<'_>, findings: &mut Findings) {
    let mut last_create: Option<&Operation> = None;
    let mut by_tag: BTreeMap<&[String], &Operation> = BTreeMap::new();
    let may_expire = key.operations.iter().any(|it| it.ttl.is_some());
    for &write in key.operations.iter().filter(|it| it.is_acked()) {
        let rival = if let Some(Expected::Values(values)) = &write.condition {
            by_tag.insert(values, write)
        } else if is_create(write) && write.hinted == Some(0) && !may_expire {
            let earlier = last_create.replace(write);
            earlier.filter(|earlier| !may_be_deleted(key, earlier, write))
        } else {
            None
        };
        if let Some(rival) = rival {
            let text = format!("both {} and {} succeeded", describe(rival), describe(write));
            findings.note_among(
                Breach::TwoWinners,
                &write.key,
                vec![rival.id, write.id],
                text,
            );
        }
    }
}

/// Whether a create or a conditional write has ended as unknown while another write of its key was under way.
pub(super) fn is_contested(history: &History, write: &Operation) -> bool {
    let races = |other: &Operation| {
        other.key == write.key
            && other.id != write.id
            && other.op != ClientAction::Get
            && other.result != ClientOutcome::Fail
            && other.invoked <= write.completed
            && write.invoked <= other.completed
    };
    (is_create(write) || write.condition.is_some())
        && write.result == ClientOutcome::Info
        && write.answer == "503 quorum_not_met"
        && history.operations.iter().any(races)
}

fn is_create(write: &Operation) -> bool {
    write.op == ClientAction::Post || write.condition == Some(Expected::Absent)
}

/// Whether a delete may have taken effect between two creates, of which `first` began first.
fn may_be_deleted(key: &KeyHistory<'_>, first: &Operation, second: &Operation) -> bool {
    let end = first.completed.max(second.completed);
    let mut deletes = key
        .operations
        .iter()
        .filter(|it| it.op == ClientAction::Delete);
    deletes.any(|it| it.invoked <= end && first.invoked <= horizon(it))
}

#[cfg(test)]
mod tests {
    use super::super::model::Script;
    use super::super::tests::put;
    use super::*;

    fn winners(script: &Script) -> usize {
        let report = super::super::check(&script.history).unwrap();
        let kinds = report.violations.iter().map(|it| it.kind);
        kinds.filter(|kind| *kind == Breach::TwoWinners).count()
    }

    fn write(
        script: &mut Script,
        op: ClientAction,
        value: &str,
        condition: Option<Expected>,
        hinted: u32,
    ) {
        script.op(op, |it| {
            it.value = Some(value.to_owned());
            it.condition = condition;
            it.hinted = Some(hinted);
        });
    }

    #[test]
    fn p14_a_second_create_needs_a_delete_or_a_fallback() {
        for (deletes, hinted, expected) in [(false, 0, 1), (true, 0, 0), (false, 1, 0)] {
            let mut script = Script::default();
            write(&mut script, ClientAction::Post, "a", None, 0);
            if deletes {
                script.op(ClientAction::Delete, |_| {});
            }
            write(&mut script, ClientAction::Post, "b", None, hinted);
            assert_eq!(winners(&script), expected, "{deletes} {hinted}");
        }
    }

    #[test]
    fn p14_an_etag_is_replaced_once() {
        for (tag, expected) in [("a", 1), ("b", 0)] {
            let mut script = Script::default();
            put(&mut script, "a", None);
            for (value, tag) in [("b", "a"), ("c", tag)] {
                let condition = Expected::Values(vec![tag.to_owned()]);
                write(&mut script, ClientAction::Put, value, Some(condition), 0);
            }
            assert_eq!(winners(&script), expected, "{tag}");
        }
    }
}
