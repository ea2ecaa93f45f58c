//! A node's disk. It runs one operation at a time, and a crash loses the one that it is syncing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_core::decision::fixture::MemoryRecord;
use quorate_core::decision::{Decider, LargeRecordCache};
use quorate_core::dynamo::command::CommandError;
use quorate_core::dynamo::coordinator::DecideReply;
use quorate_core::dynamo::fixture::{id, member, ring};
use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::node_id::{Incarnation, NodeId};
use quorate_core::dynamo::quorum::Fault;
use quorate_core::dynamo::record::State;
use quorate_core::dynamo::replica_state::View;
use quorate_core::dynamo::ring::{OwnerSet, Ring};
use quorate_core::dynamo::update::{AppliedWrite, DecideRequest, RequestMemory, confirm};
use quorate_core::dynamo::version::{Reason, WriterId};
use quorate_core::wire::split::RowSizes;

use super::network::Outcome;
use super::requests::number_of;
use super::{FOUNDERS, KEYS, NAMES, RINGS, Simulation, Then};

/// Each node's view at the start.
static FIRST_VIEWS: LazyLock<Vec<Arc<View>>> = LazyLock::new(|| {
    let view = |(node, name): (usize, &&str)| {
        let view = View::without_ring(id(name));
        let is_member = node < FOUNDERS;
        Arc::new(if is_member {
            view.under(RINGS[0].clone(), member(name).data_id)
        } else {
            view
        })
    };
    NAMES.iter().enumerate().map(view).collect()
});

/// A key by its number, and for a hint its target.
pub(super) type Place = (usize, Option<NodeId>);

/// What a replica is asked about.
#[derive(Clone, Copy)]
pub(super) struct Address {
    pub(super) key: usize,
    pub(super) epoch: u64,
    pub(super) set: OwnerSet,
}

impl Address {
    pub(super) fn partition(self) -> Partition {
        KEYS[self.key].hash().partition()
    }
}

/// Where a deciding owner reports a state before its sync.
pub(super) enum EarlyReport {
    Nowhere,
    /// To a coordinator on the same node.
    Message(Then<AppliedWrite>),
    Reply,
}

/// One call that asks a node to decide a write.
pub(super) struct DecideCall {
    pub(super) address: Address,
    pub(super) write: DecideRequest,
    pub(super) early: EarlyReport,
    /// Until when the coordinator waits.
    pub(super) until: Duration,
    /// Whether the coordinator is on the same node.
    pub(super) is_local: bool,
}

impl DecideCall {
    /// Whether the store can tell that the coordinator no longer waits.
    fn is_abandoned(&self, now: Duration) -> bool {
        self.is_local && now > self.until
    }
}

/// In half of the runs, any set or map of two entries is stored in rows.
const SMALL_ROWS: RowSizes = RowSizes {
    large: 0,
    row: 48,
    ..RowSizes::DEFAULT
};
const NO_ROWS: RowSizes = RowSizes {
    large: usize::MAX,
    row: 1,
    ..RowSizes::DEFAULT
};

/// One node.
pub(super) struct SimulatedNode {
    // On its disk.
    pub(super) view: Arc<View>,
    pub(super) records: BTreeMap<Place, MemoryRecord>,
    /// Each record as it was before the node's last write to it.
    previous: BTreeMap<Place, MemoryRecord>,
    sizes: RowSizes,
    next_ordinal: u64,
    since_crash: u64,
    // In its memory.
    pub(super) is_up: bool,
    /// Counts its crashes.
    pub(super) life: u32,
    /// For each node, since when it seems unreachable.
    pub(super) silent_since: [Option<Duration>; NAMES.len()],
    pub(super) requests: RequestMemory,
    pub(super) cache: LargeRecordCache,
    /// The keys that it is pulling, and the hints that it is delivering.
    pub(super) under_way: BTreeSet<Place>,
    pub(super) busy_until: Duration,
}

