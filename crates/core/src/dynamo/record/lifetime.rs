//! The lifetime of a counter, a set or a map on replicas that miss each other's writes (P16).
//!
//! 1. A lifetime is an interval, from `since` up to but without its expiry.
//! 2. Intervals that overlap are one *life*, so of concurrent renewals the longest wins.
//! 3. An item ends with the first life that ends after it was born.
//! 4. An addition is born with the counter that its writer saw, so a counter ends whole.
//! 5. A change without a lifetime restates the life that it knows. A restatement counts only after
//!    the stated lifetimes that overlap it, so it prolongs none.
//! 6. The last life that has ended stays in the record, and ends what arrives late.
//! 7. A plain integer is a counter's base, and its expiry is a life.
//!
//! A renewal keeps the beginning of its life, or two that arrive together would come too late. A
//! change that knows no lifetime states none, or a fallback would make a session permanent. A
//! decision's time is not before any timestamp of its record that is at most 0.5 s ahead, or a slow
//! clock would write into a life that is over.

use super::{Content, Item, Sibling, State, ValueType};
use crate::dynamo::version::{Context, Dot};

/// The expiry of a life that never expires.
pub(in crate::dynamo) const NEVER: u64 = u64::MAX;

/// The birth of an item whose writer did not know the cluster's time.
pub const UNSTAMPED: u64 = 0;

/// The birth of an item from before lifetimes were intervals. It ends with its key's first life.
pub const BEFORE_INTERVALS: u64 = 1;

/// A lifetime, as one write has stated it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lifetime {
    /// The write.
    pub dot: Dot,
    /// The time of the write, or the beginning of the life that it renews. It is 0 in records from
    /// before lifetimes were intervals.
    pub since: u64,
    /// When the key expires; `None` for never.
    pub expires: Option<u64>,
    /// Whether the write named no lifetime, and repeated the one that it knew or a rule's default.
    pub is_restated: bool,
    /// The plain values for which this expiry replaces their own. They are named by their requests, so
    /// that all attempts of one write end together.
    pub renewed: Vec<u128>,
    /// The writes of items that expire with it although their birth does not say so: it is unknown, or
    /// by a clock that was ahead (P12).
    pub includes: Context,
}

/// The time from `since` up to but without `expiry`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::dynamo) struct KeyLife {
    pub(in crate::dynamo) since: u64,
    pub(in crate::dynamo) expiry: u64,
}

/// The lives of one key.
#[derive(Debug, Default)]
pub(in crate::dynamo) struct Lives {
    /// In order, and without overlaps.
    all: Vec<KeyLife>,
    /// The beginning of each lifetime that includes items by their writes, and those writes.
    included: Vec<(u64, Context)>,
}

impl Lifetime {
    /// A stated lifetime that renews no plain value.
    pub fn new(dot: Dot, since: u64, expires: Option<u64>) -> Self {
        Self {
            dot,
            since,
            expires,
            is_restated: false,
            renewed: Vec::new(),
            includes: Context::empty(),
        }
    }

    /// A record sorts its lifetimes by this. A write may keep an ended life and begin another.
    pub fn place(&self) -> (Dot, u64) {
        (self.dot, self.since)
    }

    fn life(&self) -> KeyLife {
        let (since, expiry) = (self.since, self.expires.unwrap_or(NEVER));
        KeyLife { since, expiry }
    }
}

impl KeyLife {
    /// A life that is not empty, even if its expiry had passed when it was written.
    fn new(since: u64, expiry: u64) -> Self {
        let since = since.min(expiry.saturating_sub(1));
        Self { since, expiry }
    }

    fn overlaps(self, other: Self) -> bool {
        self.since < other.expiry && other.since < self.expiry
    }

    fn expires(self) -> Option<u64> {
        Some(self.expiry).filter(|expiry| *expiry < NEVER)
    }
}

impl Lives {
    /// When the item expires; [`NEVER`] if it does not.
    pub(in crate::dynamo) fn expiry_of(&self, item: &Item) -> u64 {
        let included = self.included.iter();
        let included = included.filter(|(_, writes)| writes.covers(item.first_write()));
        let own = Some(item.born).filter(|born| *born != UNSTAMPED);
        let born = included.map(|(since, _)| *since).chain(own).min();
        let life = born.and_then(|born| self.running(born));
        life.map_or(NEVER, |life| life.expiry)
    }

