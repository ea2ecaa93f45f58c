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
