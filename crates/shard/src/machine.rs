//! One replica of a shard, without I/O. It takes committed entries and the messages of callers, and returns actions.

mod jobs;

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use self::jobs::ShardJobs;
pub use self::jobs::{ShardJob, ShardJobOutcome};
use crate::checkpoint::ShardCheckpoint;
use crate::cold::prefetch;
use crate::data::{DATABASES, WRITE_BITS};
use crate::effect::{EntryName, ShardEffect};
use crate::evictor::ShardEvictor;
use crate::keyspace::ShardKeys;
use crate::leader::ShardLeader;
use crate::link_format::read_values;
use crate::names::{CALLER, HELD, end_of, number_at, row_name};
use crate::protocol::{FromLeader, ToLeader};
use crate::request::{RunningRequest, ShardMemory, ShardSurroundings};
use crate::rows::SavedRows;
use crate::span_table::SpanRole;
use crate::state::{EntryOutcome, ShardState};
use crate::turns::ShardAction;
use crate::waiters::AnswerAddress;

/// A caller without a link ends after this time, which each leader counts anew.
pub const CALLER_SILENCE: Duration = Duration::from_secs(15);

/// How often a leader times out waiters, deletes expired keys, looks at its caches and ends callers.
const UPKEEP_TIME: Duration = Duration::from_millis(50);

/// After running batches for this long, a leader lets its node deliver what has been committed meanwhile.
const STEP_TIME: Duration = Duration::from_millis(5);

pub struct ShardMachine {
    keys: Rc<ShardKeys>,
    /// Each open link, with its caller once that has been welcomed.
    links: BTreeMap<u64, Option<u64>>,
    guest_links: BTreeSet<u64>,
    inbox: VecDeque<(u64, ToLeader)>,
    run: Option<LeaderRun>,
    /// The number of this process's latest turn.
    last_turn: u64,
    random: fastrand::Rng,
    actions: Vec<ShardAction>,
    jobs: ShardJobs,
}

/// What only a leader has.
struct LeaderRun {
    leader: ShardLeader,
    callers: BTreeMap<u64, CallerPresence>,
    next_upkeep: Duration,
    next_reruns: Duration,
    /// For each database, the row up to which expired keys were deleted.
    expired: [Bytes; DATABASES],
    evictor: ShardEvictor,
    /// The roles of the spans at the last upkeep.
    roles: Vec<SpanRole>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallerPresence {
    Linked(u64),
    SilentSince(Duration),
}

impl LeaderRun {
    /// Returns whether another step is due soon.
    fn follow_sites(&mut self, keys: &ShardKeys, now: Duration) -> bool {
        let has_more = self.leader.sites.upkeep(&mut keys.0.borrow_mut(), now);
        let table = keys.0.borrow_mut().state.data.span_table();
        let roles = table.iter().flat_map(|it| &it.spans).map(|it| it.role);
        if !roles.clone().eq(self.roles.iter().copied()) {
            self.roles = roles.collect();
            // A span that has opened may have keys that expired earlier.
            self.expired = Default::default();
            self.leader.dismiss_waiters();
        }
        has_more
    }
}

impl ShardMachine {
    /// Its first entry is the one after the [place of the rows](crate::saved_place).
    pub fn open(
        rows: Box<dyn SavedRows>,
        around: Box<dyn ShardSurroundings>,
        memory: ShardMemory,
        seed: u64,
    ) -> Self {
        let request = RunningRequest::new(ShardState::open(rows, memory.cache), around, memory);
        request.show_counts();
        Self {
            keys: Rc::new(ShardKeys(RefCell::new(request))),
            links: BTreeMap::new(),
            guest_links: BTreeSet::new(),
            inbox: VecDeque::new(),
            run: None,
            last_turn: 0,
            random: fastrand::Rng::with_seed(seed),
            actions: Vec::new(),
            jobs: ShardJobs::default(),
        }
    }

    /// Forgets all that it has in memory, since the stored rows were replaced. No job or checkpoint may be running.
    pub fn reload(&mut self, rows: Box<dyn SavedRows>) {
        self.follow();
        self.jobs = ShardJobs::default();
        let mut request = self.request();
        request.state = ShardState::open(rows, request.memory.cache);
        request.show_counts();
    }