/// Each node's view if all are members, so that a side of a cut can have only fallbacks.
static WIDE_VIEWS: LazyLock<[Arc<View>; NAMES.len()]> = LazyLock::new(|| {
    let ring = Arc::new(ring(&NAMES));
    let view = |name| View::without_ring(id(name)).under(ring.clone(), member(name).data_id);
    NAMES.map(view).map(Arc::new)
});

impl SimulatedNode {
    pub(super) fn new(node: usize, members: usize, has_rows: bool) -> Self {
        let views = if members == FOUNDERS {
            &FIRST_VIEWS[..]
        } else {
            &WIDE_VIEWS[..]
        };
        Self {
            view: views[node].clone(),
            records: BTreeMap::new(),
            previous: BTreeMap::new(),
            sizes: if has_rows { SMALL_ROWS } else { NO_ROWS },
            next_ordinal: 1,
            since_crash: 0,
            is_up: true,
            life: 0,
            silent_since: Default::default(),
            requests: RequestMemory::default(),
            cache: LargeRecordCache::default(),
            under_way: BTreeSet::new(),
            busy_until: Duration::ZERO,
        }
    }

    pub(super) fn crash(&mut self) {
        (self.is_up, self.life, self.since_crash) = (false, self.life + 1, self.next_ordinal);
        (
            self.silent_since,
            self.requests,
            self.cache,
            self.under_way,
            self.busy_until,
        ) = Default::default();
    }

    pub(super) fn install(&mut self, ring: &Arc<Ring>) {
        if ring.epoch > self.view.epoch() {
            let data_id = member(self.view.me.as_str()).data_id;
            let mut view = self.view.under(ring.clone(), data_id);
            (view.parting).extend(self.view.ring.iter().flat_map(|old| ring.parted_since(old)));
            self.view = Arc::new(view);
        }
    }

    /// Takes the ring of another node, if that is newer.
    pub(super) fn learn(&mut self, other: &View) {
        other.ring.iter().for_each(|ring| self.install(ring));
    }

    pub(super) fn place(&self, address: Address) -> Place {
        (address.key, self.view.stands_for(address.set).cloned())
    }

    pub(super) fn load(&self, place: &Place) -> MemoryRecord {
        let mut record = self.records.get(place).cloned().unwrap_or_default();
        if place.1.is_none() {
            record.own_writer =
                (record.state).writer_after_crash(record.own_writer, self.since_crash);
        }
        record
    }

    /// Hints are stored whole.
    fn sizes(&self, place: &Place) -> RowSizes {
        if place.1.is_none() {
            self.sizes
        } else {
            NO_ROWS
        }
    }

    fn try_merge(&mut self, place: Place, incoming: &State) -> Result<(), Fault> {
        let (mut record, key) = (self.load(&place), &KEYS[place.0]);
        record.edit(key, self.sizes(&place), &self.cache, |it| {
            it.merge(incoming)
        })?;
        self.records.insert(place, record);
        Ok(())
    }

    pub(super) fn merge(&mut self, place: Place, whole: &State) {
        self.try_merge(place, whole).unwrap();
    }
}

impl Simulation {
    /// Queues an operation. What it returns runs after its sync, unless the node crashes first.
    pub(super) fn store(
        &mut self,
        node: usize,
        operation: impl FnOnce(&mut Self) -> Then<()> + 'static,
    ) {
        let usual = if self.random.below(8) == 0 { 30 } else { 4 };
        let millis = if self.strikes(2) { 2000 } else { usual };
        let (life, begin) = (
            self.nodes[node].life,
            self.nodes[node].busy_until.max(self.now),
        );
        let end = begin + self.up_to(millis);
        self.nodes[node].busy_until = end + Duration::from_micros(1);
        self.at(begin, move |simulation| {
            if simulation.nodes[node].life != life {
                return;
            }
            let commit = operation(simulation);
            if simulation.strikes(1) {
                simulation.at(end, move |simulation| simulation.crash(node));
            }
            simulation.at(end, move |simulation| {
                if simulation.nodes[node].life == life {
                    commit(simulation, ());
                }
            });
        });
    }

