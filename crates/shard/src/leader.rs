//! One run of a leader. It executes the batches of all callers one after another, and serves the blocked clients.

mod blocked;

use std::cell::RefMut;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_commands::atomic::{AtomicKeys, AtomicOutcome, CommandOrigin, run_again, run_at_once};
use quorate_commands::encoder::{RespVersion, encoded_bytes};
use quorate_commands::reply::RespReply;
use quorate_commands::row::CommandRun;
use quorate_commands::table::find;
use quorate_core::dynamo::command::{CommandError, Returned};
use quorate_system::limits::REDIS_REPLY_BYTES;
use quorate_system::security::tokens::Caller;

use crate::effect::{EntryName, ShardEffect, ShardKeyName, encoded};
use crate::keyspace::ShardKeys;
use crate::listeners::NoticeListeners;
use crate::moving::refusing_table;
use crate::names::{ANSWER, row_name};
use crate::postponed::PostponedBatches;
use crate::protocol::{
    BatchAnswer, BatchAttempt, FromLeader, ShardBatch, ShardCommand, ShardRequest, ToLeader,
};
use crate::request::RequestStop;
use crate::request::{RequestNotes, RequestReach, RunningRequest};
use crate::sharing::SiteExchange;
use crate::tracked_report::{TrackedDraft, TrackedReport};
use crate::turns::LeaderTurns;
use crate::waiters::{AnswerAddress, ShardLines, ShardWaiter};
use crate::walk::KeyWalk;

/// A batch ends early once its replies and its effects have this size, or it has run for this long.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_TIME: Duration = Duration::from_millis(20);

/// All other clients wait for a transaction, so none of its commands begins after this time.
const TRANSACTION_TIME: Duration = Duration::from_secs(5);

/// Larger replies are not stored, so the outcome of a retry is unknown.
const STORED_BYTES: usize = 8 << 20;

/// For whom a request runs.
#[derive(Clone, Copy)]
struct RequestSender<'a> {
    address: AnswerAddress,
    grants: Option<&'a Arc<Caller>>,
    author: Option<u64>,
    /// The key whose change has woken a blocked command.
    woken_by: Option<&'a [u8]>,
}

pub(crate) struct ShardLeader {
    keys: Rc<ShardKeys>,
    access: Rc<dyn AtomicKeys>,
    random: fastrand::Rng,
    pub(crate) turns: LeaderTurns,
    pub(crate) lines: ShardLines,
    pub(crate) listeners: NoticeListeners,
    pub(crate) postponed: PostponedBatches,
    pub(crate) sites: SiteExchange,
    /// The requests that wait for a snapshot. A caller has at most one for each slot.
    pub(crate) walks: VecDeque<KeyWalk>,
}

/// The answer to a batch while it runs.
#[derive(Default)]
struct AnswerDraft {
    replies: Vec<Bytes>,
    pops: Vec<(usize, u64)>,
    reports: Vec<TrackedReport>,
    flushed_at: Option<u64>,
    bytes: usize,
    /// Whether a second run would repeat something.
    has_acted: bool,
}

/// How a request has ended, before its limits are checked.
enum RequestEnd {
    Replies,
    Undone(RespReply),
}

fn version_of(command: &ShardCommand) -> RespVersion {
    if command.is_resp3 {
        RespVersion::Three
    } else {
        RespVersion::Two
    }
}

impl AnswerDraft {
    fn push(&mut self, reply: Bytes) {
        self.bytes += reply.len();
        self.replies.push(reply);
    }

    fn into_answer(self) -> BatchAnswer {
        BatchAnswer {
            replies: Some(self.replies),
            pops: self.pops,
            reports: self.reports,
            flushed_at: self.flushed_at,
        }
    }

    /// Reports the keys of a request that has ended at this count of writes. One that was taken back has none.
    fn report(&mut self, notes: &mut RequestNotes, moment: u64) {
        let tracked = notes.tracked.take();
        self.bytes += tracked.as_ref().map_or(0, |it| it.bytes);
        self.reports.push(TrackedReport {
            moment,
            has_flushed: !notes.flushed.is_empty(),
            keys: tracked.map_or_default(|it| it.keys),
        });
    }

    fn has_room_for(&self, reply: &RespReply) -> bool {
        self.bytes + encoded_bytes(reply) <= REDIS_REPLY_BYTES + BATCH_BYTES
    }

    fn reply(&mut self, version: RespVersion, reply: RespReply) {
        let fits = self.has_room_for(&reply);
        self.push(version.encoded(if fits { reply } else { RespReply::too_large() }));
    }
}

