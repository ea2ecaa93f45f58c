//! How nodes greet each other and found a cluster.

use serde::{Deserialize, Serialize};

use crate::dynamo::membership::lifecycle::{Copied, FoundRefusal, Hello, PeerAddresses, Refusal};
use crate::dynamo::membership::rollback_detection::Boot;

/// A node's program. It is only shown to operators: the feature level decides what nodes may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub version: String,
}

impl Program {
    /// The running program.
    pub fn own() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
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

    #[test]
    fn the_capabilities_that_release_0_7_0_announces_are_ignored() {
        let sent = b"\x82\xa7version\xa50.7.0\xaccapabilities\x91\xa5spare";
        let read: Program = rmp_serde::from_slice(sent).unwrap();
        assert_eq!(read.version, "0.7.0");
    }
}
