//! A node's disk. It runs one operation at a time, and a crash loses the one that it is syncing.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::network::Outcome;
use super::{FOUNDERS, KEYS, NAMES, RINGS, Simulation, Then};
use crate::dynamo::coordinator::MintOutcome;
use crate::dynamo::key::Partition;
use crate::dynamo::membership::fixture::{id, member};
use crate::dynamo::node_id::{Incarnation, NodeId};
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::{OwnerSet, Ring};
use crate::dynamo::version::{
    Actor, Bounds, Mint, Minted, Occasion, Reason, RequestMemory, State, sync,
};
use crate::wire::peer::MintReply;
use crate::wire::state::encode_state;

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

/// Where a minter reports a state before its sync.
pub(super) enum EarlyReport {
    Nowhere,
    /// To a coordinator on the same node.
    Message(Then<Minted>),
    Reply,
}

/// One call that asks a node to decide a write.
pub(super) struct MintCall {
    pub(super) address: Address,
    pub(super) mint: Mint,
    pub(super) early: EarlyReport,
    /// Until when a coordinator on the same node waits; `None` for another node.
    pub(super) awaited_until: Option<Duration>,
}

/// One node.
pub(super) struct SimulatedNode {
    // On its disk.
    pub(super) view: Arc<View>,
    pub(super) records: BTreeMap<Place, (State, Option<Actor>)>,
    next_epoch: u64,
    since_crash: u64,
    // In its memory.
    pub(super) is_up: bool,
    /// Counts its crashes.
    pub(super) life: u32,
    /// For each node, whether it seems unreachable.
    pub(super) suspects: [bool; NAMES.len()],
    pub(super) requests: RequestMemory,
    busy_until: Duration,
}

impl SimulatedNode {
    pub(super) fn new(node: usize) -> Self {
        Self {
            view: FIRST_VIEWS[node].clone(),
            records: BTreeMap::new(),
            next_epoch: 1,
            since_crash: 0,
            is_up: true,
            life: 0,
            suspects: Default::default(),
            requests: RequestMemory::default(),
            busy_until: Duration::ZERO,
        }
    }

    pub(super) fn crash(&mut self) {
        (self.is_up, self.life, self.since_crash) = (false, self.life + 1, self.next_epoch);
        (self.suspects, self.requests) = Default::default();
    }

    pub(super) fn install(&mut self, ring: &Arc<Ring>) {
        if ring.epoch > self.view.epoch() {
            let data_id = member(self.view.me.as_str()).data_id;
            self.view = Arc::new(self.view.under(ring.clone(), data_id));
        }
    }

    pub(super) fn place(&self, address: Address) -> Place {
        (address.key, self.view.stands_for(address.set).cloned())
    }

    pub(super) fn load(&self, place: &Place) -> (State, Option<Actor>) {
        let (state, mut minted) = self.records.get(place).cloned().unwrap_or_default();
        if place.1.is_none() {
            minted = state.actor_after_crash(minted, self.since_crash);
        }
        (state, minted)
    }

    pub(super) fn merge(&mut self, place: Place, incoming: &State) {
        let (state, minted) = self.load(&place);
        self.records.insert(place, (sync(&state, incoming), minted));
    }
}

impl Simulation {
    /// Gives a node the ring of another one, if that is newer.
    pub(super) fn share_ring(&mut self, from: usize, to: usize) {
        if let Some(ring) = self.nodes[from].view.ring.clone() {
            self.nodes[to].install(&ring);
        }
    }

    /// Queues an operation. What it returns runs after its sync, unless the node crashes first.
    pub(super) fn store(
        &mut self,
        node: usize,
        operation: impl FnOnce(&mut Self) -> Then<()> + 'static,
    ) {
        let millis = if self.strikes(2) { 2000 } else { 4 };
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
                .admit_write(address.partition(), address.epoch, address.set);
            let place = it.place(address);
            Box::new(move |simulation, ()| {
                if admitted.is_ok() {
                    simulation.nodes[node].merge(place, &state);
                }
                reply(simulation, admitted);
            })
        });
    }

    pub(super) fn mint(&mut self, node: usize, call: MintCall, reply: Outcome<MintOutcome>) {
        self.store(node, move |simulation| {
            let (it, address) = (&simulation.nodes[node], call.address);
            let is_abandoned = call
                .awaited_until
                .is_some_and(|until| simulation.now > until);
            match it
                .view
                .admit_mint(address.partition(), address.epoch, address.set)
            {
                _ if is_abandoned => Box::new(|_, ()| {}),
                Ok(()) => simulation.decide(node, call, reply),
                Err(fault) => Box::new(move |simulation, ()| reply(simulation, Err(fault))),
            }
        });
    }

    fn decide(&mut self, node: usize, call: MintCall, reply: Outcome<MintOutcome>) -> Then<()> {
        let occasion = Occasion {
            key: KEYS[call.address.key].hash(),
            bounds: Bounds {
                now: self.cluster_time(node),
                ..Bounds::NONE
            },
            now: self.now,
            is_remote: call.awaited_until.is_none(),
            lost_since: None,
        };
        let it = &mut self.nodes[node];
        let (place, incarnation) = (it.place(call.address), Incarnation(node as u64));
        let (record, minted) = it.load(&place);
        let open_epoch = || {
            it.next_epoch += 1;
            Actor {
                incarnation,
                epoch: it.next_epoch - 1,
            }
        };
        let mut decided =
            match it
                .requests
                .decide((&record, minted), &call.mint, occasion, open_epoch)
            {
                Ok(decided) => decided,
                Err(refused) => {
                    let outcome = MintReply::from(&refused).decoded().unwrap();
                    return Box::new(|simulation, ()| reply(simulation, Ok(outcome)));
                }
            };
        let report = Minted {
            state: encode_state(&decided.state),
            answer: decided.answer.clone(),
            siblings: decided.state.live().len(),
            wraps: false,
            returned: Vec::new(),
        };
        let mut reply = Some(reply);
        match call.early {
            _ if !decided.state.may_go_ahead() => {}
            EarlyReport::Message(coordinator) => coordinator(self, report.clone()),
            EarlyReport::Reply if self.random.below(2) == 0 => {
                reply.take().unwrap()(self, Ok(MintOutcome::Unsynced(report.clone())));
            }
            EarlyReport::Reply | EarlyReport::Nowhere => {}
        }
        Box::new(move |simulation, ()| {
            if call
                .awaited_until
                .is_some_and(|until| simulation.now > until)
            {
                decided
                    .state
                    .remember(call.mint.request.id, Reason::Doubtful);
            }
            let it = &mut simulation.nodes[node];
            it.records.insert(place, (decided.state, decided.minted));
            it.requests.commit(true);
            if let Some(reply) = reply {
                reply(simulation, Ok(MintOutcome::Synced(report)));
            }
        })
    }

    /// The cluster's time as a node knows it: a few milliseconds off.
    pub(super) fn cluster_time(&self, node: usize) -> u64 {
        1_000_000 + u64::try_from(self.now.as_millis()).unwrap() + 7 * node as u64
    }
}
