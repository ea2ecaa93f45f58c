//! What replicas hold and exchange for one key.

use bytes::Bytes;

use super::Entries;
use crate::dynamo::version::{Context, Dot, Reason, Remembered, RequestId, trim};
use crate::dynamo::version::{Intent, Ledger, WriteStamp};
use std::sync::Arc;

/// The content of a write.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Body {
    /// The raw JSON text, as the client wrote it.
    Value(Bytes),
    /// A value with its expiry time.
    Expiring(Bytes, u64),
    /// A value that is not JSON.
    Raw {
        /// Its media type.
        media: Bytes,
        /// The bytes, as the client wrote them.
        bytes: Bytes,
        /// Its expiry time.
        expires: Option<u64>,
    },
    /// A delete.
    Tombstone,
}

impl Body {
    /// The body for a value and its expiry time; a tombstone if there is no value.
    pub fn of(value: Option<Bytes>, expires: Option<u64>) -> Self {
        match (value, expires) {
            (None, _) => Self::Tombstone,
            (Some(value), None) => Self::Value(value),
            (Some(value), Some(expires)) => Self::Expiring(value, expires),
        }
    }

    /// The same value as bytes of this media type, if there is one.
    #[must_use]
    pub fn with_media(self, media: Option<Bytes>) -> Self {
        match (media, self.value()) {
            (Some(media), Some(bytes)) => Self::Raw {
                media,
                bytes: bytes.clone(),
                expires: self.expires(),
            },
            (None, _) | (_, None) => self,
        }
    }

    /// The same value with another expiry time.
    #[must_use]
    pub fn until(&self, expires: Option<u64>) -> Self {
        Self::of(self.value().cloned(), expires).with_media(self.media().cloned())
    }

    /// The media type of a value that is not JSON.
    pub fn media(&self) -> Option<&Bytes> {
        match self {
            Self::Raw { media, .. } => Some(media),
            Self::Value(_) | Self::Expiring(..) | Self::Tombstone => None,
        }
    }

    /// The value, whether it has expired or not.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value(value) | Self::Expiring(value, _) | Self::Raw { bytes: value, .. } => {
                Some(value)
            }
            Self::Tombstone => None,
        }
    }

    /// The expiry time with which the value was written. A renewal replaces it: see [`State::expiry_of`].
    pub fn expires(&self) -> Option<u64> {
        match self {
            Self::Expiring(_, expires) => Some(*expires),
            Self::Raw { expires, .. } => *expires,
            Self::Value(_) | Self::Tombstone => None,
        }
    }

    /// How many bytes the value has.
    pub fn length(&self) -> usize {
        self.value().map_or(0, Bytes::len)
    }
}

/// One of the concurrent versions of a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sibling {
    /// The write that made it.
    pub dot: Dot,
    /// The content.
    pub body: Body,
    /// The request that made it.
    pub request: RequestId,
    /// The time of writing, in milliseconds since 1970; 0 if it is not known. It never removes a value.
    /// A tombstone has that of the latest expired value that it replaces.
    pub written: u64,
}

/// The state of a key: its causal context and its current versions.
///
/// Siblings and remembered requests are sorted by dot; every dot is in the context.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// Every write this state knows of.
    pub context: Context,
    /// The versions that no known write covers.
    pub siblings: Vec<Sibling>,
    /// Each writer's last [`Reason::most`] writes for each reason.
    pub remembered: Vec<Remembered>,
    /// Counters, sets, maps and renewals.
    pub entries: Entries,
    /// The stamp and the receipts, if a holder has written the state. An ordinary write removes them.
    pub ledger: Option<Arc<Ledger>>,
}

impl State {
    /// The state's stamp, whichever rule has left it.
    pub fn stamp(&self) -> WriteStamp {
        self.ledger.as_ref().map_or(WriteStamp::NONE, |it| it.stamp)
    }

    /// The intent of a transaction that may have committed. The values do not show its effects yet.
    pub fn intent(&self) -> Option<&Intent> {
        self.ledger.as_ref()?.marks.intent.as_ref()
    }

    /// Whether a transaction has an intent or a verdict in it.
    pub fn is_open(&self) -> bool {
        (self.ledger.iter()).any(|it| it.marks.intent.is_some() || !it.marks.verdicts.is_empty())
    }

    /// Whether nothing was ever written.
    pub fn is_empty(&self) -> bool {
        self.context.is_empty()
    }

    /// The plain values as a reader sees them, in the order of their dots. Tombstones are left out.
    /// The attempts of one request appear once, or not at all if one of them was superseded. A value
    /// that concurrent imports have written appears once too.
    pub fn live(&self) -> Vec<(&Sibling, &Bytes)> {
        let live = self.live_siblings();
        live.filter_map(|s| Some((s, s.body.value()?))).collect()
    }

