//! One run of transactions on their locked keys. It collects their effects, and says where each command runs.
//!
//! A small record arrives with its lock, and commands run on a copy of it. For a larger record, the deciding owner runs
//! each command as a *trial*: it applies the effects so far and then the command, and stores nothing. Once fetching the
//! whole record costs less than the trials, the run fetches the record. A long list or stream arrives with its ends, and
//! commands that need only those run without a trial.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;

use super::commit::is_removal;
use super::key_limits::{NAMES_BYTES, TOO_MANY_KEYS, TRANSACTION_KEYS};
use super::machine::TransactionMachine;
use super::run_stop::RunStop;
use crate::dynamo::command::{KeyCommand, LockReport, RecordEnds, Returned};
use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::key::Key;
use crate::dynamo::update::LockStep;

/// The most bytes of effects and messages in a run.
const WRITTEN_BYTES: usize = 16 << 20;

/// The maximum total size of the records that one run fetches. The copy of a record takes about ten times the record's
/// size in memory.
const FETCHED_BYTES: usize = 6 << 20;

/// A trial costs about as much as fetching so many bytes.
const TRIAL_BYTES: usize = 16 << 10;

/// No further transaction joins a run whose effects have this size.
const SHARED_BYTES: usize = 32 << 10;

/// Where commands on a key run.
#[derive(Debug)]
pub enum KeyRoute {
    /// The commands run on a copy of this record, after the [effects](TransactionRun::effects) so far have been applied
    /// to it. `None` means that the key is absent.
    Copy(Option<Bytes>),
    /// On a copy of the record that this call returns, after the effects so far.
    Fetch(Box<WriteOperation>),
    /// At the key's deciding owner, in a [trial](TransactionRun::trial).
    Owner,
    /// The command is a delete, and has run. This says whether the key had a value.
    Deleted(bool),
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct KeyDraft {
    effects: Vec<KeyCommand>,
    /// How many of `effects` belong to transactions that have run to their end.
    kept: usize,
    /// Whether any completed transaction adds to the key, and whether any removes from it.
    kinds: [bool; 2],
    /// How often it was named by commands other than a delete.
    uses: usize,
    /// Whether it is strong. Its effects then apply together with all others of the run.
    is_strong: bool,
    /// Whether it is the source or the target of a move.
    is_moved: bool,
    /// Whether the running transaction needs new space for the key. `has_grown` says the same of the earlier ones.
    grows: bool,
    has_grown: bool,
    /// The estimated cost of the trials on this key so far, as the number of bytes that would cost as much to fetch.
    tried_bytes: usize,
}

/// One run of transactions on their locked keys, with the effects that it has collected so far.
#[derive(Debug)]
pub struct TransactionRun<E> {
    /// The time that all commands of the run use as the current time, or 0 if the time is unknown.
    pub at: u64,
    /// Whether the running script gets a thread of its own, on which it can wait for replies. Only a leader does.
    pub has_thread: bool,
    /// The most keys that the running transaction may name. It may only delete those beyond [`TRANSACTION_KEYS`].
    pub most_keys: usize,
    /// The time of the run, once [`Self::remove_last`] was called.
    removes_last: Option<u64>,
    /// How many keys were named by a command other than a delete, and the size of the names of all keys.
    needed_keys: usize,
    name_bytes: usize,
    /// How many more reads of unlocked keys go to the replicas. Later reads of unlocked keys find those keys absent.
    searches: usize,
    /// How many other transactions wait with the same keys. Without a copy of a record, each would need its own trials.
    alike: usize,
    drafts: BTreeMap<Key, KeyDraft>,
    /// The keys that the running transaction has named but that are not locked, in the order in which it named them.
    unlocked: Vec<Key>,
    stop: Option<RunStop<E>>,
    /// The bytes of effects and messages, and those of fetched records.
    written: usize,
    fetched: usize,
    has_tried: bool,
    /// Set if the effects must become visible in their order. It gets an entry whenever the effects go to another key:
    /// that key, and the number of effects that the key had before.
    order: Option<Vec<(Key, usize)>>,
    /// Whether the next effects are the first half of a move: they only store data that the transaction then removes
    /// from another key.
    expects_move: bool,
}

pub fn size_of_all(commands: &[KeyCommand]) -> usize {
    commands.iter().map(KeyCommand::size).sum()
}

impl<E> TransactionRun<E> {
    pub(super) fn new(at: u64, has_thread: bool, searches: usize, alike: usize) -> Self {
        Self {
            at,
            has_thread,
            most_keys: TRANSACTION_KEYS,
            removes_last: None,
            needed_keys: 0,
            name_bytes: 0,
            searches,
            alike,
            drafts: BTreeMap::new(),
            unlocked: Vec::new(),
            stop: None,
            written: 0,
            fetched: 0,
            has_tried: false,
            order: None,
            expects_move: false,
        }
    }

