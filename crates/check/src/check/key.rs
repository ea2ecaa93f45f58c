//! One key's operations, and what each write is known to have covered: rule 1 of the check.
//!
//! A write covers what its clock had seen: the values of the answer that carried the clock, and
//! whatever those covered, transitively. A write with an `ETag` covers that tag's values likewise.
//! What else a write without a clock covered is not known: it only excuses missing values.

use std::collections::HashMap;

use super::bits::Bits;
use crate::history::InvalidHistory;
use crate::history::{ClientAction, ClientOutcome, Expected, Operation};

/// How far the clocks of two nodes may be apart, and how much later an answer may be.
pub(super) const CLOCKS_MICROS: u64 = 1_000_000;

/// One key's operations, indexed for the checks.
pub(super) struct KeyHistory<'a> {
    /// All, in the order of their invocation.
    pub(super) operations: Vec<&'a Operation>,
    /// Creates, puts and deletes in that order, each with the writes that it covers if it took
    /// effect. The sets hold indexes into this list.
    writes: Vec<(&'a Operation, Bits)>,
    /// Deletes that may have taken effect, and all that each may have covered.
    deletes: Vec<(&'a Operation, Bits)>,
    by_value: HashMap<&'a str, usize>,
}

/// Whether the value had certainly expired before the read began. An unanswered write has no known
/// time.
pub(super) fn had_expired(write: &Operation, read: &Operation) -> bool {
    let ends = write
        .ttl
        .map(|ttl| write.completed + ttl * 1_000_000 + CLOCKS_MICROS);
    write.is_acked() && ends.is_some_and(|ends| ends < read.invoked)
}

/// A write without a clock may cover any write invoked before this time: its completion, or any
/// time if its outcome is unknown.
pub(super) fn horizon(write: &Operation) -> u64 {
    match write.result {
        ClientOutcome::Ok => write.completed,
        ClientOutcome::Info => write.last_decided.unwrap_or(u64::MAX),
        ClientOutcome::Fail => 0,
    }
}

impl<'a> KeyHistory<'a> {
    /// Takes the operations of one key, in the order of their invocation.
    pub(super) fn new(key: &str, operations: Vec<&'a Operation>) -> Result<Self, InvalidHistory> {
        let mut history = Self {
            operations,
            writes: Vec::new(),
            deletes: Vec::new(),
            by_value: HashMap::new(),
        };
        history.name_writes(key)?;
        history.follow_clocks()?;
        history.collect_deletes();
        Ok(history)
    }

    /// The writes with these indexes.
    pub(super) fn among(&self, places: &Bits) -> impl Iterator<Item = (usize, &'a Operation)> {
        let writes = self.writes.iter().map(|(write, _)| *write).enumerate();
        writes.filter(|(place, _)| places.contains(*place))
    }

    /// The indexes of the writes for which `is_such` holds.
    pub(super) fn places(&self, is_such: impl Fn(&Operation) -> bool) -> Bits {
        let writes = self.writes.iter().enumerate();
        let such = writes.filter(|(_, (write, _))| is_such(write));
        such.map(|(place, _)| place).collect()
    }

    /// The write of a value, if there was one.
    pub(super) fn writer(&self, value: &str) -> Option<&'a Operation> {
        let place = self.by_value.get(value)?;
        self.writes.get(*place).map(|(write, _)| *write)
    }

    /// The writes of the values that an answer showed.
    pub(super) fn shown(&self, operation: &Operation) -> Bits {
        self.writers(operation.values.as_deref().unwrap_or_default())
    }

    pub(super) fn covers(&self, write: usize, other: usize) -> bool {
        let covers = self.writes.get(write).map(|(_, covers)| covers);
        covers.is_some_and(|covers| covers.contains(other))
    }

    /// Rule 2: the writes that a read explains. Each is shown, covered by a shown value or by a
    /// delete invoked before the read ended, or may have expired.
    pub(super) fn explained_by(&self, read: &Operation) -> Bits {
        let mut out = self.known_with(self.shown(read));
        out.join(&self.places(|write| {
            let ends = write.ttl.map(|ttl| write.invoked + ttl * 1_000_000);
            ends.is_some_and(|ends| ends < read.completed + CLOCKS_MICROS)
        }));
        for (delete, reach) in &self.deletes {
            if delete.invoked < read.completed {
                out.join(reach);
            }
        }
        self.add_replaced_without_clock(&mut out, read);
        out
    }

    /// Adds all that the PUTs without a clock among the explained writes may have covered before
    /// the read ended, transitively.
    fn add_replaced_without_clock(&self, explained: &mut Bits, read: &Operation) {
        let reach = |write: &Operation| {
            let counts = write.latest && write.invoked < read.completed;
            if counts { horizon(write) } else { 0 }
        };
        let reaches = self.among(explained).map(|(_, write)| reach(write));
        let mut until = reaches.max().unwrap_or(0);
        for (place, (write, _)) in self.writes.iter().enumerate() {
            if write.invoked >= until {
                break;
            }
            explained.insert(place);
            until = until.max(reach(write));
        }
    }

    /// The writes of these values.
    fn writers(&self, values: &[String]) -> Bits {
        let places = values.iter().map(|value| self.by_value.get(value.as_str()));
        places.flatten().copied().collect()
    }

    /// The first acknowledged write for which `is_such` holds and that covers the given one.
    pub(super) fn acked_cover(
        &self,
        covered: usize,
        is_such: impl Fn(&Operation) -> bool,
    ) -> Option<&'a Operation> {
        let mut covers = self.writes.iter();
        covers
            .find(|(y, covers)| y.is_acked() && covers.contains(covered) && is_such(y))
            .map(|(y, _)| *y)
    }

    /// The writes and all that they cover.
    fn known_with(&self, mut writes: Bits) -> Bits {
        for write in writes.clone().iter() {
            if let Some((_, covers)) = self.writes.get(write) {
                writes.join(covers);
            }
        }
        writes
    }

    /// Values must be unique, so that each identifies its write.
    fn name_writes(&mut self, key: &str) -> Result<(), InvalidHistory> {
        for write in self.operations.iter().filter(|o| o.op != ClientAction::Get) {
            let (id, place) = (write.id, self.writes.len());
            self.writes.push((*write, Bits::default()));
            if write.op == ClientAction::Delete {
                continue;
            }
            let value = write.value.as_deref().ok_or_else(|| {
                InvalidHistory(format!("operation {id} is a write without a value"))
            })?;
            if self.by_value.insert(value, place).is_some() {
                return Err(InvalidHistory(format!(
                    "operation {id} writes the value {value} to {key} a second time"
                )));
            }
        }
        Ok(())
    }

    /// Computes what each write covers. One pass in order of invocation suffices, because a clock
    /// covers only writes that were invoked before its use.
    fn follow_clocks(&mut self) -> Result<(), InvalidHistory> {
        let operations = self.operations.iter();
        let sources: HashMap<u64, &Operation> = operations.map(|o| (o.id, *o)).collect();
        for at in 0..self.writes.len() {
            let Some(&(write, _)) = self.writes.get(at) else {
                continue;
            };
            let mut seen = Bits::default();
            if let Some(Expected::Values(values)) = &write.condition {
                seen = self.writers(values);
            }
            if let Some(clock) = write.clock {
                let id = write.id;
                let source = sources.get(&clock).ok_or_else(|| {
                    InvalidHistory(format!(
                        "operation {id} uses the clock of operation {clock}, which is not an \
                         operation on its key"
                    ))
                })?;
                seen.join(&self.shown(source));
                if source.is_acked() {
                    seen.join(&self.places(|write| write.id == clock));
                }
            }
            let covered = self.known_with(seen);
            if let Some((_, covers)) = self.writes.get_mut(at) {
                *covers = covered;
            }
        }
        Ok(())
    }

    /// Computes what each delete may have covered.
    fn collect_deletes(&mut self) {
        for (delete, covers) in &self.writes {
            if delete.op != ClientAction::Delete || delete.result == ClientOutcome::Fail {
                continue;
            }
            let mut reach = covers.clone();
            if delete.clock.is_none() {
                reach.join(&self.places(|w| w.invoked < horizon(delete)));
            }
            self.deletes.push((delete, reach));
        }
    }
}