    fn has_room(&self, node: usize) -> Result<(), Fault> {
        if self.full.contains(&node) {
            return Err(Fault::StorageFull);
        }
        Ok(())
    }

    pub(super) fn read_replica(&mut self, node: usize, address: Address, reply: Outcome<State>) {
        self.read_record(
            node,
            address,
            Box::new(|it, found| reply(it, found.map(|it| it.state))),
        );
    }

    pub(super) fn read_record(
        &mut self,
        node: usize,
        address: Address,
        reply: Outcome<MemoryRecord>,
    ) {
        let it = &self.nodes[node];
        let admitted = it
            .view
            .admit_read(address.partition(), address.epoch, address.set);
        let record = admitted.map(|()| it.load(&it.place(address)));
        reply(self, record);
    }

    pub(super) fn write_replica(
        &mut self,
        node: usize,
        address: Address,
        state: State,
        claimant: Option<WriterId>,
        reply: Outcome<()>,
    ) {
        self.store(node, move |simulation| {
            let it = &simulation.nodes[node];
            let admitted = it
                .view
                .admit_write(address.partition(), address.epoch, address.set)
                .and(simulation.has_room(node));
            let place = it.place(address);
            Box::new(move |simulation, ()| {
                let (now, it) = (simulation.now, &mut simulation.nodes[node]);
                let outcome = admitted.and_then(|()| {
                    it.requests
                        .note_received(&it.load(&place).state, &state, now);
                    it.try_merge(place.clone(), &state)?;
                    let known = it.load(&place).state.context;
                    claimant.map_or(Ok(()), |writer| {
                        confirm(
                            &it.view,
                            address.partition(),
                            writer,
                            &state.context,
                            &known,
                        )
                    })
                });
                reply(simulation, outcome);
            })
        });
    }

    pub(super) fn decide_write(
        &mut self,
        node: usize,
        call: DecideCall,
        reply: Outcome<DecideReply>,
    ) {
        self.store(node, move |simulation| {
            let (it, address) = (&simulation.nodes[node], call.address);
            match it
                .view
                .admit_decision(address.partition(), address.epoch, address.set)
                .and(simulation.has_room(node))
            {
                _ if call.is_abandoned(simulation.now) => Box::new(|_, ()| {}),
                Ok(()) => simulation.decide(node, call, reply),
                Err(fault) => Box::new(move |simulation, ()| reply(simulation, Err(fault))),
            }
        });
    }

    /// Has the product decide a write on a record. The node's memory of requests stays as it is if `is_trial`.
    fn run_decider(
        &mut self,
        node: usize,
        call: &DecideCall,
        record: &mut MemoryRecord,
        is_trial: bool,
    ) -> Result<DecideReply, Fault> {
        let (time, key, it) = (
            self.cluster_time(node),
            &KEYS[call.address.key],
            &mut self.nodes[node],
        );
        let sizes = if is_trial {
            NO_ROWS
        } else {
            it.sizes(&it.place(call.address))
        };
        let mut part =
            is_trial.then(|| it.requests.part_for(key.hash(), &record.state, &call.write));
        let next_writer = WriterId {
            incarnation: Incarnation(node as u64),
            ordinal: it.next_ordinal,
        };
        let mut decider = Decider {
            view: &it.view,
            clock: &time,
            requests: part.as_mut().unwrap_or(&mut it.requests),
            interpreter: &mut |_, _, _| Err(CommandError::OtherKeys),
            next_writer,
            age: self.now,
            lost_since: it.silent_since.into_iter().max().flatten(),
            is_remote: !call.is_local,
            room: None,
        };
        let reply = record.edit(key, sizes, &it.cache, |editor| {
            decider.decide(editor, &call.write)
        });
        it.next_ordinal += u64::from(!is_trial && record.own_writer == Some(next_writer));
        reply
    }

