//! The commands of one connection, from their arrival to their answers.
//!
//! Commands on keys run in their order, with one batch in flight. A command for the node runs alone. Answers leave in the
//! order of their commands.

mod shard_lane;

use crate::commands::row::SentCommand;
use crate::security::tokens::Caller;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

pub(super) use self::shard_lane::RunOnShard;
use self::shard_lane::ShardLane;
use crate::commands::encoder::{RespVersion, encoded_bytes};
use crate::commands::reply::{HeldElements, RespReply};
use crate::limits::{REDIS_BUFFER_BYTES, REDIS_PIPELINE, REDIS_REPLY_BYTES};
use crate::resp::protocol::output::RespOutput;
use crate::resp::shard::ShardWork;

/// An idle connection keeps room for this many commands.
const KEPT_COMMANDS: usize = 64;

/// Runs a command for the node.
pub(super) type RunAlone = Rc<dyn Fn(LoneCommand) -> LocalBoxFuture<'static, RespReply>>;

/// A command that the node answers, with the state that its connection had when it arrived.
pub(super) struct LoneCommand {
    pub(super) sent: SentCommand,
    pub(super) database: u8,
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) version: RespVersion,
}

/// What has to run before a command can be answered.
pub(super) enum CommandWork {
    Nothing,
    Alone(LoneCommand),
    OnKeys(ShardWork),
}

/// The answer to a command, or how it is made from the results of its work.
pub(super) enum PlannedReply {
    Known(RespReply),
    /// The only result.
    Result,
    /// The array of EXEC, whose gaps the results fill. The first result takes its place unless it is `OK`.
    Transaction(QueuedReplies),
}

/// Each with the version at its turn, which a queued HELLO changes.
pub(super) type QueuedReplies = Vec<(Option<RespReply>, RespVersion)>;

/// A command whose answer has not been encoded.
struct Unanswered {
    reply: PlannedReply,
    version: RespVersion,
    /// The size of its arguments, and later of its answer.
    bytes: usize,
}

/// The command that runs alone. No further command is accepted until it has ended.
enum Exclusive {
    Waiting(LoneCommand),
    Running(LocalBoxFuture<'static, RespReply>),
}

/// Schedules the unanswered commands of one connection, and returns their answers in the order of the commands.
pub(super) struct CommandPipeline {
    run_alone: RunAlone,
    run_on_shard: RunOnShard,
    shard: ShardLane,
    unanswered: VecDeque<Unanswered>,
    /// The number of the first unanswered command.
    first: usize,
    bytes: usize,
    exclusive: Option<(usize, Exclusive)>,
    /// The elements of the pops whose answers are encoded, and may not have left yet.
    pub(super) taken: Vec<Arc<dyn HeldElements>>,
    /// Whether the client has left, so that the elements of further pops must return.
    pub(super) is_deserted: bool,
    /// Whether an answer was left out. No later one may be sent.
    has_hung_up: bool,
}

impl CommandPipeline {
    pub(super) fn new(run_alone: RunAlone, run_on_shard: RunOnShard) -> Self {
        Self {
            run_alone,
            run_on_shard,
            shard: ShardLane::default(),
            unanswered: VecDeque::new(),
            first: 0,
            bytes: 0,
            exclusive: None,
            taken: Vec::new(),
            is_deserted: false,
            has_hung_up: false,
        }
    }

    /// Whether a command on the shard may be blocked.
    pub(super) fn may_wait(&self) -> bool {
        self.shard.may_wait()
    }

    /// Whether another command may be pushed.
    pub(super) fn has_room(&self) -> bool {
        self.exclusive.is_none() && self.unanswered.len() < REDIS_PIPELINE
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
        matches!(self.exclusive, Some((_, Exclusive::Running(_)))) || self.shard.is_running()
    }

    /// Whether it has no command, or only one that the shard has yet to answer.
    pub(super) fn is_at_rest(&self) -> bool {
        self.unanswered.len() == usize::from(self.shard.is_running())
    }

    /// Accepts the next command, and starts its work unless that has to wait.
    pub(super) fn push(&mut self, work: CommandWork, reply: PlannedReply, version: RespVersion) {
        let number = self.first + self.unanswered.len();
        let bytes = match &work {
            CommandWork::Nothing => 0,
            CommandWork::Alone(command) => (command.sent.1.iter())
                .map(|it| size_of::<Bytes>() + it.len())
                .sum(),
            CommandWork::OnKeys(work) => work.bytes(),
        };
        self.bytes += bytes;
        self.unanswered.push_back(Unanswered {
            reply,
            version,
            bytes,
        });
        match work {
            CommandWork::Nothing => self.answer(number, &mut std::iter::empty()),
            CommandWork::Alone(command) => {
                self.exclusive = Some((number, Exclusive::Waiting(command)));
                self.start_exclusive();
            }
            CommandWork::OnKeys(work) => self.shard.push(number, work),
        }
    }

    /// Drives the running work. Returns whether any has ended.
    pub(super) fn poll_work(&mut self, cx: &mut Context<'_>) -> bool {
        let has_ended = self.poll_shard(cx);
        let Some((number, Exclusive::Running(reply))) = &mut self.exclusive else {
            return has_ended;
        };
        let (number, Poll::Ready(reply)) = (*number, reply.as_mut().poll(cx)) else {
            return has_ended;
        };
        self.exclusive = None;
        self.answer(number, &mut std::iter::once(reply));
        true
    }

    /// When the pipeline is full, only the command whose answer leaves next may start a batch.
    fn poll_shard(&mut self, cx: &mut Context<'_>) -> bool {
        if let Some(next) = self.shard.next_to_start()
            && (self.bytes < REDIS_BUFFER_BYTES || next == self.first)
        {
            self.shard.start(&self.run_on_shard);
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
        }
        self.first > before
    }

    fn start_exclusive(&mut self) {
        let is_due = |it: &mut (usize, Exclusive)| {
            self.shard.is_empty() && matches!(it.1, Exclusive::Waiting(_))
        };
        if let Some((number, Exclusive::Waiting(command))) = self.exclusive.take_if(is_due) {
            self.exclusive = Some((number, Exclusive::Running((self.run_alone)(command))));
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
            PlannedReply::Transaction(replies) => match result() {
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
