//! Changes of large sets and maps, which travel alone.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::decision::fixture::MemoryRecord;
use quorate_core::dynamo::quorum::Fault;
use quorate_core::dynamo::record::State;
use quorate_core::dynamo::ring::OwnerSet;
use quorate_core::dynamo::version::{Context, WriterId};

use super::network::Outcome;
use super::store::Address;
use super::{KEYS, Simulation};

/// The way of a state to one replica.
#[derive(Clone, Copy)]
pub(super) struct SimulatedDelivery {
    pub(super) from: usize,
    pub(super) to: (usize, Address),
    /// For an excerpt: a replica that has the rest, and its role.
    pub(super) source: Option<(usize, Address)>,
    /// For an exclusive write: its writer.
    pub(super) claimant: Option<WriterId>,
    pub(super) until: Duration,
}

/// The excerpt of a record for these names, if it is split and one entry can stand for the others.
pub(super) fn excerpt(record: &MemoryRecord, names: &[Bytes]) -> Option<State> {
    let split = record.split().filter(|it| it.totals.is_uniform(&it.head))?;
    Some(split.excerpt(split.head.names_to_write(names)))
}

impl Simulation {
    /// Has a replica merge a state. One that lacks the base of an excerpt is caught up first.
    pub(super) fn deliver(&mut self, way: SimulatedDelivery, state: State, then: Outcome<()>) {
        let ((to, address), sent) = (way.to, state.clone());
        let work = move |it: &mut Self, reply| {
            it.write_replica(to, address, sent.clone(), way.claimant, reply);
        };
        self.call((way.from, to), way.until, work, move |it, outcome| {
            if outcome != Err(Fault::Behind) || it.now >= way.until {
                return then(it, outcome);
            }
            it.catch_up(
                way,
                Box::new(move |it, outcome| match outcome {
                    Ok(()) => it.within(20, move |it| it.deliver(way, state, then)),
                    Err(_) => then(it, Err(Fault::Behind)),
                }),
            );
        });
    }

    /// Asks the replica what it has, and sends it what the source has beyond that.
    pub(super) fn catch_up(&mut self, way: SimulatedDelivery, then: Outcome<()>) {
        let ((to, address), Some((source, at_source))) = (way.to, way.source) else {
            return then(self, Err(Fault::Behind));
        };
        let base = move |it: &mut Self, reply: Outcome<Context>| {
            let own = it.nodes[to].load(&(address.key, None)).state.context;
            let is_fallback = matches!(address.set, OwnerSet::Fallback(_));
            reply(it, Ok(if is_fallback { Context::empty() } else { own }));
        };
        self.call((way.from, to), way.until, base, move |it, known| {
            let known = match known {
                Ok(known) => known,
                Err(fault) => return then(it, Err(fault)),
            };
            let since = move |it: &mut Self, reply: Outcome<State>| {
                let missing = it.since((source, at_source), &known);
                reply(it, Ok(missing));
            };
            it.call((way.from, source), way.until, since, move |it, missing| {
                let way = SimulatedDelivery {
                    source: None,
                    claimant: None,
                    ..way
                };
                match missing {
                    Ok(missing) => it.deliver(way, missing, then),
                    Err(fault) => then(it, Err(fault)),
                }
            });
        });
    }

    /// What a replica with this context lacks of a node's record.
    fn since(&self, (node, address): (usize, Address), known: &Context) -> State {
        let it = &self.nodes[node];
        let record = it.load(&it.place(address));
        let changes = it
            .cache
            .changes()
            .since(&KEYS[address.key], known, &record.state.context);
        let part = changes.and_then(|(base, names)| Some(excerpt(&record, &names)?.based_on(base)));
        part.unwrap_or(record.state)
    }
}
