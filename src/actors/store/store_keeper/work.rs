//! Operations that wait for a commit, and their answers after it.

use bytes::Bytes;

use super::batch::GroupCommit;
use super::messages::StoreOpRef;
use super::outcome::{Committed, PendingReply};
use super::store::Destination;
use super::{DropHints, ReceivedWrite, Recover, SaveMeta, StoreOp};
use crate::actors::view::deferred::Reply;
use crate::actors::view::replica::{DecideReply, ReplicaDecide};
use crate::crash_point::CrashPoint;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::storage::{EngineError, Mutation};
use crate::wire::peer::{Done, request_size};
use crate::wire::state::size_hint;

type Replies = Vec<Result<Done, Fault>>;

/// An operation for the next commit.
pub(super) enum Work {
    Write(Box<ReceivedWrite>, Reply<Result<(), Fault>>),
    Decide(Box<ReplicaDecide>, Reply<Result<DecideReply, Fault>>),
    /// A removal in the background, if the record still has this digest.
    Remove(Box<ReplicaDecide>, u64, Reply<Result<DecideReply, Fault>>),
    Batch(Vec<StoreOp>, Reply<Replies>),
    Meta(SaveMeta, Reply<Result<(), Fault>>),
    DropHints(DropHints, Reply<Result<(), Fault>>),
    Recover(Box<Recover>, Reply<Result<(), Fault>>),
    /// A durable decision whose coordinator has timed out and asks the next owner. The record remembers the
    /// request, so that both attempts count as one write.
    Remember(Box<ReplicaDecide>, Destination),
}

/// Work that is decided and not yet answered.
pub(super) enum DecidedWork {
    Write(PendingReply<()>, Reply<Result<(), Fault>>),
    Decide(Box<PendingDecision>, Reply<Result<DecideReply, Fault>>),
    Remove(PendingReply<DecideReply>, Reply<Result<DecideReply, Fault>>),
    Batch(Vec<PendingReply<Done>>, Reply<Replies>),
    Meta(Reply<Result<(), Fault>>),
    DropHints(Vec<PendingReply<()>>, Reply<Result<(), Fault>>),
    /// No reply is needed after the commit.
    Nothing,
}

/// A decision, its destination and its result.
pub(super) struct PendingDecision {
    write: Box<ReplicaDecide>,
    place: Destination,
    answer: PendingReply<DecideReply>,
}

impl Work {
    pub(super) fn operations(&self) -> usize {
        match self {
            Self::Write(..)
            | Self::Decide(..)
            | Self::Remove(..)
            | Self::Meta(..)
            | Self::Recover(..)
            | Self::Remember(..) => 1,
            Self::Batch(ops, _) => ops.len(),
            Self::DropHints(drop, _) => drop.acknowledged.len(),
        }
    }

    /// Its writes. Other work has just read its keys.
    pub(super) fn writes(&self) -> impl Iterator<Item = StoreOpRef<'_>> {
        let (alone, batch): (_, &[StoreOp]) = match self {
            Self::Write(given, _) => (Some(StoreOpRef::Write(given)), &[]),
            Self::Decide(asked, _) | Self::Remove(asked, ..) => {
                (Some(StoreOpRef::Decide(asked)), &[])
            }
            Self::Batch(ops, _) => (None, ops),
            Self::Meta(..) | Self::DropHints(..) | Self::Recover(..) | Self::Remember(..) => {
                (None, &[])
            }
        };
        alone.into_iter().chain(batch.iter().map(StoreOp::as_ref))
    }

    /// Its approximate size in the engine's batch.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Write(given, _) => given.write.state.len(),
            Self::Decide(asked, _) | Self::Remove(asked, ..) | Self::Remember(asked, _) => {
                request_size(&asked.write)
            }
            Self::Batch(ops, _) => ops.iter().map(op_bytes).sum(),
            Self::Meta(SaveMeta(meta), _) => meta.iter().map(|(_, value)| value.len()).sum(),
            Self::DropHints(drop, _) => drop
                .acknowledged
                .iter()
                .map(|(k, _)| k.as_bytes().len())
                .sum(),
            Self::Recover(recover, _) => size_hint(&recover.state),
        }
    }

    /// Applies the work on top of the batch so far.
    pub(super) fn decide(self, batch: &mut GroupCommit<'_>) -> Result<DecidedWork, EngineError> {
        Ok(match self {
            Self::Write(write, reply) => DecidedWork::Write(batch.write(&write)?, reply),
            // The coordinator has timed out, and asks the next owner.
            Self::Decide(_, reply) if !reply.is_awaited() => DecidedWork::Nothing,
            Self::Decide(write, reply) => {
                let (place, answer) = (
                    batch.place(&write.context),
                    batch.decide_write(&write, false)?,
                );
                let tried = PendingDecision {
                    write,
                    place,
                    answer,
                };
                DecidedWork::Decide(Box::new(tried), reply)
            }
            Self::Remove(asked, digest, reply) => {
                DecidedWork::Remove(batch.remove_if_unchanged(&asked, digest)?, reply)
            }
            Self::Batch(ops, reply) => decide_batch(&ops, reply, batch)?,
            Self::Meta(SaveMeta(meta), reply) => {
                for (name, value) in meta {
                    batch.meta.push(Mutation::Meta(name, value));
                }
                DecidedWork::Meta(reply)
            }
            Self::DropHints(drop, reply) => {
                let one = |(key, state): &(Key, Bytes)| batch.drop_hint(&drop.target, key, state);
                let answers: Result<Vec<_>, EngineError> =
                    drop.acknowledged.iter().map(one).collect();
                DecidedWork::DropHints(answers?, reply)
            }
            Self::Recover(recover, reply) => DecidedWork::Write(batch.recover(*recover)?, reply),
            Self::Remember(asked, place) => {
                batch.remember(&asked, place)?;
                DecidedWork::Nothing
            }
        })
    }

    /// Answers that nothing was done.
    pub(super) fn refuse(self) {
        match self {
            Self::Write(_, reply)
            | Self::Meta(_, reply)
            | Self::DropHints(_, reply)
            | Self::Recover(_, reply) => {
                reply.send(Err(Fault::Overloaded));
            }
            Self::Decide(_, reply) | Self::Remove(_, _, reply) => {
                reply.send(Err(Fault::Overloaded));
            }
            Self::Batch(ops, reply) => {
                reply.send(ops.iter().map(|_| Err(Fault::Overloaded)).collect());
            }
            Self::Remember(..) => {}
        }
    }
}

