//! Client requests and their answers: the contract between `http` and the coordinators.

use std::sync::Arc;

use actix::Message;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub use super::waits::EarlierWaits;
use super::waits::WaitLedger;
pub use crate::dynamo::coordinator::{Applied, Failure, ReadAnswer, WriteAnswer, WriteOperation};
use crate::dynamo::key::Key;
use crate::dynamo::listing::{KeyRange, Page};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::record::{State, Unfit, ValueType, Wanted};
use crate::dynamo::sites::SiteName;
use crate::dynamo::update::{RefusalKind, WriteKind};
use crate::metrics::counter::labels;
use crate::metrics::operations::{Operation, Outcome};
use crate::wire::home::{HomeAnswer, HomeCall};
use crate::wire::removal::{FlushCursor, FlushReply};
use crate::wire::state::size_hint;
use crate::wire::trace::TraceId;
use crate::wire::value::length;

labels! {
    /// The protocol of a client.
    Protocol {
        Http "http",
        Redis "redis",
    }
}

/// The options of one request.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch of its own")]
pub struct Options {
    /// Replaces R or W for this request; clamped to the number of owners.
    pub quorum: Option<usize>,
    /// Owners only, and fresh reads.
    pub strict: bool,
    /// Whether the request is refused unless its key is strong.
    pub needs_strong: bool,
    /// While all owners answer, a read never shows less than an earlier one.
    pub monotonic: bool,
    /// How many sites must hold a write before its answer.
    pub sites: usize,
    /// How the request has arrived.
    pub protocol: Protocol,
    /// Follows the request through every node and log line.
    pub trace: TraceId,
    /// The connection, if requests that arrive on it together are one pipeline.
    pub connection: Option<u64>,
    /// The authenticated user, if any.
    pub user: Option<Arc<str>>,
    /// How long the request waited before its admission. The report of slow requests shows this.
    pub waited: EarlierWaits,
    /// Whether it is sent again since its key was moving. Its deadline then counts from its first attempt.
    pub has_met_move: bool,
}

impl Options {
    /// The default options of an HTTP request without a user, which also suit the node's own requests.
    pub fn new(trace: TraceId) -> Self {
        Self {
            quorum: None,
            strict: false,
            needs_strong: false,
            monotonic: false,
            has_met_move: false,
            sites: 1,
            protocol: Protocol::Http,
            trace,
            connection: None,
            user: None,
            waited: EarlierWaits::default(),
        }
    }
}

/// A client's read.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<ReadAnswer, Failure>")]
pub struct Read {
    pub key: Key,
    /// Of a large set or map, the answer may then be an excerpt.
    pub wanted: Wanted,
    /// The request's options.
    pub options: Options,
}

impl Read {
    /// A read of the whole record.
    pub fn whole(key: Key, options: Options) -> Self {
        let wanted = Wanted::Whole;
        Self {
            key,
            wanted,
            options,
        }
    }
}

/// A client's write.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<WriteAnswer, Failure>")]
pub struct Write {
    /// What it does.
    pub operation: WriteOperation,
    /// The request's options.
    pub options: Options,
}

impl Write {
    /// What metrics and logs count it as.
    pub(super) fn counted_as(&self) -> Operation {
        match self.operation.op.kind() {
            WriteKind::Create => Operation::Create,
            WriteKind::Put => Operation::Put,
            WriteKind::Delete => Operation::Delete,
            WriteKind::Change => Operation::Change,
        }
    }
}

/// Waits until so many other sites have all earlier writes of this one, or all if there are fewer. Returns
/// how many have them.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "usize")]
pub struct AwaitSites {
    pub sites: usize,
    pub deadline: Instant,
}

/// Asks a member to delete the next keys that have these prefixes and whose writes it decides. The result is `None` if
/// the member cannot do that.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Option<FlushReply>")]
pub struct FlushAtOwner {
    pub member: NodeId,
    /// Sorted, and not overlapping.
    pub prefixes: Vec<Bytes>,
    pub from: FlushCursor,
}

/// Runs a request in the key's home.
#[derive(Debug, Clone, Message)]
#[rtype(result = "HomeAnswer")]
pub struct AskHome {
    pub home: SiteName,
    pub call: HomeCall,
    pub deadline: Instant,
}

/// A client's request for a page of keys.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<ListAnswer, Failure>")]
pub struct List {
    /// Which keys.
    pub range: KeyRange,
    /// The prefixes that the client may read: sorted, and not overlapping.
    pub within: Vec<Bytes>,
    /// The most keys and prefixes on a page.
    pub limit: usize,
    /// Whether the values are wanted too.
    pub with_values: bool,
    /// Whether [`Page::estimate`] is wanted.
    pub with_estimate: bool,
    /// Whether values are listed without a check of their expiry, which needs the cluster time.
    pub without_time: bool,
    /// A page shows each key as a read with these options would.
    pub options: Options,
}

