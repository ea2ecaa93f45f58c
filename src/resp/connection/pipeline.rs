//! The commands of one connection, from their arrival to their answers.
//!
//! Commands on different keys run at the same time, as far as [`super::order`] allows. Those on one key
//! run in order, and those that have waited for the same key run as one batch. Any other command runs
//! alone. Commands on the shard keep their order in a lane of their own. Answers leave in the order of their commands.

mod running;
mod shard_lane;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::mem::take;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Context;

use bytes::Bytes;
use fnv::FnvHashMap;
use futures_util::future::LocalBoxFuture;

use self::running::{NumberedWork, RunningWork};
pub(super) use self::shard_lane::RunOnShard;
use self::shard_lane::ShardLane;
use super::batch::CommandBatch;
use super::order::OrderKinds;
use crate::commands::encoder::{RespVersion, encoded_bytes};
use crate::commands::reply::{HeldElements, RespReply};
use crate::limits::{REDIS_BUFFER_BYTES, REDIS_KEYS_AT_ONCE, REDIS_PIPELINE, REDIS_REPLY_BYTES};
use crate::resp::protocol::output::RespOutput;
use crate::resp::shard::ShardWork;

/// An idle connection keeps room for this many commands.
const KEPT_COMMANDS: usize = 64;

/// Runs a batch, and returns one answer for each command.
pub(super) type RunBatch = Rc<dyn Fn(CommandBatch) -> LocalBoxFuture<'static, Vec<RespReply>>>;

/// What has to run before a command can be answered.
pub(super) enum CommandWork {
    Nothing,
    OnKey(Bytes, CommandBatch),
    Alone(Vec<CommandBatch>),
    OnShard(ShardWork),
}

/// The answer to a command, or how it is made from the results of its work.
pub(super) enum PlannedReply {
    Known(RespReply),
    /// The only result.
    Result,
    /// The array of EXEC. The results fill its gaps.
    Transaction(QueuedReplies),
    /// The same after WATCH. The first result takes its place unless it is `OK`.
    Watched(QueuedReplies),
}

/// Each with the version at its turn, which a queued HELLO changes.
pub(super) type QueuedReplies = Vec<(Option<RespReply>, RespVersion)>;

/// A command whose answer has not been encoded.
struct Unanswered {
    reply: PlannedReply,
    version: RespVersion,
    /// The size of its arguments, and later of its answer.
    bytes: usize,
    /// The kinds of its work on one key, until that has ended.
    kinds: OrderKinds,
}

/// A database and a key.
type DatabaseKey = (u8, Bytes);

/// The command that runs alone. No further command is accepted until it has ended.
enum Exclusive {
    Waiting(usize, Vec<CommandBatch>),
    Running,
}

/// Schedules the unanswered commands of one connection, and returns their answers in the order of the commands.
pub(super) struct CommandPipeline {
    run: RunBatch,
    run_on_shard: Option<RunOnShard>,
    shard: ShardLane,
    unanswered: VecDeque<Unanswered>,
    /// The number of the first unanswered command.
    first: usize,
    bytes: usize,
    /// The keys that are in use, with the commands that wait for each. They are too few for a client
    /// to gain anything by collisions.
    keys: FnvHashMap<DatabaseKey, VecDeque<(usize, CommandBatch)>>,
    /// Those among them whose commands wait for other keys, or until answers have left.
    paused: Vec<DatabaseKey>,
    /// The kinds of all commands since no key was in use. While all are plain, none waits for another key.
    kinds: OrderKinds,
    exclusive: Option<Exclusive>,
    running: RunningWork,
    /// The elements of the pops whose answers are encoded, and may not have left yet.
    pub(super) taken: Vec<Arc<dyn HeldElements>>,
    /// Whether the client has left, so that the elements of further pops must return.
    pub(super) is_deserted: bool,
    /// Whether an answer was left out. No later one may be sent.
    has_hung_up: bool,
}

impl CommandPipeline {
    pub(super) fn new(run: RunBatch) -> Self {
        Self {
            run,
            run_on_shard: None,
            shard: ShardLane::default(),
            unanswered: VecDeque::new(),
            first: 0,
            bytes: 0,
            keys: FnvHashMap::default(),
            paused: Vec::new(),
            kinds: OrderKinds::NONE,
            exclusive: None,
            running: RunningWork::default(),
            taken: Vec::new(),
            is_deserted: false,
            has_hung_up: false,
        }
    }

    pub(super) fn with_shard(self, run_on_shard: Option<RunOnShard>) -> Self {
        Self {
            run_on_shard,
            ..self
        }
    }

    /// Whether a command on the shard may be blocked.
    pub(super) fn may_wait(&self) -> bool {
        self.shard.may_wait()
    }

