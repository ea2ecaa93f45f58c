//! What a caller and the leader send each other. A caller is one worker of one process.
//!
//! A link begins with [`ToLeader::Hello`], and carries batches only after the leader's [`FromLeader::Welcome`]. The
//! leader then ignores the caller's earlier links, so an attempt that is late can never run after its retry.

use std::sync::Arc;

use bytes::Bytes;
use quorate_commands::row::RespCommand;
use quorate_commands::table::find;
use quorate_core::dynamo::command::KeyCommand;
use quorate_core::dynamo::sites::SiteName;
use quorate_system::security::tokens::Caller;
use serde::{Deserialize, Serialize};

use crate::effect::ShardKeyName;
use crate::link_format::{append_value, nested, shared, words};
use crate::list_request::ShardList;
use crate::move_request::MoveRequest;
use crate::notices::NoticeQuery;
use crate::tracked_report::TrackedReport;
use crate::versioned::VersionedRequest;

/// A message of a caller is a sequence of these.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToLeader {
    /// Begins each message.
    Vote(CallerVote),
    /// With the caller's id, once it has one.
    Hello(Option<u64>),
    Batch(
        BatchName,
        BatchAttempt,
        #[serde(deserialize_with = "shared")] Arc<ShardBatch>,
    ),
    /// Ends the wait of a blocking command. Its answer has no reply, unless it was served before.
    Cancel(BatchName),
    /// The caller is a *guest*: it is in another site, and reaches only shared keys.
    Guest,
}

/// A message of the leader is a sequence of these.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FromLeader {
    /// The caller's id. It is a new one if the log has ended the caller.
    Welcome(u64),
    Answer(BatchName, BatchAnswer),
    /// A blocking command waits. A further attempt must send these words, which name the ids that `$` stood for.
    Parked(BatchName, Vec<Bytes>),
    /// Asks for a message, whose vote confirms the leader for the turns up to this number.
    AskVote(u64),
    /// A guest publishes the messages of its requests in its own site.
    Publish(ShardMessage),
}

/// A message that a script or a transaction has published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMessage {
    pub is_sharded: bool,
    pub channel: Bytes,
    pub text: Bytes,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CallerVote {
    /// The caller's node had it after the message's batches had arrived, and after the question `asked`.
    pub(crate) vote: Option<LatestVote>,
    /// The number of the latest [`FromLeader::AskVote`] on this link.
    pub(crate) asked: u64,
    /// Whether the caller has so many reads that further messages will soon follow.
    pub(crate) is_busy: bool,
}

/// A voter's replica, and the latest term in which it has voted or followed a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatestVote {
    pub replica: u64,
    pub term: u64,
}

/// A slot of a caller has one batch at a time. So the shard needs to store only one answer for each slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchName {
    pub(crate) slot: u64,
    /// No two batches of a caller have the same number.
    pub(crate) number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BatchAttempt {
    First,
    /// An earlier attempt may have run. A blocking command has already waited for so many milliseconds.
    Again(u64),
    /// The same, but the batch must not run any more.
    Cancelled,
}

/// Requests of one connection, which run in their order. A blocking command is a batch of its own.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ShardBatch {
    /// What the client may do, if the node has tokens.
    pub grants: Option<Arc<Caller>>,
    pub requests: Vec<ShardRequest>,
    /// Names a client with `CLIENT TRACKING`. The notices of its writes carry the name, and the answer has reports.
    pub author: Option<u64>,
}

