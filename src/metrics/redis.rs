//! Counts the commands and connections of Redis clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::counter::{Counters, Label, labels};

labels! {
    /// Why the connection of a Redis client has ended.
    CloseReason {
        /// The client has closed it, or has sent QUIT.
        Client "client",
        /// The node stops.
        Stopping "stopping",
        /// The node has no quorum, so the client must move to another one.
        NoQuorum "no_quorum",
        /// It was idle, and a new connection needed its place.
        Evicted "evicted",
        /// All places were taken by busy connections.
        Refused "refused",
        /// The TLS handshake has failed.
        Handshake "handshake",
        /// A command was malformed or too large.
        Protocol "protocol",
        /// The client has sent an HTTP request.
        Http "http",
        /// The client has not finished a command in time.
        Unfinished "unfinished",
        /// The client has not read its answers in time.
        Unread "unread",
        /// A subscriber may have missed a message.
        Missed "missed",
        /// CLIENT KILL has named it.
        Killed "killed",
        /// The token of a subscriber was revoked, or no longer grants its channels.
        Revoked "revoked",
    }
}

/// The label of all commands that are not in the table. A client's own text is never a label.
const UNKNOWN: &str = "unknown";

/// A command, and the name of the token that has sent it.
type MissedBy = (&'static str, Option<Arc<str>>);

/// What a refused command was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissedKind {
    /// A missing command that does not write. Clients probe with those.
    Probe,
    Write,
    /// A script or a MULTI that cannot be atomic.
    Transaction,
}

/// The refused commands.
#[derive(Debug, Default)]
struct MissedCommands {
    unsupported: BTreeMap<&'static str, u64>,
    transactions: BTreeMap<&'static str, u64>,
    callers: BTreeSet<MissedBy>,
}

/// The counts of a node, over all its workers.
#[derive(Debug)]
pub struct RedisCounts {
    /// The bytes received from clients, excluding TLS overhead.
    pub received: AtomicU64,
    /// The bytes sent to clients, excluding TLS overhead.
    pub sent: AtomicU64,
    /// How often a MULTI with an ordinary key has run key by key.
    pub multis_apart: AtomicU64,
    /// The clients that wait in a blocking command.
    pub blocked: AtomicU64,
    names: Vec<&'static str>,
    /// Two for each name, and two for all other commands: answers, and errors.
    commands: Counters,
    opened: AtomicU64,
    closed: Counters,
    refused_writes: AtomicU64,
    missed: Mutex<MissedCommands>,
}

impl RedisCounts {
    /// Counts the commands with these names.
    pub fn new(names: impl IntoIterator<Item = &'static str>) -> Self {
        let names: Vec<_> = names.into_iter().collect();
        Self {
            commands: Counters::new(2 * (names.len() + 1)),
            names,
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            multis_apart: AtomicU64::new(0),
            blocked: AtomicU64::new(0),
            opened: AtomicU64::new(0),
            refused_writes: AtomicU64::new(0),
            missed: Mutex::default(),
            closed: Counters::new(CloseReason::ALL.len()),
        }
    }

    /// Where a command without a row is counted. Its first word is its name.
    pub fn place(&self, command: &[impl AsRef<[u8]>]) -> usize {
        let name = command.first().map_or_default(AsRef::as_ref);
        let is_it = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
        self.names
            .iter()
            .position(is_it)
            .unwrap_or(self.names.len())
    }

    /// The name of the commands that are counted at a place.
    pub fn name(&self, place: usize) -> &'static str {
        self.names.get(place).unwrap_or(&UNKNOWN)
    }

    /// Counts an answer.
    pub fn answered(&self, place: usize, is_error: bool) {
        self.commands.count(2 * place + usize::from(is_error));
    }

    /// Counts a command that Quorate lacks or does not support in its form. Returns whether it is this
    /// caller's first of that name.
    pub fn missed(&self, by: MissedBy, kind: MissedKind) -> bool {
        self.refused_writes
            .fetch_add((kind != MissedKind::Probe).into(), Relaxed);
        let all = &mut *self.all_missed();
        let counts = match kind {
            MissedKind::Probe | MissedKind::Write => &mut all.unsupported,
            MissedKind::Transaction => &mut all.transactions,
        };
        *counts.entry(by.0).or_default() += 1;
        all.callers.insert(by)
    }

    fn all_missed(&self) -> MutexGuard<'_, MissedCommands> {
        self.missed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The writes among those.
    pub fn refused_writes(&self) -> u64 {
        self.refused_writes.load(Relaxed)
    }

    /// How often each such command has come, apart from transactions.
    pub fn unsupported(&self) -> BTreeMap<&'static str, u64> {
        self.all_missed().unsupported.clone()
    }

    /// How often each command has been refused as a transaction that cannot be atomic.
    pub fn refused_transactions(&self) -> BTreeMap<String, u64> {
        let all = self.all_missed();
        all.transactions
            .iter()
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect()
    }

    /// Counts a new connection, and returns its number, from 1.
    pub fn opened(&self) -> u64 {
        self.opened.fetch_add(1, Relaxed) + 1
    }

    /// Counts the end of a connection.
    pub fn closed(&self, reason: CloseReason) {
        self.closed.count(reason.number());
    }

    /// The connections that have ended for this reason.
    pub fn closed_for(&self, reason: CloseReason) -> u64 {
        self.closed.at(reason.number())
    }

    /// All connections so far.
    pub fn connections(&self) -> u64 {
        self.opened.load(Relaxed)
    }

    /// The connections that are open.
    pub fn open(&self) -> u64 {
        let closed = CloseReason::ALL.iter().map(|why| self.closed_for(*why));
        let closed = closed.sum();
        self.connections().saturating_sub(closed)
    }

    /// The count of each command and outcome that has occurred. That of unknown commands is always
    /// there, so that the metric exists from the start.
    pub fn commands(&self) -> impl Iterator<Item = ([&'static str; 2], u64)> {
        let names = self.names.iter().copied().chain([UNKNOWN]);
        let labels = names.flat_map(|name| [[name, "ok"], [name, "error"]]);
        let counts = labels
            .zip(0..)
            .map(|(labels, at)| (labels, self.commands.at(at)));
        counts.filter(|(labels, count)| *count > 0 || *labels == [UNKNOWN, "error"])
    }
}
