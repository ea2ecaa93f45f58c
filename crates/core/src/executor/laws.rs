//! A list of commands has exactly the effect of its commands one by one, although each sees only an excerpt.

use fastrand::Rng;

use super::*;
use crate::dynamo::command::{ExpiryCondition, Returned};
use crate::dynamo::fixture::seeds;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{SlotEdit, sync};

/// A node that decides commands.
#[derive(Clone, Default)]
struct Replica {
    state: State,
    own_writer: Option<WriterId>,
}

impl Replica {
    /// Calls `run` as the request `id`, on a node that opens its ordinals by that number.
    fn decide<T>(
        &mut self,
        id: u64,
        bounds: TimeAndLimits,
        run: impl FnOnce(&mut CommandExecutor<'_>) -> T,
    ) -> T {
        let now = bounds.now;
        let mut executor = CommandExecutor {
            state: std::mem::take(&mut self.state),
            own_writer: self.own_writer,
            new_writer: &mut || WriterId {
                incarnation: Incarnation(id),
                ordinal: 1,
            },
            bounds,
            rule: &|wanted| match id % 8 {
                0 => Some(wanted.unwrap_or(now + 400).min(now + 900)),
                _ => wanted,
            },
            request: RequestId {
                id: id.into(),
                fingerprint: 0,
            },
        };
        let result = run(&mut executor);
        (self.state, self.own_writer) = (executor.state, executor.own_writer);
        result
    }
}

fn one_by_one(executor: &mut CommandExecutor<'_>, commands: &[KeyCommand]) -> Vec<Returned> {
    executor.bounds = executor.bounds.after(&executor.state);
    let results = commands.iter().map(|command| run_simple(executor, command));
    (results.map(|result| result.unwrap_or_else(Returned::Refused))).collect()
}

fn name(random: &mut Rng, names: u8) -> Bytes {
    long(random.u8(..names))
}

/// A dozen such names make a record large.
fn long(name: impl std::fmt::Display) -> Bytes {
    format!("{name:-<330}").into()
}

/// Mostly a command on the entries of a value of this type.
fn command(random: &mut Rng, mut of: ValueType, names: u8) -> KeyCommand {
    if random.u8(..60) == 0 {
        of = [ValueType::Set, ValueType::Map][random.usize(..2)];
    }
    let is_map = of == ValueType::Map;
    let json = ["7", "\"8\"", "\"a longer text\""][random.usize(..3)];
    let put = SlotEdit::Put(if is_map { json } else { "" }.into());
    let mut edit = |step: &SlotEdit| {
        let steps = (0..random.u8(1..4)).map(|_| (name(random, names), step.clone()));
        Edit::of(of, steps.collect()).unwrap()
    };
    let (puts, removals) = (edit(&put), edit(&SlotEdit::Remove));
    let set = KeyCommand::Set {
        value: "5".into(),
        exists: [None, Some(false), Some(true)][random.usize(..3)],
        expiry: NewExpiry::Keep,
    };
    let always = ExpiryCondition::default();
    match random.u8(..200) {
        0 => KeyCommand::Delete,
        1 => set,
        2 => KeyCommand::Exchange(Box::new(set)),
        3 => KeyCommand::Add(None, 1),
        4 => KeyCommand::Splice(None, "!".into()),
        5 => KeyCommand::Expire(random.bool().then_some(1), always),
        6..10 => KeyCommand::Read,
        10..18 => KeyCommand::ExpireIn(random.u64(..12) * 100, always),
        18..40 => KeyCommand::ReadEntries((0..3).map(|_| name(random, names)).collect()),
        40..50 => KeyCommand::EditIfNew(puts),
        50..85 => KeyCommand::Edit(removals),
        85..90 if is_map => KeyCommand::AddDecimal(Some(name(random, names)), "0.5".into()),
        90..160 if is_map => KeyCommand::Add(Some(name(random, names)), random.i64(-5..5)),
        _ => KeyCommand::Edit(puts),
    }
}

/// The time of a node that is mostly right, and limits that are often reached.
fn bounds(random: &mut Rng, time: u64) -> TimeAndLimits {
    let now = match random.u8(..40) {
        0 => 0,
        1 => time + 700,
        2 => time - 700,
        _ => time,
    };
    TimeAndLimits {
        now,
        written: if now == 0 { time } else { now },
        entries: random.usize(3..80),
        entry_bytes: random.usize(1400..40_000),
        ..TimeAndLimits::NONE
    }
}

#[test]
fn a_list_of_commands_equals_its_commands_one_by_one_on_replicas_that_drift_apart() {
    let mut large = 0;
    for seed in seeds(640) {
        let random = &mut Rng::with_seed(seed);
        let of = [ValueType::Set, ValueType::Map, ValueType::Map][random.usize(..3)];
        let (names, mut time) = (random.u8(2..60), 1000);
        let mut replicas = [(); 2].map(|()| Replica::default());
        for id in 1..20 {
            time += random.u64(..300);
            replicas.swap(0, random.usize(..2));
            let [replica, other] = &mut replicas;
            if random.bool() {
                replica.state = sync(&replica.state, &other.state);
            }
            let commands = (0..random.u8(..30)).map(|_| command(random, of, names));
            let commands: Vec<KeyCommand> = commands.collect();
            let (bounds, mut plain) = (bounds(random, time), replica.clone());
            let expected = plain.decide(id, bounds, |executor| one_by_one(executor, &commands));
            let returned = replica.decide(id, bounds, |executor| executor.run(&commands));
            assert_eq!(returned, expected, "seed {seed}, request {id}");
            assert_eq!(replica.state, plain.state, "seed {seed}, request {id}");
            large += u64::from(plain.state.entries.items.len() > 10);
        }
    }
    assert!(
        large > 4 * seeds(640).end,
        "only {large} records were large"
    );
}

const NOW: TimeAndLimits = TimeAndLimits {
    now: 9,
    written: 9,
    ..TimeAndLimits::NONE
};

#[test]
fn a_reset_holds_while_no_command_names_its_field_and_many_other_counters_are_removed() {
    let add = |name: &Bytes, amount| KeyCommand::Add(Some(name.clone()), amount);
    let edit = |name: &Bytes, step| {
        KeyCommand::Edit(Edit::of(ValueType::Map, vec![(name.clone(), step)]).unwrap())
    };
    let (first, reset, mut here) = (vec![b'a'; 5000].into(), "z".into(), Replica::default());
    here.decide(1, NOW, |it| it.run(&[add(&first, 1), add(&reset, 1000)]));
    let mut there = Replica {
        state: here.state.clone(),
        own_writer: None,
    };
    there.decide(2, NOW, |it| {
        it.run(&[edit(&reset, SlotEdit::Put("0".into()))])
    });
    here.decide(3, NOW, |it| it.run(&[add(&reset, 1)]));
    here.state = sync(&here.state, &there.state);
    let others = (0..20).map(|n| Bytes::from(format!("f{n}")));
    let others = others.flat_map(|name| [add(&name, 1), edit(&name, SlotEdit::Remove)]);
    let commands: Vec<KeyCommand> = others.chain([add(&reset, 0)]).collect();
    let returned = here.decide(4, NOW, |it| it.run(&commands));
    assert_eq!(returned.last(), Some(&Returned::Number(1)));
}