impl DecidedWork {
    /// Answers after the commit. Returns follow-up work if the coordinator no longer waits.
    pub(super) fn answer(self, committed: Committed) -> Option<Work> {
        match self {
            Self::Write(answer, reply) => reply.send(answer.after(committed)),
            Self::Decide(tried, reply) => return tried.answer(committed, reply),
            Self::Remove(answer, reply) => reply.send(answer.after(committed)),
            Self::Batch(answers, reply) => {
                CrashPoint::ReplicaSynced.pass();
                let answers = answers.into_iter().map(|answer| answer.after(committed));
                reply.send(answers.collect());
            }
            Self::Meta(reply) => reply.send(match committed {
                Committed::Nothing => Err(Fault::StorageFull),
                Committed::All | Committed::OnlyMeta => Ok(()),
            }),
            Self::DropHints(answers, reply) => {
                let mut answers = answers.into_iter().map(|answer| answer.after(committed));
                reply.send(answers.find(Result::is_err).unwrap_or(Ok(())));
            }
            Self::Nothing => {}
        }
        None
    }
}

impl PendingDecision {
    fn answer(
        self,
        committed: Committed,
        reply: Reply<Result<DecideReply, Fault>>,
    ) -> Option<Work> {
        CrashPoint::DeciderSynced.pass();
        match reply.deliver(self.answer.after(committed)) {
            Err(Ok(DecideReply::Applied(_))) if self.write.may_be_abandoned() => {
                Some(Work::Remember(self.write, self.place))
            }
            Ok(()) | Err(_) => None,
        }
    }
}

/// Decides another node's operations. They are answered before the sync only if none of them must wait for the sync.
fn decide_batch(
    ops: &[StoreOp],
    reply: Reply<Replies>,
    batch: &mut GroupCommit<'_>,
) -> Result<DecidedWork, EngineError> {
    let answers = ops.iter().map(|op| decide_op(op, batch));
    let answers = answers.collect::<Result<Vec<_>, _>>()?;
    let is_early =
        |it: &PendingReply<_>| matches!(it.result, Ok(Done::Decide(DecideReply::Unsynced(_))));
    if !answers.iter().any(is_early) || answers.iter().any(|it| it.depends && !is_early(it)) {
        return Ok(DecidedWork::Batch(answers, reply));
    }
    let results = answers.into_iter().map(|answer| answer.result).collect();
    batch.send_ahead(move || reply.send(results));
    Ok(DecidedWork::Nothing)
}

fn decide_op(op: &StoreOp, batch: &mut GroupCommit<'_>) -> Result<PendingReply<Done>, EngineError> {
    Ok(match op {
        StoreOp::Write(write) => batch.write(write)?.map(|()| Done::Written),
        StoreOp::Decide(asked) => batch.decide_write(asked, true)?.map(Done::Decide),
    })
}

fn op_bytes(op: &StoreOp) -> usize {
    match op {
        StoreOp::Write(given) => given.write.state.len(),
        StoreOp::Decide(asked) => request_size(&asked.write),
    }
}
