//! What the commands on several keys need of the engine that holds those keys.

use std::any::Any;
use std::rc::Rc;
use std::slice::from_ref;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::arguments::{NO_ENTRIES, Parsed, content};
use crate::dynamo::command::{CommandError, KeyCommand, Returned};
use crate::executor::string;
use crate::failures::UNKNOWN;
use crate::reply::RespReply;
use crate::security::tokens::Grant;

/// How many keys of one command or transaction are worked on at once.
pub const KEYS_AT_ONCE: usize = 32;

/// One client's access to one database.
pub type KeyAccess = Rc<dyn KeyEngine>;

/// The outcome of a call to an engine. Only the ring makes its caller wait for it.
pub type EngineCall<'a, T> = LocalBoxFuture<'a, Parsed<T>>;

/// The keys of one database, as one client may use them.
pub trait KeyEngine {
    /// The number of the database.
    fn database(&self) -> u8;

    /// The same client's access to another database.
    fn in_database(&self, database: u8) -> KeyAccess;

    /// Decides what the next command draws.
    fn next_seed(&self) -> u64;

    /// Checks the length of a key, and that the client has the grant for it.
    fn check(&self, key: &[u8], grant: Grant) -> Parsed<()>;

    /// Refuses a string of this length, before any key is written.
    fn check_string(&self, bytes: usize) -> Parsed<()>;

    /// Checks the size of an answer that is being collected.
    fn check_answer(&self, bytes: usize, too_large: RespReply) -> Parsed<()>;

    /// Refuses a key that may not hold a stream.
    fn check_stream(&self, key: &[u8]) -> Parsed<()>;

    /// Refuses a move between two lists that would not be atomic.
    fn check_move(&self, from: &[u8], to: &[u8]) -> Parsed<()>;

    /// Runs commands on a key together, if the client has the grant for them.
    fn run<'a>(
        &'a self,
        key: &'a [u8],
        commands: &'a [KeyCommand],
    ) -> EngineCall<'a, Vec<Returned>>;

    /// Runs a job whose time grows with this number of entries. A long one may run on another thread.
    fn run_job(&self, entries: usize, job: Box<dyn FnOnce() + Send>) -> LocalBoxFuture<'_, ()>;

    /// The access for one write that stores a value at `to` before it is removed from `from`.
    fn for_move(&self, from: &[u8], to: &[u8]) -> Parsed<KeyAccess>;

    /// Gives a key another name, and returns whether it has moved. An absent key is an error.
    fn rename<'a>(&'a self, from: &'a [u8], to: &'a [u8], replaces: bool) -> EngineCall<'a, bool>;

    /// The result of `string` without a future, on an engine that [answers at once](Self::answers_at_once).
    fn string_now(&self, _key: &Bytes) -> Option<Parsed<Option<Bytes>>> {
        None
    }

    /// Whether each of its calls is ready when it is first polled.
    fn answers_at_once(&self) -> bool {
        false
    }

    /// Whether a pop from several keys saves time if it first reads all of them at once.
    fn reads_ahead(&self) -> bool;

    /// Admits a command that hands entries to its client. It keeps the result until it has ended.
    fn open_pop(&self) -> Parsed<Option<Box<dyn Any>>>;

    /// Makes the reply to a result. If that has taken elements, the reply holds them until it has been sent.
    fn holding(
        &self,
        key: &[u8],
        returned: Returned,
        answer: &dyn Fn(Returned) -> Parsed<RespReply>,
    ) -> Parsed<RespReply>;

    /// Runs the words of a blocking move once, and atomically.
    fn try_move(&self, words: Vec<Bytes>) -> EngineCall<'_, RespReply>;

    /// Tries a command until it finds something. The reply to a timeout is no list.
    fn wait_for<'a>(&'a self, command: BlockedCommand<'a>) -> EngineCall<'a, RespReply>;

    /// Whether the command has been parsed again after a wait. Its keys were checked before that.
    fn is_resumed(&self) -> bool;

    /// A page of `SCAN`, and the next cursor. This and the following calls reach only the keys that the client may use.
    fn scan<'a>(
        &'a self,
        cursor: u64,
        options: &'a ScanOptions<'a>,
    ) -> EngineCall<'a, (Vec<Bytes>, u64)>;

    /// All keys that match a pattern, as the items of a reply.
    fn keys<'a>(&'a self, pattern: &'a [u8]) -> EngineCall<'a, Vec<RespReply>>;

    fn random_key(&self) -> EngineCall<'_, Option<Bytes>>;

    fn count(&self) -> EngineCall<'_, usize>;

    /// Deletes the keys of this database, or of all.
    fn flush(&self, is_all: bool) -> EngineCall<'_, ()>;
}

impl dyn KeyEngine {
    /// Runs one command on a key.
    pub(crate) async fn one(&self, key: &[u8], command: KeyCommand) -> Parsed<Returned> {
        self.run(key, from_ref(&command))
            .await?
            .pop()
            .ok_or(UNKNOWN)
    }

    /// The string that a key holds. A key of another type has none.
    pub(crate) async fn string(&self, key: &Bytes) -> Parsed<Option<Bytes>> {
        let found = content(self.one(key, NO_ENTRIES).await?)?;
        Ok(string(found.as_ref()).ok().flatten())
    }

    /// Like [`KeyEngine::run_job`], for a job with a result.
    pub(crate) async fn work_on<T: Send + 'static>(
        &self,
        entries: usize,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Parsed<T> {
        let (sender, result) = sync_channel(1);
        let job = move || {
            let _its_client_has_left = sender.try_send(job());
        };
        self.run_job(entries, Box::new(job)).await;
        result.try_recv().or(Err(UNKNOWN))
    }
}

/// The options of `SCAN`.
pub struct ScanOptions<'a> {
    pub pattern: &'a [u8],
    /// About how many keys the page looks at.
    pub count: usize,
    pub of_type: Option<&'a [u8]>,
}

/// One try of a blocked command. It gives no reply if it has found nothing.
pub type QueueTry = LocalBoxFuture<'static, Parsed<Option<RespReply>>>;

/// What a blocked command does when it finds something.
#[derive(Clone, PartialEq, Eq)]
pub enum WaitKind {
    /// It takes elements, which return if it is too late.
    Take,
    /// It removes elements for good, so its outcome must be awaited.
    Pop,
    /// The same for a move. Its target may have the wrong type.
    Move,
    /// It delivers entries to this consumer group.
    Group(Bytes),
    /// It only reads.
    Read,
}

impl WaitKind {
    /// Whether a command that has waited goes on waiting after this error. As in Redis, a pop does if its key gets
    /// another type.
    pub fn ignores(&self, error: &RespReply) -> bool {
        matches!(self, Self::Take | Self::Pop | Self::Read)
            && *error == CommandError::WrongType.into()
    }
}

/// A blocked command.
pub struct BlockedCommand<'a> {
    pub kind: WaitKind,
    pub keys: &'a [Bytes],
    /// Gives its words, in a form that waits for the same data when it runs again.
    pub words: &'a dyn Fn() -> Vec<Bytes>,
    /// Zero for no timeout.
    pub timeout: Duration,
    /// Tries all keys, or only the one at this place.
    pub attempt: &'a dyn Fn(KeyAccess, Option<usize>) -> QueueTry,
}
