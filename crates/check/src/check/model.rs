//! Generates correct histories from the product's own causality rules, on three replicas of one
//! key. Unanswered writes take effect at once, later or never.

use bytes::Bytes;
use quorate_core::dynamo::node_id::Incarnation;
use quorate_core::dynamo::record::{Body, State, TimeAndLimits, sync};
use quorate_core::dynamo::update::{
    DecideRequest, PriorRead, RefusalKind, WriteKind, WriteOp, decide,
};
use quorate_core::dynamo::version::{Clock, RequestId, WriterId};

use crate::history::{ClientAction, ClientOutcome, History, Operation, RunPhase};

const REPLICAS: usize = 3;

/// One step: what, where, and how it goes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Roll {
    pub(super) what: u8,
    pub(super) at: u8,
    pub(super) how: u8,
}

/// Writes histories by hand: one operation after another, ten microseconds apart.
#[derive(Default)]
pub(super) struct Script {
    pub(super) history: History,
    now: u64,
}

impl Script {
    /// Lets time pass.
    pub(super) fn wait(&mut self, seconds: u64) {
        self.now += seconds * 1_000_000;
    }

    /// Appends an operation and gives its id; `then` makes of it what it should be.
    pub(super) fn op(&mut self, op: ClientAction, then: impl FnOnce(&mut Operation)) -> u64 {
        self.now += 10;
        let id = self.history.operations.len() as u64;
        let mut operation = Operation {
            id,
            session: 1,
            endpoint: "n1".to_owned(),
            phase: RunPhase::Calm,
            key: "k".to_owned(),
            op,
            strict: true,
            listed: false,
            redis: false,
            value: None,
            adds: Vec::new(),
            removes: Vec::new(),
            ttl: None,
            clock: None,
            latest: false,
            sites: None,
            condition: None,
            invoked: self.now,
            completed: self.now + 5,
            last_decided: None,
            deciders: None,
            result: ClientOutcome::Ok,
            answer: "200".to_owned(),
            hinted: Some(0),
            values: None,
            token: Some(format!("token-{id}")),
        };
        then(&mut operation);
        self.history.operations.push(operation);
        id
    }

    /// Reads the values from three nodes, twice.
    pub(super) fn finals(&mut self, values: &[&str]) {
        for phase in [RunPhase::Final1, RunPhase::Final2] {
            for node in ["n1", "n2", "n3"] {
                self.op(ClientAction::Get, |o| {
                    o.endpoint = node.to_owned();
                    o.phase = phase;
                    o.strict = false;
                    o.values = Some(values.iter().map(ToString::to_string).collect());
                });
            }
        }
    }
}

#[derive(Default)]
struct Replica {
    incarnation: u64,
    epochs: u64,
    own_writer: Option<WriterId>,
    state: State,
}

/// What a client asked for.
#[derive(Clone)]
struct Wish {
    kind: WriteKind,
    value: Option<String>,
    seen: Option<Clock>,
    id: u128,
}

#[derive(Default)]
struct Model {
    replicas: [Replica; REPLICAS],
    script: Script,
    clocks: Vec<(u64, Clock)>,
    late: Vec<Wish>,
}

/// The history of these steps, with final reads.
pub(super) fn run(rolls: &[Roll]) -> History {
    let mut model = Model::default();
    for (n, replica) in model.replicas.iter_mut().enumerate() {
        replica.incarnation = n as u64 + 1;
    }
    model.read(0, 1);
    for roll in rolls {
        model.step(*roll);
    }
    model.end()
}

impl Model {
    fn step(&mut self, Roll { what, at, how }: Roll) {
        let r = usize::from(at) % REPLICAS;
        let other = (r + 1 + usize::from(at / 4) % 2) % REPLICAS;
        match what {
            0..3 => self.read(r, other),
            3..9 => self.write(WriteKind::Put, true, (r, other), how),
            9 | 10 => self.write(WriteKind::Delete, true, (r, other), how),
            11 => self.write(WriteKind::Delete, false, (r, other), how),
            12 => self.write(WriteKind::Create, false, (r, other), how),
            13 if !self.late.is_empty() => {
                let wish = self.late.remove(usize::from(how) % self.late.len());
                // Nobody waits for it any more, whatever comes of it.
                drop(self.apply(r, other, &wish));
            }
            _ => self.copy(r, other),
        }
    }

    fn merged(&self, r: usize, other: usize) -> State {
        sync(&self.replicas[r].state, &self.replicas[other].state)
    }

    fn copy(&mut self, from: usize, to: usize) {
        self.replicas[to].state = self.merged(to, from);
    }

