//! `verify --queues`: producers and workers on all nodes pass unique elements through three queues (P22).
//! No request is repeated.

mod commands;

use std::cell::Cell;
use std::time::Duration;

pub(in crate::verify) use commands::QUEUE_PREFIX;
use commands::{JobQueue, QueueCall, QueueItem, items_in};
use futures_util::future::join_all;
use quorate_check::history::strong::{
    CheckedAction, CheckedRequest, GAVE_UP, MOST_POPPED, QueueRequest, QueueStep,
};
use quorate_check::history::{ClientOutcome, HistoryLine};
use quorate_check::random::Random;
use tokio::time::{Instant, sleep, sleep_until};

use super::rule::{RuleOperator, RulePlan};
use super::setting::ClientSetting;
use super::{AFTER_FAILURE, PAUSE_MS};
use crate::Error;
use crate::client::connection::Broken;
use crate::client::redis::RedisValue;
use crate::verify::redis::{NoRedisAnswer, RedisCaller, without_errors};

/// The range of a producer's pause between pushes, in milliseconds. The workers must be faster.
const PRODUCER_PAUSE_MS: (usize, usize) = (5, 150);

/// The producers, the workers and the final reader are numbered from here.
const FIRST_PRODUCER: u32 = 3000;
const FIRST_WORKER: u32 = 3500;
const FINAL_READER: u32 = 2999;

/// A worker closes its connection after one turn in so many, and leaves one delivery in so many unacknowledged.
const LAPSE_EVERY: usize = 12;

/// The elements of a large push.
const BURST: usize = 12;

/// By this time after the last pop, every unconfirmed element has returned. P22 allows 15 s.
const RETURN_TIME: Duration = Duration::from_secs(17);

/// The elements that a request takes at the end of the run.
const DRAINED_AT_ONCE: usize = 100;

/// The clients of the queues.
pub(in crate::verify) struct QueueClients<'a> {
    run: ClientSetting<'a>,
    /// Ordinary keys have only a list, and no command that waits.
    is_strong: bool,
    /// When the last client ended.
    ended: Cell<Instant>,
}

/// One client's connection to its node.
struct QueueCaller<'a> {
    run: ClientSetting<'a>,
    session: u32,
    random: Random,
    endpoint: String,
    redis: RedisCaller,
}

impl<'a> QueueClients<'a> {
    /// Creates the consumer group, or makes the keys ordinary. Returns `None` for a run without these clients.
    pub(in crate::verify) async fn prepare(run: ClientSetting<'a>) -> Result<Option<Self>, Error> {
        let Some(plan) = run.options.queues else {
            return Ok(None);
        };
        let clients = Self {
            run,
            is_strong: plan != RulePlan::Never,
            ended: Cell::new(Instant::now()),
        };
        RuleOperator::begin(QUEUE_PREFIX, plan, run).await?;
        if clients.is_strong {
            let mut caller = clients.caller(FINAL_READER);
            let created = caller.redis.ask(&caller.endpoint, commands::create_group());
            created.await.map_err(|why| Error::Group(why.text))?;
        }
        Ok(Some(clients))
    }

    fn queues(&self) -> &'static [JobQueue] {
        if self.is_strong {
            &[JobQueue::Popped, JobQueue::Moved, JobQueue::Grouped]
        } else {
            &[JobQueue::Popped]
        }
    }

    fn caller(&self, session: u32) -> QueueCaller<'a> {
        QueueCaller {
            run: self.run,
            session,
            random: self.run.random(session),
            endpoint: self
                .run
                .endpoints
                .borrow()
                .first()
                .cloned()
                .unwrap_or_default(),
            redis: RedisCaller::default(),
        }
    }

    /// Works until the time is up and the last fault is over. Each node has a producer and two workers.
    pub(in crate::verify) async fn work(&self, faults_over: &Cell<bool>) {
        let end = Instant::now() + self.run.options.time;
        let is_over = || faults_over.get() && Instant::now() >= end;
        let nodes = usize::from(self.run.options.nodes);
        let workers = (FIRST_WORKER..).take(2 * nodes);
        let sessions = (FIRST_PRODUCER..).take(nodes).chain(workers);
        join_all(sessions.map(|it| self.client(it, is_over))).await;
        self.ended.set(Instant::now());
    }

    async fn client(&self, session: u32, is_over: impl Fn() -> bool) {
        let mut caller = self.caller(session);
        let is_worker = session >= FIRST_WORKER;
        while !is_over() {
            let random = &mut caller.random;
            let pause = random.millis(if is_worker {
                PAUSE_MS
            } else {
                PRODUCER_PAUSE_MS
            });
            let endpoint = self.run.next_turn(session, pause, random).await;
            let queue = self.queues().get(random.below(self.queues().len()));
            let (Some(endpoint), Some(&queue)) = (endpoint, queue) else {
                continue;
            };
            caller.endpoint = endpoint;
            let answered = if is_worker {
                caller.run_job(queue, self.is_strong).await
            } else {
                caller.push(queue).await
            };
            if answered.is_none() {
                sleep(AFTER_FAILURE).await;
            }
        }
    }

    /// Waits for the elements that return, takes all new ones, and reads what each queue still keeps.
    pub(in crate::verify) async fn finish(&self) {
        sleep_until(self.ended.get() + RETURN_TIME).await;
        let mut caller = self.caller(FINAL_READER);
        for queue in self.queues() {
            caller.drain(*queue).await;
        }
    }
}