impl ShardLeader {
    pub(crate) fn new(keys: Rc<ShardKeys>, latest: EntryName, seed: u64) -> Self {
        Self {
            access: keys.clone(),
            keys,
            random: fastrand::Rng::with_seed(seed),
            turns: LeaderTurns::after(latest),
            lines: ShardLines::default(),
            listeners: NoticeListeners::default(),
            postponed: PostponedBatches::default(),
            sites: SiteExchange::default(),
            walks: VecDeque::new(),
        }
    }

    fn request(&self) -> RefMut<'_, RunningRequest> {
        self.keys.0.borrow_mut()
    }

    pub(crate) fn run_batch(
        &mut self,
        to: AnswerAddress,
        attempt: BatchAttempt,
        batch: &Arc<ShardBatch>,
        began: Duration,
    ) {
        let stored = (attempt != BatchAttempt::First).then(|| self.stored_answer(to));
        let time_spent = match (stored.flatten(), attempt) {
            (Some(answer), _) => return self.tell(to, answer),
            (None, BatchAttempt::Cancelled) => return self.tell(to, BatchAnswer::unrun()),
            (None, BatchAttempt::First) => Duration::ZERO,
            (None, BatchAttempt::Again(millis)) => Duration::from_millis(millis),
        };
        let mut draft = AnswerDraft::default();
        match &batch.requests[..] {
            [ShardRequest::Notices(query)] if query.waits => {
                return self.listeners.add(to, query.clone(), began);
            }
            [ShardRequest::Sharing(request)] => return self.sites.add(to, request.clone()),
            _ => {}
        }
        let effects = self.request().state.open_bytes();
        let deadline = self.postponed.begin(to, began);
        let sender = RequestSender {
            address: to,
            grants: batch.grants.as_ref(),
            author: batch.author,
            woken_by: None,
        };
        for (place, request) in batch.requests.iter().enumerate() {
            let mut running = self.request();
            if place > 0
                && (draft.bytes + running.state.open_bytes() - effects >= BATCH_BYTES
                    || running.around.elapsed() >= began + BATCH_TIME)
            {
                break;
            }
            running.is_too_early = false;
            drop(running);
            let first = draft.replies.len();
            // A walk is answered alone. The other requests count as not run, and come again.
            let waiter = match KeyWalk::of(to, batch, request) {
                None => self.run_request(sender, request, &mut draft),
                Some(_) if place > 0 => break,
                Some(_) if deadline.is_some() && self.request().is_too_early_to_walk() => None,
                Some(walk) => return self.walks.push_back(walk),
            };
            if let Some(deadline) = deadline.filter(|_| self.request().is_too_early) {
                if place == 0 {
                    let message = ToLeader::Batch(to.batch, attempt, batch.clone());
                    return self.postponed.add(to, deadline, message);
                }
                draft.replies.truncate(first);
                draft.reports.truncate(place);
                break;
            }
            self.serve_waiters();
            // Later requests must not overtake one that its node sends elsewhere.
            if (draft.replies.get(first)).is_some_and(|it| refusing_table(it).is_some()) {
                break;
            }
            // A command may wait only as a batch of its own. Otherwise it counts as not run, and comes again.
            match waiter {
                Some(waiter) if place == 0 => return self.park(waiter, began, time_spent),
                Some(_) => break,
                None => {}
            }
        }
        if draft.has_acted {
            return self.answer(to, draft);
        }
        let turn = self.turns.turn_for(to.link, &self.keys.0.borrow().state);
        turn.bytes += draft.bytes;
        turn.tell(to.link, &FromLeader::Answer(to.batch, draft.into_answer()));
    }

    /// Runs a walk on the data of a snapshot, and returns its answer.
    pub(crate) fn run_walk(mut self, walk: &KeyWalk) -> BatchAnswer {
        let sender = RequestSender {
            address: walk.address,
            grants: walk.grants.as_ref(),
            author: walk.author,
            woken_by: None,
        };
        let mut draft = AnswerDraft::default();
        self.run_request(sender, &walk.request, &mut draft);
        draft.into_answer()
    }

    pub(crate) fn answer_walk(&mut self, to: AnswerAddress, answer: BatchAnswer) {
        let replies = answer.replies.iter().flatten();
        self.turns.open.bytes += replies.map(Bytes::len).sum::<usize>();
        self.tell(to, answer);
    }

    /// Runs a request, but does not end it.
    fn execute(
        &mut self,
        sender: RequestSender<'_>,
        request: &ShardRequest,
        draft: &mut AnswerDraft,
    ) -> (RequestEnd, Option<ShardWaiter>) {
        let (mut end, mut waiter) = (RequestEnd::Replies, None);
        match request {
            ShardRequest::Command(command) => match self.run_command(sender, command, true) {
                AtomicOutcome::Reply(reply) => draft.reply(version_of(command), reply),
                AtomicOutcome::Undone(error) => end = RequestEnd::Undone(error),
                AtomicOutcome::Waits {
                    keys,
                    timeout,
                    words,
                    on_timeout,
                } => {
                    waiter = Some(ShardWaiter {
                        address: sender.address,
                        grants: sender.grants.cloned(),
                        author: sender.author,
                        command: ShardCommand { words, ..**command },
                        keys,
                        deadline: Some(timeout).filter(|it| !it.is_zero()),
                        on_timeout: version_of(command).encoded(on_timeout),
                    });
                }
            },
            ShardRequest::Transaction(watched, commands) => {
                end = self.run_transaction(sender, watched, commands, draft);
            }
            ShardRequest::OnKey(name, command) => {
                // A result leaves out the fields that it lacks, so the others need their names.
                let returned = self.access.run(name.database, &name.key, command);
                draft.push(
                    rmp_serde::to_vec_named(&returned)
                        .unwrap_or_default()
                        .into(),
                );
            }
            ShardRequest::Versioned(it) => draft.push(encoded(&self.request().run_versioned(it))),
            ShardRequest::List(list) => draft.push(encoded(&self.request().list(list))),
            ShardRequest::KeyCounts => draft.push(encoded(&self.request().state.data.key_counts())),
            ShardRequest::Notices(it) => draft.push(encoded(&self.request().notice_page(it))),
            ShardRequest::CacheFigures => draft.push(encoded(&self.request().caches())),
            ShardRequest::Weigh(name, at) => draft.push(self.request().weigh_prefix(name, *at)),
            ShardRequest::Move(it) => draft.push(encoded(&self.request().run_move(it))),
            ShardRequest::Sharing(_) => draft.push(Bytes::new()),
            ShardRequest::Settle(pops) => {
                self.settle(sender.address.caller, pops.clone());
                draft.push(Bytes::new());
            }
        }
        (end, waiter)
    }

    /// Returns a waiter if it is a blocking command that has found nothing. Its deadline is still its timeout.
    fn run_request(
        &mut self,
        sender: RequestSender<'_>,
        request: &ShardRequest,
        draft: &mut AnswerDraft,
    ) -> Option<ShardWaiter> {
        let (first, writes) = (draft.replies.len(), self.request().state.data.totals.writes);
        let changed = self.request().changed.len();
        self.request().caller = sender.address.caller;
        self.request().notes.tracked = sender.author.map(TrackedDraft::by);
        if sender.address.is_guest {
            self.request().notes.reach = RequestReach::Guest;
        }
        let (end, waiter) = self.execute(sender, request, draft);
        let mut running = self.keys.0.borrow_mut();
        let mut notes = running.end(matches!(end, RequestEnd::Undone(_)));
        if sender.author.is_some() && waiter.is_none() {
            draft.report(&mut notes, running.state.data.totals.writes);
        }
        draft.has_acted |= running.state.data.totals.writes > writes || !notes.messages.is_empty();
        draft.pops.extend(notes.pop.map(|pop| (first, pop)));
        self.turns.open.publish(
            sender.address.is_guest.then_some(sender.address.link),
            notes.messages,
        );
        if waiter.is_some() {
            // A consumer that finds nothing has only noted that it was there, which must not wake it again.
            running.changed.truncate(changed);
        }
        for database in notes.flushed {
            draft.flushed_at = draft.flushed_at.or_else(|| running.around.now());
            if sender.address.is_guest {
                running.around.note_guest_flush(database, draft.flushed_at);
            }
            running.changed.extend(self.lines.keys_in(database));
        }
        let stop = notes.stop.get().map(|why| why.error(running.memory));
        let error = match (stop, end, request) {
            (None, RequestEnd::Replies, _) => return waiter,
            _ if notes.stop.get() == Some(RequestStop::Moved) => running.moved_reply(),
            (Some(why), _, ShardRequest::OnKey(..)) => {
                encoded(&Returned::Refused(CommandError::Stated(why)))
            }
            (Some(why), ..) => RespVersion::Two.encoded(RespReply::error(why)),
            (None, RequestEnd::Undone(error), _) => RespVersion::Two.encoded(error),
        };
        draft.replies.truncate(first);
        draft.push(error);
        None
    }

    fn run_command(
        &mut self,
        sender: RequestSender<'_>,
        command: &ShardCommand,
        is_alone: bool,
    ) -> AtomicOutcome {
        let script_bytes = self.request().memory.request;
        let origin = CommandOrigin {
            database: command.database,
            version: version_of(command),
            caller: sender.grants.cloned(),
            seed: self.random.u64(..),
            is_alone,
            script_bytes,
        };
        let row = find(&command.words);
        self.request().notes.counts_lookups = row.as_ref().is_ok_and(|it| it.only_reads());
        if self.request().state.data.totals.sharing.table.is_some() {
            let script = row.iter().find(|it| matches!(it.run, CommandRun::Script));
            self.request().notes.named =
                script.map(|it| it.keys_of(&command.words).cloned().collect());
        }
        match (row, sender.woken_by) {
            (Ok(row), None) => run_at_once(&self.access, &origin, row, &command.words),
            (Ok(row), Some(key)) => run_again(&self.access, &origin, row, &command.words, key),
            (Err(refusal), _) => AtomicOutcome::Reply(refusal),
        }
    }

    fn run_transaction(
        &mut self,
        sender: RequestSender<'_>,
        watched: &[(ShardKeyName, i64)],
        commands: &[Arc<ShardCommand>],
        draft: &mut AnswerDraft,
    ) -> RequestEnd {
        let has_changed = |(name, version): &(ShardKeyName, i64)| {
            self.request().has_changed(name.clone(), *version)
        };
        if watched.iter().any(has_changed) {
            draft.reply(RespVersion::Two, RespReply::NullArray);
            return RequestEnd::Replies;
        }
        draft.reply(RespVersion::Two, RespReply::OK);
        let until = self.request().around.elapsed() + TRANSACTION_TIME;
        for command in commands {
            if self.request().around.elapsed() > until {
                self.request().stop(RequestStop::LongTransaction);
                break;
            }
            match self.run_command(sender, command, false) {
                AtomicOutcome::Reply(reply)
                | AtomicOutcome::Waits {
                    on_timeout: reply, ..
                } if draft.has_room_for(&reply) => {
                    draft.push(version_of(command).encoded(reply));
                }
                AtomicOutcome::Reply(_) | AtomicOutcome::Waits { .. } => {
                    self.request().stop(RequestStop::LongTransaction);
                }
                AtomicOutcome::Undone(error) => return RequestEnd::Undone(error),
            }
            if self.request().notes.stop.get().is_some() {
                break;
            }
        }
        RequestEnd::Replies
    }

    /// Later pops return first, so that the elements regain their order. No limit stops that.
    pub(crate) fn settle(&mut self, caller: u64, mut pops: Vec<(u64, bool)>) {
        pops.sort_unstable();
        let mut request = self.request();
        for (pop, is_confirmed) in pops.into_iter().rev() {
            request.settle(caller, pop, is_confirmed);
        }
        request.notes.stop.set(None);
    }

    pub(crate) fn cancel(&mut self, to: AnswerAddress) {
        self.listeners.cancel(to);
        if self.lines.remove(to).is_some() || self.postponed.remove(to) {
            self.tell(to, BatchAnswer::unrun());
        }
    }

    /// The answer goes into the entry of the batch's effects, so a retry finds both or neither.
    fn answer(&mut self, to: AnswerAddress, draft: AnswerDraft) {
        if draft.has_acted {
            let replies = (draft.bytes <= STORED_BYTES).then_some(&draft.replies);
            let reports = replies.map_or(&[][..], |_| &draft.reports);
            let answer = (replies, &draft.pops, reports, draft.flushed_at);
            let stored = encoded(&(to.batch.number, answer));
            let mut request = self.request();
            (request.state).emit(ShardEffect::Answered(to.caller, to.batch.slot, stored));
            request.state.keep_request();
        }
        self.turns.open.bytes += draft.bytes;
        self.tell(to, draft.into_answer());
    }

    fn stored_answer(&self, to: AnswerAddress) -> Option<BatchAnswer> {
        let rows = &mut self.request().state.data.rows;
        let row = rows.get(&row_name(&[ANSWER], &[to.caller, to.batch.slot], &[]))?;
        let (number, answer): (u64, _) =
            rmp_serde::from_slice(&row).unwrap_or_else(|_| rows.source.unreadable("an answer"));
        (number == to.batch.number).then_some(answer)
    }

    fn tell(&mut self, to: AnswerAddress, answer: BatchAnswer) {
        (self.turns.open).tell(to.link, &FromLeader::Answer(to.batch, answer));
    }
}