    /// Stops the running transaction. The first reason counts.
    pub fn stop(&mut self, why: RunStop<E>) {
        self.stop.get_or_insert(why);
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.is_some()
    }

    /// About how much memory it holds.
    pub fn bytes(&self) -> usize {
        self.written + self.fetched
    }

    pub fn effects(&self, key: &Key) -> &[KeyCommand] {
        self.drafts.get(key).map_or(&[], |it| &it.effects)
    }

    pub(super) fn has_used(&self, key: &Key) -> bool {
        self.drafts.contains_key(key)
    }

    /// Whether it has named more than [`TRANSACTION_KEYS`] keys.
    pub fn has_many_keys(&self) -> bool {
        self.drafts.len() > TRANSACTION_KEYS
    }

    /// Whether the running transaction exceeds a limit on its keys, if it has so many in all.
    pub(super) fn exceeds_limits(&self, keys: usize) -> bool {
        keys > self.most_keys
            || self.needed_keys > TRANSACTION_KEYS
            || self.name_bytes > NAMES_BYTES
    }

    /// Whether a further transaction may join.
    pub(super) fn has_room(&self) -> bool {
        !self.has_tried && self.order.is_none() && self.written < SHARED_BYTES
    }

    /// Requires that the effects of the transaction that is starting become visible in their order. Such a transaction
    /// needs a commit of its own.
    pub fn keep_order(&mut self) {
        if self.drafts.values().any(|it| it.kept > 0) {
            self.stop(RunStop::NeedsOwnCommit);
        } else {
            self.order = Some(Vec::new());
        }
    }

    /// Requires that the keys which only lose data are written after all other keys. A `MULTI` needs that, because its
    /// delete may release the lock that protects its other writes.
    pub fn remove_last(&mut self) {
        self.removes_last = Some(self.at);
    }

    /// Adds effects to those of a key.
    pub fn ran(&mut self, key: &Key, effects: Vec<KeyCommand>) {
        let earlier = self.effects(key).len();
        if let Some(order) = self.order.as_mut().filter(|_| !effects.is_empty())
            && order.last().is_none_or(|last| last.0 != *key)
        {
            order.push((key.clone(), earlier));
        }
        self.count_written(size_of_all(&effects));
        let (is_move, at) = (take(&mut self.expects_move), self.at);
        let draft = self.draft(key);
        for effect in &effects {
            draft.grows = !effect.deletes(at) && (draft.grows || effect.may_grow() && !is_move);
        }
        // Most keys get a single effect, and a transaction may have very many keys.
        if draft.effects.is_empty() {
            draft.effects.reserve_exact(effects.len());
        }
        draft.effects.extend(effects);
    }

    /// Announces that the next command stores data that is then removed from the key `from`. Such a move needs no new
    /// space, unless the running transaction has itself added data to `from`.
    pub fn expect_move(&mut self, from: &Key) {
        self.expects_move = !self.drafts.get(from).is_some_and(|it| it.grows);
    }

    /// The keys that the run has written so far.
    pub fn written_keys(&self) -> impl Iterator<Item = &Key> {
        let written = self.drafts.iter().filter(|(_, it)| !it.effects.is_empty());
        written.map(|(key, _)| key)
    }

    /// The keys for which the running transaction needs space. It needs none for a key that it deletes in the end.
    pub fn growing_keys(&self) -> impl Iterator<Item = &Key> {
        let growing = self.drafts.iter().filter(|(_, it)| it.grows);
        growing.map(|(key, _)| key)
    }

    fn draft(&mut self, key: &Key) -> &mut KeyDraft {
        self.drafts.entry(key.clone()).or_default()
    }

    /// Records that a command names a key, and returns whether the key is locked. If it is not, the effects of the
    /// running transaction are later dropped.
    fn is_locked(
        &mut self,
        key: &Key,
        commands: &[KeyCommand],
        locks: &TransactionMachine,
    ) -> bool {
        let is_locked = locks.grants().contains_key(key);
        if !self.has_used(key) {
            self.name_bytes += key.as_bytes().len();
            self.unlocked.extend((!is_locked).then(|| key.clone()));
        }
        self.draft(key).is_strong = locks.is_strong(key);
        let draft = self.draft(key);
        if commands != [KeyCommand::Delete] {
            draft.uses += 1;
            let is_new = draft.uses == 1;
            self.needed_keys += usize::from(is_new);
        }
        if self.exceeds_limits(self.drafts.len()) {
            self.stop(RunStop::NotAtomic(TOO_MANY_KEYS));
        }
        is_locked
    }

