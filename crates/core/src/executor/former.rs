//! Reads the records of keys that were strong on the ring, for their move to the shard.
//!
//! Of a key's copies, the one with the highest stamp counts. Its taken elements return, and its intent ends by the verdict of
//! its anchor.

use std::sync::Arc;

use super::moved_values;
use crate::dynamo::command::{KeyCommand, MovedValues};
use crate::dynamo::record::list::split_taken;
use crate::dynamo::record::{Body, Content, Sibling, SlotEdit, State, ValueType};
use crate::dynamo::version::{Context, Dot, Ledger, RequestId, ShardVersion, Term, WriteStamp};
use crate::wire::pack::Unpacker;

/// Shows the elements of a list that were popped without a confirmation.
pub fn return_taken(state: &mut State) {
    let items = state.entries.items.iter_mut();
    for item in items.filter(|it| it.slot.of == ValueType::List) {
        if let Content::Value(content) = &mut item.content {
            *content = split_taken(content).1;
        }
    }
}

/// The entries in one part of a huge record, as of this time.
pub fn part_values(mut part: State, now: u64) -> MovedValues {
    part.entries.items.truncate(part.entries.named().0.len());
    part.entries.excerpt = None;
    return_taken(&mut part);
    moved_values(&part.at(now))
}

/// The effects of a transaction, as its intent holds them. `None` if they are damaged.
pub fn decode_effects(effects: &[u8]) -> Option<Vec<KeyCommand>> {
    let mut input = Unpacker(effects);
    input.row().ok()?;
    input.value().ok()
}

/// The commands of an intent. They name the elements of a list and never their places, so they also suit a list whose taken
/// elements have returned. `None` if they are damaged.
pub fn intended_commands(effects: &[u8]) -> Option<Vec<KeyCommand>> {
    let mut commands = decode_effects(effects)?;
    for command in &mut commands {
        if let KeyCommand::Edit(edit) = command
            && edit.of == ValueType::List
        {
            for (_, step) in &mut edit.steps {
                if let SlotEdit::Put(content) = step {
                    *content = split_taken(content).1;
                }
            }
        }
    }
    Some(commands)
}

/// The tombstone that replaces all copies of a record. `old` is their merge, `era` is later than that of every term, and
/// `spare` is a number that only this attempt uses. `None` if there is no copy.
pub fn final_tombstone(old: State, era: u64, spare: u64) -> Option<State> {
    if old.is_empty() {
        return None;
    }
    let (writer, count) = (ShardVersion::writer_of(spare), old.stamp().count + 1);
    let (n, mut context) = (old.context.highest(writer) + 1, old.context);
    context.join(&Context::from_parts(vec![(writer, n)], Vec::new()));
    let tombstone = Sibling {
        dot: Dot { writer, n },
        body: Body::Tombstone,
        request: RequestId::default(),
        written: 0,
    };
    let term = Term { era, number: 0 };
    Some(State {
        context,
        siblings: vec![tombstone],
        ledger: Some(Arc::new(Ledger {
            stamp: WriteStamp { term, count },
            ..Ledger::default()
        })),
        ..State::default()
    })
}
