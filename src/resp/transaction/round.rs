//! One round of a coordinator: lock, run, commit, publish and answer.
//!
//! The first transaction of the queue gets what it needs, and runs again with that. A later one that needs
//! anything more stays in the queue, and leads the next round.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{TransactionOutcome, TransactionQueue, WaitingTransaction};
use crate::actors::requests::key_locks::KeyLocks;
use crate::actors::requests::request::Applied;
use crate::dynamo::command::{CommandError, ScriptLimit};
use crate::dynamo::key::Key;
use crate::dynamo::transaction::TransactionFailure;
use crate::dynamo::update::LockHolder;
use crate::resp::protocol::arguments::{Parsed, fixed};
use crate::resp::protocol::reply::RespReply;
use crate::resp::space;
use crate::resp::workspace::{RunMode, RunStop, SharedTurn, Workspace, try_turn};

/// No further transaction joins a run that has taken this long.
const RUN_TIME: Duration = Duration::from_millis(10);

/// More keys than this need the turn of a long script, for the memory of their copies.
const FEW_KEYS: usize = 32;

/// How often a transaction may run again for further keys, and how often without then using them.
const RERUNS: usize = 128;
const VAIN_RERUNS: usize = 2;

/// After more reruns than this, it [searches](RunMode::Searching) for its keys.
const BLIND_RERUNS: usize = 2;

const LATE: RespReply =
    fixed("TRYAGAIN the transaction has not got all its keys in time, and nothing was applied");

/// What a transaction leaves for after the commit: its outcome, and its commands that publish.
type RunResult = (TransactionOutcome, Vec<Vec<Bytes>>);

/// See the module.
pub(super) struct TransactionRound<'a> {
    queue: &'a TransactionQueue,
    first: Rc<WaitingTransaction>,
    locks: Rc<KeyLocks>,
    turn: SharedTurn,
    mode: RunMode,
    reruns: usize,
    vain_reruns: usize,
    /// The first key that the last run has lacked. Under the same locks the next one needs it too, unless it
    /// takes its names from the time.
    lacked: Option<(Key, LockHolder)>,
}

impl<'a> TransactionRound<'a> {
    /// `None` if the queue is empty.
    pub(super) fn next(keys: &BTreeSet<Key>, queue: &'a TransactionQueue) -> Option<Self> {
        let first = queue.borrow().front()?.0.clone();
        Some(Self {
            locks: first.database.locks_for(keys.clone(), first.deadline),
            queue,
            first,
            turn: SharedTurn::default(),
            mode: RunMode::Brief,
            reruns: 0,
            vain_reruns: 0,
            lacked: None,
        })
    }

    /// Answers at least the first transaction, unless the disks have refused the commit of several.
    pub(super) async fn run(mut self) {
        let (locks, mut results) = (self.locks.clone(), Vec::new());
        if let Err(error) = locks
            .renewed_during(Box::pin(self.run_to_end(&mut results)))
            .await
        {
            let run_again = results.len() > 1 && space::is_refusal(&error, Applied::No);
            let failed = if run_again { 0 } else { results.len().max(1) };
            results = vec![(Ok(Err(error)), Vec::new()); failed];
        }
        let answers = async {
            for (outcome, messages) in results {
                let Some((waiting, answer)) = self.queue.borrow_mut().pop_front() else {
                    break;
                };
                for words in messages {
                    waiting.database.run_for_script(words).await;
                }
                drop(answer.send(outcome));
            }
        };
        tokio::join!(locks.release(), answers);
    }

