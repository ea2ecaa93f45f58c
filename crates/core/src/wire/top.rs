//! A node's hottest keys, slowest requests, busiest queues and named clients. All fields are optional, since other versions omit or
//! add some.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The recent requests that one node has coordinated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopReport {
    /// The hottest key comes first.
    pub keys: Vec<HotKey>,
    /// The slowest request comes first.
    pub slowest: Vec<SlowRequest>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<BusyQueue>,
}

/// A list or a stream that Redis clients have used, or a key for which they wait.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BusyQueue {
    pub key: Bytes,
    pub commands: u64,
    pub waiting: u64,
}

/// The path at which a node lists its Redis clients that have a name.
pub const CLIENTS_PATH: &str = "/peer/v1/clients";

/// A Redis client that has a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedClient {
    /// The name of its token.
    pub user: Option<String>,
    pub is_subscriber: bool,
    /// Its line of `CLIENT LIST`, from the address on.
    pub fields: String,
}

/// A key, or the prefix of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SampledKey {
    pub hash: u64,
    /// The key itself.
    pub name: Option<Bytes>,
}

/// A key with the estimated numbers of its requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotKey {
    pub key: SampledKey,
    pub reads: u64,
    pub writes: u64,
}

/// A request that has been answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequest {
    pub key: SampledKey,
    pub protocol: String,
    /// The operation and its outcome have the names that the metrics use.
    pub operation: String,
    pub outcome: String,
    /// The id that its log lines have.
    pub trace: String,
    /// The time from its arrival to its answer.
    pub took_us: u64,
    /// The time since its answer.
    pub age_ms: u64,
    /// What the request has waited for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits: Option<SlowWaits>,
}

/// How long a request has waited for each stage, in microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowWaits {
    pub admission_us: u64,
    pub deciding_owner_us: u64,
    pub replicas_us: u64,
    /// The node for which the request had its longest single wait.
    pub slowest_node: Option<String>,
}
