//! Another replica's state, prepared on the thread that received it.
//!
//! The store keeper is one thread, and the first to saturate. A received state usually replaces the
//! record as it is, so the keeper then neither decodes, encodes nor digests it.

use std::sync::{Arc, OnceLock};

use crate::actors::view::replica::ReplicaWrite;
use crate::actors::view::ring_view::View;
use crate::decision::{RecordEditor, digest_entry};
use crate::dynamo::merkle::DigestEntry;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::State;
use crate::wire::state::{
    StateError, decode_canonical, decode_state_or_excerpt, has_many_entries, is_excerpt,
};

/// A state, and its entry in the digests if this node would encode it to the same bytes. A newer node may
/// have added fields.
type DecodedState = Result<(State, Option<DigestEntry>), StateError>;

/// A write of a replica's state, ready for a commit.
#[derive(Debug, Clone)]
pub struct ReceivedWrite {
    pub(super) write: ReplicaWrite,
    /// One of many entries is left to the thread of its long write.
    decoded: Arc<OnceLock<DecodedState>>,
}

impl From<ReplicaWrite> for ReceivedWrite {
    fn from(write: ReplicaWrite) -> Self {
        let decoded = Arc::default();
        let received = Self { write, decoded };
        if !received.has_many_entries() {
            received.decoded();
        }
        received
    }
}

impl ReceivedWrite {
    fn decoded(&self) -> &DecodedState {
        self.decoded.get_or_init(|| {
            let ReplicaWrite {
                key, state: sent, ..
            } = &self.write;
            if is_excerpt(sent) {
                return Ok((decode_state_or_excerpt(sent)?, None));
            }
            let (state, is_reusable) = decode_canonical(sent)?;
            let digested = is_reusable.then(|| digest_entry(key, &state, sent));
            Ok((state, digested))
        })
    }

    /// Whether its merge is a long write.
    pub fn has_many_entries(&self) -> bool {
        has_many_entries(&self.write.state)
    }

    pub(super) fn state(&self) -> Result<&State, &StateError> {
        self.decoded().as_ref().map(|(state, _)| state)
    }

    /// Whether the other is a clone of this one.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.decoded, &other.decoded)
    }

    pub(super) fn merge_into(
        &self,
        editor: &mut RecordEditor<'_>,
        view: &View,
    ) -> Result<(), Fault> {
        let (state, digested) = self.decoded().as_ref().or(Err(Fault::Unreachable))?;
        let since = view.strong_since(&self.write.key);
        editor.merge_since(state, since)?;
        if let Some(digested) = digested {
            editor
                .record
                .reuse_bytes(state, &self.write.state, *digested);
        }
        Ok(())
    }
}
