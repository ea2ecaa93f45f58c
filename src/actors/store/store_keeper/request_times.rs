//! When this node decided requests that may be tried a second time.
//!
//! A coordinator without a reply asks the next owner, and a client or balancer the next node. Both
//! attempts must count as one write, so a record remembers such a request for longer.

use std::collections::{HashMap, VecDeque};

use tokio::time::Instant;

/// The most requests that are kept. Each takes about 60 bytes.
const MAX_REQUESTS: usize = 1 << 16;

/// Requests by their ids.
#[derive(Debug, Default)]
pub(super) struct RequestTimes {
    ids: HashMap<u128, Instant>,
    /// The ids in order of arrival. Some may have been removed from `ids`.
    order: VecDeque<u128>,
}

impl RequestTimes {
    pub(super) fn add(&mut self, id: u128, now: Instant) {
        if self.ids.insert(id, now).is_none() {
            self.order.push_back(id);
        }
        while let Some(oldest) = self.order.front()
            && (self.order.len() > MAX_REQUESTS || !self.ids.contains_key(oldest))
        {
            self.ids.remove(oldest);
            self.order.pop_front();
        }
    }

    pub(super) fn forget(&mut self, ids: &[u128]) {
        for id in ids {
            self.ids.remove(id);
        }
    }

    pub(super) fn of(&self, id: u128) -> Option<Instant> {
        self.ids.get(&id).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn what_is_forgotten_leaves_and_the_rest_stays_until_too_much_has_followed() {
        let mut times = RequestTimes::default();
        let now = Instant::now();
        (0..9).for_each(|id| times.add(id, now));
        times.forget(&[0, 1, 5, 77]);
        assert!(
            [2, 3, 4, 6, 7, 8]
                .into_iter()
                .all(|id| times.of(id) == Some(now))
        );
        assert!([0, 1, 5, 77].into_iter().all(|id| times.of(id).is_none()));
        times.add(9, now);
        assert_eq!(
            times.order.len(),
            8,
            "the front is cleared of what is forgotten"
        );
        (10..).take(MAX_REQUESTS).for_each(|id| times.add(id, now));
        assert!(times.of(9).is_none() && times.of(10).is_some());
        assert_eq!(
            (times.ids.len(), times.order.len()),
            (MAX_REQUESTS, MAX_REQUESTS)
        );
    }

    #[test]
    fn an_id_that_comes_again_is_kept_once_with_its_last_time() {
        let mut times = RequestTimes::default();
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        times.add(1, now);
        times.add(1, later);
        assert_eq!((times.order.len(), times.of(1)), (1, Some(later)));
        times.forget(&[1]);
        assert_eq!(times.of(1), None);
    }
}
