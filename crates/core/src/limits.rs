//! The limits that formats and scripts enforce. A node's other limits build on them.

/// Longest value: its JSON, or its bytes.
pub const VALUE_BYTES: usize = 1024 * 1024;

/// The longest media type. Proxies and clients limit the size of an answer's headers.
pub const MEDIA_BYTES: usize = 1024;

/// The longest clock token that is accepted, in bytes.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// Longest message between nodes: a record may hold a hundred of the longest values.
pub const MAX_PEER_MESSAGE_BYTES: usize = 128 * 1024 * 1024;

/// The reply to a batch is full at this size. The remaining reads are sent again.
pub const MAX_REPLY_BYTES: usize = 16 * 1024 * 1024;

/// A write that adds a live sibling beyond this number is refused. Repair and transfers are exempt.
pub const SIBLINGS_MAX: usize = 100;

/// The limit on the total size of a key's live values, for a write that adds to them. Repair and
/// transfers are exempt. Each write sends and stores all values of its key, and writes of other
/// keys wait meanwhile. At this limit they wait about four times as long as for one value of the
/// largest size.
pub const SIBLINGS_BYTES: usize = 4 * VALUE_BYTES;

/// The most members of a set, or fields of a map, after a change that adds some. Merges are exempt.
pub const ENTRIES_MAX: usize = 100_000;

/// The limit on their size as JSON.
pub const ENTRIES_BYTES: usize = 8 * VALUE_BYTES;

/// An import may exceed the limits on siblings by this factor, since merges can take an exported record beyond them.
pub const IMPORTED_SIBLINGS_FACTOR: usize = 8;

/// The factor by which an import may exceed the limits on entries. A record that reaches all limits of an import still
/// fits into a message between nodes.
pub const IMPORTED_ENTRIES_FACTOR: usize = 4;

/// The limits on the entries of a strong key that no other site shares. They leave room for ten million entries with
/// 8 GiB of a client's bytes, which count with their names and as JSON.
pub const HUGE_ENTRIES_MAX: usize = 12_000_000;
pub const HUGE_ENTRIES_BYTES: usize = 12 << 30;

/// The memory that one request may take for the rows of a huge key. A small entry costs a whole row.
pub const ROW_BUDGET_BYTES: usize = 24 << 20;

/// The number and the bytes of entries that fit into that with room to spare. A command that may do less than it was
/// asked for, such as a scan, takes no more of a huge key.
pub const AT_ONCE_ENTRIES: usize = 5000;
pub const AT_ONCE_BYTES: usize = 4 * VALUE_BYTES;