    fn request(&self) -> RefMut<'_, RunningRequest> {
        self.keys.0.borrow_mut()
    }

    fn elapsed(&self) -> Duration {
        self.request().around.elapsed()
    }

    /// Takes the next entry of the log.
    pub fn apply_entry(&mut self, entry: &[u8]) {
        let outcome = self.request().state.commit(entry);
        self.request().show_counts();
        match (outcome, &mut self.run) {
            (EntryOutcome::Own(name), Some(run)) => {
                run.leader.turns.release(name.number, true);
            }
            // What this leader has run is gone, and so are the answers that rest on it.
            (EntryOutcome::Applied, Some(run)) => {
                let term = run.leader.turns.latest.term;
                self.lead(term);
            }
            (EntryOutcome::Skipped, _) | (_, None) => {}
        }
    }

    /// A majority has answered the action [`ShardAction::Confirm`].
    pub fn confirm(&mut self, term: u64, round: u64) {
        if let Some(run) = &mut self.run
            && run.leader.turns.latest.term == term
        {
            run.leader.turns.release(round, false);
        }
    }

    /// Begins a run. All earlier entries have been committed here.
    pub fn lead(&mut self, term: u64) {
        if self.run.is_some() {
            self.follow();
        }
        let latest = EntryName {
            term,
            number: self.last_turn,
        };
        self.keys.0.borrow_mut().state.run = self.random.u64(..);
        let generation = self.request().around.generation();
        if self.request().state.data.totals.writes >> WRITE_BITS < generation {
            (self.request().state).emit(ShardEffect::Generation(generation));
            self.request().state.keep_request();
        }
        let (now, end) = (self.elapsed(), end_of(&[CALLER]));
        let open = self.request().state.data.rows.scan_all(&[CALLER], &end);
        let silent = |(row, _): (Bytes, _)| (number_at(&row, 1), CallerPresence::SilentSince(now));
        self.run = Some(LeaderRun {
            leader: ShardLeader::new(self.keys.clone(), latest, self.random.u64(..)),
            callers: open.into_iter().map(silent).collect(),
            next_upkeep: now,
            next_reruns: now,
            expired: Default::default(),
            evictor: ShardEvictor::default(),
            roles: Vec::new(),
        });
    }

    /// Ends the run, and takes back all that is not committed. The callers then send their batches again.
    pub fn follow(&mut self) {
        if let Some(mut run) = self.run.take() {
            run.leader.turns.send_released(&mut self.actions);
            self.last_turn = run.leader.turns.latest.number;
        }
        self.request().state.drop_uncommitted();
        self.request().around.show_caches(Vec::new());
        self.inbox.clear();
        self.guest_links.clear();
        self.jobs.loading.clear();
        let links = take(&mut self.links).into_keys();
        (self.actions).extend(links.map(|link| ShardAction::Close { link }));
    }

    pub fn open_link(&mut self, link: u64) {
        self.links.insert(link, None);
    }

    pub fn receive(&mut self, link: u64, message: &[u8]) {
        let earlier = self.inbox.len();
        let take = |one| self.inbox.push_back((link, one));
        if self.links.contains_key(&link) && !read_values(message, take) {
            return self.close_link(link);
        }
        let requests = self.inbox.range(earlier..).flat_map(|it| it.1.requests());
        prefetch(requests, &mut self.request().state.data);
    }

    /// Drops what the link has sent and has not run yet, and its waiters.
    pub fn close_link(&mut self, link: u64) {
        let Some(caller) = self.links.remove(&link) else {
            return;
        };
        self.guest_links.remove(&link);
        self.inbox.retain(|(from, _)| *from != link);
        self.jobs.loading.retain(|(from, _), _| *from != link);
        self.actions.push(ShardAction::Close { link });
        let now = self.elapsed();
        if let Some(run) = &mut self.run {
            run.leader.turns.witnesses.remove(link);
        }
        if let (Some(caller), Some(run)) = (caller, &mut self.run) {
            run.leader.lines.remove_link(link);
            run.leader.walks.retain(|walk| walk.address.link != link);
            run.callers.insert(caller, CallerPresence::SilentSince(now));
            run.leader.postponed.remove_link(link);
        }
    }

