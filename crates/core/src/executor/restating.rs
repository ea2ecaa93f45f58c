//! Writes that only restate what their key holds, such as an add of a present member. They are stored, so that
//! they win against a concurrent removal. That gives the key a new version, which must not fail a WATCH.

use super::CommandExecutor;
use super::content::holds;
use super::scores::score_of;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::record::{ItemSlot, SlotEdit, ValueType, list};

impl CommandExecutor<'_> {
    /// Whether a command would leave a set, a sorted set or a list as readers see it now.
    pub(super) fn restates(&self, command: &KeyCommand) -> bool {
        let shown = |of| {
            let shown = self.state.at(self.bounds.now);
            (holds(&shown, Some(of)) == Ok(true)).then_some(shown)
        };
        if let KeyCommand::Edit(edit) = command
            && edit.of == ValueType::Set
            && let Some(shown) = shown(edit.of)
        {
            edit.steps.iter().all(|(name, step)| {
                let (of, name) = (edit.of, name.clone());
                let items = shown.entries.in_slot(&ItemSlot { of, name });
                *step != SlotEdit::Remove && !items.is_empty()
            })
        } else if let KeyCommand::Edit(edit) = command
            && edit.of == ValueType::List
        {
            edit.steps.iter().all(|(name, step)| {
                let (of, name) = (edit.of, name.clone());
                let items = self.state.entries.in_slot(&ItemSlot { of, name });
                *step == SlotEdit::Remove && list::taken_until(items) > 0
            })
        } else if let KeyCommand::Score(change) = command
            && let Some(shown) = shown(ValueType::SortedSet)
        {
            (change.members.iter()).all(|(name, given)| match score_of(&shown, name) {
                Some(_) if change.adds => given.get() == 0.0,
                Some(old) => old == *given,
                None => change.exists == Some(true),
            })
        } else {
            false
        }
    }
}
