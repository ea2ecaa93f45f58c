//! What the commands on lists and streams are made of: queries of an order, and reads and edits of named fields.
//!
//! Only the edits are effects of a transaction. They name fields and never places, so an effect that is repeated on a
//! changed key cannot remove an element that no client has seen.

use bytes::Bytes;

use super::Outcome;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::record::{Edit, RankQuery, Ranked, SlotEdit, ValueType};

/// A key as a command on a list or a stream sees it.
pub trait OrderedKey {
    /// The cluster's time, or else this node's guess of it.
    fn time(&self) -> u64;

    /// Whether the key has an expiry.
    fn expires(&self) -> bool;

    /// If the key is huge: how many entries a command takes if it may do less than it was asked for.
    fn at_once(&self) -> Option<usize> {
        None
    }

    /// Fails if the key holds another type.
    fn query(&mut self, of: ValueType, query: &RankQuery) -> Outcome<Ranked>;

    /// The content of each of these fields. Fails if the key holds another type.
    fn contents(&mut self, of: ValueType, names: &[Bytes]) -> Outcome<Vec<Option<Bytes>>>;

    fn write(&mut self, command: &KeyCommand) -> Outcome<()>;

    /// Gives fields their contents, or removes them. No name may come twice.
    fn edit(&mut self, of: ValueType, fields: Vec<(Bytes, Option<Bytes>)>) -> Outcome<()> {
        let step = |(name, content): (_, Option<_>)| {
            (name, content.map_or(SlotEdit::Remove, SlotEdit::Put))
        };
        let mut steps: Vec<(Bytes, SlotEdit)> = fields.into_iter().map(step).collect();
        if steps.is_empty() {
            return Ok(());
        }
        steps.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        self.write(&KeyCommand::Edit(Edit { of, steps }))
    }

    /// Removes the fields that these queries find. Each query finds later fields than the one before it.
    fn remove_found(&mut self, of: ValueType, queries: &[RankQuery]) -> Outcome<()> {
        let mut fields = Vec::new();
        for query in queries {
            let names = names_in(self.query(of, query)?);
            fields.extend(names.into_iter().map(|name| (name, None)));
        }
        self.edit(of, fields)
    }
}

/// The names that a query has found.
pub(super) fn names_in(found: Ranked) -> Vec<Bytes> {
    found.members.into_iter().map(|(name, _)| name).collect()
}
