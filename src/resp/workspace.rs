//! Carries out a [`TransactionRun`]: it runs commands on copies or at their owners, and counts their memory.

use std::cell::{OnceCell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::server::RespServer;
use crate::actors::requests::key_locks::KeyLocks;
use crate::actors::view::off_worker::off_worker;
use crate::commands::arguments::{Parsed, fixed};
use crate::commands::failures::failure_reply;
use crate::commands::reply::RespReply;
use crate::dynamo::command::{KeyCommand, LockReport, Returned};
use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::key::Key;
use crate::dynamo::record::State;
use crate::dynamo::transaction::{KeyRoute, RunStop, TransactionRun, size_of_all};
use crate::executor::{ExecutorHooks, RecordCopy, run_on_ends};
use crate::limits::{MemoryPressure, PoolCharge, UNCOUNTED_BYTES};
use crate::wire::state::decode_state;

/// A run that holds more than this needs the turn of a long script, which bounds the memory of all runs.
const SMALL_RUN_BYTES: usize = 256 << 10;

/// Decoding a record or running a command of more bytes takes long.
const QUICK_BYTES: usize = 32 << 10;

/// No client sees it, since the replies of a stopped run are dropped.
const STOPPED: RespReply = fixed("ERR stopped");
const UNREADABLE: RespReply =
    fixed("TRYAGAIN the reply of a key's owner is unreadable, and nothing was applied");
const NO_ROOM: RespReply = fixed(
    "TRYAGAIN this node has no memory for a transaction with so many keys now, and nothing was applied",
);

/// The turn of a long script, which all runs of a transaction share.
pub(super) type SharedTurn = Rc<OnceCell<OwnedSemaphorePermit>>;

/// The working state of a [`TransactionRun`], including its record copies and the messages that it will publish.
pub(super) struct Workspace {
    locks: Rc<KeyLocks>,
    server: Arc<RespServer>,
    turn: SharedTurn,
    run: RefCell<TransactionRun<RespReply>>,
    /// Copies of the records, with the effects of the commands so far applied. A missing copy is rebuilt when needed.
    copies: RefCell<BTreeMap<Key, Box<RecordCopy>>>,
    /// The commands with which the running transaction publishes messages.
    messages: RefCell<Vec<Vec<Bytes>>>,
    charge: RefCell<PoolCharge>,
}

impl Workspace {
    pub(super) fn new(
        locks: Rc<KeyLocks>,
        server: Arc<RespServer>,
        turn: SharedTurn,
        run: TransactionRun<RespReply>,
    ) -> Self {
        Self {
            charge: server.connections.traffic().replies.charge(0).into(),
            locks,
            server,
            turn,
            run: run.into(),
            copies: RefCell::default(),
            messages: RefCell::default(),
        }
    }

    pub(super) fn notes(&self) -> RefMut<'_, TransactionRun<RespReply>> {
        self.run.borrow_mut()
    }

    pub(super) fn time(&self) -> Option<u64> {
        Some(self.notes().at).filter(|at| *at > 0)
    }

    /// Stops the running transaction, and returns the error for its current command.
    pub(super) fn stop(&self, why: RunStop<RespReply>) -> RespReply {
        self.notes().stop(why);
        STOPPED
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.notes().is_stopped()
    }

    /// Ends a transaction, and returns the messages that it publishes. The record copies include its
    /// effects, so they are discarded unless `is_kept` says that the effects are kept.
    pub(super) fn end_member(&self, is_kept: bool) -> Vec<Vec<Bytes>> {
        self.copies.borrow_mut().retain(|_, _| is_kept);
        self.messages.take()
    }

    /// Keeps a command that publishes until after the commit.
    pub(super) fn publish_later(&self, words: Vec<Bytes>) -> Parsed<()> {
        self.notes()
            .count_written(words.iter().map(|word| 64 + word.len()).sum());
        self.messages.borrow_mut().push(words);
        self.check_memory(0)
    }

    /// Whether a key is as WATCH has found it. Only its owner knows which later versions show the same.
    pub(super) async fn has_version(&self, key: &Key, version: i64) -> Parsed<bool> {
        let (condition, holds) = ([KeyCommand::IfVersion(version)], [Returned::Number(1)]);
        Ok(self.run(key.clone(), &condition).await? == holds || {
            self.notes().effects(key).is_empty()
        } && self
            .run_at_owner(key, &condition)
            .await?
            == holds)
    }

    /// Whether the caller is to run these commands as an ordinary read. The run is then void.
    pub(super) fn reads_unlocked(&self, key: &Key, commands: &[KeyCommand]) -> bool {
        self.notes().searches(key, commands, &self.locks.machine())
    }

    /// Runs commands on a key, after its effects so far.
    pub(super) async fn run(&self, key: Key, commands: &[KeyCommand]) -> Parsed<Vec<Returned>> {
        if let Some((results, effects)) = self.run_on_ends(&key, commands) {
            self.notes().ran(&key, effects);
            return self.check_memory(0).map(|()| results);
        }
        let route = self.notes().route(&key, commands, &self.locks.machine());
        let fetched = match route.ok_or(STOPPED)? {
            KeyRoute::Copy(state) => return self.run_on_copy(key, state, commands).await,
            KeyRoute::Fetch(call) => {
                self.check_memory(0)?;
                self.call(*call).await?.1.state
            }
            KeyRoute::Owner => None,
            KeyRoute::Deleted(had_value) => {
                self.check_memory(0)?;
                return Ok(vec![Returned::Number(had_value.into())]);
            }
        };
        if fetched.is_none() {
            return self.run_at_owner(&key, commands).await;
        }
        self.run_on_copy(key, fetched, commands).await
    }

    fn run_on_ends(
        &self,
        key: &Key,
        commands: &[KeyCommand],
    ) -> Option<(Vec<Returned>, Vec<KeyCommand>)> {
        let (mut run, locks) = (self.notes(), self.locks.machine());
        let ends = run.ends(key, commands, &locks)?;
        run_on_ends(ends, (run.effects(key), commands), run.at)
    }

    /// Counts what the run holds with so many more bytes. It never waits, since it holds locks.
    fn check_memory(&self, more: usize) -> Parsed<()> {
        let bytes = more + self.notes().bytes();
        self.charge.borrow_mut().grow_to(bytes);
        let is_tight = || self.server.connections.traffic().replies.is_full();
        let is_small = bytes < UNCOUNTED_BYTES || bytes < SMALL_RUN_BYTES && !is_tight();
        if !is_small && !try_turn(&self.turn, &self.server) {
            self.stop(RunStop::NeedsTurn);
        }
        // So many keys take more memory than a turn allows for.
        let pressure = || self.server.connections.traffic().pressure();
        if self.notes().has_many_keys() && pressure() == MemoryPressure::Critical {
            self.stop(RunStop::Failed(NO_ROOM));
        }
        (!self.is_stopped()).then_some(()).ok_or(STOPPED)
    }

    async fn call(&self, call: WriteOperation) -> Parsed<(Vec<Returned>, Box<LockReport>)> {
        let answer = Box::pin(self.locks.send(call)).await;
        let answer = answer.map_err(|why| RunStop::Failed(failure_reply(&why.without_effect())));
        let mut results = answer.map_err(|why| self.stop(why))?.returned;
        let Some(Returned::Lock(report)) = results.pop() else {
            return Err(self.stop(RunStop::Failed(UNREADABLE)));
        };
        Ok((results, report))
    }

    async fn run_at_owner(&self, key: &Key, commands: &[KeyCommand]) -> Parsed<Vec<Returned>> {
        let trial = self.notes().trial(key, commands, &self.locks.machine());
        let (results, report) = self.call(trial).await?;
        let results = self.notes().tried(key, results, *report);
        self.check_memory(results.iter().map(Returned::size).sum())?;
        Ok(results)
    }

    /// Without a state, the key is absent.
    async fn run_on_copy(
        &self,
        key: Key,
        state: Option<Bytes>,
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let copy = self.copies.borrow_mut().remove(&key);
        let copy = copy.ok_or_else(|| self.notes().effects(&key).to_vec());
        let is_long = size_of_all(commands) > QUICK_BYTES
            || match &copy {
                Ok(copy) => commands.iter().any(|it| copy.is_slow(it)),
                Err(effects) => {
                    size_of_all(effects) + state.as_ref().map_or(0, Bytes::len) > QUICK_BYTES
                }
            };
        // A transaction may delete very many keys. Their copies would take much memory, and are quickly rebuilt.
        let keeps_copy = commands != [KeyCommand::Delete] || self.notes().effects(&key).len() > 1;
        let (view, at) = (self.server.view.load(), self.notes().at);
        let (commands, name) = (commands.to_vec(), key.clone());
        let ran = off_worker(is_long, move || {
            let ring = view.ring.as_ref()?;
            let rule = |wanted| ring.expiry_of(name.as_bytes(), at, wanted);
            let mut around = ExecutorHooks::default();
            let mut copy = match copy {
                Ok(copy) => copy,
                Err(effects) => {
                    let state = state.as_ref().map_or(Ok(State::default()), decode_state);
                    let mut copy = Box::new(RecordCopy::new(state.ok()?, at));
                    copy.run(&effects, &rule, &mut around);
                    copy
                }
            };
            around.effects = Some(Vec::new());
            let results = copy.run(&commands, &rule, &mut around);
            Some((results, around.effects?, copy))
        });
        let unreadable = || self.stop(RunStop::Failed(UNREADABLE));
        let (results, effects, copy) = ran.await.ok_or_else(unreadable)?;
        self.notes().ran(&key, effects);
        if keeps_copy {
            self.copies.borrow_mut().insert(key, copy);
        }
        self.check_memory(0).map(|()| results)
    }
}

/// Whether a transaction has the turn of a long script, or gets it without waiting.
pub(super) fn try_turn(turn: &SharedTurn, server: &RespServer) -> bool {
    let free = || server.long_scripts.clone().try_acquire_owned();
    turn.get().is_some() || free().is_ok_and(|free| turn.set(free).is_ok())
}
