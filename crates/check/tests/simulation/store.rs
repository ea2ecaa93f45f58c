//! A node's disk. It runs one operation at a time, and a crash loses the one that it is syncing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_core::dynamo::coordinator::DecideReply;
use quorate_core::dynamo::fixture::{id, member, ring};
use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::node_id::{Incarnation, NodeId};
use quorate_core::dynamo::quorum::Fault;
use quorate_core::dynamo::replica_state::View;
use quorate_core::dynamo::ring::{OwnerSet, Ring};
use quorate_core::dynamo::version::{
    Actor, AppliedWrite, Bounds, Circumstances, DecideRequest, Decided, Reason, RecentChanges,
    RequestMemory, State, decide, merge, sync,
};
use quorate_core::wire::state::encode_state;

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

/// A record, and the node's actor for it.
type Stored = (State, Option<Actor>);

/// One node.
pub(super) struct SimulatedNode {
    // On its disk.
    pub(super) view: Arc<View>,
    pub(super) records: BTreeMap<Place, Stored>,
    /// Each record as it was before the node's last write to it.
    previous: BTreeMap<Place, Stored>,
    next_epoch: u64,
    since_crash: u64,
    // In its memory.
    pub(super) is_up: bool,
    /// Counts its crashes.
    pub(super) life: u32,
    /// For each node, since when it seems unreachable.
    pub(super) silent_since: [Option<Duration>; NAMES.len()],
    pub(super) requests: RequestMemory,
    pub(super) recent: RecentChanges,
    /// The keys that it is pulling, and the hints that it is delivering.
    pub(super) under_way: BTreeSet<Place>,
    busy_until: Duration,
}

/// Each node's view if all are members, so that a side of a cut can have only fallbacks.
static WIDE_VIEWS: LazyLock<[Arc<View>; NAMES.len()]> = LazyLock::new(|| {
    let ring = Arc::new(ring(&NAMES));
    let view = |name| View::without_ring(id(name)).under(ring.clone(), member(name).data_id);
    NAMES.map(view).map(Arc::new)
});

impl SimulatedNode {
    pub(super) fn new(node: usize, members: usize) -> Self {
        let views = if members == FOUNDERS {
            &FIRST_VIEWS[..]
        } else {
            &WIDE_VIEWS[..]
        };
        Self {
            view: views[node].clone(),
            records: BTreeMap::new(),
            previous: BTreeMap::new(),
            next_epoch: 1,
            since_crash: 0,
            is_up: true,
            life: 0,
            silent_since: Default::default(),
            requests: RequestMemory::default(),
            recent: RecentChanges::default(),
            under_way: BTreeSet::new(),
            busy_until: Duration::ZERO,
        }
    }

    pub(super) fn crash(&mut self) {
        (self.is_up, self.life, self.since_crash) = (false, self.life + 1, self.next_epoch);
        (
            self.silent_since,
            self.requests,
            self.recent,
            self.under_way,
            self.busy_until,
        ) = Default::default();
    }

    pub(super) fn install(&mut self, ring: &Arc<Ring>) {
        if ring.epoch > self.view.epoch() {
            let data_id = member(self.view.me.as_str()).data_id;
            self.view = Arc::new(self.view.under(ring.clone(), data_id));
        }
    }

    /// Takes the ring of another node, if that is newer.
    pub(super) fn learn(&mut self, other: &View) {
        other.ring.iter().for_each(|ring| self.install(ring));
    }

    pub(super) fn place(&self, address: Address) -> Place {
        (address.key, self.view.stands_for(address.set).cloned())
    }

    pub(super) fn load(&self, place: &Place) -> Stored {
        let (state, mut own_actor) = self.records.get(place).cloned().unwrap_or_default();
        if place.1.is_none() {
            own_actor = state.actor_after_crash(own_actor, self.since_crash);
        }
        (state, own_actor)
    }

    pub(super) fn merge(&mut self, place: Place, incoming: &State) {
        let (state, own_actor) = self.load(&place);
        self.records
            .insert(place, (sync(&state, incoming), own_actor));
    }

    /// Notes that a record has taken this excerpt.
    pub(super) fn note_change(&mut self, key: usize, record: &State, change: &State) {
        let mut after = record.context.clone();
        after.join(&change.context);
        if let Some(excerpt) = &change.entries.excerpt {
            self.recent
                .note(&KEYS[key], (&record.context, &after), &excerpt.names);
        }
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
        let it = &self.nodes[node];
        let admitted = it
            .view
            .admit_read(address.partition(), address.epoch, address.set);
        let state = admitted.map(|()| it.load(&it.place(address)).0);
        reply(self, state);
    }

