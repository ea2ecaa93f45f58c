//! The ids by which the repetition of a client's write is recognised. Records store them, so every
//! release makes the same.

use sha2::{Digest, Sha256};

use crate::dynamo::update::WriteKind;
use crate::dynamo::version::RequestId;

/// What a write asks for. A reused `Idempotency-Key` is told from a retry by it.
#[derive(Debug, Clone, Copy)]
pub struct AskedWrite<'a> {
    /// The kind of write.
    pub kind: WriteKind,
    /// The JSON of its value or its change.
    pub json: &'a [u8],
    /// Its clock token.
    pub clock: Option<&'a str>,
    /// Its lifetime.
    pub ttl: Option<u64>,
}

/// The id for the name that a client has given its request.
pub fn id_of(name: &[u8]) -> u128 {
    u128::from_be_bytes(leading(&Sha256::digest(name)))
}

impl AskedWrite<'_> {
    /// Identifies the request with this id and this content.
    pub fn identified(self, id: u128) -> RequestId {
        let kind = match self.kind {
            WriteKind::Create => "create ",
            WriteKind::Put => "put ",
            WriteKind::Delete => "delete ",
            WriteKind::Change => "change ",
        };
        // A clock is base64 and holds no NUL byte, so the parts are separated unambiguously.
        let asked = Sha256::new()
            .chain_update(kind)
            .chain_update(self.clock.unwrap_or_default())
            .chain_update([0])
            .chain_update(self.json.trim_ascii());
        // JSON text holds no NUL byte either.
        let asked = match self.ttl {
            None => asked,
            Some(ttl) => asked.chain_update([0]).chain_update(ttl.to_be_bytes()),
        };
        let fingerprint = u64::from_be_bytes(leading(&asked.finalize()));
        RequestId { id, fingerprint }
    }
}

fn leading<const N: usize>(digest: &[u8]) -> [u8; N] {
    *digest.first_chunk().unwrap_or(&[0; N])
}