    /// An error is the answer to all transactions that have a result.
    async fn run_to_end(&mut self, results: &mut Vec<RunResult>) -> Parsed<()> {
        self.first.database.node.time().wait().await;
        loop {
            if Instant::now() >= self.first.deadline {
                return Err(LATE);
            } else if self.mode > RunMode::Brief || self.locks.machine().key_count() > FEW_KEYS {
                self.take_turn().await?;
            }
            self.locks.advance().await.transpose()?;
            let database = &self.first.database;
            let (server, now) = (database.server.clone(), database.node.time().now());
            let means = (self.turn.clone(), self.mode);
            let workspace = Rc::new(Workspace::new(self.locks.clone(), server, means, now));
            *results = match self.run_queue(&workspace).await {
                Ok(results) => results,
                Err(stop) => match self.provide(stop, &workspace).await? {
                    Some(outcome) => vec![(outcome, Vec::new())],
                    None => continue,
                },
            };
            workspace.finish();
            if let Some(end) = self.locks.advance().await {
                if let Err(
                    TransactionFailure::Whole(failure) | TransactionFailure::InPart(Some(failure)),
                ) = &end
                {
                    space::note_failure(failure);
                }
                return Ok(end?);
            }
            results.clear();
        }
    }

    /// Runs the first transactions. An error is about the very first.
    async fn run_queue(&self, workspace: &Rc<Workspace>) -> Result<Vec<RunResult>, RunStop> {
        let (until, mut results) = (Instant::now() + RUN_TIME, Vec::new());
        let at = |place| self.queue.borrow().get(place).map(|it| it.0.clone());
        while let Some(waiting) = at(results.len()) {
            let replies = waiting.run(workspace).await;
            match workspace.keep() {
                Ok(messages) => results.push((Ok(replies), messages)),
                Err(stop) if results.is_empty() => return Err(stop),
                Err(_) => break,
            }
            if !workspace.has_room() || space::is_short() || Instant::now() >= until {
                break;
            }
        }
        Ok(results)
    }

    /// Gets what the first transaction needs to run again, or returns its outcome.
    async fn provide(
        &mut self,
        stop: RunStop,
        workspace: &Workspace,
    ) -> Parsed<Option<TransactionOutcome>> {
        match stop {
            RunStop::NeedsThread => self.mode = RunMode::OnThread,
            RunStop::NeedsTurn => self.take_turn().await?,
            RunStop::NeedsKeys(keys) => return Ok(self.add_keys(keys, workspace).map(Err)),
            RunStop::TooLarge if self.reruns == 0 && self.locks.machine().key_count() == 1 => {
                return Err(CommandError::ScriptLimit(ScriptLimit::Memory).into());
            }
            RunStop::TooLarge => return Ok(Some(Err("its writes exceed 16 MiB"))),
            RunStop::NotAtomic(why) => return Ok(Some(Err(why))),
            RunStop::Failed(error) => return Ok(Some(Ok(Err(error)))),
        }
        Ok(None)
    }

    /// Returns the reason if they cannot be added.
    fn add_keys(&mut self, keys: Vec<Key>, workspace: &Workspace) -> Option<&'static str> {
        let mut machine = self.locks.machine();
        let was_vain =
            |(key, holder): &(Key, _)| *holder == machine.holder() && !workspace.has_used(key);
        self.vain_reruns += usize::from(self.lacked.as_ref().is_some_and(was_vain));
        self.reruns += 1;
        if self.reruns > BLIND_RERUNS {
            self.mode = RunMode::Searching;
        }
        self.lacked = keys.first().map(|key| (key.clone(), machine.holder()));
        if self.reruns > RERUNS || self.vain_reruns >= VAIN_RERUNS {
            return Some("each run of it names further keys, such as by TIME");
        }
        let obstacle =
            (self.first.database).obstacle_to_locks(machine.grants().keys().chain(&keys));
        if obstacle.is_none() {
            machine.add_keys(keys);
        }
        obstacle
    }

    async fn take_turn(&self) -> Parsed<()> {
        let database = &self.first.database;
        if !try_turn(&self.turn, &database.server) {
            self.locks.release().await;
            drop(self.turn.set(database.turn_for_long_script().await?));
        }
        Ok(())
    }
}