    pub(super) fn decide(
        &mut self,
        node: usize,
        mut call: DecideCall,
        reply: Outcome<DecideReply>,
    ) -> Then<()> {
        let place = self.nodes[node].place(call.address);
        let stale = self.stale_record(node, &place, &call.write);
        let before = stale.unwrap_or_else(|| self.nodes[node].load(&place));
        let whole = before.is_split().then(|| {
            let mut whole = before.joined();
            drop(self.run_decider(node, &call, &mut whole, true));
            whole.state
        });
        let mut after = before.clone();
        let report = match self.run_decider(node, &call, &mut after, false) {
            Ok(DecideReply::Applied(report)) => report,
            other => return Box::new(|simulation, ()| reply(simulation, other)),
        };
        let shown = before.state.at(self.cluster_time(node));
        self.observer.decided(node, &call, &shown, &after, self.now);
        self.observer
            .decided_on_rows(&call, &report, &after.state, whole);
        if !matches!(call.early, EarlyReport::Nowhere) && self.strikes(4) {
            self.within(1, move |simulation| simulation.crash(node));
        }
        let mut reply = Some(reply);
        match std::mem::replace(&mut call.early, EarlyReport::Nowhere) {
            _ if !after.state.may_send_before_sync() => {}
            EarlyReport::Message(coordinator) => coordinator(self, report.clone()),
            EarlyReport::Reply if self.random.below(2) == 0 => {
                reply.take().unwrap()(self, Ok(DecideReply::Unsynced(report.clone())));
            }
            EarlyReport::Reply | EarlyReport::Nowhere => {}
        }
        Box::new(move |simulation, ()| {
            let doubtful = call
                .is_abandoned(simulation.now)
                .then(|| after.state.clone());
            let it = &mut simulation.nodes[node];
            it.previous.insert(place.clone(), before);
            it.records.insert(place.clone(), after);
            if let Some(mut state) = doubtful {
                state.remember(call.write.request.id, Reason::Doubtful);
                it.merge(place, &state);
            }
            it.requests.commit(true);
            if let Some(reply) = reply {
                reply(simulation, Ok(DecideReply::Applied(report)));
            }
        })
    }

    /// Sometimes a disk has lost the node's last write to a record, and returns the version before.
    /// That happens only where no promise allows harm: the other owners have the write, and the
    /// client's clock reveals it. A removal of expired values has just made its clock from the record.
    fn stale_record(
        &mut self,
        node: usize,
        place: &Place,
        write: &DecideRequest,
    ) -> Option<MemoryRecord> {
        let it = &self.nodes[node];
        let (
            MemoryRecord {
                state: record,
                own_writer,
                ..
            },
            before,
        ) = (it.load(place), it.previous.get(place)?);
        let writer = own_writer.filter(|_| own_writer == before.own_writer && place.1.is_none())?;
        let last = record.context.highest(writer);
        let is_revealed =
            last > before.state.context.highest(writer) && write.seen.seen.highest(writer) == last;
        let row = it
            .view
            .ring
            .as_ref()?
            .placement(KEYS[place.0].hash().partition());
        let has_it = |id| self.nodes[number_of(id)].load(place).state == record;
        let has_client_clock = write.read.context().is_none() && write.terms.expired_by.is_none();
        let is_harmless = is_revealed && has_client_clock && row.writers().all(has_it);
        let stale = is_harmless.then(|| before.clone());
        stale.filter(|_| self.strikes(90))
    }

    /// The cluster's time as a node knows it: a few milliseconds off.
    pub(super) fn cluster_time(&self, node: usize) -> u64 {
        1_000_000 + u64::try_from(self.now.as_millis()).unwrap() + 7 * node as u64
    }
}
