//! The blocked clients of all nodes. Each key has one line, in which they are served in the order of their arrival.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use quorate_system::security::tokens::Caller;

use crate::effect::ShardKeyName;
use crate::protocol::{BatchName, ShardCommand};

/// Where the answer to a batch goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AnswerAddress {
    pub(crate) link: u64,
    pub(crate) caller: u64,
    pub(crate) batch: BatchName,
    pub(crate) is_guest: bool,
}

pub(crate) struct ShardWaiter {
    pub(crate) address: AnswerAddress,
    pub(crate) grants: Option<Arc<Caller>>,
    pub(crate) author: Option<u64>,
    pub(crate) command: ShardCommand,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) deadline: Option<Duration>,
    pub(crate) on_timeout: Bytes,
}

/// A waiter's ticket is its place in all its lines.
#[derive(Default)]
pub(crate) struct ShardLines {
    waiters: HashMap<u64, ShardWaiter>,
    tickets: BTreeMap<AnswerAddress, u64>,
    lines: HashMap<ShardKeyName, BTreeSet<u64>>,
    deadlines: BTreeSet<(Duration, u64)>,
    last_ticket: u64,
}

impl ShardWaiter {
    fn names(&self) -> impl Iterator<Item = ShardKeyName> {
        let database = self.command.database;
        (self.keys.iter().cloned()).map(move |key| ShardKeyName { database, key })
    }

    pub(crate) fn reads_stream(&self) -> bool {
        matches!(
            self.command.words.first().map(|it| &it[..]),
            Some([b'x' | b'X', ..])
        )
    }

    /// The consumer group that it reads for, if it names that first.
    pub(crate) fn group(&self) -> Option<&Bytes> {
        let [_, option, group, ..] = &self.command.words[..] else {
            return None;
        };
        (self.reads_stream() && option.eq_ignore_ascii_case(b"group")).then_some(group)
    }
}

impl ShardLines {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(crate) fn add(&mut self, waiter: ShardWaiter) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        for name in waiter.names() {
            self.lines.entry(name).or_default().insert(ticket);
        }
        self.deadlines
            .extend(waiter.deadline.map(|at| (at, ticket)));
        self.tickets.insert(waiter.address, ticket);
        self.waiters.insert(ticket, waiter);
    }

    pub(crate) fn remove(&mut self, address: AnswerAddress) -> Option<ShardWaiter> {
        let ticket = self.tickets.remove(&address)?;
        let waiter = self.waiters.remove(&ticket)?;
        for name in waiter.names() {
            if let Some(line) = self.lines.get_mut(&name)
                && line.remove(&ticket)
                && line.is_empty()
            {
                self.lines.remove(&name);
            }
        }
        if let Some(deadline) = waiter.deadline {
            self.deadlines.remove(&(deadline, ticket));
        }
        Some(waiter)
    }

    pub(crate) fn remove_link(&mut self, link: u64) {
        let own = self.tickets.keys().filter(|address| address.link == link);
        for address in Vec::from_iter(own.copied()) {
            self.remove(address);
        }
    }

    /// Removes the waiters for the keys that pass this test.
    pub(crate) fn remove_for(
        &mut self,
        mut is_ended: impl FnMut(&ShardKeyName) -> bool,
    ) -> Vec<AnswerAddress> {
        let has_ended = |(_, ticket): &(_, &u64)| {
            (self.waiters.get(ticket)).is_some_and(|it| it.names().any(|it| is_ended(&it)))
        };
        let ended = Vec::from_iter(self.tickets.iter().filter(has_ended).map(|it| *it.0));
        for address in &ended {
            self.remove(*address);
        }
        ended
    }

    pub(crate) fn remove_overdue(&mut self, now: Duration) -> Option<ShardWaiter> {
        let (_, ticket) = self.deadlines.first().filter(|it| it.0 <= now)?;
        self.remove(self.waiters.get(ticket)?.address)
    }

    /// The first waiter for a key behind this ticket, with its own ticket.
    pub(crate) fn behind(&self, name: &ShardKeyName, ticket: u64) -> Option<(u64, &ShardWaiter)> {
        let next = *self.lines.get(name)?.range(ticket + 1..).next()?;
        Some((next, self.waiters.get(&next)?))
    }

    /// The keys of a database that clients wait for, in a repeatable order.
    pub(crate) fn keys_in(&self, database: u8) -> Vec<ShardKeyName> {
        let own = self.lines.keys().filter(|name| name.database == database);
        let mut names = Vec::from_iter(own.cloned());
        names.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        names
    }
}
