//! The calls by which a client learns which keys have changed, and a following backup reads them.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::export::KeyName;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::KeyTable;
use crate::dynamo::ring::{Ring, SCRIPTS_RECORD, Strength};
use crate::dynamo::watch::{LogPage, Notices, RoundCursor, RoundProgress};

/// Takes a [`NoticeCall`](crate::dynamo::watch::NoticeCall), and answers with a [`LogAnswer`] at once.
pub const LOG_PAGE_PATH: &str = "/peer/v1/log";
/// Takes a [`CopiesCall`], and answers with [`OwnCopies`].
pub const COPIES_PATH: &str = "/peer/v1/copies";

/// The maximum number of keys that a backup asks for at once. That many key names fit into the body of a request.
pub const ROUND_KEYS: usize = 500;

/// A command that has begun to delete all keys with a prefix, or to restore them to an earlier state.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FlushRecord {
    /// The cluster's time before the command's first write, in milliseconds since 1970.
    pub time_ms: u64,
    pub command: String,
    /// The prefix of the affected keys. It is empty if the command affects all keys.
    pub prefix: String,
    /// The name of the client's token.
    pub token: Option<String>,
}

/// A member's [`LogPage`], and the latest flushes that have begun on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogAnswer {
    notices: Notices,
    is_last: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    flushes: Vec<FlushRecord>,
}

impl LogAnswer {
    pub fn new(LogPage { notices, is_last }: LogPage, flushes: Vec<FlushRecord>) -> Self {
        Self {
            notices,
            is_last,
            flushes,
        }
    }

    /// The reverse of [`Self::new`].
    pub fn into_parts(self) -> (LogPage, Vec<FlushRecord>) {
        let page = LogPage {
            notices: self.notices,
            is_last: self.is_last,
        };
        (page, self.flushes)
    }
}

/// A [`RoundCursor`] as text that clients pass back unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct CursorToken(pub RoundCursor);

impl From<CursorToken> for String {
    fn from(CursorToken(cursor): CursorToken) -> Self {
        // These types always serialize, and a reader would refuse an empty text.
        URL_SAFE_NO_PAD.encode(rmp_serde::to_vec(&cursor).unwrap_or_default())
    }
}

impl TryFrom<String> for CursorToken {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok();
        let cursor = bytes.and_then(|bytes| rmp_serde::from_slice(&bytes).ok());
        cursor
            .map(Self)
            .ok_or("the cursor is not one from an answer")
    }
}

/// The body of a request for the changed keys.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ChangesQuery {
    pub prefix: String,
    /// The cursor from the previous answer.
    pub cursor: Option<CursorToken>,
}

/// The answer to a [`ChangesQuery`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangesAnswer {
    pub keys: Vec<KeyName>,
    pub cursor: CursorToken,
    pub progress: RoundProgress,
    /// The members that have not answered.
    pub silent: Vec<NodeId>,
    pub cluster: FollowedCluster,
    /// The latest flushes of each member that has answered. Only the answer to a backup includes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flushes: Vec<FlushRecord>,
}

/// The cluster that has answered.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FollowedCluster {
    pub id: String,
    /// The cluster's current time, which decides when values expire. `None` if the node does not know it.
    pub time_ms: Option<u64>,
    /// The admin addresses of the members. Only the answer to a backup includes this field and `rules`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub admins: Vec<String>,
    /// The prefixes that are in the table of rules only because they are caches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cache_prefixes: Vec<String>,
    /// See [`rules_digest`]. Release 0.7 omits this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<u32>,
    /// The sorted prefixes at which the strength of the asked keys may change. The longest prefix decides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strengths: Vec<(String, Strength)>,
    /// The prefixes of the caches that may evict some of the asked keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evicting: Vec<String>,
    /// Which keys are on the shard, if the cluster has one. A backup reads their changes by an [`EntriesQuery`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_table: Option<KeyTable>,
}

/// A digest of the strong rules in force and of the expiry rules. Only a base holds the rules, so a following backup
/// takes a new one when the digest changes.
pub fn rules_digest(ring: &Ring) -> u32 {
    let rules = (&ring.membership.strong.spans, &ring.membership.expiry);
    // These types always serialize.
    crc32c::crc32c(&rmp_serde::to_vec_named(&rules).unwrap_or_default())
}

impl FollowedCluster {
    /// Whether one of the asked keys is strong by an operator's rule, or is about to be.
    pub fn is_strong(&self, key: &[u8]) -> bool {
        let span = (self.strengths.iter()).rfind(|(prefix, _)| key.starts_with(prefix.as_bytes()));
        let mut rules = self
            .key_table
            .iter()
            .flat_map(|it| [&it.wanted, &it.in_force]);
        let has_rule = rules.any(|it| {
            it.deciding(key)
                .is_some_and(|it| it.1 && !self.cache_prefixes.iter().any(|cache| cache == it.0))
        });
        (has_rule || span.is_some_and(|(_, it)| *it != Strength::Ordinary)) && key != SCRIPTS_RECORD
    }

    pub fn is_on_shard(&self, key: &[u8]) -> bool {
        (self.key_table.iter()).any(|it| it.in_force.is_strong(key))
    }
}

/// Some consecutive entries of a shard's log, by their indexes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpan {
    /// The random id of the shard's generation.
    pub era: u64,
    pub indexes: Range<u64>,
}

impl LogSpan {
    /// The empty span at its end.
    #[must_use]
    pub fn emptied(&self) -> Self {
        let indexes = self.indexes.end..self.indexes.end;
        Self { indexes, ..*self }
    }
}

/// Asks the leader of the shard for its next committed entries.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EntriesQuery {
    /// A random number that tells backups apart.
    pub reader: u64,
    /// The entries that it has read for its open round. The replicas keep their logs from the first of those on.
    pub read: Option<LogSpan>,
}

/// The answer to an [`EntriesQuery`], in MessagePack.
#[derive(Debug, Serialize, Deserialize)]
pub struct CommittedEntries {
    /// The entries with effects that follow those which were read. `None` if the log lacks them, or is another one.
    pub entries: Option<Vec<Bytes>>,
    /// The query's span with those entries added. After `None`, it is empty, and lies behind all committed entries.
    pub read: LogSpan,
    /// The entries below this index have every write that was acknowledged before the query.
    pub committed: u64,
}

/// Asks an owner for its copies of some keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesCall {
    pub epoch: u64,
    pub keys: Vec<Bytes>,
}

/// The answer to a [`CopiesCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnCopies {
    /// The node's roles for each partition, encoded as in its answer to a key listing.
    pub roles: Bytes,
    /// The encoded states of the requested keys, in order. The list may end early, but has at least one state. An
    /// absent record is empty, and a damaged record is `None`.
    pub states: Vec<Option<Bytes>>,
}

/// The answer to a backup's list of keys, in MessagePack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedStates {
    /// The encoded states of the requested keys, in order. The list may end early, but has at least one state. An
    /// absent record is empty, and a record with too few intact copies is `None`.
    pub states: Vec<Option<Bytes>>,
    /// The members that have not answered.
    pub silent: Vec<NodeId>,
}