/// Its methods return `None` if a request got no answer.
impl QueueCaller<'_> {
    async fn push(&mut self, queue: JobQueue) -> Option<()> {
        let count = match (queue, self.random.below(8)) {
            (JobQueue::Moved, 0) => BURST,
            (JobQueue::Moved | JobQueue::Popped, 1 | 2) => 2,
            _ => 1,
        };
        let new = |_| self.run.recorder.borrow_mut().next_id();
        let elements = (0..count).map(new).collect();
        self.perform(queue, queue.push(elements)).await.map(drop)
    }

    async fn run_job(&mut self, queue: JobQueue, may_wait: bool) -> Option<()> {
        let wait = self.random.millis((1, 300));
        let call = match self.random.below(4) {
            0 if queue == JobQueue::Grouped => commands::claim(),
            1 => queue.take(MOST_POPPED),
            _ if may_wait => queue.wait_for(wait, self.random.below(3) == 0),
            _ => queue.take(1),
        };
        for item in self.perform(queue, call).await? {
            let is_left = queue == JobQueue::Grouped && self.random.below(LAPSE_EVERY) == 0;
            if let Some(call) = queue.acknowledge(&item).filter(|_| !is_left) {
                self.perform(queue, call).await?;
            }
        }
        if self.random.below(LAPSE_EVERY) == 0 {
            self.redis = RedisCaller::default();
        }
        Some(())
    }

    /// Without an audit the checker knows that the queue was not drained.
    async fn drain(&mut self, queue: JobQueue) -> Option<()> {
        let mut may_have_more = queue != JobQueue::Moved;
        while may_have_more {
            let taken = self.perform(queue, queue.take(DRAINED_AT_ONCE)).await?;
            may_have_more = !taken.is_empty();
        }
        self.perform(queue, queue.audit()).await.map(drop)
    }

    /// Sends the request once, and records it. Returns the elements in its answer.
    async fn perform(&mut self, queue: JobQueue, call: QueueCall) -> Option<Vec<QueueItem>> {
        let recorder = self.run.recorder;
        let id = recorder.borrow_mut().next_id();
        let command = call.commands.first().and_then(|it| it.first());
        let mut request = CheckedRequest {
            id,
            session: self.session,
            endpoint: self.endpoint.clone(),
            key: queue.name(),
            command: command.cloned().unwrap_or_default(),
            action: CheckedAction::Write,
            invoked: recorder.borrow().now(),
            result: ClientOutcome::Ok,
            answer: "OK".to_owned(),
            ..CheckedRequest::default()
        };
        let replies = self.redis.exchange(&self.endpoint, &call.commands).await;
        request.completed = recorder.borrow().now();
        let (step, mut elements) = (call.step, call.elements);
        let items = match replies.and_then(without_errors) {
            Ok(replies) if matches!(step, QueueStep::Push | QueueStep::Acknowledge) => {
                request.refused = replies.first() == Some(&RedisValue::Integer(0));
                Some(Vec::new())
            }
            Ok(replies) => Some(items_in(&replies)),
            Err(NoRedisAnswer { outcome, text }) => {
                let gave_up = text == NoRedisAnswer::from(Broken::TimedOut).text;
                request.answer = if gave_up { GAVE_UP.to_owned() } else { text };
                request.result = outcome;
                None
            }
        };
        elements.extend(items.iter().flatten().map(|it| it.element));
        recorder
            .borrow_mut()
            .record(HistoryLine::Queue(QueueRequest {
                request,
                step,
                elements,
            }));
        items
    }
}
