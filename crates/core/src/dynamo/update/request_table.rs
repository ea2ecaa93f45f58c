//! A table of bounded size with a fact about each of the latest requests.

use std::collections::VecDeque;

use foldhash::HashMap;

/// The last `MOST` requests, by their ids.
#[derive(Debug)]
pub(super) struct RequestTable<T, const MOST: usize> {
    ids: HashMap<u128, T>,
    /// The ids in order of arrival. Some may have been removed from `ids`.
    order: VecDeque<u128>,
}

impl<T, const MOST: usize> Default for RequestTable<T, MOST> {
    fn default() -> Self {
        Self {
            ids: HashMap::default(),
            order: VecDeque::new(),
        }
    }
}

impl<T: Copy, const MOST: usize> RequestTable<T, MOST> {
    pub(super) fn add(&mut self, id: u128, fact: T) {
        if self.ids.insert(id, fact).is_none() {
            self.order.push_back(id);
        }
        while let Some(oldest) = self.order.front()
            && (self.order.len() > MOST || !self.ids.contains_key(oldest))
        {
            self.ids.remove(oldest);
            self.order.pop_front();
        }
    }

    /// Takes what another table has for an id.
    pub(super) fn copy(&mut self, from: &Self, id: u128) {
        if let Some(fact) = from.of(id) {
            self.add(id, fact);
        }
    }

    /// All entries, the oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u128, T)> {
        (self.order.iter()).filter_map(|id| Some((*id, self.of(*id)?)))
    }

    pub(super) fn forget(&mut self, ids: &[u128]) {
        for id in ids {
            self.ids.remove(id);
        }
    }

    pub(super) fn of(&self, id: u128) -> Option<T> {
        self.ids.get(&id).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 16;

    #[test]
    fn what_is_forgotten_leaves_and_the_rest_stays_until_too_much_has_followed() {
        let mut table = RequestTable::<u8, MOST>::default();
        (0..9).for_each(|id| table.add(id, 7));
        table.forget(&[0, 1, 5, 77]);
        assert!(
            [2, 3, 4, 6, 7, 8]
                .into_iter()
                .all(|id| table.of(id) == Some(7))
        );
        assert!([0, 1, 5, 77].into_iter().all(|id| table.of(id).is_none()));
        table.add(9, 7);
        assert_eq!(
            table.order.len(),
            8,
            "the front is cleared of what is forgotten"
        );
        (10..).take(MOST).for_each(|id| table.add(id, 7));
        assert!(table.of(9).is_none() && table.of(10).is_some());
        assert_eq!((table.ids.len(), table.order.len()), (MOST, MOST));
    }

    #[test]
    fn an_id_that_comes_again_is_kept_once_with_its_last_fact() {
        let mut table = RequestTable::<u8, MOST>::default();
        table.add(1, 7);
        table.add(1, 8);
        assert_eq!((table.order.len(), table.of(1)), (1, Some(8)));
        table.forget(&[1]);
        assert_eq!(table.of(1), None);
    }
}
