//! Merges states from transfers and anti-entropy into this node's records, through the store
//! keeper.

use std::cmp::Ordering;

use actix::Addr;
use bytes::Bytes;

use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::store_keeper::{Apply, StoreKeeper, StoreOp};
use crate::actors::view::replica::{ReplicaContext, ReplicaWrite};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, precedence, sync_since};
use crate::dynamo::version::WriteStamp;
use crate::wire::state::{
    StateError, decode_stamp, decode_state_or_head, encode_state, is_excerpt,
};

/// Records per batch. This bounds the delay for client writes.
const AT_ONCE: usize = 32;

/// The outcome of a merge.
#[derive(Debug, Default)]
pub struct Merged {
    /// How many of the given states had something new; they are durable.
    pub missing: usize,
    /// For each given record, in order: the merged state, if it differs from the given one.
    pub states: Vec<Option<Bytes>>,
    /// The huge keys of which a later head was given, each with that head's stamp. This node now pulls them. Their entry in
    /// `states` is an empty state.
    pub pulled: Vec<(Key, WriteStamp)>,
}

/// Why states were not merged; some may have been.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// A state cannot be decoded.
    #[error(transparent)]
    State(#[from] StateError),
    /// This node's store did not take one.
    #[error("the local store refused the write: {0:?}")]
    Refused(Fault),
    /// The store is gone.
    #[error("this node is shutting down")]
    GoingDown,
}

/// Merges another owner's state of each key, if it has one, into this node's records.
pub(crate) async fn merge(
    records: &LocalRecords,
    store: &Addr<StoreKeeper>,
    view: &View,
    given: Vec<(Key, Option<Bytes>)>,
    context: ReplicaContext,
) -> Result<Merged, MergeError> {
    let (mut merged, mut ops) = (Merged::default(), Vec::new());
    for (key, theirs) in given {
        let ours = records.peek(&key).map_err(MergeError::Refused)?;
        let (mut is_new, mut answer) = compare(ours, theirs.as_ref(), view.strong_since(&key))?;
        if let Some(head) = theirs.as_ref().filter(|it| is_new && is_excerpt(it)) {
            let stamp = decode_stamp(head);
            records.pulls().note(&key, stamp);
            merged.pulled.push((key.clone(), stamp));
            (is_new, answer) = (false, Some(encode_state(&State::default())));
        }
        merged.states.push(answer);
        if let Some(state) = theirs.filter(|_| is_new) {
            let write = ReplicaWrite {
                key,
                state,
                context,
            };
            ops.push(StoreOp::Write(write.into()));
        }
    }
    merged.missing = ops.len();
    apply(store, ops).await.map(|()| merged)
}

/// Has the store take writes in their order.
pub(crate) async fn apply(
    store: &Addr<StoreKeeper>,
    mut ops: Vec<StoreOp>,
) -> Result<(), MergeError> {
    while !ops.is_empty() {
        // The store works out only the first long write of a batch beside its thread.
        let is_long = |op: &StoreOp| matches!(op, StoreOp::Write(it) if it.has_many_entries());
        let up_to_long = ops.iter().position(is_long).map_or(ops.len(), |at| at + 1);
        let rest = ops.split_off(up_to_long.min(AT_ONCE));
        let apply = Apply {
            ops: std::mem::replace(&mut ops, rest),
            ..Apply::default()
        };
        let applied = store.send(apply).await;
        for reply in applied.or(Err(MergeError::GoingDown))? {
            reply.map_err(MergeError::Refused)?;
        }
    }
    Ok(())
}

/// Returns whether the given state changes this node's record, and the merged state if it changes
/// the sender's.
fn compare(
    ours: Option<Bytes>,
    theirs: Option<&Bytes>,
    strong_since: Option<u64>,
) -> Result<(bool, Option<Bytes>), StateError> {
    let (ours, theirs) = match (ours, theirs) {
        (ours, None) => return Ok((false, ours)),
        // Equal states have equal bytes.
        (Some(ours), Some(theirs)) if ours == *theirs => return Ok((false, None)),
        (ours, Some(theirs)) => (ours, decode_state_or_head(theirs)?),
    };
    let Some(ours) = ours.map(|bytes| decode_state_or_head(&bytes)).transpose()? else {
        return Ok((true, None));
    };
    if ours.is_excerpt() || theirs.is_excerpt() {
        let order = precedence(&theirs, &ours, strong_since).unwrap_or(Ordering::Equal);
        return Ok((order.is_gt(), order.is_lt().then(|| encode_state(&ours))));
    }
    let both = sync_since(&ours, &theirs, strong_since);
    let answer = (both != theirs).then(|| encode_state(&both));
    Ok((both != ours, answer))
}
