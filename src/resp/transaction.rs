//! Runs a script, a MULTI after WATCH, or a command that moves data between keys, as if alone (P18).
//!
//! The transactions that name the same keys on one worker have one coordinator. Those that have arrived when it
//! gets the locks run one after the other, and commit together.

mod round;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout};

use self::round::TransactionRound;
use super::client::WatchedKeys;
use super::database::{CommandScope, Database, UNKNOWN, record_of};
use super::workspace::{TOO_MANY_KEYS, Workspace};
use crate::actors::requests::key_locks::KeyLocks;
use crate::dynamo::command::LuaCall;
use crate::dynamo::key::Key;
use crate::limits::{TRANSACTION_KEYS, TRANSACTION_TIMEOUT};
use crate::resp::commands::row::SentCommand;
use crate::resp::protocol::arguments::{Parsed, fixed};
use crate::resp::protocol::reply::RespReply;

/// How long a long script or a large transaction waits for its turn.
const TURN_TIME: Duration = Duration::from_secs(5);

const CROWDED: RespReply =
    fixed("TRYAGAIN too many long scripts or large transactions are running on this node");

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
    seed: u64,
}

type TransactionQueue =
    RefCell<VecDeque<(Rc<WaitingTransaction>, oneshot::Sender<TransactionOutcome>)>>;

/// The keys that transactions name, and their caller, for whom the commit is logged.
type QueueName = (Rc<BTreeSet<Key>>, Option<Arc<str>>);

thread_local! {
    /// The queue of each coordinator on this worker.
    static QUEUES: RefCell<BTreeMap<QueueName, Rc<TransactionQueue>>> = const { RefCell::new(BTreeMap::new()) };
}

/// It ends when its queue is empty, whatever has become of the clients.
struct TransactionCoordinator {
    name: QueueName,
    queue: Rc<TransactionQueue>,
}

impl Actor for TransactionCoordinator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let (name, queue) = (self.name.clone(), self.queue.clone());
        let rounds = async move {
            while let Some(round) = TransactionRound::next(&name.0, &queue) {
                round.run().await;
            }
            QUEUES.with_borrow_mut(|all| all.remove(&name));
        };
        ctx.spawn(rounds.into_actor(self).map(|(), _, ctx| ctx.stop()));
    }
}

/// The refusal of what must not run command by command.
pub(super) fn not_atomic(what: &str, why: &str) -> RespReply {
    RespReply::error(format!(
        "UNSUPPORTED this {what} cannot be atomic, since {why}; nothing was applied"
    ))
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
        if let Some(why) = self.obstacle_to_locks(&keys) {
            drop(answer.send(Err(why)));
        } else {
            let (database, deadline) = (self.clone(), Instant::now() + TRANSACTION_TIMEOUT);
            let waiting = Rc::new(WaitingTransaction {
                database,
                body,
                deadline,
                seed: self.next_seed(),
            });
            self.queue_for(keys)
                .borrow_mut()
                .push_back((waiting, answer));
        }
        async { answered.await.unwrap_or(Ok(Err(UNKNOWN))) }
    }

    /// A key that the client may not use is refused when a command names it.
    fn keys_to_lock(&self, body: &TransactionBody) -> BTreeSet<Key> {
        let granted = |key: &bytes::Bytes| self.granted_key(key).ok();
        match body {
            TransactionBody::Script(call) => call.keys.iter().filter_map(granted).collect(),
            TransactionBody::Commands(commands, watched) => {
                let named = commands.iter().flat_map(|(it, args)| it.keys_of(args));
                let watched = watched_records(watched).map(|(key, _)| key);
                named.filter_map(granted).chain(watched).collect()
            }
        }
    }

    fn queue_for(&self, keys: BTreeSet<Key>) -> Rc<TransactionQueue> {
        let name: QueueName = (keys.into(), self.caller.as_ref().map(|it| it.name.clone()));
        let start = |name: &QueueName| {
            let (name, queue) = (name.clone(), Rc::<TransactionQueue>::default());
            TransactionCoordinator {
                name,
                queue: queue.clone(),
            }
            .start();
            queue
        };
        if name.0.is_empty() {
            return start(&name);
        }
        QUEUES.with_borrow_mut(|all| all.entry(name).or_insert_with_key(start).clone())
    }

    /// Why these keys cannot be locked.
    pub(super) fn obstacle_to_locks<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a Key>,
    ) -> Option<&'static str> {
        if !self.server.has_locks() {
            return Some("not all members are upgraded");
        }
        keys.into_iter()
            .enumerate()
            .find_map(|(place, key)| match place {
                TRANSACTION_KEYS.. => Some(TOO_MANY_KEYS),
                _ => self
                    .home_of(key)
                    .map(|_| "another site is the home of one of its keys"),
            })
    }

    pub(super) fn locks_for(&self, keys: BTreeSet<Key>, deadline: Instant) -> Rc<KeyLocks> {
        let node = (self.node.clone(), self.server.view.clone());
        KeyLocks::new(node, self.options(), keys, deadline)
    }

    /// The caller must hold no lock, since those that have a turn may wait for it.
    pub(super) async fn turn_for_long_script(&self) -> Parsed<OwnedSemaphorePermit> {
        let turn = timeout(TURN_TIME, self.server.long_scripts.clone().acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or(CROWDED)
    }
}

impl WaitingTransaction {
    async fn run(&self, workspace: &Rc<Workspace>) -> Parsed<Vec<RespReply>> {
        let scope = Some(Rc::new(CommandScope::Atomic(workspace.clone())));
        let database = Database {
            scope,
            seeds: Some(Rc::new(fastrand::Rng::with_seed(self.seed).into())),
            ..self.database.clone()
        };
        database.check_client()?;
        let (commands, watched) = match &self.body {
            TransactionBody::Script(call) => {
                return Ok(vec![database.run_script_in(workspace, call).await]);
            }
            TransactionBody::Commands(commands, watched) => (commands, watched),
        };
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
        Ok(replies)
    }
}
