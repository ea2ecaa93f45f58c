//! The messages a replica understands. The local store and a remote peer handle the same ones, so
//! a coordinator cannot tell them apart.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::{Message, Recipient};
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::dynamo::key::Key;
use crate::dynamo::listing::{KeyCall, KeyReply};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::DecideRequest;
use crate::dynamo::version::{Reason, WriterId};
pub use crate::wire::peer::{AppliedWrite, DecideReply};
use crate::wire::trace::TraceId;

/// The capacity of the mailboxes that requests pass: actix takes 0 for no limit. Admission bounds the
/// requests already, and a full mailbox would park and wake each sender.
pub const UNBOUNDED: usize = 0;

/// The ring and the deadline of a replica request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaContext {
    /// The epoch of the sender's ring.
    pub epoch: u64,
    /// Which owners of the partition are addressed.
    pub set: OwnerSet,
    /// Travels between nodes as the time left.
    pub deadline: Instant,
    /// The client's request that it is part of.
    pub trace: Option<TraceId>,
    /// The most bytes of a record that the caller has memory for, if it counts them.
    pub room: Option<usize>,
    /// Whether a full cache or, within a small allowance, a full disk accepts the write although it adds data. See
    /// [`WriteOperation::has_allowance`](crate::dynamo::coordinator::WriteOperation::has_allowance).
    pub has_allowance: bool,
    /// For the merge of an exclusive write: its writer. The replica must then
    /// [confirm](crate::dynamo::update::confirm) the write.
    pub claimant: Option<WriterId>,
}

/// Asks for the replica's state of a key.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<ReadReply, Fault>")]
pub struct ReplicaRead {
    pub key: Key,
    pub wanted: Wanted,
    /// The ring and the deadline.
    pub context: ReplicaContext,
}

/// The replica's state, encoded; `None` if the key was never written. Equal states have equal
/// bytes.
pub type ReadReply = Option<Bytes>;

/// Asks the replica to merge a state into its record, durably.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct ReplicaWrite {
    pub key: Key,
    /// The encoded state, or an excerpt.
    pub state: Bytes,
    /// The ring and the deadline.
    pub context: ReplicaContext,
}

/// Asks the replica to apply a client's write to its record, durably, under a dot of its own.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<DecideReply, Fault>")]
pub struct ReplicaDecide {
    pub key: Key,
    pub write: Arc<DecideRequest>,
    /// The ring and the deadline.
    pub context: ReplicaContext,
    /// Whether the coordinator wants the new state before the deciding owner's sync.
    pub ahead: Ahead,
}

impl ReplicaDecide {
    /// Whether a coordinator that gets no reply gives up on this owner and asks the next one, even though the request
    /// is not remembered in the record.
    pub fn may_be_abandoned(&self) -> bool {
        self.write.remember != Some(Reason::Doubtful) && self.write.op.may_be_repeated()
    }
}

/// How a coordinator gets a new state while the deciding owner still syncs it. That owner may always sync first.
#[derive(Debug, Clone)]
pub enum Ahead {
    /// Not at all.
    No,
    /// In a message from the local store. The reply follows the sync.
    Message(UnsyncedNotice),
    /// In the reply of another node, as [`DecideReply::Unsynced`].
    Reply,
}

/// The way to tell a coordinator that its write is decided and not durable yet. It may then be sent to other replicas.
#[derive(Debug, Clone)]
pub struct UnsyncedNotice(Arc<Mutex<Option<oneshot::Sender<AppliedWrite>>>>);

impl UnsyncedNotice {
    /// Creates both ends.
    pub fn new() -> (Self, oneshot::Receiver<AppliedWrite>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Arc::new(Mutex::new(Some(sender)))), receiver)
    }

    /// Only the first of all its clones has an effect.
    pub fn send(&self, applied: AppliedWrite) {
        if let Some(sender) = self.0.lock().ok().and_then(|mut it| it.take()) {
            drop(sender.send(applied));
        }
    }
}

/// Asks for the keys with a value of all partitions that the replica serves.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<KeyReply, Fault>")]
pub struct ReplicaKeys {
    /// Which keys.
    pub call: KeyCall,
    /// The caller's deadline.
    pub deadline: Instant,
}

impl ReplicaKeys {
    /// A call whose remaining time starts now.
    pub fn now(call: KeyCall) -> Self {
        let deadline = Instant::now() + Duration::from_millis(call.left_ms);
        Self { call, deadline }
    }
}

/// The addresses of a replica, local or remote.
#[derive(Debug, Clone)]
pub struct Replica {
    /// Reads.
    pub read: Recipient<ReplicaRead>,
    /// Merges.
    pub write: Recipient<ReplicaWrite>,
    /// Decisions.
    pub decide: Recipient<ReplicaDecide>,
    /// Lists.
    pub keys: Recipient<ReplicaKeys>,
}
