//! Runs a replica's [`ShardMachine`] on a thread of its own: it applies the log, and on the leader it executes the
//! batches of all callers. The links of other nodes' callers run on the same thread.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use actix::{
    Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle,
    WrapFuture,
};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use super::job_runner::ShardJobRunner;
use super::messages::{CallerEvent, ShardEvent, ToReplica};
use super::saver::{SaveCheckpoint, ShardSaver};
use super::space::ReplicaSpace;
use crate::clock::monotonic;
use crate::shard::{ShardAction, ShardJobOutcome, ShardMachine, ShardMessage, saved_place};

/// A checkpoint is due at least this often.
const CHECKPOINT_TIME: Duration = Duration::from_secs(10);

/// The disk is measured this often, and after each commit.
const MEASURE_TIME: Duration = Duration::from_secs(1);

/// After a step that has taken this long, the thread reads its links before the next one.
const LONG_STEP: Duration = Duration::from_millis(1);

/// The precision of Tokio's timers.
const ALARM_PRECISION: Duration = Duration::from_millis(1);

/// Where an executor sends what it has decided.
pub struct ExecutorOutlets {
    pub replica: Recipient<ToReplica>,
    pub saver: Addr<ShardSaver>,
    pub jobs: ShardJobRunner,
    pub messages: mpsc::UnboundedSender<ShardMessage>,
}

pub struct ShardExecutor {
    machine: ShardMachine,
    outlets: ExecutorOutlets,
    links: BTreeMap<u64, mpsc::UnboundedSender<Bytes>>,
    /// The memory for the changed rows that no checkpoint has taken.
    unsaved_bytes: usize,
    space: ReplicaSpace,
    /// The place of the last entry, unless a checkpoint has it, and the size of the entries since the last checkpoint.
    place: Option<Bytes>,
    log_bytes: usize,
    /// Entries that are reported as applied only when the disk has caught up. That slows the log down.
    held_back: Vec<oneshot::Sender<()>>,
    /// The jobs and checkpoints under way, and those who wait for their end.
    running: usize,
    suspensions: Vec<oneshot::Sender<()>>,
    /// A queued step follows the messages that wait, so that they share a turn, and the writes of the links.
    is_step_queued: bool,
    was_step_long: bool,
    /// When a step is due even if no message arrives.
    alarm: Option<(Instant, SpawnHandle)>,
}

impl Actor for ShardExecutor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.run_interval(CHECKPOINT_TIME, Self::save);
        ctx.run_interval(MEASURE_TIME, |executor, _| executor.measure_disk());
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct TakeStep;

#[derive(Message)]
#[rtype(result = "()")]
struct JobEnded(ShardJobOutcome);

impl ShardExecutor {
    pub fn new(machine: ShardMachine, outlets: ExecutorOutlets, unsaved_bytes: usize) -> Self {
        Self {
            machine,
            outlets,
            links: BTreeMap::new(),
            unsaved_bytes,
            space: ReplicaSpace::on(None, 0, unsaved_bytes),
            place: None,
            log_bytes: 0,
            held_back: Vec::new(),
            running: 0,
            suspensions: Vec::new(),
            is_step_queued: false,
            was_step_long: false,
            alarm: None,
        }
    }

    fn step_soon(&mut self, ctx: &mut Context<Self>) {
        self.perform();
        if !std::mem::replace(&mut self.is_step_queued, true) {
            let executor = ctx.address();
            let reads_links = self.was_step_long;
            actix::spawn(async move {
                if reads_links {
                    yield_now().await;
                }
                executor.do_send(TakeStep);
            });
        }
    }

    /// An earlier alarm stays, since setting one costs a system call.
    fn step_within(&mut self, pause: Duration, ctx: &mut Context<Self>) {
        let due = monotonic() + pause;
        if let Some((_, later)) = self.alarm.take_if(|(at, _)| *at > due + ALARM_PRECISION) {
            ctx.cancel_future(later);
        }
        self.alarm.get_or_insert_with(|| {
            let ring = |executor: &mut Self, ctx: &mut Context<Self>| {
                executor.alarm = None;
                executor.step_soon(ctx);
            };
            (due, ctx.run_later(pause, ring))
        });
    }

    fn perform(&mut self) {
        let replica = &self.outlets.replica;
        for action in self.machine.take_actions() {
            match action {
                ShardAction::Propose { term, entry } => replica.do_send(ToReplica::Propose {
                    term,
                    payload: entry,
                }),
                ShardAction::Confirm { term, round } => {
                    replica.do_send(ToReplica::Confirm { term, round });
                }
                // The end of a broken link is reported by its own event.
                ShardAction::Send { link, message } => {
                    drop(self.links.get(&link).map(|replies| replies.send(message)));
                }
                ShardAction::Close { link } => drop(self.links.remove(&link)),
                ShardAction::Publish(message) => drop(self.outlets.messages.send(message)),
            }
        }
    }

