//! Values with an expiry time, in milliseconds since 1970. Readers do not see an expired value. Its
//! owners remove it later, when a majority of them agrees that it has expired.

use std::borrow::Cow;

use super::{Body, Sibling, State};
use crate::dynamo::version::{Context, RequestId};

/// The request's fingerprint in a tombstone that covers expired values and no other write.
pub const ONLY_EXPIRED: u64 = u64::from_be_bytes(*b"expired.");

impl State {
    /// Whether every value that the key ever had was removed because it expired. One that comes back is not
    /// shown, so its tombstone protects nothing. That is not so for a strong key, whose tombstone holds receipts.
    pub fn has_only_expired(&self) -> bool {
        let is_of_expiry =
            |s: &Sibling| s.body == Body::Tombstone && s.request.fingerprint == ONLY_EXPIRED;
        self.ledger.is_none()
            && !self.siblings.is_empty()
            && self.siblings.iter().all(is_of_expiry)
            && self.entries.items.is_empty()
    }

    /// When a plain value expires: by its latest renewal, or else by its own expiry.
    pub fn expiry_of(&self, sibling: &Sibling) -> Option<u64> {
        let renewals = self.entries.lifetimes.iter();
        let renewals = renewals.filter(|one| one.renewed.contains(&sibling.request.id));
        let expiry = latest(renewals.map(|one| one.expires));
        sibling
            .body
            .value()
            .and(expiry.unwrap_or(sibling.body.expires()))
    }

    pub(in crate::dynamo) fn has_expired(&self, sibling: &Sibling, now: u64) -> bool {
        self.expiry_of(sibling).is_some_and(|expiry| expiry <= now)
    }

    /// The state as a reader sees it at `now`: expired values read as deleted. Never merge the
    /// result, since all owners must hold the same body for a dot.
    ///
    /// If the time is unknown, `now` is 0. The latest birth of an item then stands for it, so that
    /// the items of an earlier life are never shown with the expiry of a later one.
    pub fn at(&self, now: u64) -> Cow<'_, Self> {
        let births = self.entries.items.iter().map(|item| item.born);
        let now = if now > 0 {
            now
        } else {
            births.max().unwrap_or(0)
        };
        if self.expiry_times().all(|expiry| expiry > now) {
            return Cow::Borrowed(self);
        }
        let (mut shown, lives) = (self.clone(), self.lives());
        for sibling in shown
            .siblings
            .iter_mut()
            .filter(|s| self.has_expired(s, now))
        {
            sibling.body = Body::Tombstone;
        }
        let items = &mut shown.entries.items;
        let mut expired = items.extract_if(.., |item| lives.expiry_of(item) <= now);
        let first = expired.next().map(|item| item.dot);
        expired.for_each(drop);
        shown.siblings.extend(first.map(|dot| Sibling {
            dot,
            body: Body::Tombstone,
            request: RequestId::default(),
            written: 0,
        }));
        shown.siblings.sort_unstable_by_key(|s| s.dot);
        let stamp = self.stamp_of_expired(now);
        let tombstones = shown
            .siblings
            .iter_mut()
            .filter(|s| s.body.value().is_none());
        tombstones.for_each(|tombstone| tombstone.written = stamp);
        Cow::Owned(shown)
    }

    /// When the latest value was written that is known to have expired; 0 if there is none. Its
    /// tombstone keeps that time, and hides older values from a caller that can take just one.
    pub fn expired_stamp(&self) -> u64 {
        let tombstones = self.siblings.iter().filter(|s| s.body.value().is_none());
        tombstones.map(|s| s.written).max().unwrap_or(0)
    }

    /// The same with the values that have expired at `now`.
    pub(in crate::dynamo) fn stamp_of_expired(&self, now: u64) -> u64 {
        // A timestamp in the future is from a wrong clock.
        let plain = self.siblings.iter().filter_map(|s| {
            let expiry = self.expiry_of(s).filter(|expiry| *expiry <= now)?;
            Some(if s.written <= now { s.written } else { expiry })
        });
        let lives = self.lives();
        let items = self.entries.items.iter().filter_map(|item| {
            let expiry = Some(lives.expiry_of(item)).filter(|expiry| *expiry <= now)?;
            Some(item.born.min(expiry))
        });
        plain.chain(items).fold(self.expired_stamp(), u64::max)
    }

    /// The writes whose plain values have expired.
    pub fn expired(&self, now: u64) -> Context {
        let over = self.siblings.iter().filter(|s| self.has_expired(s, now));
        Context::from_parts(Vec::new(), over.map(|s| s.dot).collect())
    }

    /// The expiry times of all values, and of the parts of a value that expire earlier.
    pub fn expiry_times(&self) -> impl Iterator<Item = u64> + '_ {
        let plain = self.siblings.iter().filter_map(|s| self.expiry_of(s));
        let items = Some(&self.entries.items).filter(|items| !items.is_empty());
        plain.chain(
            items
                .into_iter()
                .flat_map(|items| self.lives().expiry_times(items)),
        )
    }

    /// When the last value expires; `None` if one is permanent, or if there is none.
    pub fn end(&self) -> Option<u64> {
        let values = self.siblings.iter().filter(|s| s.body.value().is_some());
        let plain = values.map(|s| self.expiry_of(s).unwrap_or(u64::MAX));
        let lives = (!self.entries.items.is_empty()).then(|| self.lives());
        let items = (lives.iter())
            .flat_map(|lives| self.entries.items.iter().map(|it| lives.expiry_of(it)));
        let mut ends = plain.chain(items);
        ends.try_fold(None, |last, end| {
            (end < u64::MAX).then_some(last.max(Some(end)))
        })?
    }

    /// Whether any value expires.
    pub fn has_expiry(&self) -> bool {
        self.expiry_times().next().is_some()
    }

    /// The expiry time of each of the [`values`](Self::values); empty if none expires.
    pub fn expiries(&self) -> Vec<Option<u64>> {
        if !self.has_expiry() {
            return Vec::new();
        }
        self.values().iter().map(|value| value.expires).collect()
    }
}