    /// A strict read: what two of three hold, which then both hold.
    fn read(&mut self, r: usize, other: usize) {
        let state = self.merged(r, other);
        self.copy(r, other);
        self.copy(other, r);
        let id = self
            .script
            .op(ClientAction::Get, |o| o.values = Some(values(&state)));
        self.clocks.push((id, Clock::of(&state)));
    }

    fn write(&mut self, kind: WriteKind, with_clock: bool, at: (usize, usize), how: u8) {
        let chosen = usize::from(how / 8) % self.clocks.len();
        let clock = with_clock.then(|| self.clocks[self.clocks.len() - 1 - chosen].clone());
        let id = self.script.history.operations.len();
        let wish = Wish {
            kind,
            value: (kind != WriteKind::Delete).then(|| format!("v{id}")),
            seen: clock.as_ref().map(|(_, seen)| seen.clone()),
            id: id as u128,
        };
        let (result, done) = match how % 8 {
            0 => (ClientOutcome::Fail, None),
            1 => (ClientOutcome::Info, None),
            2 => {
                self.late.push(wish.clone());
                (ClientOutcome::Info, None)
            }
            // The deciding owner has it, and nobody else.
            3 => (ClientOutcome::Info, Some(self.apply(at.0, at.1, &wish))),
            _ => {
                let done = self.apply(at.0, at.1, &wish);
                if done.is_ok() {
                    self.copy(at.0, at.1);
                }
                (ClientOutcome::Ok, Some(done))
            }
        };
        let action = match kind {
            WriteKind::Create => ClientAction::Post,
            WriteKind::Put | WriteKind::Change => ClientAction::Put,
            WriteKind::Delete => ClientAction::Delete,
        };
        let answered = done.filter(|_| result == ClientOutcome::Ok);
        let shown = match &answered {
            Some(Err(refused)) => Some(values(refused)),
            Some(Ok(_)) | None => None,
        };
        let refused = shown.is_some();
        let id = self.script.op(action, |o| {
            o.value = wish.value;
            o.clock = clock.map(|(source, _)| source);
            o.result = if refused { ClientOutcome::Fail } else { result };
            o.values = shown;
        });
        match answered {
            Some(Ok(clock)) => self.clocks.push((id, clock)),
            Some(Err(state)) => self.clocks.push((id, Clock::of(&state))),
            None => {}
        }
    }

    /// Gives the clock of the answer, or the state that the refusal shows.
    #[expect(clippy::result_large_err, reason = "the state of a refusal")]
    fn apply(&mut self, r: usize, other: usize, wish: &Wish) -> Result<Clock, State> {
        let look = wish.seen.is_none().then(|| self.merged(r, other));
        let seen = match (&wish.seen, &look) {
            (Some(seen), _) => seen.clone(),
            (None, Some(look)) => Clock::of(look),
            (None, None) => Clock::default(),
        };
        let body = match &wish.value {
            Some(value) => Body::Value(Bytes::from(value.clone())),
            None => Body::Tombstone,
        };
        let (id, fingerprint) = (wish.id, 0);
        let op = WriteOp::whole(wish.kind, body);
        let write = DecideRequest {
            read: look
                .map(Box::new)
                .map_or(PriorRead::Skipped, PriorRead::Merged),
            ..DecideRequest::new(op, seen, RequestId { id, fingerprint })
        };
        let replica = &mut self.replicas[r];
        let incarnation = Incarnation(replica.incarnation);
        let epochs = &mut replica.epochs;
        let decided = decide(
            &replica.state,
            replica.own_writer,
            &write,
            TimeAndLimits::NONE,
            || {
                *epochs += 1;
                WriterId {
                    incarnation,
                    ordinal: *epochs,
                }
            },
        );
        match decided {
            Ok(decided) => {
                replica.state = decided.state;
                replica.own_writer = decided.own_writer;
                Ok(decided.answer)
            }
            Err(refusal) => {
                let is_expected = matches!(
                    refusal.kind,
                    RefusalKind::ConditionFailed | RefusalKind::NotFound(_)
                );
                assert!(is_expected, "no bound and no name is used twice");
                Err(*refusal.state)
            }
        }
    }

    fn end(mut self) -> History {
        for (from, to) in [(0, 1), (1, 2), (2, 0), (2, 1)] {
            self.copy(from, to);
        }
        let values = values(&self.replicas[0].state);
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        self.script.finals(&values);
        self.script.history
    }
}

fn values(state: &State) -> Vec<String> {
    let live = state.live().into_iter();
    live.map(|(_, value)| String::from_utf8(value.to_vec()).unwrap())
        .collect()
}
