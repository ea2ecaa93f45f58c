//! Three replicas and two callers around a log that the test commits step by step.

pub(crate) mod sites;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::UseTable;
use bytes::Bytes;
use quorate_core::dynamo::ring::Ring;

use crate::*;

/// The cluster's time at the start of a test.
pub(crate) const START: u64 = 1_800_000_000_000;

#[derive(Clone, Default)]
pub(crate) struct MemoryRows(pub(crate) Rc<RefCell<BTreeMap<Bytes, Bytes>>>);

#[derive(Default)]
pub(crate) struct TestWorld {
    pub(crate) elapsed: Cell<Duration>,
    /// How far the cluster's time lags behind, and whether it is unknown.
    pub(crate) lag: Cell<u64>,
    pub(crate) is_time_unknown: Cell<bool>,
    pub(crate) is_full: Cell<bool>,
    pub(crate) generation: Cell<u64>,
    pub(crate) ring: RefCell<Option<Arc<Ring>>>,
    pub(crate) uses: OnceCell<UseTable>,
    /// What any replica has shown last.
    pub(crate) counts: Cell<ShardCounts>,
    pub(crate) caches: RefCell<Vec<ShardCache>>,
}

pub(crate) struct TestReplica {
    pub(crate) machine: ShardMachine,
    pub(crate) rows: MemoryRows,
}

pub(crate) struct TestCaller {
    pub(crate) caller: ShardCaller<usize>,
    pub(crate) link: Option<u64>,
    /// That of its node, if that is another voter.
    pub(crate) vote: Option<LatestVote>,
    pub(crate) is_guest: bool,
}

pub(crate) struct TestShard {
    pub(crate) world: Rc<TestWorld>,
    pub(crate) replicas: Vec<TestReplica>,
    pub(crate) callers: Vec<TestCaller>,
    pub(crate) leader: usize,
    pub(crate) log: Vec<Bytes>,
    /// The leader's proposals and confirmations that no majority has answered yet.
    pub(crate) pending: VecDeque<ShardAction>,
    pub(crate) published: Vec<ShardMessage>,
    /// While this is present, the leader's jobs wait in it.
    pub(crate) held_jobs: Option<Vec<ShardJob>>,
    /// The outcome of each batch by its ticket.
    pub(crate) outcomes: Vec<Option<BatchOutcome>>,
    names: Vec<BatchName>,
    term: u64,
    last_link: u64,
}

impl MemoryRows {
    pub(crate) fn commit(&self, changes: &[(impl AsRef<[u8]>, Option<impl AsRef<[u8]>>)]) {
        let is_sorted = changes.is_sorted_by(|a, b| a.0.as_ref() < b.0.as_ref());
        assert!(is_sorted, "a name comes twice");
        let mut rows = self.0.borrow_mut();
        for (name, content) in changes {
            let name = Bytes::copy_from_slice(name.as_ref());
            rows.remove(&name);
            rows.extend((content.as_ref()).map(|it| (name, Bytes::copy_from_slice(it.as_ref()))));
        }
    }
}

impl SavedRows for MemoryRows {
    fn get(&self, name: &[u8]) -> Option<Bytes> {
        assert!(u16::try_from(name.len()).is_ok(), "a real store panics");
        self.0.borrow().get(name).cloned()
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        let rows = self.0.borrow();
        let rows = rows.range(Bytes::copy_from_slice(from)..);
        let rows = rows.take_while(|it| it.0 < to).take(limit);
        rows.map(|it| (it.0.clone(), it.1.clone())).collect()
    }

    fn unreadable(&self, what: &str) -> ! {
        panic!("{what} is unreadable")
    }
}

impl ShardSurroundings for Rc<TestWorld> {
    fn now(&self) -> Option<u64> {
        let millis = u64::try_from(self.elapsed.get().as_millis()).unwrap();
        (!self.is_time_unknown.get()).then(|| START + millis - self.lag.get())
    }

    fn script_micros(&self, now: u64) -> u64 {
        now * 1000
    }

    fn elapsed(&self) -> Duration {
        self.elapsed.get()
    }

    fn ring(&self) -> Option<Arc<Ring>> {
        self.ring.borrow().clone()
    }

    fn generation(&self) -> u64 {
        self.generation.get()
    }

    fn is_majority_with(&self, other: LatestVote, term: u64) -> bool {
        other.term <= term
    }

    fn is_full(&self) -> bool {
        self.is_full.get()
    }

    fn receivers(&self, _: &ShardMessage) -> usize {
        0
    }

    fn uses(&self) -> &UseTable {
        self.uses.get_or_init(|| UseTable::new(1 << 18))
    }

    fn show_counts(&self, counts: ShardCounts) {
        self.counts.set(counts);
    }

    fn show_caches(&self, caches: Vec<ShardCache>) {
        self.caches.replace(caches);
    }
}