    /// The first life that has not ended at `now`.
    pub(in crate::dynamo) fn running(&self, now: u64) -> Option<KeyLife> {
        self.all.iter().copied().find(|life| life.expiry > now)
    }

    /// The last life that has ended at `now`.
    pub(in crate::dynamo) fn last_expired(&self, now: u64) -> Option<KeyLife> {
        self.all.iter().copied().rfind(|life| life.expiry <= now)
    }

    /// The expiries of the lives that end some of these items.
    pub(in crate::dynamo) fn expiry_times(self, items: &[Item]) -> Vec<u64> {
        let expiry_times = self.all.iter().filter_map(|life| life.expires());
        let is_used = |expiry: &u64| items.iter().any(|item| self.expiry_of(item) == *expiry);
        expiry_times.filter(is_used).collect()
    }
}

impl Item {
    /// The write with which the item began. Later additions of a writer replace its share.
    fn first_write(&self) -> Dot {
        match self.content {
            Content::Value(_) => self.dot,
            Content::Share(share) => Dot {
                n: share.run,
                ..self.dot
            },
        }
    }
}

impl Sibling {
    /// Whether it can be the base of a counter.
    fn is_integer(&self) -> bool {
        self.body.plus(0).is_some()
    }
}

impl State {
    /// The lives that its lifetimes and its counter's bases make.
    pub(in crate::dynamo) fn lives(&self) -> Lives {
        let is_permanent = |s: &Sibling| s.body.expires().is_none();
        if self.entries.lifetimes.is_empty() && self.siblings.iter().all(is_permanent) {
            return Lives::default();
        }
        let lifetimes = || self.entries.lifetimes.iter();
        let stated = lifetimes().filter(|one| !one.is_restated);
        // Beside a set or a map, an integer is a value in conflict, and its expiry is its own.
        let last = self.entries.items.last();
        let has_bases = last.is_none_or(|last| last.slot.of == ValueType::Counter);
        let bases = self.siblings.iter().filter(|_| has_bases);
        let bases = bases.filter_map(|s| self.life_of_base(s));
        let mut all: Vec<KeyLife> = stated.map(Lifetime::life).chain(bases).collect();
        let rest = |one: &Lifetime| {
            let life = one.life();
            let stated = all.iter().filter(|stated| stated.overlaps(life));
            let since = stated
                .map(|stated| stated.expiry)
                .fold(life.since, u64::max);
            (since < life.expiry).then_some(KeyLife { since, ..life })
        };
        let restated = lifetimes().filter(|one| one.is_restated);
        let restated: Vec<KeyLife> = restated.filter_map(rest).collect();
        all.extend(restated);
        all.sort_unstable();
        all.dedup_by(|later, life| {
            let is_same = later.since < life.expiry;
            if is_same {
                life.expiry = life.expiry.max(later.expiry);
            }
            is_same
        });
        let including = lifetimes().filter(|one| !one.includes.is_empty());
        let included = including.map(|one| (one.since, one.includes.clone()));
        let included = included.collect();
        Lives { all, included }
    }

    fn life_of_base(&self, sibling: &Sibling) -> Option<KeyLife> {
        let expiry = self.expiry_of(sibling)?;
        sibling
            .is_integer()
            .then(|| KeyLife::new(sibling.written, expiry))
    }

    /// The birth of an addition at `now` to a slot that holds these items, none of them expired.
    /// `has_bases` says whether the record's plain integers are bases of this slot. `expired` is the
    /// last life that has ended.
    pub(in crate::dynamo) fn birth_of_counter(
        &self,
        there: &[Item],
        has_bases: bool,
        expired: Option<KeyLife>,
        now: u64,
    ) -> u64 {
        let items = there.iter().map(|item| item.born);
        let first = items.filter(|born| *born != UNSTAMPED).min();
        if now == UNSTAMPED {
            return first.unwrap_or(UNSTAMPED);
        }
        let is_base = |s: &&Sibling| has_bases && s.is_integer();
        let bases = self.siblings.iter().filter(is_base).map(|s| s.written);
        // A permanent base may be older than a life that has ended.
        let earliest = expired.map_or(BEFORE_INTERVALS, |life| life.expiry);
        bases.chain(first).fold(now, u64::min).max(earliest)
    }

