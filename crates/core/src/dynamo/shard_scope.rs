//! How the shard names its keys.
//!
//! The shard keeps its keys in *databases*. Those of Redis have their numbers, and a further one has all other keys.

use bytes::Bytes;

/// The number of Redis databases.
pub const DATABASES: u8 = 16;

/// The database of the keys outside those of Redis. A key's name in it is its whole record.
pub const OTHER_KEYS: u8 = DATABASES;

/// The prefix of each Redis database.
pub const DATABASE_PREFIXES: [&str; DATABASES as usize] = [
    "redis/0/",
    "redis/1/",
    "redis/2/",
    "redis/3/",
    "redis/4/",
    "redis/5/",
    "redis/6/",
    "redis/7/",
    "redis/8/",
    "redis/9/",
    "redis/10/",
    "redis/11/",
    "redis/12/",
    "redis/13/",
    "redis/14/",
    "redis/15/",
];

/// The shard does not support this operation, which is named by a noun. Nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("strong keys do not support {0}")]
pub struct ShardRefusal(pub &'static str);

/// The Redis database that has all keys with this prefix, and what their names there begin with.
#[inline]
pub fn database_of(prefix: &[u8]) -> Option<(u8, &[u8])> {
    match prefix.strip_prefix(b"redis/")? {
        [digit @ b'0'..=b'9', b'/', rest @ ..] => Some((digit - b'0', rest)),
        [b'1', digit @ b'0'..=b'5', b'/', rest @ ..] => Some((10 + (digit - b'0'), rest)),
        _ => None,
    }
}

/// The database of a record on the shard, and its name there.
pub fn split_record(record: &Bytes) -> (u8, Bytes) {
    let (database, name) = database_of(record).unwrap_or((OTHER_KEYS, record));
    (database, record.slice(record.len() - name.len()..))
}

/// Each Redis database that may have keys with this prefix, and what their names there begin with.
pub fn split_prefix(prefix: &[u8]) -> impl Iterator<Item = (u8, Bytes)> {
    (0..)
        .zip(DATABASE_PREFIXES)
        .filter_map(move |(number, own)| {
            let own = own.as_bytes();
            let rest = (prefix.strip_prefix(own)).or(own.starts_with(prefix).then_some(&[][..]));
            Some((number, Bytes::copy_from_slice(rest?)))
        })
}

/// The same with [`OTHER_KEYS`].
pub fn all_parts_of(prefix: &[u8]) -> impl Iterator<Item = (u8, Bytes)> {
    let others = (database_of(prefix).is_none()).then(|| Bytes::copy_from_slice(prefix));
    split_prefix(prefix).chain(others.map(|it| (OTHER_KEYS, it)))
}
