//! How nodes greet each other and found a cluster.

use serde::{Deserialize, Serialize};

use super::peer::{EXACT, EXPIRY, LISTS, LIVES, PROTOCOL_MINOR, SPARES, STREAMS, TERMS, TLS};
use crate::dynamo::membership::lifecycle::{Copied, FoundRefusal, Hello, PeerAddresses, Refusal};
use crate::dynamo::membership::rollback_detection::Boot;

/// The version and capabilities of a node's program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub version: String,
    /// The minor version of its peer protocol.
    #[serde(default)]
    pub minor: u32,
    /// The names of its optional features.
    #[serde(default)]
    pub capabilities: Vec<String>,
}

impl Program {
    /// The running program.
    #[must_use]
    pub fn own() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            minor: PROTOCOL_MINOR,
            capabilities: [SPARES, LIVES, TLS, LISTS, EXACT, EXPIRY, STREAMS, TERMS]
                .map(str::to_owned)
                .to_vec(),
        }
    }

    /// Whether it has a capability.
    #[must_use]
    pub fn can(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|known| known == capability)
    }
}

/// A greeting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelloCall {
    /// The greeting node.
    pub hello: Hello,
    /// The start of the greeting process.
    pub boot: Boot,
    /// Its program. The first minor version omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Program>,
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
        /// Its program. The first minor version omits it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        program: Option<Program>,
        /// Its current start. Version 0.1.0 omits it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        boot: Option<Boot>,
        /// Its store was rolled back, and it has lost its promises about the next ring.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        forgetful: bool,
        /// The addresses of the members that it has recently heard from. Version 0.1.0 omits them.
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
    use crate::dynamo::membership::lifecycle::{LevelReport, NodeState, RingStamp};
    use crate::dynamo::node_id::NodeId;
    use crate::dynamo::ring::{Addresses, ClusterId, Member};
    use crate::wire::state::tests::golden;

    fn member(name: &str, data_id: u64) -> Member {
        let at = |port: u16| format!("{name}.example:{port}");
        Member {
            id: NodeId::new(name).unwrap(),
            data_id,
            zone: "z".into(),
            weight: 1,
            addresses: Addresses {
                client: at(8080),
                admin: at(8081),
                peer: at(8082),
            },
        }
    }

    fn hello() -> Hello {
        Hello {
            from: member("b", 2),
            state: NodeState::Ready,
            ring: Some(RingStamp {
                cluster: ClusterId(1),
                epoch: 5,
            }),
            founding: None,
            pulled: Some(5),
            news: vec![member("c", 0x0102_0304_0506_0708)],
            fresh: false,
            level: LevelReport::default(),
        }
    }

    fn call(program: Option<Program>) -> HelloCall {
        let boot = Boot {
            number: 3,
            life: 0x8000_0000_0000_0001,
        };
        HelloCall {
            hello: hello(),
            boot,
            program,
            copied: None,
        }
    }

    /// As nodes wrote them before they told each other what they run.
    #[test]
    fn greetings_of_the_first_minor_version_are_still_read_and_written() {
        let bytes = golden(include_str!("../../tests/golden/hello-call-v1.hex"));
        assert_eq!(
            rmp_serde::from_slice::<HelloCall>(&bytes).unwrap(),
            call(None)
        );
        assert_eq!(rmp_serde::to_vec_named(&call(None)).unwrap(), bytes);
        let reply = HelloReply::Hello {
            hello: Box::new(hello()),
            rolled_back: Some(4),
            program: None,
            boot: None,
            forgetful: false,
            addresses: PeerAddresses::new(),
        };
        let bytes = golden(include_str!("../../tests/golden/hello-reply-v1.hex"));
        assert_eq!(rmp_serde::from_slice::<HelloReply>(&bytes).unwrap(), reply);
        assert_eq!(rmp_serde::to_vec_named(&reply).unwrap(), bytes);
    }

    #[derive(Serialize, Deserialize)]
    struct FirstCall {
        hello: Hello,
        boot: Boot,
    }

    #[derive(Serialize)]
    struct LaterProgram {
        version: &'static str,
        minor: u32,
        capabilities: [&'static str; 2],
        motto: &'static str,
    }

    #[derive(Serialize)]
    struct LaterCall {
        hello: Hello,
        boot: Boot,
        program: LaterProgram,
        mood: Option<u8>,
    }

    #[test]
    fn one_minor_version_passes_over_what_only_the_next_one_knows() {
        let own = rmp_serde::to_vec_named(&call(Some(Program::own()))).unwrap();
        let first: FirstCall = rmp_serde::from_slice(&own).unwrap();
        assert_eq!(
            (first.hello, first.boot),
            (call(None).hello, call(None).boot)
        );
        let HelloCall { hello, boot, .. } = call(None);
        let later = LaterCall {
            hello,
            boot,
            program: LaterProgram {
                version: "0.9.0",
                minor: PROTOCOL_MINOR + 1,
                capabilities: [SPARES, "fly"],
                motto: "on",
            },
            mood: Some(1),
        };
        let bytes = rmp_serde::to_vec_named(&later).unwrap();
        let read: HelloCall = rmp_serde::from_slice(&bytes).unwrap();
        let program = read.program.unwrap();
        assert_eq!(
            (program.version.as_str(), program.minor),
            ("0.9.0", PROTOCOL_MINOR + 1)
        );
        assert!(program.can("fly") && program.can(SPARES) && !Program::own().can("fly"));
    }
}