/// A page that met its quorum.
pub type ListAnswer = Page<Listed>;

/// A key that has a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub key: Key,
    /// How many values it has.
    pub siblings: usize,
    /// Bytes of these values.
    pub bytes: u64,
    /// The expiry time of each value; empty if none expires.
    pub expiries: Vec<Option<u64>>,
    /// The type of each value; empty if all are plain.
    pub types: Vec<Option<ValueType>>,
    /// The values themselves, if they are wanted.
    pub state: Option<State>,
}

impl Listed {
    /// The number of the entries that it holds.
    pub fn entries(&self) -> usize {
        self.state.as_ref().map_or(0, |it| it.entries.items.len())
    }

    /// The entry for the result of a read; `None` if it has no value.
    pub fn of(key: Key, state: State, with_values: bool) -> Option<Self> {
        let values = state.values();
        let of_values = || values.iter().map(|one| length(one.shape)).sum();
        let bytes = state.huge().map_or_else(of_values, |it| it.bytes as u64);
        let siblings = values.len();
        (siblings > 0).then(|| Self {
            key,
            siblings,
            bytes,
            expiries: state.expiries(),
            types: state.types(),
            state: with_values.then_some(state),
        })
    }

    /// About how many bytes its key and its values take in an answer.
    pub fn answer_bytes(&self) -> usize {
        self.key.as_bytes().len() + self.state.as_ref().map_or(0, size_hint)
    }
}

/// Takes a coordinator's one answer, on the coordinator's thread.
pub struct AnswerTo<T>(Box<TakeAnswer<T>>);

/// The callback that receives a request's result. It also receives the coordinator's waits, if a
/// coordinator has run on this node.
type TakeAnswer<T> = dyn FnOnce(Result<T, Failure>, Option<WaitLedger>);

impl<T> AnswerTo<T> {
    pub(super) fn new(take: impl FnOnce(Result<T, Failure>, Option<WaitLedger>) + 'static) -> Self {
        Self(Box::new(take))
    }

    pub(super) fn send(self, answer: Result<T, Failure>) {
        self.0(answer, None);
    }

    pub(super) fn send_with(self, answer: Result<T, Failure>, waits: Option<WaitLedger>) {
        self.0(answer, waits);
    }
}

impl<T: 'static> From<oneshot::Sender<Result<T, Failure>>> for AnswerTo<T> {
    fn from(sender: oneshot::Sender<Result<T, Failure>>) -> Self {
        Self::new(|answer, _| drop(sender.send(answer)))
    }
}

/// About how many bytes a page takes in an answer.
pub fn page_bytes(page: &ListAnswer) -> usize {
    page.keys.iter().map(Listed::answer_bytes).sum()
}

/// The size of the record that a refusal has judged.
pub fn refused_bytes(failure: &Failure) -> Option<usize> {
    let Failure::Refused(refusal, _) = failure else {
        return None;
    };
    match refusal.kind {
        RefusalKind::AlreadyExists
        | RefusalKind::ConditionFailed
        | RefusalKind::TooManySiblings => Some(size_hint(&refusal.state)),
        RefusalKind::NotFound(_) => Some(0),
        RefusalKind::Unfit(_) | RefusalKind::RequestReused => None,
    }
}

impl From<&Failure> for Outcome {
    fn from(failure: &Failure) -> Self {
        match failure {
            Failure::Refused(refusal, _) => match refusal.kind {
                RefusalKind::AlreadyExists => Self::AlreadyExists,
                RefusalKind::ConditionFailed => Self::ConditionFailed,
                RefusalKind::NotFound(_) => Self::NotFound,
                RefusalKind::TooManySiblings => Self::TooManySiblings,
                RefusalKind::Unfit(Unfit::WrongType { .. } | Unfit::NoNumber(_)) => Self::WrongType,
                RefusalKind::Unfit(Unfit::Overflow) => Self::Overflow,
                RefusalKind::Unfit(Unfit::TooManyEntries) => Self::TooManyEntries,
                RefusalKind::RequestReused => Self::RequestReused,
            },
            Failure::QuorumNotMet(..) | Failure::Contested(_) | Failure::NoMajority(..) => {
                Self::QuorumNotMet
            }
            Failure::DeadlineExceeded(_) | Failure::SitesLate => Self::DeadlineExceeded,
            Failure::Overloaded => Self::Overloaded,
            Failure::NotServing
            | Failure::TimeUnknown
            | Failure::Site(_)
            | Failure::OnShard(_)
            | Failure::Moved
            | Failure::AwaitsLevel(_) => Self::NotServing,
            Failure::StorageFull(_) | Failure::CacheFull(_) => Self::StorageFull,
            Failure::NotStrong => Self::ConditionFailed,
            Failure::Huge(_) => Self::TooManyEntries,
        }
    }
}
