//! How nodes greet each other and found a cluster.

use serde::{Deserialize, Serialize};

use crate::dynamo::membership::lifecycle::{Copied, FoundRefusal, Hello, PeerAddresses, Refusal};
use crate::dynamo::membership::rollback_detection::Boot;

/// Releases 0.3.0 to 0.3.3 refuse lists, lifetimes and more while a member does not announce these.
const CAPABILITIES_OF_0_3: [&str; 8] = [
    "spare", "life", "tls", "list", "exact", "expiry", "stream", "terms",
];

/// A node's program. It is only shown to operators: the feature level decides what nodes may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub version: String,
    #[serde(skip_deserializing)]
    capabilities: [&'static str; 8],
}

impl Program {
    /// The running program.
    pub fn own() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            capabilities: CAPABILITIES_OF_0_3,
        }
    }
}

/// A greeting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelloCall {
    /// The greeting node.
    pub hello: Hello,
    /// The start of the greeting process.
    pub boot: Boot,
    pub program: Program,
    /// How its data directory was copied, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<Copied>,
}

/// The answer to a greeting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HelloReply {
    /// The greeting is accepted.
    Hello {
        /// The answering node.
        hello: Box<Hello>,
        /// The greeting node was rolled back: a start with this number was seen, and it is not the
        /// current one.
        rolled_back: Option<u64>,
        program: Program,
        /// Its current start.
        boot: Boot,
        /// Its store was rolled back, and it has lost its promises about the next ring.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        forgetful: bool,
        /// The addresses of the members that it has recently heard from.
        #[serde(default, skip_serializing_if = "PeerAddresses::is_empty")]
        addresses: PeerAddresses,
    },
    /// The greeting is refused.
    Refused(Refusal),
}

/// The answer to a founder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FoundReply {
    /// The node takes part in this founding, and in no other.
    Promised,
    /// It does not.
    Refused(FoundRefusal),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As 0.3.3 reads and writes it.
    #[derive(Serialize, Deserialize)]
    struct ReleasedProgram {
        version: String,
        #[serde(default)]
        minor: u32,
        capabilities: Vec<String>,
    }

    #[test]
    fn this_program_and_release_0_3_read_what_each_other_runs() {
        let own = rmp_serde::to_vec_named(&Program::own()).unwrap();
        let mut released: ReleasedProgram = rmp_serde::from_slice(&own).unwrap();
        let announced = released.capabilities.join(" ");
        assert_eq!(announced, "spare life tls list exact expiry stream terms");
        released.version = "0.3.1".to_owned();
        let released = rmp_serde::to_vec_named(&released).unwrap();
        let read: Program = rmp_serde::from_slice(&released).unwrap();
        assert_eq!(read.version, "0.3.1");
    }
}
