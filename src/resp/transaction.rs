//! Runs a script, a MULTI, or a command that moves data between keys, as if alone (P18).
//!
//! `dynamo/transaction/` decides which transactions share a coordinator, locks and a commit.

mod coordinator;
mod strong;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::Actor;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout};

use self::coordinator::TransactionCoordinator;
use super::client::WatchedKeys;
use super::database::{CommandScope, Database};
use super::workspace::Workspace;
use crate::actors::requests::key_locks::KeyLocks;
use crate::commands::arguments::{Parsed, fixed};
use crate::commands::failures::UNKNOWN;
pub(super) use crate::commands::failures::not_atomic;
use crate::commands::grants::record_of;
use crate::commands::reply::RespReply;
use crate::commands::row::SentCommand;
use crate::dynamo::command::LuaCall;
use crate::dynamo::key::Key;
use crate::dynamo::transaction::{RunStop, TOO_MANY_KEYS, TransactionMachine, TransactionQueues};
use crate::limits::{DELETED_KEYS, TRANSACTION_KEYS, TRANSACTION_TIMEOUT};
use crate::metrics::operations::Outcome;
use crate::threads::PerThread;

/// How long a long script or a large transaction waits for its turn.
const TURN_TIME: Duration = Duration::from_secs(5);

const CROWDED: RespReply =
    fixed("TRYAGAIN too many long scripts or large transactions are running on this node");

/// What an error calls a transaction that may not run command by command.
pub(super) const ON_STRONG_KEYS: &str = "transaction on strong keys";

/// Why a request is no transaction in a cluster with a shard.
pub(super) const ORDINARY_KEY: &str = "it uses an ordinary key without declaring it, or beside other keys or a command without a key; `quorate strong list` shows the exceptions";

/// What a transaction does.
pub(super) enum TransactionBody {
    Script(Box<LuaCall>),
    /// They run if these keys have not changed.
    Commands(Vec<SentCommand>, WatchedKeys),
}

/// The reply to each command, or one for the whole transaction. Or else the reason why it cannot be atomic; it has
/// then had no effect.
pub(super) type TransactionOutcome = Result<Parsed<Vec<RespReply>>, &'static str>;

struct WaitingTransaction {
    database: Database,
    body: TransactionBody,
    deadline: Instant,
    most_keys: usize,
    /// The key for which this transaction is queued behind others of this worker. It is cleared at the first run.
    awaited: Cell<Option<Key>>,
    seed: u64,
    /// Set when full disks have refused a commit that this transaction led. The transaction then runs
    /// without followers.
    runs_alone: Cell<bool>,
}

/// The waiting transactions of one caller. Each caller has its own queues, because a commit is logged under one caller.
type SharedQueues =
    Rc<RefCell<TransactionQueues<(Rc<WaitingTransaction>, oneshot::Sender<TransactionOutcome>)>>>;

thread_local! {
    /// The queues of each caller on this worker.
    static QUEUES: PerThread<BTreeMap<Option<Arc<str>>, SharedQueues>> = const { PerThread::empty() };
}

/// Builds the reply to a whole transaction after one of its commands was refused with `refusal`.
pub(super) fn nothing_applied(refusal: &RespReply) -> RespReply {
    let RespReply::Error(why) = refusal else {
        return refusal.clone();
    };
    RespReply::error(format!("{why} (nothing was applied)"))
}

fn watched_records(watched: &WatchedKeys) -> impl Iterator<Item = (Key, i64)> {
    let all = watched.iter();
    all.filter_map(|((number, key), version)| {
        Some((Key::new(record_of(*number, key)).ok()?, *version))
    })
}

impl Database {
    /// Queues a transaction at once.
    pub(super) fn transact(
        &self,
        body: TransactionBody,
    ) -> impl Future<Output = TransactionOutcome> + use<> {
        let ((answer, answered), keys) = (oneshot::channel(), self.keys_to_lock(&body));
        let most_keys = self.most_keys(&body, &keys);
        let too_many = (keys.len() > most_keys).then_some(TOO_MANY_KEYS);
        if let Some(why) = self.obstacle_to_locks(&keys).or(too_many) {
            // One key needs no lock to be atomic.
            let several = keys.iter().filter(|_| keys.len() > 1);
            drop(answer.send(self.not_atomic_on(several, why)));
        } else {
            let caller = self.caller.as_ref().map(|it| it.name.clone());
            let queues = QUEUES
                .with(|it| it.with(BTreeMap::new, |all| all.entry(caller).or_default().clone()));
            let (database, deadline) = (self.clone(), Instant::now() + TRANSACTION_TIMEOUT);
            let waiting = Rc::new(WaitingTransaction {
                database,
                body,
                deadline,
                most_keys,
                awaited: queues.borrow().queued_key(&keys).cloned().into(),
                seed: self.next_seed(),
                runs_alone: Cell::new(false),
            });
            let new = queues.borrow_mut().push(keys.into(), (waiting, answer));
            if let Some(id) = new {
                TransactionCoordinator(queues, id).start();
            }
        }
        async { answered.await.unwrap_or(Ok(Err(UNKNOWN))) }
    }

