//! Another replica's state, prepared on the thread that received it.
//!
//! The store keeper is one thread, and the first to saturate. A received state usually replaces the
//! record as it is, so the keeper then neither decodes, encodes nor digests it.

use super::staged::mark;
use crate::actors::view::replica::ReplicaWrite;
use crate::dynamo::merkle::Mark;
use crate::dynamo::version::State;
use crate::wire::state::{StateError, decode_state_or_excerpt, encode_state};

/// A write of a replica's state, ready for a commit.
#[derive(Debug)]
pub struct ReceivedWrite {
    pub(super) write: ReplicaWrite,
    pub(super) state: Result<State, StateError>,
    /// The state's entry in the digests, if this node would encode it to the same bytes. A newer
    /// node may have added fields.
    pub(super) mark: Option<Mark>,
}

impl From<ReplicaWrite> for ReceivedWrite {
    fn from(write: ReplicaWrite) -> Self {
        let state = decode_state_or_excerpt(&write.state);
        let decoded = state.as_ref().ok();
        let mark = decoded
            .filter(|state| !state.is_excerpt() && encode_state(state) == write.state)
            .map(|state| mark(&write.key, state, &write.state));
        Self { write, state, mark }
    }
}
