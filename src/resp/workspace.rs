//! One run of transactions on their locked keys. It collects their effects, and writes nothing.
//!
//! A small record comes with its lock, and commands run on a copy. For a larger one, its deciding owner tries each
//! command after the effects so far. That ends when fetching all of it costs less.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::mem::take;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::server::RespServer;
use crate::actors::requests::key_locks::KeyLocks;
use crate::actors::view::off_worker::off_worker;
use crate::dynamo::command::{KeyCommand, LockReport, Returned};
use crate::dynamo::key::Key;
use crate::dynamo::record::State;
use crate::dynamo::update::LockStep;
use crate::executor::{ExecutorHooks, RecordCopy};
use crate::limits::{MAX_REPLY_BYTES, PoolCharge, TRANSACTION_KEYS, UNCOUNTED_BYTES};
use crate::resp::protocol::arguments::{Parsed, fixed};
use crate::resp::protocol::failures::failure_reply;
use crate::resp::protocol::reply::RespReply;
use crate::wire::state::decode_state;

/// A run that holds more than this needs the turn of a long script, which bounds the memory of all runs.
const SMALL_RUN_BYTES: usize = 256 << 10;

/// The records that one run fetches, in all. A copy takes about ten times as much.
const FETCHED_BYTES: usize = 6 << 20;

/// A trial costs about as much as fetching so many bytes.
const TRIAL_BYTES: usize = 16 << 10;

/// Decoding a record or running a command of more bytes takes long.
const QUICK_BYTES: usize = 32 << 10;

pub(super) const TOO_MANY_KEYS: &str = "it needs more than 10000 keys";

/// No client sees it, since the replies of a stopped run are dropped.
const STOPPED: RespReply = fixed("ERR stopped");
const NO_OWNER: RespReply =
    fixed("TRYAGAIN a delete needs one of its key's owners, and nothing was applied");
const UNREADABLE: RespReply =
    fixed("TRYAGAIN the reply of a key's owner is unreadable, and nothing was applied");

/// Why a transaction has not run to its end.
pub(super) enum RunStop {
    /// A script is long, or must wait for a reply.
    NeedsThread,
    /// It is large, and all turns are taken.
    NeedsTurn,
    /// It has named these keys, which are not locked.
    NeedsKeys(Vec<Key>),
    /// Its effects exceed their limit.
    TooLarge,
    /// It cannot be atomic, for this reason.
    NotAtomic(&'static str),
    Failed(RespReply),
}

/// How scripts run. Each mode costs more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RunMode {
    /// On the worker. Keys that are not locked count as absent.
    Brief,
    OnThread,
    /// Such keys are read too, since a script that fails at an absent key would find only one in each run.
    Searching,
}

/// The turn of a long script, which all runs of a transaction share.
pub(super) type SharedTurn = Rc<OnceCell<OwnedSemaphorePermit>>;

/// See the module.
pub(super) struct Workspace {
    locks: Rc<KeyLocks>,
    server: Arc<RespServer>,
    turn: SharedTurn,
    pub(super) mode: RunMode,
    /// The one time of all commands; 0 if it is unknown.
    at: u64,
    notes: RefCell<RunNotes>,
    charge: RefCell<PoolCharge>,
}

#[derive(Default)]
struct RunNotes {
    drafts: BTreeMap<Key, KeyDraft>,
    /// In the order in which they were named.
    unlocked: Vec<Key>,
    messages: Vec<Vec<Bytes>>,
    stop: Option<RunStop>,
    /// The bytes of effects and messages, and those of fetched records.
    written: usize,
    fetched: usize,
    has_called: bool,
}

#[derive(Default)]
struct KeyDraft {
    /// The record after the effects. It is made anew if it is absent.
    copy: Option<Box<RecordCopy>>,
    effects: Vec<KeyCommand>,
    /// How many of those belong to transactions that have run to their end.
    kept: usize,
    /// The cost of its trials so far.
    tried_bytes: usize,
}

fn size_of_all(commands: &[KeyCommand]) -> usize {
    commands.iter().map(KeyCommand::size).sum()
}

impl Workspace {
    /// `now` is this node's time.
    pub(super) fn new(
        locks: Rc<KeyLocks>,
        server: Arc<RespServer>,
        (turn, mode): (SharedTurn, RunMode),
        now: Option<u64>,
    ) -> Self {
        let at = locks.machine().time(now.unwrap_or(0));
        let charge = server.connections.traffic().replies.charge(0).into();
        Self {
            locks,
            server,
            turn,
            mode,
            at,
            notes: RefCell::default(),
            charge,
        }
    }

    pub(super) fn time(&self) -> Option<u64> {
        Some(self.at).filter(|at| *at > 0)
    }

    /// Stops the running transaction, and returns the error for its current command. The first reason counts.
    pub(super) fn stop(&self, why: RunStop) -> RespReply {
        self.notes.borrow_mut().stop.get_or_insert(why);
        STOPPED
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.notes.borrow().stop.is_some()
    }

