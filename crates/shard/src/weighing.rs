//! The scan that finds the sizes of keys, in short steps.

use std::time::Duration;

use bytes::Bytes;

use crate::effect::{ShardKeyName, encoded};
use crate::keyspace::{KEY_AT, NUMBER_AT};
use crate::names::{POSITION, end_of, number_at, row_name};
use crate::request::{RunningRequest, ShardSurroundings};
use crate::weight::{ShardWeight, WeighedKeys};

/// A step handles at most so many keys, and ends this long after its first one.
const STEP_KEYS: usize = if cfg!(test) { 32 } else { 1024 };
const STEP_TIME: Duration = Duration::from_millis(2);

/// A step lists so many rows at once, and that counts like an eighth as many keys.
pub(crate) const LISTED_ROWS: usize = STEP_KEYS / 4;

/// Bounds the work that all clients must wait for.
#[derive(Default)]
pub(crate) struct StepBudget {
    spent: usize,
    until: Option<Duration>,
}

impl StepBudget {
    pub(crate) fn is_spent(&self) -> bool {
        self.spent >= STEP_KEYS
    }

    pub(crate) fn spend_on_list(&mut self) {
        self.spent += LISTED_ROWS / 8;
    }

    pub(crate) fn spend_on_key(&mut self, around: &dyn ShardSurroundings) {
        let now = around.elapsed();
        let is_late = *self.until.get_or_insert(now + STEP_TIME) <= now;
        self.spent += if is_late { STEP_KEYS } else { 1 };
    }
}

impl RunningRequest {
    /// The reply to [`ShardRequest::Weigh`](crate::ShardRequest::Weigh).
    pub(crate) fn weigh_prefix(&mut self, prefix: &ShardKeyName, position: u64) -> Bytes {
        let is_wanted = |key: &[u8]| key.starts_with(&prefix.key);
        encoded(&self.weigh((prefix.database, position), is_wanted))
    }

    /// One step of a scan for the wanted keys of a database, from a position on. It includes expired keys, and has all
    /// keys of a position or none.
    pub(crate) fn weigh(
        &mut self,
        (database, position): (u8, u64),
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> WeighedKeys {
        let data = &mut self.state.data;
        let start = data.start_of(POSITION, database);
        let (mut found, mut budget) = (WeighedKeys::default(), StepBudget::default());
        let (mut from, mut passed) = (Some(row_name(&start, &[position], &[])), position);
        while let Some(first) = from {
            let page = data.rows.scan(&first, &end_of(&start), LISTED_ROWS);
            budget.spend_on_list();
            let rows = page.rows.iter().map(|(row, _)| (row, true));
            for (row, is_key) in rows.chain(page.next.iter().map(|next| (next, false))) {
                let position = number_at(row, NUMBER_AT);
                if budget.is_spent() && position > passed {
                    found.next = Some(position);
                    return found;
                }
                passed = position;
                let key = row.get(KEY_AT..).filter(|key| is_key && is_wanted(key));
                if let Some(key) = key.map(Bytes::copy_from_slice) {
                    let key = data.load(ShardKeyName { database, key });
                    let weight = ShardWeight::of(database, &key.name.key, &key.head);
                    found.keys.extend(weight.map(|it| (key.name.key, it)));
                    budget.spend_on_key(&*self.around);
                }
            }
            from = page.next;
        }
        found
    }
}
