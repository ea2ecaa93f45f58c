//! Decides a client's write. On a large record it tries the entries that the write names, then whether the
//! write removes all others, and only then the whole.

mod bounds;
mod new_state;

use std::time::Duration;

use self::new_state::NewState;
use super::editor::{CommandRows, RecordEditor, RunPurpose};
use super::open_record::OpenRecord;
use super::wrapped::wraps;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::{Fault, Objection};
use crate::dynamo::record::{EntrySample, LONG_REQUEST_STEPS, State, TimeAndLimits, ValueChange};
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::{
    AppliedWrite, Claim, DecideRequest, RequestMemory, WriteArrival, WriteKind, WriteOp,
    WriteRefusal, known,
};
use crate::dynamo::version::{Clock, WriterId};
use crate::executor::{CommandExecutor, ExecutorHooks, Interpreter};

use crate::wire::split::SplitState;

/// The cluster's time in milliseconds since 1970, as one node knows it.
pub trait DecisionClock {
    /// `None` if the node cannot know it.
    fn now(&self) -> Option<u64>;

    /// A guess, by which nothing may expire.
    fn estimate(&self) -> u64;

    /// Records `theirs`, the latest [time of a script](crate::dynamo::time::next_script_time) that another node has
    /// sent. Returns the latest script time that this node knows.
    fn exchange_script_time(&self, theirs: u64) -> u64 {
        theirs
    }
}

impl DecisionClock for u64 {
    fn now(&self) -> Option<u64> {
        Some(*self)
    }

    fn estimate(&self) -> u64 {
        *self
    }
}

/// The deciding owner, for one write.
pub struct Decider<'a> {
    pub view: &'a View,
    pub clock: &'a dyn DecisionClock,
    pub requests: &'a mut RequestMemory,
    pub interpreter: &'a mut Interpreter<'a>,
    /// The writer for a record that needs a new one. It is used up if the record has it afterwards.
    pub next_writer: WriterId,
    /// The node's own time.
    pub age: Duration,
    /// When the latest of the unreachable members was lost, if there is one.
    pub lost_since: Option<Duration>,
    /// Whether the coordinator is on another node.
    pub is_remote: bool,
    /// How large a record the coordinator can take. A write that needs more is refused with that size. It
    /// then comes again, and may take long.
    pub room: Option<usize>,
}

/// The refusal of a record of this size, unless it fits.
pub fn check_room(bytes: usize, room: Option<usize>) -> Result<(), Fault> {
    if room.is_some_and(|room| bytes > room) {
        return Err(Fault::NoRoom(bytes.try_into().unwrap_or(u32::MAX)));
    }
    Ok(())
}

/// The rows that a write names or draws, so that they can be fetched from the disk before. For others, see
/// [`Decider::rehearse`].
pub fn rows_for_write(split: &SplitState, write: &DecideRequest) -> Vec<u64> {
    let names = write.op.names().unwrap_or_default();
    let (names, mut rows) = (split.head.names_to_write(names), Vec::new());
    let mut may_empty = write.op.kind() != WriteKind::Change;
    for command in write.op.commands() {
        may_empty |= command.entries(0).is_none();
        if let KeyCommand::Pop(count @ ..=LONG_REQUEST_STEPS, seed) = *command {
            rows.extend(
                split
                    .rows_for_sample(EntrySample::Draw { count, seed })
                    .unwrap_or_default(),
            );
        }
    }
    rows.extend(
        may_empty
            .then(|| split.rows_for_emptying())
            .flatten()
            .into_iter()
            .flatten(),
    );
    split.unread(rows.into_iter().chain(split.rows_for(&names)))
}