    pub(super) fn has_used(&self, key: &Key) -> bool {
        self.notes.borrow().drafts.contains_key(key)
    }

    /// Whether a further transaction may join the run.
    pub(super) fn has_room(&self) -> bool {
        let notes = self.notes.borrow();
        self.mode == RunMode::Brief && !notes.has_called && notes.written < QUICK_BYTES
    }

    /// Keeps the effects of the transaction that has just run, and returns its messages. After an error no
    /// other may follow, since the copies show its effects.
    pub(super) fn keep(&self) -> Result<Vec<Vec<Bytes>>, RunStop> {
        let notes = &mut *self.notes.borrow_mut();
        match notes.stop.take() {
            Some(stop @ (RunStop::NeedsThread | RunStop::NeedsTurn)) => Err(stop),
            _ if !notes.unlocked.is_empty() => Err(RunStop::NeedsKeys(take(&mut notes.unlocked))),
            Some(stop) => Err(stop),
            None => {
                (notes.drafts.values_mut()).for_each(|draft| draft.kept = draft.effects.len());
                Ok(take(&mut notes.messages))
            }
        }
    }

    /// Hands the kept effects over for their commit.
    pub(super) fn finish(&self) {
        let drafts = self.notes.take().drafts.into_iter();
        let effects = drafts.map(|(key, mut draft)| {
            draft.effects.truncate(draft.kept);
            (key, draft.effects)
        });
        self.locks.machine().write(self.at, effects.collect());
    }

    /// Keeps a command that publishes until after the commit.
    pub(super) fn publish_later(&self, words: Vec<Bytes>) -> Parsed<()> {
        let bytes = words.iter().map(|word| 64 + word.len()).sum();
        self.notes.borrow_mut().messages.push(words);
        self.count_written(bytes)
    }

    /// Whether a key is as WATCH has found it. Only its owner knows which later versions show the same.
    pub(super) async fn has_version(&self, key: &Key, version: i64) -> Parsed<bool> {
        let (condition, holds) = ([KeyCommand::IfVersion(version)], [Returned::Number(1)]);
        Ok(self.run(key.clone(), &condition).await? == holds
            || self.draft(key, |it| it.effects.is_empty())
                && self.run_at_owner(key, &condition).await? == holds)
    }

    /// Whether the caller is to run these commands as an ordinary read. The run is then void.
    pub(super) fn reads_unlocked(&self, key: &Key, commands: &[KeyCommand]) -> bool {
        self.mode == RunMode::Searching
            && commands.iter().all(KeyCommand::is_read)
            && !self.locks.machine().grants().contains_key(key)
            && self.note_unlocked(key).is_ok()
            && self.draft(key, |it| it.effects.is_empty())
    }

    /// Runs commands on a key, after its effects so far.
    pub(super) async fn run(&self, key: Key, commands: &[KeyCommand]) -> Parsed<Vec<Returned>> {
        let grant = self.locks.machine().grants().get(&key).cloned();
        let grant = match grant {
            _ if self.is_stopped() => return Err(STOPPED),
            Some(grant) => grant,
            None => {
                self.note_unlocked(&key)?;
                return self.run_on_copy(key, None, commands).await;
            }
        };
        if !grant.has_owner && commands.iter().any(|it| it.deletes(self.at)) {
            return Err(self.stop(RunStop::Failed(NO_OWNER)));
        }
        let LockReport {
            mut state, bytes, ..
        } = grant.report;
        if state.is_none() && self.should_fetch(&key, bytes, commands)? {
            let whole = LockStep::Take {
                most_bytes: usize::MAX,
            };
            state = self.call(&key, whole, Vec::new()).await?.1.state;
        }
        if state.is_none() {
            return self.run_at_owner(&key, commands).await;
        }
        self.run_on_copy(key, state, commands).await
    }

    fn draft<T>(&self, key: &Key, job: impl FnOnce(&mut KeyDraft) -> T) -> T {
        job(self
            .notes
            .borrow_mut()
            .drafts
            .entry(key.clone())
            .or_default())
    }

    fn note_unlocked(&self, key: &Key) -> Parsed<()> {
        if !self.has_used(key) {
            self.notes.borrow_mut().unlocked.push(key.clone());
        }
        if self.notes.borrow().unlocked.len() > TRANSACTION_KEYS {
            return Err(self.stop(RunStop::NotAtomic(TOO_MANY_KEYS)));
        }
        Ok(())
    }