    /// Runs one command that moves data between keys.
    pub(super) async fn move_atomically(&self, command: SentCommand) -> Parsed<RespReply> {
        let outcome = self
            .transact(TransactionBody::Commands(vec![command], WatchedKeys::new()))
            .await;
        outcome
            .map_err(|why| not_atomic("move", why))??
            .pop()
            .ok_or(UNKNOWN)
    }

    /// A key that the client may not use is refused when a command names it.
    fn keys_to_lock(&self, body: &TransactionBody) -> BTreeSet<Key> {
        let granted = |key: &bytes::Bytes| self.granted_key(key).ok();
        match body {
            TransactionBody::Script(call) => call.keys.iter().filter_map(granted).collect(),
            TransactionBody::Commands(commands, watched) => {
                let watched = watched_records(watched).map(|(key, _)| key);
                self.keys_named_by(commands).chain(watched).collect()
            }
        }
    }

    pub(super) fn keys_named_by(&self, commands: &[SentCommand]) -> impl Iterator<Item = Key> {
        let named = commands.iter().flat_map(|(it, args)| it.all_keys_of(args));
        named.filter_map(|key| self.granted_key(key).ok())
    }

    /// The most keys of a transaction. One that can run command by command instead gets no further keys to delete, since
    /// it would hold their locks for seconds.
    fn most_keys(&self, body: &TransactionBody, keys: &BTreeSet<Key>) -> usize {
        let has_fallback = match body {
            TransactionBody::Script(_) => {
                keys.len() <= 1 && !self.server.has_strong_keys(self.number)
            }
            TransactionBody::Commands(_, watched) => {
                watched.is_empty() && self.server.may_fall_back(keys.iter().cloned())
            }
        };
        TRANSACTION_KEYS + if has_fallback { 0 } else { DELETED_KEYS }
    }

    /// Why these keys cannot be locked.
    pub(super) fn obstacle_to_locks<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a Key>,
    ) -> Option<&'static str> {
        if self.server.has_shard {
            return Some(ORDINARY_KEY);
        }
        let is_distant = keys.into_iter().any(|key| self.home_of(key).is_some());
        is_distant.then_some("another site is the home of one of its keys")
    }

    pub(super) fn locks_of(&self, machine: TransactionMachine) -> Rc<KeyLocks> {
        let node = (self.node.clone(), self.server.view.clone());
        KeyLocks::new(node, self.options(), machine)
    }

    /// The caller must hold no lock, since those that have a turn may wait for it.
    pub(super) async fn turn_for_long_script(&self) -> Parsed<OwnedSemaphorePermit> {
        let turn = timeout(TURN_TIME, self.server.long_scripts.clone().acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or(CROWDED)
    }
}

impl WaitingTransaction {
    /// Records for `quorate top` that this transaction has waited for `key` until now.
    fn note_wait(&self, key: &Key, outcome: Outcome) {
        let waited =
            (Instant::now() + TRANSACTION_TIMEOUT).saturating_duration_since(self.deadline);
        (self.database.node).note_lock_wait(key, self.database.options(), waited, outcome);
    }

    async fn run(&self, workspace: &Rc<Workspace>) -> Parsed<Vec<RespReply>> {
        if let Some(key) = self.awaited.take() {
            self.note_wait(&key, Outcome::Done);
        }
        let scope = Some(Rc::new(CommandScope::Atomic(workspace.clone())));
        let database = Database {
            scope,
            seeds: Some(Rc::new(fastrand::Rng::with_seed(self.seed).into())),
            ..self.database.clone()
        };
        database.check_client()?;
        workspace.notes().most_keys = self.most_keys;
        let (commands, watched) = match &self.body {
            TransactionBody::Script(call) => {
                return Ok(vec![database.run_script_in(workspace, call).await]);
            }
            TransactionBody::Commands(commands, watched) => (commands, watched),
        };
        if commands.len() > 1 && database.server.has_strict_order {
            workspace.notes().keep_order();
        } else if commands.len() > 1 {
            workspace.notes().remove_last();
        }
        for (key, version) in watched_records(watched) {
            if !workspace.has_version(&key, version).await? {
                return Err(RespReply::NullArray);
            }
        }
        // It may run again, so its replies count only once they are final.
        let answered = (database.collection.as_ref()).map(|all| (all, all.answered.get()));
        let replies = Box::pin(database.execute(commands)).await;
        if let Some((all, before)) = answered {
            all.answered.set(before);
        }
        // Redis would run a command that Quorate does not support, so the other commands must not apply without it.
        match replies.iter().find(|it| it.is_unsupported()) {
            Some(refusal) => Err(workspace.stop(RunStop::Failed(nothing_applied(refusal)))),
            None => Ok(replies),
        }
    }
}
