//! The commands that find their entries as they run. Each is made of queries of an order, and of simple commands.

use bytes::Bytes;

use super::ordered::OrderedKey;
use super::text::stored_name;
use super::{Outcome, lists, streams};
use crate::dynamo::command::{CommandError, HeldValue, KeyCommand, KeyContent, Returned};
use crate::dynamo::key::fmix64;
use crate::dynamo::record::{Edit, EntrySample, RankQuery, RankSpan, Ranked, SlotEdit, ValueType};

/// A key on which any command can run.
pub trait SteppedKey: OrderedKey {
    fn step(&mut self, command: &KeyCommand) -> Outcome<Returned>;

    /// Removes a span of a sorted set, and returns the number of its members.
    fn remove_span(&mut self, span: &RankSpan) -> Outcome<Returned>;

    /// Removes the members of a sorted set that a query finds. Returns them, and their number.
    fn remove_ranked(&mut self, query: &RankQuery) -> Outcome<(Ranked, Returned)> {
        let found = self.query(ValueType::SortedSet, query)?;
        let names = found.members.iter().map(|(name, _)| stored_name(name));
        let count = self.step(&KeyCommand::Edit(removal(ValueType::SortedSet, names)))?;
        Ok((found, count))
    }
}

/// Runs a command of this kind. `None` if it is [simple](super::run_simple).
pub fn run_composite(key: &mut impl SteppedKey, command: &KeyCommand) -> Option<Outcome<Returned>> {
    Some(if let KeyCommand::Rank(query) = command {
        key.query(ValueType::SortedSet, query).map(Returned::Ranked)
    } else if let KeyCommand::List(command) = command {
        lists::run(key, command)
    } else if let KeyCommand::Stream(command) = command {
        streams::run(key, command).map(Returned::Tree)
    } else if let KeyCommand::RemoveSpan(span) = command {
        key.remove_span(span)
    } else if let KeyCommand::PopRanks(count, is_highest) = *command {
        let mut query = RankQuery::all(RankSpan::Ranks(0, -1));
        (query.take, query.is_reversed) = (count, is_highest);
        (key.remove_ranked(&query)).map(|(found, _)| Returned::Ranked(found))
    } else if let KeyCommand::Pop(count, seed) = *command {
        pop(key, count, seed)
    } else {
        return None;
    })
}

/// Draws members and removes them by their names, which is the effect that is collected.
fn pop(key: &mut impl SteppedKey, count: usize, seed: u64) -> Outcome<Returned> {
    let sample = KeyCommand::ReadSample(EntrySample::Draw { count, seed });
    let Returned::Content(content) = key.step(&sample)? else {
        return Err(CommandError::WrongType);
    };
    let (content, removal) = popped(content, count, seed)?;
    key.step(&KeyCommand::Edit(removal))?;
    Ok(Returned::Content(content))
}

/// Up to so many of the members of a set, chosen by the seed, and the edit that removes them.
fn popped(
    mut content: Option<KeyContent>,
    most: usize,
    seed: u64,
) -> Outcome<(Option<KeyContent>, Edit)> {
    let members = match content.as_mut().map(|it| &mut it.value) {
        None => &mut Vec::new(),
        Some(HeldValue::Set(members)) => members,
        Some(_) => return Err(CommandError::WrongType),
    };
    let rolls = (0..).map(|n| fmix64(seed ^ n));
    let mut drawn: Vec<_> = rolls.zip(members.drain(..)).collect();
    drawn.sort_unstable();
    members.extend(drawn.into_iter().take(most).map(|(_, name)| name));
    members.sort_unstable();
    let removal = removal(ValueType::Set, members.iter().cloned());
    Ok((content, removal))
}

/// The edit that removes the entries of these stored names.
pub(super) fn removal(of: ValueType, names: impl Iterator<Item = Bytes>) -> Edit {
    let mut steps: Vec<_> = names.map(|name| (name, SlotEdit::Remove)).collect();
    steps.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Edit { of, steps }
}