    pub(super) fn write_replica(
        &mut self,
        node: usize,
        address: Address,
        state: State,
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
                let (record, own_actor) = it.load(&place);
                let merged = admitted.and_then(|()| merge(&record, &state).ok_or(Fault::Behind));
                let outcome = merged.map(|merged| {
                    it.requests.note_received(&record, &state, now);
                    if place.1.is_none() {
                        it.note_change(place.0, &record, &state);
                    }
                    it.records.insert(place, (merged, own_actor));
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
                Ok(()) if call.write.terms.is_too_late(simulation.cluster_time(node)) => {
                    Box::new(move |simulation, ()| reply(simulation, Err(Fault::Overloaded)))
                }
                Ok(()) if simulation.is_behind(node, &call) => {
                    Box::new(move |simulation, ()| reply(simulation, Err(Fault::Behind)))
                }
                Ok(()) => simulation.decide(node, call, reply),
                Err(fault) => Box::new(move |simulation, ()| reply(simulation, Err(fault))),
            }
        });
    }

    fn is_behind(&self, node: usize, call: &DecideCall) -> bool {
        let (it, address) = (&self.nodes[node], call.address);
        let (known, now) = (
            it.load(&it.place(address)).0.context,
            self.cluster_time(node),
        );
        let admitted = (it.view).admit_read(address.partition(), address.epoch, address.set);
        call.write.needs_whole_read(&known, now)
            || call.write.read.counts_decider() && admitted.is_err()
    }

    /// The report of a decision, with only the change if that will do.
    fn report(
        &mut self,
        node: usize,
        call: &DecideCall,
        record: &State,
        decided: &Decided,
    ) -> AppliedWrite {
        let (bounds, actor) = (self.circumstances(node, call).bounds, decided.dot.actor);
        let is_new = !record.context.covers(decided.dot) && call.address.set == OwnerSet::Current;
        let on_part = |part: &State| {
            Some(
                decide(part, Some(actor), &call.write, bounds, || actor)
                    .ok()?
                    .state,
            )
        };
        let at = (node, call.address.key);
        let delta = is_new
            .then(|| self.delta(at, (record, decided), &call.write, on_part))
            .flatten();
        AppliedWrite {
            state: encode_state(delta.as_ref().unwrap_or(&decided.state)),
            is_excerpt: delta.is_some(),
            answer: decided.answer.clone(),
            siblings: decided.state.live().len(),
            wraps: false,
            returned: decided.returned(),
        }
    }

    fn circumstances(&self, node: usize, call: &DecideCall) -> Circumstances {
        Circumstances {
            key: KEYS[call.address.key].hash(),
            bounds: Bounds {
                now: self.cluster_time(node),
                written: self.cluster_time(node),
                ..Bounds::NONE
            },
            now: self.now,
            is_remote: !call.is_local,
            lost_since: self.nodes[node].silent_since.into_iter().max().flatten(),
        }
    }

    pub(super) fn decide(
        &mut self,
        node: usize,
        mut call: DecideCall,
        reply: Outcome<DecideReply>,
    ) -> Then<()> {
        let circumstances = self.circumstances(node, &call);
        let (place, incarnation) = (
            self.nodes[node].place(call.address),
            Incarnation(node as u64),
        );
        let stale = self.stale_record(node, &place, &call.write);
        let it = &mut self.nodes[node];
        let (record, own_actor) = stale.unwrap_or_else(|| it.load(&place));
        let open_epoch = || {
            it.next_epoch += 1;
            Actor {
                incarnation,
                epoch: it.next_epoch - 1,
            }
        };
        let decided =
            (it.requests).decide((&record, own_actor), &call.write, circumstances, open_epoch);
        let mut decided = match decided {
            Ok(decided) => decided,
            Err(refused) => {
                let outcome = DecideReply::from(refused);
                return Box::new(|simulation, ()| reply(simulation, Ok(outcome)));
            }
        };
        self.observer.decided(
            &call,
            &record.at(circumstances.bounds.now),
            &decided,
            self.now,
        );
        let report = self.report(node, &call, &record, &decided);
        if !matches!(call.early, EarlyReport::Nowhere) && self.strikes(4) {
            self.within(1, move |simulation| simulation.crash(node));
        }
        let mut reply = Some(reply);
        match std::mem::replace(&mut call.early, EarlyReport::Nowhere) {
            _ if !decided.state.may_send_before_sync() => {}
            EarlyReport::Message(coordinator) => coordinator(self, report.clone()),
            EarlyReport::Reply if self.random.below(2) == 0 => {
                reply.take().unwrap()(self, Ok(DecideReply::Unsynced(report.clone())));
            }
            EarlyReport::Reply | EarlyReport::Nowhere => {}
        }
        Box::new(move |simulation, ()| {
            if call.is_abandoned(simulation.now) {
                decided
                    .state
                    .remember(call.write.request.id, Reason::Doubtful);
            }
            let it = &mut simulation.nodes[node];
            it.previous.insert(place.clone(), (record, own_actor));
            it.records.insert(place, (decided.state, decided.own_actor));
            it.requests.commit(true);
            if let Some(reply) = reply {
                reply(simulation, Ok(DecideReply::Applied(report)));
            }
        })
    }

    /// Sometimes a disk has lost the node's last write to a record, and returns the version before.
    /// That happens only where no promise allows harm: the other owners have the write, and the
    /// client's clock reveals it.
    fn stale_record(
        &mut self,
        node: usize,
        place: &Place,
        write: &DecideRequest,
    ) -> Option<Stored> {
        let it = &self.nodes[node];
        let ((record, own_actor), (before, actor_before)) =
            (it.load(place), it.previous.get(place)?);
        let actor = own_actor.filter(|_| own_actor == *actor_before && place.1.is_none())?;
        let last = record.context.highest(actor);
        let is_revealed =
            last > before.context.highest(actor) && write.seen.seen.highest(actor) == last;
        let row = it
            .view
            .ring
            .as_ref()?
            .placement(KEYS[place.0].hash().partition());
        let has_it = |id| self.nodes[number_of(id)].load(place).0 == record;
        let is_harmless =
            is_revealed && write.read.context().is_none() && row.writers().all(has_it);
        let stale = is_harmless.then(|| (before.clone(), own_actor));
        stale.filter(|_| self.strikes(90))
    }

    /// The cluster's time as a node knows it: a few milliseconds off.
    pub(super) fn cluster_time(&self, node: usize) -> u64 {
        1_000_000 + u64::try_from(self.now.as_millis()).unwrap() + 7 * node as u64
    }
}