    /// Whether another command may be pushed.
    pub(super) fn has_room(&self) -> bool {
        self.exclusive.is_none()
            && self.unanswered.len() < REDIS_PIPELINE
            && self.keys.len() < REDIS_KEYS_AT_ONCE
    }

    /// The size of the arguments and answers that it holds.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of unanswered commands.
    pub(super) fn len(&self) -> usize {
        self.unanswered.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unanswered.is_empty()
    }

    pub(super) fn has_hung_up(&self) -> bool {
        self.has_hung_up
    }

    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty() || self.shard.is_running()
    }

    /// Whether it has no command, or only one that the shard has yet to answer.
    pub(super) fn is_at_rest(&self) -> bool {
        self.unanswered.len() == usize::from(self.shard.is_running())
    }

    /// Accepts the next command, and starts its work unless that has to wait.
    pub(super) fn push(
        &mut self,
        mut work: CommandWork,
        reply: PlannedReply,
        version: RespVersion,
    ) {
        let number = self.first + self.unanswered.len();
        let (bytes, kinds) = match &mut work {
            CommandWork::Nothing => (0, OrderKinds::NONE),
            CommandWork::OnKey(key, batch) => {
                batch.kinds = batch.kinds.on_key(key);
                (batch.bytes(), batch.kinds)
            }
            CommandWork::Alone(all) => {
                (all.iter().map(CommandBatch::bytes).sum(), OrderKinds::NONE)
            }
            CommandWork::OnShard(work) => (work.bytes(), OrderKinds::NONE),
        };
        if self.keys.is_empty() {
            self.kinds = OrderKinds::NONE;
        }
        let must_wait = self.must_wait(kinds, 0..number);
        (self.bytes, self.kinds) = (self.bytes + bytes, self.kinds.with(kinds));
        self.unanswered.push_back(Unanswered {
            reply,
            version,
            bytes,
            kinds,
        });
        match work {
            CommandWork::Nothing => self.answer(number, &mut std::iter::empty()),
            CommandWork::OnKey(key, batch) => match self.keys.entry((batch.database, key)) {
                Entry::Occupied(mut waiting) => waiting.get_mut().push_back((number, batch)),
                Entry::Vacant(free) if must_wait => {
                    let waiting = free.insert_entry([(number, batch)].into());
                    self.paused.push(waiting.key().clone());
                }
                Entry::Vacant(free) => {
                    let key = free.insert_entry(VecDeque::new()).key().clone();
                    self.start(key, vec![number], batch);
                }
            },
            CommandWork::Alone(batches) => {
                self.exclusive = Some(Exclusive::Waiting(number, batches));
                self.start_exclusive();
            }
            CommandWork::OnShard(work) => self.shard.push(number, work),
        }
    }

    /// Drives the running work. Returns whether any has ended.
    pub(super) fn poll_work(&mut self, cx: &mut Context<'_>) -> bool {
        for key in take(&mut self.paused) {
            self.start_waiting(key);
        }
        let mut has_ended = self.poll_shard(cx);
        while let Some(finished) = self.running.next_finished(cx) {
            has_ended = true;
            let mut results = finished.results.into_iter();
            for number in finished.numbers {
                self.answer(number, &mut results);
            }
            match finished.key {
                Some(key) => self.start_waiting(key),
                None => self.exclusive = None,
            }
            self.start_exclusive();
        }
        has_ended
    }

    /// When the pipeline is full, only the command whose answer leaves next may start a batch.
    fn poll_shard(&mut self, cx: &mut Context<'_>) -> bool {
        if let (Some(next), Some(run)) = (self.shard.next_to_start(), &self.run_on_shard)
            && (self.bytes < REDIS_BUFFER_BYTES || next == self.first)
        {
            self.shard.start(run);
        }
        let Some((numbers, results)) = self.shard.poll(cx) else {
            return false;
        };
        let mut results = results.into_iter();
        for number in numbers {
            self.answer(number, &mut results);
        }
        self.start_exclusive();
        true
    }

    /// Encodes the answers that are next in order, until `out` is full. Returns whether there were
    /// any.
    pub(super) fn encode(&mut self, out: &mut RespOutput) -> bool {
        let before = self.first;
        let is_known = |next: &mut Unanswered| matches!(next.reply, PlannedReply::Known(_));
        while out.len() < REDIS_BUFFER_BYTES
            && let Some(next) = self.unanswered.pop_front_if(is_known)
            && let PlannedReply::Known(reply) = next.reply
        {
            let is_taken = matches!(reply, RespReply::Taken(..));
            self.has_hung_up |= matches!(reply, RespReply::HangUp) || is_taken && self.is_deserted;
            if !self.has_hung_up {
                if let RespReply::Taken(_, taken) = &reply {
                    self.taken.push(taken.clone());
                }
                out.push(next.version, reply, next.bytes);
            }
            self.bytes -= next.bytes;
            self.first += 1;
        }
        if self.unanswered.is_empty() && self.unanswered.capacity() > KEPT_COMMANDS {
            self.unanswered.shrink_to(KEPT_COMMANDS);
            self.keys.shrink_to(KEPT_COMMANDS);
        }
        self.first > before
    }

    fn start(&mut self, key: DatabaseKey, numbers: Vec<usize>, batch: CommandBatch) {
        let (key, results) = (Some(key), (self.run)(batch));
        self.running.push(NumberedWork {
            key,
            numbers,
            results,
        });
    }

    /// The kinds of the commands with these numbers that have not ended.
    fn unfinished(&self, numbers: Range<usize>) -> impl Iterator<Item = OrderKinds> {
        let [from, to] = [numbers.start, numbers.end].map(|it| it.saturating_sub(self.first));
        self.unanswered.range(from..to).map(|command| command.kinds)
    }

    fn must_wait(&self, kinds: OrderKinds, earlier: Range<usize>) -> bool {
        kinds.must_follow(self.kinds) && self.unfinished(earlier).any(|it| kinds.must_follow(it))
    }

    /// Starts the commands that wait for a key as one batch, or releases the key.
    fn start_waiting(&mut self, key: DatabaseKey) {
        let Some((first, next)) = self.keys.get(&key).and_then(VecDeque::front) else {
            self.keys.remove(&key);
            return;
        };
        // When it is full, only the command whose answer leaves next may add to it.
        let is_full = self.bytes >= REDIS_BUFFER_BYTES && *first != self.first;
        if is_full || self.must_wait(next.kinds, 0..*first) {
            return self.paused.push(key);
        }
        let mut waiting = self.keys.get_mut(&key).map_or_default(take);
        let Some((first, mut batch)) = waiting.pop_front() else {
            return;
        };
        // The kinds of the unfinished commands on other keys, up to this number.
        let (mut numbers, mut others, mut seen) = (vec![first], OrderKinds::NONE, 0);
        while let Some((number, next)) = waiting.pop_front_if(|(number, next)| {
            if next.kinds.must_follow(self.kinds) {
                let kinds = self.unfinished(seen..*number).zip(seen.max(self.first)..);
                let kinds = kinds.filter(|(_, at)| numbers.binary_search(at).is_err());
                (others, seen) = (kinds.fold(others, |all, (one, _)| all.with(one)), *number);
            }
            !next.kinds.must_follow(others) && batch.can_join(next)
        }) {
            numbers.push(number);
            batch.append(next);
        }
        self.keys.insert(key.clone(), waiting);
        self.start(key, numbers, batch);
    }

    fn start_exclusive(&mut self) {
        if self.keys.is_empty()
            && self.shard.is_empty()
            && let Some(Exclusive::Waiting(number, batches)) = self.exclusive.take()
        {
            self.exclusive = Some(Exclusive::Running);
            let run = self.run.clone();
            self.running.push(NumberedWork {
                key: None,
                numbers: vec![number],
                results: Box::pin(async move {
                    let mut results = Vec::new();
                    for batch in batches {
                        results.extend(run(batch).await);
                    }
                    results
                }),
            });
        }
    }

    /// Completes the answer of a command with as many results as it needs.
    fn answer(&mut self, number: usize, results: &mut impl Iterator<Item = RespReply>) {
        let Some(command) = self.unanswered.get_mut(number - self.first) else {
            return;
        };
        let mut result = || results.next().unwrap_or(RespReply::Null);
        let mut reply = match std::mem::replace(&mut command.reply, PlannedReply::Result) {
            PlannedReply::Known(reply) => reply,
            PlannedReply::Result => result(),
            PlannedReply::Transaction(replies) => filled(replies, command.version, result),
            PlannedReply::Watched(replies) => match result() {
                verdict if verdict == RespReply::OK => filled(replies, command.version, result),
                refusal => refusal,
            },
        };
        let mut bytes = encoded_bytes(&reply);
        if bytes > REDIS_REPLY_BYTES {
            reply = RespReply::too_large();
            bytes = encoded_bytes(&reply);
        }
        self.bytes = self.bytes - command.bytes + bytes;
        (command.reply, command.bytes) = (PlannedReply::Known(reply), bytes);
        command.kinds = OrderKinds::NONE;
    }
}

fn filled(
    replies: QueuedReplies,
    last: RespVersion,
    mut result: impl FnMut() -> RespReply,
) -> RespReply {
    let mut hangs_up = false;
    let replies = replies.into_iter().map(|(known, version)| {
        let reply = known.unwrap_or_else(&mut result);
        hangs_up |= matches!(reply, RespReply::HangUp);
        if version == last {
            reply
        } else {
            RespReply::Encoded(version.encoded(reply))
        }
    });
    let replies: Vec<_> = replies.collect();
    if hangs_up {
        RespReply::HangUp
    } else {
        RespReply::Array(replies)
    }
}