    /// Whether these commands should run as an ordinary read of an unlocked key, which is called a *search*.
    ///
    /// Without searches, unlocked keys appear absent. A script that fails at an absent key would then reveal only one
    /// of its keys in each run.
    pub fn searches(
        &mut self,
        key: &Key,
        commands: &[KeyCommand],
        locks: &TransactionMachine,
    ) -> bool {
        let searches = self.searches > 0
            && commands.iter().all(KeyCommand::is_read)
            && !self.is_locked(key, commands, locks)
            && !self.is_stopped()
            && self.effects(key).is_empty();
        self.searches -= usize::from(searches);
        searches
    }

    /// The ends of a key's list or stream, if the caller may try these commands on them before it asks for a route.
    pub fn ends<'a>(
        &mut self,
        key: &Key,
        commands: &[KeyCommand],
        locks: &'a TransactionMachine,
    ) -> Option<&'a RecordEnds> {
        let ends = locks.grants().get(key)?.report.ends.as_deref()?;
        (self.is_locked(key, commands, locks) && !self.is_stopped() && self.at > 0).then_some(ends)
    }

    /// Where these commands run; `None` if the transaction is stopped.
    pub fn route(
        &mut self,
        key: &Key,
        commands: &[KeyCommand],
        locks: &TransactionMachine,
    ) -> Option<KeyRoute> {
        if self.is_stopped() {
            return None;
        } else if !self.is_locked(key, commands, locks) {
            return (!self.is_stopped()).then_some(KeyRoute::Copy(None));
        }
        let grant = locks.grants().get(key)?;
        if !grant.has_owner && self.needs_owner(key, commands) {
            self.stop(RunStop::NoOwner);
            return None;
        } else if let Some(state) = &grant.report.state {
            return Some(KeyRoute::Copy(Some(state.clone())));
        } else if commands == [KeyCommand::Delete]
            && let Some(had_value) = self.delete_unread(key, &grant.report)
        {
            return Some(KeyRoute::Deleted(had_value));
        }
        let bytes = grant.report.bytes;
        let trials = self.draft(key).tried_bytes + 4 * TRIAL_BYTES * self.alike;
        let pays = commands.contains(&KeyCommand::Read) || trials >= bytes;
        // The limit on fetched bytes does not apply to the first record.
        if !pays
            || grant.report.stays_here
            || self.fetched > 0 && self.fetched + bytes > FETCHED_BYTES
        {
            return Some(KeyRoute::Owner);
        }
        self.fetched += bytes;
        let most_bytes = usize::MAX;
        let call = locks.call(key, LockStep::Take { most_bytes }, Vec::new());
        Some(KeyRoute::Fetch(call.into()))
    }

    /// Whether the commands delete their key, or would report what it held before the transaction. Fallbacks know only
    /// what was written while the owners were away.
    fn needs_owner(&self, key: &Key, commands: &[KeyCommand]) -> bool {
        let adds_first = commands.first().is_none_or(KeyCommand::may_grow);
        let reports = !adds_first && self.effects(key).is_empty();
        reports || commands.iter().any(|it| it.deletes(self.at))
    }

    /// Deletes a key whose record has not come with its lock, and returns whether it had a value. Returns `None` if only
    /// a trial can tell. A trial for each of many keys would take too long.
    fn delete_unread(&mut self, key: &Key, report: &LockReport) -> Option<bool> {
        match (self.effects(key), report.lasts_until) {
            ([.., KeyCommand::Delete], _) | ([], Some(0)) => Some(false),
            ([], Some(until)) if until > self.at => {
                self.ran(key, vec![KeyCommand::Delete]);
                Some(true)
            }
            _ => None,
        }
    }

    /// The call that tries these commands at their key's deciding owner.
    pub fn trial(
        &mut self,
        key: &Key,
        commands: &[KeyCommand],
        locks: &TransactionMachine,
    ) -> WriteOperation {
        self.has_tried = true;
        let all = [self.effects(key), commands].concat();
        // A trial stores nothing, so a full disk must not refuse it. Its commands may be half of a move.
        WriteOperation {
            has_allowance: true,
            ..locks.call(key, LockStep::Try { at: self.at }, all)
        }
    }

    /// Takes the reply to a trial, and returns the results of its new commands.
    pub fn tried(
        &mut self,
        key: &Key,
        mut results: Vec<Returned>,
        mut report: LockReport,
    ) -> Vec<Returned> {
        let draft = self.draft(key);
        let results = results.split_off(draft.effects.len().min(results.len()));
        let returned: usize = results.iter().map(Returned::size).sum();
        draft.tried_bytes += TRIAL_BYTES + 8 * size_of_all(&draft.effects) + returned;
        // An earlier effect may have changed nothing in this trial, so the trial's list of effects
        // replaces the draft's.
        let new = report
            .effects
            .split_off(draft.effects.len().min(report.effects.len()));
        draft.effects = report.effects;
        self.ran(key, new);
        results
    }

    /// Adds the size of some effects, or of messages that wait for the commit, to the run's total. Stops the running
    /// transaction if the total exceeds `WRITTEN_BYTES`.
    pub fn count_written(&mut self, bytes: usize) {
        self.written += bytes;
        if self.written > WRITTEN_BYTES {
            self.stop(RunStop::TooLarge);
        }
    }

    /// Whether the transaction that has just run has named unlocked keys, and has nevertheless run to its end.
    pub(super) fn lacks_only_keys(&self) -> bool {
        !self.unlocked.is_empty() && !self.is_stopped()
    }

    /// Returns the unlocked keys that the last transaction was the first to name. Its effects stay visible to the next
    /// one until [`Self::drop_unkept`].
    pub(super) fn take_unlocked(&mut self) -> Vec<Key> {
        take(&mut self.unlocked)
    }

    /// Keeps the effects of the transaction that has just run, or drops them if the transaction was stopped. After a
    /// drop, the caller's copies of the records are outdated.
    pub(super) fn keep(&mut self) -> Result<(), RunStop<E>> {
        let unlocked = take(&mut self.unlocked);
        for key in &unlocked {
            self.drafts.remove(key);
        }
        self.expects_move = false;
        let stop = match self.stop.take() {
            Some(stop @ (RunStop::NeedsThread | RunStop::NeedsTurn)) => stop,
            _ if !unlocked.is_empty() => RunStop::NeedsKeys(unlocked),
            Some(stop) => stop,
            None if self.share_commit() => {
                (self.has_thread, self.searches) = (false, 0);
                return Ok(());
            }
            None => RunStop::NeedsOwnCommit,
        };
        self.drop_unkept();
        Err(stop)
    }

    /// Drops all effects that [`Self::keep`] has not kept.
    pub(super) fn drop_unkept(&mut self) {
        for draft in self.drafts.values_mut() {
            draft.effects.truncate(draft.kept);
            draft.grows = false;
        }
        self.order = None;
    }

    /// Adds the running transaction's effects to the shared commit, and returns whether that was possible.
    ///
    /// A *move* is a transaction that adds to some keys and removes from others. The commit writes each key once, and
    /// writes the removals last. No other transaction in the commit may therefore add to the source of a move, or
    /// remove from its target.
    fn share_commit(&mut self) -> bool {
        let at = self.at;
        let kind_of = |draft: &KeyDraft| {
            let new = draft
                .effects
                .get(draft.kept..)
                .filter(|new| !new.is_empty());
            new.map(|new| is_removal(new, at))
        };
        let drafts = self.drafts.values_mut();
        let own: Vec<_> = drafts.filter_map(|it| Some((kind_of(it)?, it))).collect();
        let is_move = own.iter().any(|it| it.0) && own.iter().any(|it| !it.0);
        let crosses = |(removes, draft): &(bool, &mut KeyDraft)| {
            let [is_added, is_removed] = draft.kinds;
            !draft.is_strong
                && (is_move || draft.is_moved)
                && if *removes { is_added } else { is_removed }
        };
        if own.iter().any(crosses) {
            return false;
        }
        for (removes, draft) in own {
            let [is_added, is_removed] = draft.kinds;
            draft.kinds = [is_added || !removes, is_removed || removes];
            draft.is_moved |= is_move;
            draft.has_grown |= take(&mut draft.grows);
            draft.kept = draft.effects.len();
        }
        true
    }

    /// Hands the kept effects over for their commit.
    pub fn finish(&mut self, locks: &mut TransactionMachine) {
        let written = self.drafts.iter().filter(|(_, it)| !it.effects.is_empty());
        let modest = written.filter(|(_, it)| !it.has_grown);
        locks.with_allowance = modest.map(|(key, _)| key.clone()).collect();
        locks.removes_last = self.removes_last;
        let drafts = take(&mut self.drafts).into_iter();
        let mut effects: BTreeMap<_, _> = drafts.map(|(key, it)| (key, it.effects)).collect();
        // The effects on strong keys become visible all at once.
        let is_strong = |(key, all): (&Key, &Vec<_>)| !all.is_empty() && locks.is_strong(key);
        let Some(order) = self.order.take().filter(|_| !effects.iter().any(is_strong)) else {
            return locks.write(self.at, effects);
        };
        let steps = order.into_iter().rev().filter_map(|(key, earlier)| {
            let all = effects.get_mut(&key).filter(|all| all.len() > earlier)?;
            Some((key, all.split_off(earlier)))
        });
        let steps = steps.collect();
        locks.write_backwards(self.at, steps, effects);
    }
}
