//! What the commands on strings, hashes, sets and sorted sets are made of. Each engine implements it for its own keys.

use bytes::Bytes;

use super::Outcome;
use crate::dynamo::command::KeyContent;
use crate::dynamo::record::{Body, Edit, EntrySample, Score, ValueType};

/// Which members or fields a read needs.
#[derive(Debug, Clone, Copy)]
pub enum ContentPart<'a> {
    Whole,
    Named(&'a [Bytes]),
    /// The result may have more entries than the sample.
    Sample(EntrySample),
}

/// A key while one command runs on it. An expired key is absent. Names and values are in stored form.
pub trait OpenKey {
    /// The cluster's time.
    fn now(&self) -> u64;

    /// The longest string that it takes.
    fn string_bytes(&self) -> usize;

    /// The expiry that the cluster's rules make of a wanted one.
    fn ruled(&mut self, wanted: Option<u64>) -> Option<u64>;

    /// The key's expiry, `u64::MAX` for never; `None` if the key is absent.
    fn expiry(&self) -> Option<u64>;

    /// Whether the key exists. It must have this type, or else be a string.
    fn holds(&self, wanted: Option<ValueType>) -> Outcome<bool>;

    /// The result of [`KeyCommand::Version`](crate::dynamo::command::KeyCommand::Version).
    fn version(&self) -> i64;

    fn content(&mut self, part: ContentPart<'_>) -> Option<KeyContent>;

    /// Whether each of these entries is there. The key holds this type, or nothing.
    fn present(&mut self, of: ValueType, names: &mut dyn Iterator<Item = &Bytes>) -> Vec<bool>;

    /// The JSON of a field. The key holds a map, or nothing.
    fn field(&mut self, name: &Bytes) -> Option<Bytes>;

    /// The score of each of these members. The key holds a sorted set.
    fn scores(&mut self, names: &mut dyn Iterator<Item = &Bytes>) -> Vec<Option<Score>>;

    /// Replaces the key's value and its expiry.
    fn put(&mut self, body: Body) -> Outcome<()>;

    /// The same with the value that an edit makes of nothing.
    fn put_entries(&mut self, edit: Edit, expires: Option<u64>) -> Outcome<()>;

    /// Removes the key, which may be absent.
    fn remove(&mut self) -> Outcome<()>;

    /// Sets or removes the expiry of a key that exists.
    fn renew(&mut self, expires: Option<u64>) -> Outcome<()>;

    /// Edits the value, or creates it. A value that loses its last entry is absent.
    fn apply(&mut self, edit: Edit) -> Outcome<()>;

    /// A wanted expiry, `u64::MAX` for never, within the maximum of the key's rule.
    fn allowed(&mut self, expiry: u64) -> Option<u64> {
        self.ruled(Some(expiry)).filter(|expiry| *expiry < u64::MAX)
    }
}
