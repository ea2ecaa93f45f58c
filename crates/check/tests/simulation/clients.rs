//! The clients of a run, and what they ask.

use quorate_core::dynamo::coordinator::WriteOperation;
use quorate_core::dynamo::record::{Body, Condition, ValueChange, ValueType};
use quorate_core::dynamo::update::{WriteKind, WriteOp};

use super::exchange::{LastAnswer, request_of};
use super::{FOUNDERS, KEYS, NAMES, RINGS, Simulation};
use quorate_check::changes::{self, AMOUNTS, WriteMark};
use quorate_check::history::{ClientAction, Expected, Operation};
use quorate_check::workload::{NextOperation, Workload};

/// What the clients of a run do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    /// Five clients share the keys, and write whole values in every way.
    Plain,
    /// Each key has one busy client. Its writes have an `Idempotency-Key`, and a balancer repeats
    /// those that take too long.
    Repeated,
    /// Five clients race with creates and conditional writes. These have an `Idempotency-Key`, and are sent again if
    /// their outcome is unknown or their answer is lost.
    Races,
    /// Five clients change the keys, as in this workload of `verify`.
    Changes(Workload),
    /// The same on seven members, with cuts that outlast the lifetimes of the keys.
    Lifetimes(Workload),
    /// Five clients send Redis commands on values of this type.
    Commands(ValueType),
}

impl Scenario {
    /// How many nodes are members at first.
    pub(super) fn members(self) -> usize {
        match self {
            Self::Plain | Self::Races | Self::Repeated | Self::Changes(_) | Self::Commands(_) => {
                FOUNDERS
            }
            Self::Lifetimes(_) => NAMES.len(),
        }
    }
}

/// How a key is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    /// Without clocks and in strict mode, so that it must behave as on a single server.
    Ordered,
    /// With clocks only, so that no write with an unknown outcome can excuse a lost value.
    Clocks,
    Mixed,
}

/// A client between two operations.
#[derive(Default)]
struct SimulatedClient {
    session: u32,
    operations: usize,
    done: usize,
    /// The last answer about each key.
    seen: [Option<LastAnswer>; 2],
    /// The key whose window it has just opened, and must renew.
    opened: Option<usize>,
}

impl Simulation {
    /// Runs the clients, each for so many operations, and the background work until all is at rest.
    pub(super) fn run_clients(&mut self, clients: u32, operations: usize) {
        self.clients = clients as usize;
        let mut uses = [
            KeyUse::Ordered,
            [KeyUse::Clocks, KeyUse::Mixed][self.random.below(2)],
        ];
        uses.rotate_left(self.random.below(2));
        if self.scenario == Scenario::Repeated {
            uses = [KeyUse::Clocks; 2];
        } else if self.scenario == Scenario::Races {
            uses = [KeyUse::Ordered; 2];
        }
        for session in 0..clients {
            let client = SimulatedClient {
                session,
                operations,
                ..SimulatedClient::default()
            };
            self.within(self.pace, move |it| it.take_turn(client, uses));
        }
        self.work_in_background();
        self.run_out();
    }

    fn take_turn(&mut self, mut client: SimulatedClient, uses: [KeyUse; 2]) {
        if client.done == client.operations && client.opened.is_none() {
            self.clients -= 1;
            return;
        }
        if client.done == 3 && self.awaits_change && self.newest_epoch() <= RINGS[1].epoch {
            return self.within(self.pace, move |it| it.take_turn(client, uses));
        }
        let (key, pause) = match self.scenario {
            Scenario::Plain
            | Scenario::Races
            | Scenario::Changes(_)
            | Scenario::Lifetimes(_)
            | Scenario::Commands(_) => (self.random.below(KEYS.len()), self.pace),
            Scenario::Repeated => (client.session as usize, 10),
        };
        let (renews, key) = (client.opened.is_some(), client.opened.unwrap_or(key));
        let node = self.random.below(self.scenario.members());
        let mut operation = self.operation(node, key);
        operation.session = client.session;
        operation.strict = self.random.below(2) == 0;
        let seen = client.seen[key].as_ref();
        let mut opens = None;
        let write =
            if let Scenario::Changes(workload) | Scenario::Lifetimes(workload) = self.scenario {
                let turn = workload.turn(&mut self.random, seen.is_some());
                let turn = if renews { NextOperation::Renew } else { turn };
                opens = (turn == NextOperation::Change).then_some(workload);
                if workload.outlasts_lifetimes() {
                    operation.strict = turn == NextOperation::Read;
                }
                let write = self.choose_change(&mut operation, (key, workload, turn), seen);
                operation.redis = workload == Workload::W8 && write.is_none() && !operation.strict;
                write
            } else if let Scenario::Commands(of) = self.scenario {
                self.choose_commands(&mut operation, key, of, seen)
            } else {
                operation.strict |= uses[key] == KeyUse::Ordered;
                self.choose(&mut operation, (key, uses[key]), seen)
            };
        self.perform(
            (node, key),
            operation,
            write,
            Box::new(move |it, seen| {
                client.done += usize::from(!renews);
                let shown = seen.as_ref().and_then(|seen| seen.tag.as_ref());
                let is_open = opens
                    .zip(shown)
                    .is_some_and(|(it, tag)| it.opens_window(&tag.1));
                client.opened = is_open.then_some(key);
                let pause = if is_open { 50 } else { pause };
                client.seen[key] = seen.or(client.seen[key].take());
                it.within(pause, move |it| it.take_turn(client, uses));
            }),
        );
    }