    fn start_jobs(&mut self, ctx: &Context<Self>) {
        for job in self.machine.take_jobs() {
            self.running += 1;
            let (running, executor) = (self.outlets.jobs.run(job), ctx.address());
            actix::spawn(async move { executor.do_send(JobEnded(running.await)) });
        }
    }

    fn end_work(&mut self) {
        self.running -= 1;
        if self.running == 0 {
            self.suspensions.clear();
        }
    }

    fn suspend(&mut self, done: oneshot::Sender<()>) {
        self.machine.follow();
        // A load that has not begun would read the rows later.
        drop(self.machine.take_jobs());
        self.place = None;
        self.log_bytes = 0;
        self.held_back.clear();
        if self.running > 0 {
            self.suspensions.push(done);
        }
    }

    fn measure_disk(&mut self) {
        let disk = self.outlets.jobs.stored.disk();
        let space = ReplicaSpace::on(disk, self.machine.unwritten_bytes(), self.unsaved_bytes);
        if std::mem::replace(&mut self.space, space).is_full != space.is_full {
            (self.outlets.replica).do_send(ToReplica::DiskFull(space.is_full));
        }
    }

    fn is_checkpoint_due(&self) -> bool {
        self.log_bytes.max(self.machine.unsaved_bytes()) >= self.space.checkpoint_bytes
    }

    /// Begins a checkpoint, unless nothing has changed or one is being written.
    fn save(&mut self, ctx: &mut Context<Self>) {
        let Some(place) = self.place.clone() else {
            return;
        };
        let Some(checkpoint) = self.machine.begin_checkpoint(place.clone()) else {
            return;
        };
        self.place = None;
        self.log_bytes = 0;
        self.held_back.clear();
        self.running += 1;
        let saving = self.outlets.saver.send(SaveCheckpoint(checkpoint));
        ctx.spawn(saving.into_actor(self).map(|saved, executor, ctx| {
            if saved.is_ok() {
                executor.machine.end_checkpoint();
                executor.measure_disk();
                (executor.outlets.replica).do_send(ToReplica::Checkpointed { place });
                if executor.is_checkpoint_due() {
                    executor.save(ctx);
                }
            }
            executor.end_work();
        }));
    }
}

impl Handler<TakeStep> for ShardExecutor {
    type Result = ();

    fn handle(&mut self, _: TakeStep, ctx: &mut Context<Self>) {
        (self.machine).set_disk_slow(self.outlets.jobs.stored.is_slow());
        self.is_step_queued = false;
        let began = monotonic();
        let pause = self.machine.advance();
        self.was_step_long = monotonic() >= began + LONG_STEP;
        match pause {
            None => {}
            Some(Duration::ZERO) => self.step_soon(ctx),
            Some(pause) => self.step_within(pause, ctx),
        }
        self.perform();
        self.start_jobs(ctx);
    }
}

impl Handler<JobEnded> for ShardExecutor {
    type Result = ();

    fn handle(&mut self, ended: JobEnded, ctx: &mut Context<Self>) {
        if self.machine.end_job(ended.0) {
            self.save(ctx);
        }
        self.end_work();
        self.step_soon(ctx);
    }
}

impl Handler<ShardEvent> for ShardExecutor {
    type Result = ();

    fn handle(&mut self, event: ShardEvent, ctx: &mut Context<Self>) {
        match event {
            ShardEvent::Committed {
                entries,
                place,
                applied,
            } => {
                for entry in entries.iter().filter_map(|entry| entry.payload.as_ref()) {
                    self.log_bytes += entry.len();
                    self.machine.apply_entry(entry);
                }
                self.place = Some(place);
                self.measure_disk();
                if self.is_checkpoint_due() {
                    self.save(ctx);
                }
                if self.machine.unsaved_bytes() >= self.unsaved_bytes {
                    self.held_back.push(applied);
                }
            }
            ShardEvent::Leads(term) => self.machine.lead(term),
            ShardEvent::Follows => self.machine.follow(),
            ShardEvent::Confirmed { term, round } => self.machine.confirm(term, round),
            ShardEvent::Suspend(done) => self.suspend(done),
            ShardEvent::Reload(place) => {
                let stored = &self.outlets.jobs.stored;
                self.machine.reload(Box::new(stored.clone()));
                drop(place.send(saved_place(stored)));
            }
            ShardEvent::Save => self.save(ctx),
            ShardEvent::Probe => return,
        }
        self.step_soon(ctx);
    }
}

impl Handler<CallerEvent> for ShardExecutor {
    type Result = ();

    fn handle(&mut self, event: CallerEvent, ctx: &mut Context<Self>) {
        match event {
            CallerEvent::Opened { link, replies } => {
                self.links.insert(link, replies);
                self.machine.open_link(link);
            }
            CallerEvent::Received { link, message } => self.machine.receive(link, &message),
            CallerEvent::Closed { link } => self.machine.close_link(link),
        }
        self.step_soon(ctx);
    }
}