    /// Replaces the running life by one with this expiry, for the items and for all plain values.
    /// An expiry that no client has named, such as a rule's default, yields like a restatement.
    pub(in crate::dynamo) fn state_lifetime(
        &mut self,
        dot: Dot,
        now: u64,
        expires: Option<u64>,
        yields: bool,
    ) {
        let renews = self.drop_running_life(now);
        let since = renews.map_or(now, |life| life.since.min(now));
        let life = KeyLife::new(since, expires.unwrap_or(NEVER));
        let lifetime = Lifetime {
            renewed: self.requests(),
            is_restated: yields,
            ..self.lifetime_of(dot, life)
        };
        self.entries.lifetimes.push(lifetime);
    }

    /// Repeats the running life, if it has an expiry. The write then ends with it, even if a concurrent
    /// delete takes the lifetime that was stated.
    pub(in crate::dynamo) fn restate_lifetime(&mut self, dot: Dot, now: u64) {
        let Some(life) = self.lives().running(now).filter(|life| life.expiry < NEVER) else {
            return;
        };
        let lifetime = Lifetime {
            is_restated: true,
            ..self.lifetime_of(dot, life)
        };
        let lifetimes = &mut self.entries.lifetimes;
        lifetimes.retain(|one| !one.is_restated || one.life().expiry <= now);
        lifetimes.push(lifetime);
    }

    /// The requests of the plain values.
    pub(in crate::dynamo) fn requests(&self) -> Vec<u128> {
        let mut ids: Vec<u128> = self.siblings.iter().map(|s| s.request.id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// A lifetime that ends all items of the record.
    fn lifetime_of(&self, dot: Dot, life: KeyLife) -> Lifetime {
        let is_outside = |item: &&Item| item.born == UNSTAMPED || item.born >= life.expiry;
        let outside = self.entries.items.iter().filter(is_outside);
        let writes = outside.map(|item| (item.dot.writer, item.dot.n));
        Lifetime {
            includes: Context::from_parts(writes.collect(), Vec::new()),
            ..Lifetime::new(dot, life.since, life.expires())
        }
    }

    /// Removes the lifetimes of the running life, and returns that life.
    pub(in crate::dynamo) fn drop_running_life(&mut self, now: u64) -> Option<KeyLife> {
        let running = self.lives().running(now)?;
        let before = running.since.min(now);
        (self.entries.lifetimes).retain(|one| one.life().expiry <= before);
        Some(running)
    }

    /// After the write `dot` has removed values: keeps of the lifetimes those that are still needed.
    /// `ended` is the last life that had ended before the removal, if the record is to keep it.
    pub(in crate::dynamo) fn prune_lifetimes(
        &mut self,
        replaced: &Context,
        ended: Option<KeyLife>,
        dot: Dot,
    ) {
        let (last, lives) = (ended.map_or(0, |life| life.expiry), self.lives());
        let (items, siblings) = (&self.entries.items, &self.siblings);
        // A write without a read leaves what has expired, and with it the lives that say so.
        let has_expired = items.iter().any(|item| lives.expiry_of(item) <= last);
        let stays = |one: &&Lifetime| {
            let renews = |id: &u128| siblings.iter().any(|s| s.request.id == *id);
            let (is_used, life) = (one.renewed.iter().any(renews), one.life());
            if life.expiry <= last {
                life.expiry == last || has_expired || is_used
            } else {
                !replaced.covers(one.dot) && (is_used || !items.is_empty())
            }
        };
        let kept = self.entries.lifetimes.iter().filter(stays).cloned();
        self.entries.lifetimes = kept.collect();
        // The life was that of a base which is gone now.
        let is_lost = |life: &KeyLife| {
            let kept = self.lives().last_expired(life.expiry);
            kept.is_none_or(|kept| kept.expiry < life.expiry)
        };
        if let Some(life) = ended.filter(is_lost) {
            (self.entries.lifetimes).push(Lifetime::new(dot, life.since, life.expires()));
        }
    }
}
