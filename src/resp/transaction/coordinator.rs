//! Carries out the [rounds](TransactionRound) of one queue: lock, run, commit, publish and answer.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{SharedQueues, TransactionOutcome, WaitingTransaction};
use crate::actors::requests::key_locks::{KeyLocks, machine_for};
use crate::actors::requests::request::Applied;
use crate::commands::arguments::{Parsed, fixed};
use crate::commands::reply::RespReply;
use crate::dynamo::command::{CommandError, ScriptLimit};
use crate::dynamo::key::Key;
use crate::dynamo::transaction::{
    MemberEnd, QueueId, RoundRefusal, RoundStep, RunStop, SPLIT_INTERVAL, TransactionFailure,
    TransactionMachine, TransactionRound,
};
use crate::metrics::operations::Outcome;
use crate::resp::space;
use crate::resp::workspace::{SharedTurn, Workspace, try_turn};

/// No further transaction joins a run whose followers have taken this long.
const RUN_TIME: Duration = Duration::from_millis(10);

/// The pause of a transaction that waits for the end of a strong rule.
const RULE_PAUSE: Duration = Duration::from_millis(50);

const LATE: RespReply =
    fixed("TRYAGAIN the transaction has not got all its keys in time, and nothing was applied");
const NO_OWNER: RespReply =
    fixed("TRYAGAIN a read or a delete needs one of its key's owners, and nothing was applied");

/// What a transaction leaves for after the commit: its outcome, and its commands that publish.
type RunResult = (TransactionOutcome, Vec<Vec<Bytes>>);

/// It ends when its queue is empty, whatever has become of the clients.
pub(super) struct TransactionCoordinator(pub(super) SharedQueues, pub(super) QueueId);

impl Actor for TransactionCoordinator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let (queues, id) = (self.0.clone(), self.1);
        let rounds = async move {
            while let Some(round) = RunningRound::next(&queues, id) {
                round.run().await;
            }
        };
        ctx.spawn(rounds.into_actor(self).map(|(), _, ctx| ctx.stop()));
    }
}

struct RunningRound<'a> {
    queues: &'a SharedQueues,
    plan: RefCell<TransactionRound>,
    leader: Rc<WaitingTransaction>,
    locks: Rc<KeyLocks>,
    turn: SharedTurn,
}

impl<'a> RunningRound<'a> {
    /// `None` if the queue is empty.
    fn next(queues: &'a SharedQueues, id: QueueId) -> Option<Self> {
        let all = &mut *queues.borrow_mut();
        let (plan, machine) = TransactionRound::begin(id, all, |keys, (leader, _)| {
            machine_for(&leader.database.node, (**keys).clone(), leader.deadline)
        })?;
        let leader = plan.member(all)?.0.clone();
        Some(Self {
            queues,
            plan: plan.into(),
            locks: leader.database.locks_of(machine),
            leader,
            turn: SharedTurn::default(),
        })
    }

    /// Runs one round, and answers at least its leader. The exception is a commit of several transactions that is
    /// refused for lack of space: then no transaction is answered, and the leader runs again alone.
    async fn run(self) {
        let mut results = Vec::new();
        let work = self
            .locks
            .renewed_during(Box::pin(self.run_to_end(&mut results)));
        let ended = tokio::select! {
            biased;
            ended = work => ended,
            never = self.let_others_pass() => never,
        };
        if let Err(error) = ended {
            if let Some(key) = self.locks.take_awaited().or(self.leader.awaited.take()) {
                self.leader.note_wait(&key, Outcome::DeadlineExceeded);
            }
            let run_again = results.len() > 1 && space::is_refusal(&error, Applied::No);
            self.leader.runs_alone.set(run_again);
            let failed = if run_again { 0 } else { results.len().max(1) };
            results = vec![(Ok(Err(error)), Vec::new()); failed];
        }
        let members = (self.plan.borrow()).end(
            results.len(),
            &mut self.queues.borrow_mut(),
            &self.locks.machine(),
        );
        let answers = async {
            for ((waiting, answer), (outcome, messages)) in members.into_iter().zip(results) {
                for words in messages {
                    waiting.database.run_for_script(words).await;
                }
                drop(answer.send(outcome));
            }
        };
        tokio::join!(self.locks.release(), answers);
    }

    async fn let_others_pass<T>(&self) -> T {
        loop {
            sleep(SPLIT_INTERVAL).await;
            let new =
                (self.plan.borrow()).split(&mut self.queues.borrow_mut(), &self.locks.machine());
            if let Some(id) = new {
                TransactionCoordinator(self.queues.clone(), id).start();
            }
        }
    }