    /// Whether to fetch a record of this size. The first one may have any size.
    fn should_fetch(&self, key: &Key, bytes: usize, commands: &[KeyCommand]) -> Parsed<bool> {
        if !commands.contains(&KeyCommand::Read) && self.draft(key, |it| it.tried_bytes) < bytes {
            return Ok(false);
        }
        self.check_memory(bytes)?;
        let fetched = &mut self.notes.borrow_mut().fetched;
        let fits = *fetched == 0 || *fetched + bytes <= FETCHED_BYTES;
        *fetched += if fits { bytes } else { 0 };
        Ok(fits)
    }

    /// Counts what the run holds with so many more bytes. It never waits, since it holds locks.
    fn check_memory(&self, more: usize) -> Parsed<()> {
        let bytes = more + self.notes.borrow().written + self.notes.borrow().fetched;
        self.charge.borrow_mut().grow_to(bytes);
        let is_tight = || self.server.connections.traffic().replies.is_full();
        let is_small = bytes < UNCOUNTED_BYTES || bytes < SMALL_RUN_BYTES && !is_tight();
        if is_small || try_turn(&self.turn, &self.server) {
            return Ok(());
        }
        Err(self.stop(RunStop::NeedsTurn))
    }

    fn count_written(&self, bytes: usize) -> Parsed<()> {
        self.notes.borrow_mut().written += bytes;
        if self.notes.borrow().written > MAX_REPLY_BYTES {
            return Err(self.stop(RunStop::TooLarge));
        }
        self.check_memory(0)
    }

    async fn call(
        &self,
        key: &Key,
        step: LockStep,
        commands: Vec<KeyCommand>,
    ) -> Parsed<(Vec<Returned>, Box<LockReport>)> {
        self.notes.borrow_mut().has_called = true;
        let call = self.locks.machine().call(key, step, commands);
        let answer = Box::pin(self.locks.send(call)).await;
        let answer = answer.map_err(|why| RunStop::Failed(failure_reply(&why.without_effect())));
        let mut results = answer.map_err(|why| self.stop(why))?.returned;
        let Some(Returned::Lock(report)) = results.pop() else {
            return Err(self.stop(RunStop::Failed(UNREADABLE)));
        };
        Ok((results, report))
    }

    async fn run_at_owner(&self, key: &Key, commands: &[KeyCommand]) -> Parsed<Vec<Returned>> {
        let earlier = self.draft(key, |it| it.effects.clone());
        let (step, all) = (LockStep::Try { at: self.at }, [&earlier, commands].concat());
        let (mut results, report) = self.call(key, step, all).await?;
        let results = results.split_off(earlier.len().min(results.len()));
        let (before, after) = (size_of_all(&earlier), size_of_all(&report.effects));
        let returned = results.iter().map(Returned::size).sum();
        self.draft(key, |draft| {
            draft.tried_bytes += TRIAL_BYTES + 8 * before + returned;
            draft.effects = report.effects;
        });
        self.count_written(after.saturating_sub(before))?;
        self.check_memory(returned).map(|()| results)
    }

    /// Without a state, the key is absent.
    async fn run_on_copy(
        &self,
        key: Key,
        state: Option<Bytes>,
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let copy = self.draft(&key, |it| it.copy.take().ok_or_else(|| it.effects.clone()));
        let is_long = size_of_all(commands) > QUICK_BYTES
            || match &copy {
                Ok(copy) => commands.iter().any(|it| copy.is_slow(it)),
                Err(effects) => {
                    size_of_all(effects) + state.as_ref().map_or(0, Bytes::len) > QUICK_BYTES
                }
            };
        let (view, at, commands, name) = (
            self.server.view.load(),
            self.at,
            commands.to_vec(),
            key.clone(),
        );
        let ran = off_worker(is_long, move || {
            let ring = view.ring.as_ref()?;
            let rule = |wanted| ring.expiry_of(name.as_bytes(), at, wanted);
            let mut around = ExecutorHooks::default();
            let mut copy = match copy {
                Ok(copy) => copy,
                Err(effects) => {
                    let state = state
                        .as_ref()
                        .map_or(Ok(State::default()), decode_state)
                        .ok()?;
                    let mut copy = Box::new(RecordCopy::new(state, at));
                    copy.run(&effects, &rule, &mut around);
                    copy
                }
            };
            around.effects = Some(Vec::new());
            Some((
                copy.run(&commands, &rule, &mut around),
                around.effects?,
                copy,
            ))
        });
        let (results, effects, copy) = ran
            .await
            .ok_or_else(|| self.stop(RunStop::Failed(UNREADABLE)))?;
        let bytes = size_of_all(&effects);
        self.draft(&key, |draft| {
            draft.effects.extend(effects);
            draft.copy = Some(copy);
        });
        self.count_written(bytes).map(|()| results)
    }
}

/// Whether a transaction has the turn of a long script, or gets it without waiting.
pub(super) fn try_turn(turn: &SharedTurn, server: &RespServer) -> bool {
    let free = || server.long_scripts.clone().try_acquire_owned();
    turn.get().is_some() || free().is_ok_and(|free| turn.set(free).is_ok())
}