/// Splits at spaces. A `~` within a word stands for a space.
pub(crate) fn command(line: &str) -> Arc<ShardCommand> {
    command_in(0, line)
}

pub(crate) fn command_in(database: u8, line: &str) -> Arc<ShardCommand> {
    let word = |word: &str| match word {
        "~" => Bytes::from("~"),
        word => word.replace('~', " ").into(),
    };
    Arc::new(ShardCommand {
        database,
        is_resp3: false,
        words: line.split(' ').map(word).collect(),
    })
}

/// Replies as their lines without the lengths of strings, with spaces between them.
fn shown(replies: &[Bytes]) -> String {
    let text = String::from_utf8_lossy(&replies.concat()).into_owned();
    let lines = text
        .lines()
        .filter(|it| !it.starts_with('$') || *it == "$-1");
    Vec::from_iter(lines).join(" ")
}

impl TestReplica {
    /// Starts from its checkpoint, and applies the rest of the log.
    fn start(rows: MemoryRows, world: &Rc<TestWorld>, log: &[Bytes]) -> Self {
        let memory = ShardMemory {
            cache: 4 << 10,
            request: 1 << 20,
        };
        let (source, around) = (Box::new(rows.clone()), Box::new(world.clone()));
        let mut machine = ShardMachine::open(source, around, memory, 7);
        let applied =
            saved_place(&rows).map_or(0, |it| str::from_utf8(&it).unwrap().parse().unwrap());
        log[applied..].iter().for_each(|it| machine.apply_entry(it));
        Self { machine, rows }
    }
}

impl TestShard {
    /// Both callers have been welcomed.
    pub(crate) fn new() -> Self {
        let world = Rc::default();
        let replica = |_| TestReplica::start(MemoryRows::default(), &world, &[]);
        let caller = |_| TestCaller {
            caller: ShardCaller::new(Duration::ZERO),
            link: None,
            vote: None,
            is_guest: false,
        };
        let mut shard = Self {
            replicas: (0..3).map(replica).collect(),
            callers: (0..2).map(caller).collect(),
            world,
            leader: 0,
            log: Vec::new(),
            pending: VecDeque::new(),
            published: Vec::new(),
            held_jobs: None,
            outcomes: Vec::new(),
            names: Vec::new(),
            term: 0,
            last_link: 0,
        };
        shard.elect(0, 0);
        shard.settle();
        shard
    }

    pub(crate) fn machine(&mut self) -> &mut ShardMachine {
        &mut self.replicas[self.leader].machine
    }

    pub(crate) fn now(&self) -> Duration {
        self.world.elapsed.get()
    }

    /// Gives a caller a new link. The leader does not hear that the old one is gone.
    pub(crate) fn link(&mut self, caller: usize) {
        self.last_link += 1;
        let (link, now) = (self.last_link, self.now());
        self.machine().open_link(link);
        if self.callers[caller].is_guest {
            self.machine().receive(link, &guest_notice());
        }
        self.callers[caller].link = Some(link);
        self.callers[caller].caller.relink(now);
    }

    /// Breaks a caller's link at both ends.
    pub(crate) fn cut(&mut self, caller: usize) {
        let now = self.now();
        self.callers[caller].caller.relink(now);
        if let Some(link) = self.callers[caller].link.take() {
            self.machine().close_link(link);
        }
    }

    /// Makes a replica the leader. So many pending entries of the former one are committed, and the others are lost.
    pub(crate) fn elect(&mut self, leader: usize, kept: usize) {
        self.machine().follow();
        self.machine().take_actions();
        let entries = std::mem::take(&mut self.pending).into_iter();
        let entries = entries.filter(|it| matches!(it, ShardAction::Propose { .. }));
        entries.take(kept).for_each(|entry| self.commit(entry));
        self.term += 1;
        self.leader = leader;
        self.replicas[leader].machine.lead(self.term);
        (0..self.callers.len()).for_each(|caller| self.link(caller));
    }

    pub(crate) fn commit(&mut self, action: ShardAction) {
        if let ShardAction::Propose { entry, .. } = action {
            (self.replicas.iter_mut()).for_each(|it| it.machine.apply_entry(&entry));
            self.log.push(entry);
        } else if let ShardAction::Confirm { term, round } = action {
            self.machine().confirm(term, round);
        }
    }