    async fn advance(&self) -> Option<Result<(), TransactionFailure>> {
        let offer = |locks: &mut TransactionMachine| {
            if !self.leader.runs_alone.get() {
                self.plan.borrow().offer(&self.queues.borrow(), locks);
            }
        };
        self.locks.advance(offer).await
    }

    /// An error is the answer to all transactions that have a result.
    async fn run_to_end(&self, results: &mut Vec<RunResult>) -> Parsed<()> {
        let database = &self.leader.database;
        database.node.time().wait().await;
        loop {
            let needs_turn = self.plan.borrow().needs_turn(&self.locks.machine());
            if Instant::now() >= self.leader.deadline + self.plan.borrow().extra_time {
                return Err(LATE);
            } else if needs_turn && !try_turn(&self.turn, &database.server) {
                self.locks.release().await;
                drop(self.turn.set(database.turn_for_long_script().await?));
            }
            self.advance().await.transpose()?;
            if database.awaits_end_of_rule(&self.locks.machine()) {
                self.locks.release().await;
                sleep(RULE_PAUSE).await;
                continue;
            }
            let now = database.node.time().now().unwrap_or(0);
            let run = self.plan.borrow_mut().begin_run(&self.locks.machine(), now);
            let (locks, server) = (self.locks.clone(), database.server.clone());
            let workspace = Rc::new(Workspace::new(locks, server, self.turn.clone(), run));
            *results = match self.run_members(&workspace).await {
                Ok(results) => results,
                Err(stop) => match self.provide(stop, &workspace).await {
                    Some(outcome) => vec![(outcome, Vec::new())],
                    None => continue,
                },
            };
            workspace.notes().finish(&mut self.locks.machine());
            drop(workspace);
            if let Some(end) = self.advance().await {
                return Ok(end?);
            }
            results.clear();
        }
    }

    /// Runs the leader and its followers. An error means that the leader's run has stopped.
    async fn run_members(
        &self,
        workspace: &Rc<Workspace>,
    ) -> Result<Vec<RunResult>, RunStop<RespReply>> {
        let (mut until, mut results) = (None, Vec::new());
        let member = || Some(self.plan.borrow().member(&self.queues.borrow())?.0.clone());
        while let Some(waiting) = member() {
            let replies = waiting.run(workspace).await;
            waiting.database.check_strength(workspace);
            waiting.database.check_space(workspace);
            let (mut plan, queues) = (self.plan.borrow_mut(), self.queues.borrow());
            let end = plan.ran(&mut workspace.notes(), &queues);
            let messages = workspace.end_member(end == MemberEnd::Kept);
            match end {
                MemberEnd::Kept => results.push((Ok(replies), messages)),
                MemberEnd::Left => {}
                MemberEnd::Stopped(stop) => return Err(stop),
            }
            let now = Instant::now();
            let has_time =
                !self.leader.runs_alone.get() && now < *until.get_or_insert(now + RUN_TIME);
            if !has_time || !plan.follow(&workspace.notes(), &queues, &self.locks.machine()) {
                break;
            }
        }
        (self.plan.borrow_mut()).end_run(&mut workspace.notes(), |key| self.may_lock(key))?;
        Ok(results)
    }

    /// Whether the round may lock a key that only a follower has named. An ordinary leader must not depend on the
    /// majority of a strong key, so the key must be of the round's kind.
    fn may_lock(&self, key: &Key) -> bool {
        let database = &self.leader.database;
        let view = database.server.view.load();
        let is_alike = |own: &Key| view.is_strong(own) == view.is_strong(key);
        database.obstacle_to_locks([key]).is_none()
            && self.locks.machine().grants().keys().take(1).all(is_alike)
    }

    /// Handles a run that has stopped early. Returns `None` if the leader can run again, and otherwise
    /// its final outcome.
    async fn provide(
        &self,
        stop: RunStop<RespReply>,
        workspace: &Workspace,
    ) -> Option<TransactionOutcome> {
        let next = self.plan.borrow_mut().provide(
            stop,
            (&workspace.notes(), &mut self.locks.machine()),
            |keys| self.leader.database.obstacle_to_locks(keys),
        );
        let error = match next {
            RoundStep::RunAgain => return None,
            RoundStep::StartAgain => {
                self.locks.release().await;
                return None;
            }
            RoundStep::Refuse(RoundRefusal::NotAtomic(why)) => {
                let machine = self.locks.machine();
                return Some(self.leader.database.not_atomic_on(machine.needed(), why));
            }
            RoundStep::Refuse(RoundRefusal::Memory) => {
                CommandError::ScriptLimit(ScriptLimit::Memory).into()
            }
            RoundStep::Refuse(RoundRefusal::NoOwner) => NO_OWNER,
            RoundStep::Refuse(RoundRefusal::Failed(error)) => error,
        };
        Some(Ok(Err(error)))
    }
}