    /// Runs what is due. Returns how soon it must be called again, even if nothing arrives.
    pub fn advance(&mut self) -> Option<Duration> {
        self.run.as_ref()?;
        let began = self.elapsed();
        let ring = self.request().around.ring();
        if let (Some(ring), Some(run)) = (&ring, &mut self.run)
            && (run.leader.sites).follow_ring(&mut self.keys.0.borrow_mut(), ring)
        {
            run.next_upkeep = began;
        }
        if let (Some(ring), Some(run)) = (&ring, &mut self.run)
            && self.keys.0.borrow_mut().follow_key_table(ring)
        {
            run.leader.dismiss_moved_waiters();
        }
        self.request().rules = ring.filter(|ring| !ring.membership.expiry.is_empty());
        let mut now = began;
        while now < began + STEP_TIME && self.has_room() {
            if self.run.as_ref()?.next_upkeep <= now
                || self.request().state.data.caches.needs_evictor
            {
                self.upkeep(now);
                now = self.elapsed();
            }
            let Some((link, message)) = self.inbox.pop_front() else {
                break;
            };
            self.take_message(link, message, now);
            now = self.elapsed();
        }
        self.request().show_counts();
        let leader = &mut self.run.as_mut()?.leader;
        let turns = &mut leader.turns;
        (leader.sites).serve(&mut self.keys.0.borrow_mut(), &mut turns.open, now);
        let RunningRequest { state, around, .. } = &mut *self.keys.0.borrow_mut();
        leader.listeners.serve(state, &mut turns.open, now);
        self.actions
            .extend(turns.close(state, now, || around.now()));
        self.actions.extend(turns.ask_witness(now));
        let closing = [turns.closes_at(state), turns.witnesses.deadline()];
        let work = (!turns.is_full(state)).then_some(match self.inbox.front() {
            Some(_) => now,
            None if state.data.caches.needs_evictor => now,
            None => self.run.as_ref()?.next_upkeep,
        });
        (closing.into_iter().flatten().chain(work).min()).map(|at| at.saturating_sub(now))
    }

    fn has_room(&self) -> bool {
        let state = &self.request().state;
        (self.run.as_ref()).is_some_and(|run| !run.leader.turns.is_full(state))
    }

    fn take_message(&mut self, link: u64, message: ToLeader, now: Duration) {
        let caller = self.links.get(&link).copied().flatten();
        let is_guest = self.guest_links.contains(&link);
        let address = |caller, batch| AnswerAddress {
            link,
            caller,
            batch,
            is_guest,
        };
        match (message, caller, &mut self.run) {
            (ToLeader::Guest, None, _) => drop(self.guest_links.insert(link)),
            (ToLeader::Vote(_), ..) if is_guest => {}
            (ToLeader::Batch(.., batch), ..) if is_guest && !batch.suits_guest() => {
                self.close_link(link);
            }
            (ToLeader::Vote(said), _, Some(run)) => {
                let turns = &mut run.leader.turns;
                let around = &self.keys.0.borrow().around;
                let confirms = |vote| around.is_majority_with(vote, turns.latest.term);
                if said.vote.is_some_and(confirms) {
                    turns.witnesses.add(link, said.is_busy);
                    turns.release(said.asked, false);
                } else {
                    turns.witnesses.remove(link);
                }
            }
            (ToLeader::Hello(known), None, _) => self.welcome(link, known),
            (ToLeader::Batch(name, attempt, batch), Some(caller), Some(_)) => {
                if let Some(attempt) = self.unless_cold((link, name), attempt, &batch)
                    && let Some(run) = &mut self.run
                {
                    run.leader
                        .run_batch(address(caller, name), attempt, &batch, now);
                }
            }
            (ToLeader::Cancel(name), Some(caller), Some(run)) => {
                (self.jobs.loading.entry((link, name))).and_modify(|it| *it = true);
                run.leader.cancel(address(caller, name));
            }
            _ => self.close_link(link),
        }
    }