    /// Carries messages between the callers and the leader, but commits nothing.
    pub(crate) fn exchange(&mut self) {
        loop {
            let (mut has_moved, now) = (false, self.now());
            let machine = &mut self.replicas[self.leader].machine;
            for TestCaller {
                caller, link, vote, ..
            } in &mut self.callers
            {
                caller.check_patience(now);
                while let Some((link, message)) =
                    link.and_then(|it| Some((it, caller.take_message(*vote, now)?)))
                {
                    machine.receive(link, &message);
                }
                for (ticket, outcome) in caller.take_ended() {
                    assert_eq!(self.outcomes[ticket].replace(outcome), None);
                }
            }
            machine.advance();
            for action in machine.take_actions() {
                has_moved = true;
                match action {
                    ShardAction::Send { link, message } => {
                        let own = self.callers.iter_mut().filter(|it| it.link == Some(link));
                        own.for_each(|it| assert!(it.caller.receive(&message, now)));
                    }
                    ShardAction::Publish(message) => self.published.push(message),
                    ShardAction::Close { .. } => {}
                    ShardAction::Propose { .. } | ShardAction::Confirm { .. } => {
                        self.pending.push_back(action);
                    }
                }
            }
            let mut jobs = machine.take_jobs();
            if let Some(held) = &mut self.held_jobs {
                held.append(&mut jobs);
            }
            for job in jobs {
                has_moved = true;
                let outcome = self.run_job(self.leader, job);
                self.machine().end_job(outcome);
            }
            if !has_moved {
                return;
            }
        }
    }

    pub(crate) fn run_job(&self, replica: usize, job: ShardJob) -> ShardJobOutcome {
        let rows = self.replicas[replica].rows.clone();
        job.run(Box::new(rows), Box::new(self.world.clone()))
    }

    /// Goes on until nothing is pending.
    pub(crate) fn settle(&mut self) {
        self.exchange();
        while let Some(action) = self.pending.pop_front() {
            self.commit(action);
            self.exchange();
        }
    }

    /// Lets time pass without committing anything.
    pub(crate) fn pass(&mut self, millis: u64) {
        (self.world.elapsed).update(|time| time + Duration::from_millis(millis));
        self.exchange();
    }

    /// Returns the batch's ticket. The leader does not get it yet.
    pub(crate) fn submit(&mut self, caller: usize, requests: Vec<ShardRequest>) -> usize {
        let batch = ShardBatch {
            requests,
            ..ShardBatch::default()
        };
        self.submit_batch(caller, batch)
    }

    pub(crate) fn submit_batch(&mut self, caller: usize, batch: ShardBatch) -> usize {
        let (ticket, now) = (self.outcomes.len(), self.now());
        self.outcomes.push(None);
        let name = self.callers[caller]
            .caller
            .submit(batch.into(), ticket, now);
        self.names.push(name);
        ticket
    }

    /// The same for commands, which `; ` separates.
    pub(crate) fn submit_later(&mut self, caller: usize, lines: &str) -> usize {
        let requests = lines.split("; ").map(command).map(ShardRequest::Command);
        self.submit(caller, requests.collect())
    }

    /// Has the leader run commands, which `; ` separates, in a turn of their own.
    pub(crate) fn send(&mut self, caller: usize, lines: &str) -> usize {
        let ticket = self.submit_later(caller, lines);
        self.pass(2);
        ticket
    }

    pub(crate) fn cancel(&mut self, caller: usize, ticket: usize) {
        let now = self.now();
        self.callers[caller].caller.cancel(self.names[ticket], now);
    }

    pub(crate) fn answer(&self, ticket: usize) -> &BatchAnswer {
        match &self.outcomes[ticket] {
            Some(BatchOutcome::Answered(answer)) => answer,
            other => panic!("{other:?}"),
        }
    }

    /// `None` while the batch has no outcome.
    pub(crate) fn replies(&self, ticket: usize) -> Option<String> {
        Some(match self.outcomes[ticket].as_ref()? {
            BatchOutcome::Answered(it) => it.replies.as_deref().map_or("unknown".into(), shown),
            BatchOutcome::NoLeader => "no leader".into(),
        })
    }

    pub(crate) fn run(&mut self, lines: &str) -> String {
        let ticket = self.send(0, lines);
        self.settle();
        self.replies(ticket).unwrap()
    }

    /// Runs one request, and returns its ticket.
    pub(crate) fn request(&mut self, caller: usize, request: ShardRequest) -> usize {
        let ticket = self.submit(caller, vec![request]);
        self.settle();
        ticket
    }

    /// Writes a checkpoint, and removes the rows that nothing uses.
    pub(crate) fn save(&mut self, replica: usize) {
        let TestReplica { machine, rows } = &mut self.replicas[replica];
        let checkpoint = machine.begin_checkpoint(self.log.len().to_string().into());
        rows.commit(&checkpoint.unwrap().changes());
        machine.end_checkpoint();
        while let Some(step) = Some(sweep_step(rows)).filter(|it| !it.is_empty()) {
            rows.commit(&step);
        }
    }

    /// Kills and starts a follower.
    pub(crate) fn restart(&mut self, replica: usize) {
        assert_ne!(replica, self.leader);
        let rows = self.replicas[replica].rows.clone();
        self.replicas[replica] = TestReplica::start(rows, &self.world, &self.log);
    }
}