/// The latest of some expiries, if there are any. An expiry of `None` is never.
#[expect(
    clippy::option_option,
    reason = "no expiry differs from one that never comes"
)]
pub(in crate::dynamo) fn latest(
    expiry_times: impl IntoIterator<Item = Option<u64>>,
) -> Option<Option<u64>> {
    let order = |expiry: &Option<u64>| expiry.unwrap_or(u64::MAX);
    expiry_times.into_iter().max_by_key(order)
}

/// Whether a value has expired by the clocks of a majority of its owners. `leads` holds each
/// owner's lead over this node's clock, in milliseconds, if known.
pub fn majority_expired(expires: u64, now: u64, leads: &[Option<i64>]) -> bool {
    let has_expired = |lead: &&i64| now.saturating_add_signed(**lead) >= expires;
    let agreeing = leads.iter().flatten().filter(has_expired).count();
    2 * agreeing > leads.len()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::dynamo::fixture::sibling;

    #[test]
    fn what_has_expired_is_shown_no_more_and_what_stays_is() {
        let value = Bytes::from_static(b"1");
        let siblings = vec![
            sibling(1, Body::Expiring(value.clone(), 10)),
            sibling(2, Body::Value(value.clone())),
            sibling(3, Body::Expiring(value, 20)),
            sibling(4, Body::Tombstone),
        ];
        let state = State {
            context: Context::from_parts(Vec::new(), siblings.iter().map(|s| s.dot).collect()),
            siblings,
            remembered: Vec::new(),
            ..State::default()
        };
        let rows: [(u64, &[Option<u64>], usize); 5] = [
            (0, &[Some(10), None, Some(20)], 0),
            (9, &[Some(10), None, Some(20)], 0),
            (10, &[None, Some(20)], 1),
            (20, &[], 2),
            (u64::MAX, &[], 2),
        ];
        for (now, expiries, expired) in rows {
            let shown = state.at(now);
            assert_eq!(shown.expiries(), expiries, "{now}");
            assert_eq!(shown.live().len(), 3 - expired, "{now}");
            assert_eq!(shown.context, state.context);
            let expired_dots = state.expired(now);
            let gone = state.siblings.iter();
            let gone = gone.filter(|s| expired_dots.covers(s.dot)).count();
            assert_eq!(gone, expired, "{now}");
        }
    }

    #[test]
    fn one_wrong_clock_ends_nothing() {
        const DAY: i64 = 86_400_000;
        let rows: [(&[Option<i64>], bool); 8] = [
            (&[Some(0), Some(0), Some(0)], true),
            (&[Some(0), Some(-DAY), Some(0)], true),
            (&[Some(0), Some(-DAY), Some(-DAY)], false),
            (&[Some(0), None, Some(0)], true),
            (&[Some(0), None, None], false),
            (&[Some(0), Some(0)], true),
            (&[Some(0), Some(-1)], false),
            (&[Some(0)], true),
        ];
        for (leads, has_expired) in rows {
            assert_eq!(
                majority_expired(1_000, 1_000, leads),
                has_expired,
                "{leads:?}"
            );
            assert!(!majority_expired(
                1_001,
                1_000,
                &[Some(0), Some(0), Some(DAY)]
            ));
        }
    }
}
