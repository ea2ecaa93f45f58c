//! A client's causal context for a key, and the writes in it that may have been tried twice.

use super::remembered::trim;
use super::{Context, Dot, Reason, Remembered, RequestId};

/// The most requests that a clock names, so that it stays short enough for a client to send.
const MAX_REQUESTS: usize = 16;

/// A client's causal context for one key.
///
/// A request that two owners decided is one write under two dots. A replica cannot recognise that
/// from the dots, and would keep a replaced value. So the clock names the requests of writes that
/// may have another attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Clock {
    /// The writes.
    pub seen: Context,
    /// The requests of some of them, sorted by dot.
    pub remembered: Vec<Remembered>,
    /// The tag of the values, if the clock was read from a counter, a set or a map. It is then a
    /// condition: only a write that knows the entries can remove them exactly.
    pub tag: Option<u64>,
}

impl Clock {
    /// Leaves out entries beyond `most`, except those that cover the `needed` writes. A clock that
    /// covers less replaces less, so no write is lost by that.
    pub fn shorten(&mut self, most: usize, needed: &[Dot]) {
        self.seen = self.seen.shortened(most, needed);
        self.remembered.retain(|named| self.seen.covers(named.dot));
    }

    /// Names the requests of more of its writes.
    pub(in crate::dynamo) fn name<'a>(&mut self, more: impl IntoIterator<Item = &'a Remembered>) {
        let named = &mut self.remembered;
        named.extend(more);
        // For each write, keep the reason that sorts last: it is the strongest.
        named.sort_unstable_by(|a, b| b.cmp(a));
        named.dedup_by_key(|r| r.dot);
        named.reverse();
        while named.len() > MAX_REQUESTS {
            let least = named.iter().position(|r| r.reason != Reason::Doubtful);
            named.remove(least.unwrap_or(0));
        }
    }

    /// Keeps only each writer's latest requests. Otherwise the clock of a client that never reads
    /// would grow with every write.
    pub(in crate::dynamo) fn keep_latest_requests(&mut self) {
        trim(&mut self.remembered, Reason::max_in_answer, |_| {});
    }

    /// Whether it has seen an attempt of this request.
    pub(in crate::dynamo) fn knows(&self, request: RequestId) -> bool {
        self.remembered.iter().any(|r| r.request == request)
    }
}

impl From<Context> for Clock {
    fn from(seen: Context) -> Self {
        Self {
            seen,
            ..Self::default()
        }
    }
}