    pub(in crate::dynamo) fn live_siblings(&self) -> impl Iterator<Item = &Sibling> {
        let is_shown = |s: &Sibling| s.body.value().is_some() && !self.is_obsolete_attempt(s);
        self.siblings.iter().filter(move |sibling| {
            let is_twin = |s: &Sibling| {
                let is_attempt =
                    s.request == sibling.request && s.body.value() == sibling.body.value();
                (is_attempt || self.is_imported_twice(s, sibling)) && is_shown(s)
            };
            let mut earlier = self.siblings.iter().take_while(|s| s.dot != sibling.dot);
            is_shown(sibling) && !earlier.any(is_twin)
        })
    }

    fn is_imported_twice(&self, a: &Sibling, b: &Sibling) -> bool {
        a.request.imports_like(b.request)
            && a.body == b.body
            && self.expiry_of(a) == self.expiry_of(b)
    }

    /// Whether another attempt of the same request was superseded before this one appeared. This
    /// one is then obsolete too.
    pub(in crate::dynamo) fn is_obsolete_attempt(&self, sibling: &Sibling) -> bool {
        self.remembered
            .iter()
            .any(|r| r.request == sibling.request && r.dot != sibling.dot && !self.holds(r.dot))
    }

    /// The write of a request that is still known, by its id.
    pub fn written_by(&self, id: u128) -> Option<Remembered> {
        let living = self.siblings.iter().map(|s| Remembered {
            dot: s.dot,
            reason: Reason::Doubtful,
            request: s.request,
        });
        self.remembered
            .iter()
            .copied()
            .chain(living)
            .find(|r| r.request.id == id)
    }

    /// Remembers a request's dots, for the time after its values are replaced.
    pub fn remember(&mut self, id: u128, reason: Reason) {
        self.note(id, reason);
        self.trim_remembered();
    }

    /// Adopts the requests that a client's clock names for writes in the context. They are passed
    /// on in later clocks.
    pub(in crate::dynamo) fn learn(&mut self, named: &[Remembered]) {
        let known = |n: &&Remembered| self.remembered.iter().any(|r| r.dot == n.dot);
        let news = named.iter().filter(|n| !known(n)).map(doubtful);
        self.remember_all(named.iter().copied().chain(news).collect());
    }

    /// Remembers a write decided for another coordinator. An evicted entry whose reply is
    /// unconfirmed becomes doubtful.
    pub fn remember_remote(&mut self, id: u128, is_unconfirmed: impl Fn(u128) -> bool) {
        self.note(id, Reason::Remote);
        let mut unconfirmed = Vec::new();
        trim(&mut self.remembered, Reason::most, |r| {
            if r.reason == Reason::Remote && is_unconfirmed(r.request.id) {
                unconfirmed.push(doubtful(r));
            }
        });
        self.remember_all(unconfirmed);
    }

    /// Marks writes for other coordinators as doubtful if their confirmation is overdue.
    pub fn doubt(&mut self, is_overdue: impl Fn(u128) -> bool) {
        let remote = self
            .remembered
            .iter()
            .filter(|r| r.reason == Reason::Remote);
        let overdue = remote.filter(|r| is_overdue(r.request.id)).map(doubtful);
        self.remember_all(overdue.collect());
    }

    pub(in crate::dynamo) fn remember_all(&mut self, more: Vec<Remembered>) {
        if !more.is_empty() {
            self.remembered.extend(more);
            self.trim_remembered();
        }
    }

    fn note(&mut self, id: u128, reason: Reason) {
        let own = self.siblings.iter().filter(|s| s.request.id == id);
        self.remembered.extend(own.map(|s| Remembered {
            dot: s.dot,
            reason,
            request: s.request,
        }));
    }

    /// The writes that have left siblings or entries.
    pub(in crate::dynamo) fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let siblings = self.siblings.iter().map(|s| s.dot);
        siblings.chain(self.entries.dots())
    }

    /// Whether this write is one of the siblings.
    pub fn holds(&self, dot: Dot) -> bool {
        self.siblings.binary_search_by_key(&dot, |s| s.dot).is_ok()
    }

    /// Keeps each writer's latest entries for each reason.
    pub(in crate::dynamo) fn trim_remembered(&mut self) {
        trim(&mut self.remembered, Reason::most, |_| {});
    }
}

fn doubtful(remembered: &Remembered) -> Remembered {
    Remembered {
        reason: Reason::Doubtful,
        ..*remembered
    }
}