    /// Picks a write, or `None` for a read, and notes it in the operation.
    fn choose(
        &mut self,
        operation: &mut Operation,
        (key, usage): (usize, KeyUse),
        seen: Option<&LastAnswer>,
    ) -> Option<WriteOperation> {
        let (kind, op) = match self.random.below(10) {
            0..3 => return None,
            _ if self.scenario == Scenario::Repeated => (WriteKind::Put, ClientAction::Put),
            3 => (WriteKind::Create, ClientAction::Post),
            4 => (WriteKind::Delete, ClientAction::Delete),
            _ => (WriteKind::Put, ClientAction::Put),
        };
        let is_create = kind == WriteKind::Create;
        let has_clock =
            usage == KeyUse::Clocks || usage == KeyUse::Mixed && self.random.below(4) != 0;
        let clock = seen.filter(|_| has_clock && !is_create);
        if has_clock && !is_create && clock.is_none() {
            return None;
        }
        let tag = seen.and_then(|seen| seen.tag.clone());
        let (condition, expected) = match (self.random.below(4), tag) {
            _ if is_create || clock.is_some() => (Condition::Any, None),
            (0, _) => (Condition::SomeValue, Some(Expected::Present)),
            (1 | 2, Some((tag, values))) => (
                Condition::Exactly(vec![tag]),
                Some(Expected::Values(values)),
            ),
            _ => (Condition::Any, None),
        };
        let value = (kind != WriteKind::Delete).then(|| format!("v{}", operation.id));
        let is_exclusive = is_create || condition != Condition::Any;
        let is_keyed = self.scenario == Scenario::Repeated
            || self.scenario == Scenario::Races && is_exclusive
            || self.random.below(5) == 0;
        (operation.op, operation.condition) = (op, expected);
        operation.clock = clock.map(|seen| seen.id);
        operation.latest = kind == WriteKind::Put && clock.is_none();
        operation.value.clone_from(&value);
        let body = Body::of(value.map(Into::into), None);
        Some(WriteOperation {
            clock: clock.map(|seen| seen.clock.clone()),
            condition,
            request: is_keyed.then_some(request_of(operation.id)),
            ..WriteOperation::new(KEYS[key].clone(), WriteOp::whole(kind, body))
        })
    }

    /// The same for a workload of `verify` in which the store changes values.
    fn choose_change(
        &mut self,
        operation: &mut Operation,
        (key, workload, turn): (usize, Workload, NextOperation),
        seen: Option<&LastAnswer>,
    ) -> Option<WriteOperation> {
        let number = self.writes[key];
        if turn == NextOperation::Read || number == AMOUNTS {
            return None;
        }
        self.writes[key] += 1;
        let mark = WriteMark::new(format!("v{}", operation.id), number);
        let mut write = WriteOperation::new(KEYS[key].clone(), WriteOp::Delete);
        if matches!(turn, NextOperation::Delete | NextOperation::DeleteSeen) {
            operation.op = ClientAction::Delete;
        } else if matches!(
            turn,
            NextOperation::Replace | NextOperation::Write | NextOperation::Create
        ) {
            let name = operation.value.insert(workload.name(mark));
            let body = Body::Value(workload.value(name, 0, &[]).to_string().into());
            (operation.op, write.op) = if turn == NextOperation::Create {
                (ClientAction::Post, WriteOp::Create(body))
            } else {
                (ClientAction::Put, WriteOp::Put(body))
            };
        } else {
            let names = seen
                .and_then(|seen| seen.tag.as_ref())
                .map_or(&[][..], |tag| &tag.1);
            let of = workload
                .value_type()
                .filter(|_| turn != NextOperation::Renew);
            let edit = of.map(|of| workload.edit(of, &mark, names, &mut self.random));
            if let Some(edit) = &edit {
                changes::note(edit, operation);
            }
            write.op = WriteOp::Change(Box::new(ValueChange {
                edit,
                ..ValueChange::default()
            }));
            write.accepts_excerpt = self.has_deltas && self.random.below(4) != 0;
            operation.op = ClientAction::Patch;
        }
        if let (NextOperation::DeleteSeen | NextOperation::Write, Some(seen)) = (turn, seen) {
            (operation.clock, write.clock) = (Some(seen.id), Some(seen.clock.clone()));
        }
        if let NextOperation::IfPresent(_) = turn {
            (operation.condition, write.condition) =
                (Some(Expected::Present), Condition::SomeValue);
        }
        if write.op != WriteOp::Delete {
            operation.ttl = workload.ttl(turn, &mut self.random);
        }
        write.ttl_ms = operation.ttl.map(|seconds| 1000 * seconds);
        operation.latest = turn == NextOperation::Replace;
        write.request = (self.random.below(5) == 0).then_some(request_of(operation.id));
        Some(write)
    }
}