/// Each takes effect at one moment, and has one reply.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ShardRequest {
    Command(#[serde(deserialize_with = "shared")] Arc<ShardCommand>),
    /// The watched keys with their versions, and the commands. If its reply is `OK`, those of the commands follow.
    Transaction(Vec<(ShardKeyName, i64)>, Vec<Arc<ShardCommand>>),
    /// Its reply is a `Returned` as MessagePack. The caller has checked the grant.
    OnKey(ShardKeyName, #[serde(with = "nested")] Box<KeyCommand>),
    Versioned(#[serde(with = "nested")] Box<VersionedRequest>),
    List(#[serde(with = "nested")] Box<ShardList>),
    /// Its reply is a list in MessagePack. For each database, it has the number of keys and of those that expire.
    KeyCounts,
    /// Its reply is a list of [`ShardCache`](crate::ShardCache) as MessagePack.
    CacheFigures,
    /// A step of a scan for the keys with a prefix, from a position on. Its reply is [`WeighedKeys`](crate::WeighedKeys)
    /// as MessagePack. The caller has checked the grant.
    Weigh(ShardKeyName, u64),
    /// Ends pops, each with whether its client has the elements. Its reply is empty.
    Settle(Vec<(u64, bool)>),
    Notices(#[serde(with = "nested")] NoticeQuery),
    Move(#[serde(with = "nested")] Box<MoveRequest>),
    /// It is a batch of its own.
    Sharing(#[serde(with = "nested")] SharingRequest),
}

/// The steps by which a node carries shared keys from another site's leader to its own. An empty reply means that there is
/// nothing to carry now.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SharingRequest {
    /// Gives the leader a site's reply to the previous pull, which may be empty. Its reply is the next pull.
    Exchange(SiteName, Bytes),
    /// Gives a pull to the other site's leader.
    Pull(Bytes),
    /// Its reply is a [`SharingProgress`](crate::SharingProgress) as MessagePack.
    Progress,
}

/// A command as its client has sent it. A script has its source in the place of its hash.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardCommand {
    pub database: u8,
    pub is_resp3: bool,
    #[serde(deserialize_with = "words")]
    pub words: Vec<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchAnswer {
    /// The encoded replies of the first requests. The others have not run, and may be sent in another batch. `None` if
    /// the outcome is unknown.
    pub replies: Option<Vec<Bytes>>,
    /// The pops that the shard holds until they are settled, each after the place of its reply.
    pub pops: Vec<(usize, u64)>,
    /// If the batch has an author, one for each request that has run. A wait that has timed out has none.
    pub reports: Vec<TrackedReport>,
    /// The leader's time at the batch's first flush. A backup goes by that clock.
    pub flushed_at: Option<u64>,
}

/// What a node sends to the leader before it passes on the messages of a caller in another site.
pub fn guest_notice() -> Bytes {
    let mut message = Vec::new();
    append_value(&mut message, &ToLeader::Guest);
    message.into()
}

impl ToLeader {
    pub(crate) fn requests(&self) -> &[ShardRequest] {
        match self {
            Self::Batch(.., batch) => &batch.requests,
            Self::Vote(..) | Self::Hello(_) | Self::Cancel(_) | Self::Guest => &[],
        }
    }
}

impl ShardBatch {
    /// Whether it has only commands that read and never block.
    pub(crate) fn only_reads(&self) -> bool {
        let reads = |row: &RespCommand| row.only_reads() && !row.may_wait();
        self.requests.iter().all(|request| {
            matches!(request, ShardRequest::Command(it) if find(&it.words).is_ok_and(reads))
        })
    }

    /// Whether a guest may send it. The leader checks the keys as they are used.
    pub(crate) fn suits_guest(&self) -> bool {
        self.requests.iter().all(|request| {
            matches!(
                request,
                ShardRequest::Command(_)
                    | ShardRequest::Transaction(..)
                    | ShardRequest::OnKey(..)
                    | ShardRequest::Settle(_)
                    | ShardRequest::Sharing(SharingRequest::Pull(_) | SharingRequest::Progress)
            )
        })
    }

    /// A batch of one request, with all grants.
    pub fn of(request: ShardRequest) -> Self {
        Self {
            requests: vec![request],
            ..Self::default()
        }
    }
}

impl BatchAnswer {
    /// No request has run.
    pub(crate) fn unrun() -> Self {
        Self {
            replies: Some(Vec::new()),
            pops: Vec::new(),
            reports: Vec::new(),
            flushed_at: None,
        }
    }
}