impl Decider<'_> {
    /// Applies a write to its record, or refuses it. After a refusal or a fault the record has not changed.
    pub fn decide(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
    ) -> Result<DecideReply, Fault> {
        let bounds = self.admit(editor.key, editor.record, write)?;
        editor.leave_pages()?;
        self.apply(editor, write, bounds)
    }

    fn apply(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
    ) -> Result<DecideReply, Fault> {
        if editor.record.has_rows() {
            let reply = if let WriteOp::Commands(_) = write.op {
                self.run_on_rows(editor, write, bounds)
            } else {
                self.write_on_rows(editor, write, bounds)
            };
            match reply {
                Ok(Some(reply)) => return Ok(reply),
                // With more room it may take more rows.
                Ok(None) | Err(Fault::Huge(_)) => {}
                Err(fault) => return Err(fault),
            }
        }
        editor.record.check_undamaged()?;
        if !write.replaces_unread() || editor.record.split().is_some() {
            check_room(editor.record.needed_room(), self.room)?;
        }
        editor.join()?;
        let (state, own_writer) = (editor.record.head(), editor.record.own_writer);
        let wraps = wraps(write.op.body(), state);
        let outcome = if let WriteOp::Commands(_) = write.op {
            Ok(self
                .run(editor, write, bounds, RunPurpose::Decision)?
                .ok_or(Fault::Damaged)?)
        } else {
            self.write(editor.key, (state, own_writer), write, bounds)
        };
        Ok(match outcome {
            Ok(new) => DecideReply::Applied(AppliedWrite {
                wraps,
                ..new.replace(editor, bounds)
            }),
            Err(refusal) => refusal.into(),
        })
    }

    /// Reads the rows that commands find only as they run, such as those of a script. It changes nothing.
    pub fn rehearse(&mut self, editor: &mut RecordEditor<'_>, write: &DecideRequest) {
        if let Ok(bounds) = self.admit(editor.key, editor.record, write)
            && editor.record.split().is_some()
        {
            drop(self.run(editor, write, bounds, RunPurpose::Rehearsal));
        }
    }

    /// Checks that this node may decide the write now, and returns the limits and the time for that.
    pub fn admit(
        &self,
        key: &Key,
        record: &OpenRecord,
        write: &DecideRequest,
    ) -> Result<TimeAndLimits, Fault> {
        record.check_undamaged()?;
        let (bounds, view) = (self.bounds(key, record, write)?, self.view);
        // A former strong key waits for its move.
        if view.is_strong(key) {
            return Err(Fault::NotReady);
        }
        let may_vouch =
            || (view.admit_read(key.hash().partition(), view.epoch(), OwnerSet::Current)).is_ok();
        if write.needs_whole_read(&record.head().context, bounds.now)
            || write.read.counts_decider() && !may_vouch()
        {
            return Err(Fault::Behind);
        }
        Ok(bounds)
    }

    /// Decides a write that is no list of commands on some rows. `None` if it needs all.
    fn write_on_rows(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
    ) -> Result<Option<DecideReply>, Fault> {
        let (key, own_writer, checkpoint) = (
            editor.key,
            editor.record.own_writer,
            self.requests.checkpoint(),
        );
        if let Some(names) = write.names()
            && let Some(before) = editor.excerpt(names)?
            && let Some(totals) = editor.record.split().map(|split| split.totals)
        {
            match self.write(
                key,
                (&before, own_writer),
                write,
                totals.narrow(bounds, &before),
            ) {
                Ok(new) if totals.is_exact(&before, &new.state) => {
                    return Ok(Some(DecideReply::Applied(
                        new.change(editor, &before, bounds),
                    )));
                }
                Err(refusal) if totals.is_uniform(&before) => return Ok(Some(refusal.into())),
                // Another write may get its dot before this one comes again.
                Ok(_) | Err(_) => self.requests.undo(checkpoint),
            }
        }
        let rows = editor
            .record
            .split()
            .and_then(SplitState::rows_for_emptying);
        let Some(rows) =
            rows.filter(|_| write.treats_entries_alike(editor.record.head(), bounds.now))
        else {
            return Ok(None);
        };
        editor.read_rows(|_| rows)?;
        let shares = editor
            .record
            .split()
            .map_or_default(SplitState::names_for_emptying);
        let names = write.op.change().into_iter().flat_map(ValueChange::names);
        let before = editor
            .excerpt(names.chain(&shares))?
            .ok_or(Fault::Damaged)?;
        if let Ok(mut new) = self.write(key, (&before, own_writer), write, bounds)
            && editor
                .record
                .split()
                .is_some_and(|split| split.complete_if_emptied(&mut new.state))
        {
            return Ok(Some(DecideReply::Applied(new.replace(editor, bounds))));
        }
        self.requests.undo(checkpoint);
        Ok(None)
    }

    /// Runs commands on the rows that they need. `None` if that is all of them.
    fn run_on_rows(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
    ) -> Result<Option<DecideReply>, Fault> {
        let Some(names) = write.names() else {
            return Ok(None);
        };
        editor.record.split_if_large();
        let names = editor.record.head().names_to_write(names);
        editor.read_rows(|split| split.rows_for(&names))?;
        if editor.record.split().is_none() {
            return Ok(None);
        }
        let Some(new) = self.run(editor, write, bounds, RunPurpose::Decision)? else {
            return Ok(None);
        };
        let Some(changed) = &new.state.entries.excerpt else {
            return Ok(Some(DecideReply::Applied(new.replace(editor, bounds))));
        };
        let before = editor.excerpt(&*changed.names)?.ok_or(Fault::Damaged)?;
        Ok(Some(DecideReply::Applied(
            new.change(editor, &before, bounds),
        )))
    }

    fn usable(&self, own_writer: Option<WriterId>) -> Option<WriterId> {
        own_writer.filter(|writer| writer.incarnation == self.next_writer.incarnation)
    }

    /// Decides a write that is no list of commands, on a whole record or on an excerpt.
    fn write(
        &mut self,
        key: &Key,
        (state, own_writer): (&State, Option<WriterId>),
        write: &DecideRequest,
        bounds: TimeAndLimits,
    ) -> Result<NewState, WriteRefusal> {
        let arrival = WriteArrival {
            key: key.hash(),
            bounds,
            now: self.age,
            is_remote: self.is_remote,
            lost_since: self.lost_since,
        };
        let (record, next) = ((state, self.usable(own_writer)), self.next_writer);
        let decided = self.requests.decide(record, write, arrival, || next)?;
        let claim = write.terms.is_exclusive.then(|| Claim {
            writer: decided.dot.writer,
            objection: if self.requests.may_hide_rival(write, &decided, arrival) {
                Some(Objection::Rival)
            } else {
                (!self.view.votes_on(key.hash().partition())).then_some(Objection::Recovering)
            },
        });
        Ok(NewState {
            claim,
            returned: decided.returned(),
            state: decided.state,
            own_writer: decided.own_writer,
            answer: decided.answer,
        })
    }

    /// Runs commands on a whole record, or on the rows of a split one. `None` if they need that one whole.
    fn run(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
        purpose: RunPurpose,
    ) -> Result<Option<NewState>, Fault> {
        let (key, commands, next) = (editor.key, write.op.commands(), self.next_writer);
        editor.update_index()?;
        let split = editor.record.split().map(SplitState::without_rows);
        let may_rank = split
            .iter()
            .any(|it| it.totals.has_order() && !it.is_paged())
            && commands.iter().any(KeyCommand::may_rank);
        let slot = may_rank.then(|| editor.cache.slot(key));
        if let (Some(slot), Ok(())) = (&slot, check_room(editor.record.needed_room(), self.room)) {
            editor.keep_order(slot)?;
        }
        let (ring, own_writer) = (
            self.view.ring.as_ref(),
            self.usable(editor.record.own_writer),
        );
        let mut executor = CommandExecutor {
            state: known(editor.record.head(), write),
            own_writer,
            new_writer: &mut || next,
            bounds,
            rule: &|wanted| {
                ring.map_or(wanted, |it| {
                    it.expiry_of(key.as_bytes(), bounds.now, wanted)
                })
            },
            request: write.request,
        };
        let (interpreter, requests) = (&mut *self.interpreter, &*self.requests);
        let mut around = ExecutorHooks {
            interpreter: Some(&mut |call, now, host| interpreter(call, now, host)),
            first_version: Some(&|version| requests.first_version(key.hash(), version)),
            effects: None,
            restated: None,
        };
        let returned = match split {
            Some(split) => {
                let mut rows = CommandRows::new(editor, slot.as_deref(), purpose);
                executor.run_on_rows(commands, &mut around, split, &mut rows)
            }
            None => Some(executor.run_in(commands, &mut around)),
        };
        if let Some(versions) = around.restated {
            self.requests.note_restated(key.hash(), versions);
        }
        Ok(returned.map(|returned| NewState {
            state: executor.state,
            own_writer: executor.own_writer,
            answer: Clock::default(),
            returned,
            claim: None,
        }))
    }
}