    /// A guest cannot take the place of a caller of this site, whose stored answers it would get.
    fn welcome(&mut self, link: u64, known: Option<u64>) {
        let is_guest = self.guest_links.contains(&link);
        let known = known.filter(|id| {
            let row = self
                .request()
                .state
                .data
                .rows
                .get(&row_name(&[CALLER], &[*id], &[]));
            row.is_some_and(|it| it.is_empty() != is_guest)
        });
        let presence = known.and_then(|id| self.run.as_ref()?.callers.get(&id).copied());
        if let Some(CallerPresence::Linked(earlier)) = presence {
            self.close_link(earlier);
        }
        let caller = presence.and(known).unwrap_or_else(|| {
            let state = &mut self.request().state;
            let caller = state.emit(if is_guest {
                ShardEffect::OpenGuest
            } else {
                ShardEffect::OpenCaller
            });
            state.keep_request();
            caller
        });
        self.links.insert(link, Some(caller));
        if let Some(run) = &mut self.run {
            run.callers.insert(caller, CallerPresence::Linked(link));
            (run.leader.turns.open).tell(link, &FromLeader::Welcome(caller));
        }
    }

    fn upkeep(&mut self, now: Duration) {
        let Some(run) = &mut self.run else { return };
        run.leader.time_out_waiters(now);
        // A postponed batch may itself have called for this upkeep, so it runs again only after a pause.
        if run.next_reruns <= now {
            run.next_reruns = now + STEP_TIME;
            // They precede any message that cancels them.
            (run.leader.postponed.take_messages()).for_each(|it| self.inbox.push_front(it));
        }
        let has_ended = |_: &u64, presence: &mut CallerPresence| matches!(*presence, CallerPresence::SilentSince(at) if at + CALLER_SILENCE <= now);
        for (caller, _) in run.callers.extract_if(.., has_ended) {
            let start = row_name(&[HELD], &[caller], &[]);
            let held = (self.keys.0.borrow().state.data.rows).scan_all(&start, &end_of(&start));
            let pops = held.iter().map(|(row, _)| (number_at(row, 9), false));
            run.leader.settle(caller, pops.collect());
            (self.keys.0.borrow_mut().state).emit(ShardEffect::EndCaller(caller));
        }
        let mut has_more = run.follow_sites(&self.keys, now);
        let mut request = self.keys.0.borrow_mut();
        for (database, from) in (0..).zip(&mut run.expired) {
            has_more |= request.delete_expired(database, from);
        }
        has_more |= run.evictor.step(&mut request, has_more);
        request.keep_upkeep();
        drop(request);
        run.leader.serve_waiters();
        run.next_upkeep = now + if has_more { STEP_TIME } else { UPKEEP_TIME };
    }

    pub fn take_actions(&mut self) -> Vec<ShardAction> {
        if let Some(run) = &mut self.run {
            run.leader.turns.send_released(&mut self.actions);
        }
        take(&mut self.actions)
    }

    /// The memory of the committed rows that no checkpoint has taken yet.
    pub fn unsaved_bytes(&self) -> usize {
        self.request().state.data.rows.committed_bytes()
    }

    /// The same with the rows that a checkpoint is writing.
    pub fn unwritten_bytes(&self) -> usize {
        self.request().state.data.rows.unwritten_bytes()
    }

    /// Takes all that is committed, which is the log up to `place`. `None` while the previous one is being written,
    /// or a snapshot is read.
    pub fn begin_checkpoint(&mut self, place: Bytes) -> Option<ShardCheckpoint> {
        let snapshots = self.request().state.data.rows.snapshots();
        self.jobs.is_checkpoint_waiting = snapshots > 0;
        self.request().state.begin_checkpoint(place)
    }

    /// The disk has synced the checkpoint.
    pub fn end_checkpoint(&mut self) {
        self.jobs.checkpoints += 1;
        self.request().state.data.rows.end_saving();
    }
}
