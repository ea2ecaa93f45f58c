//! Rows and excerpts against the whole record, over seeded changes on three replicas.

use super::*;
use crate::dynamo::command::{ExpiryCondition, HeldValue, KeyCommand, Returned};
use crate::dynamo::key::{Key, fmix64};
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{
    Edit, RankQuery, Ranked, Ranking, RecentChanges, SlotEdit, TimeAndLimits, ValueType, merge,
    sync,
};
use crate::dynamo::version::{RequestId, WriterId};
use crate::executor::{CommandExecutor, ExecutorHooks, RecordRows};
use crate::wire::state::decode_state_or_excerpt;

/// A record as an engine holds it.
#[derive(Clone, Default)]
struct StoredRows {
    head: Bytes,
    rows: BTreeMap<u64, Bytes>,
    /// How many rows commands have loaded.
    loaded: usize,
}

impl RecordRows for StoredRows {
    fn copy_rows(&mut self, numbers: &[u64], to: &mut SplitState) -> Option<()> {
        self.loaded += numbers.len();
        self.read(to, numbers).ok()
    }

    fn ranking(&mut self, _: &[Bytes]) -> Option<&mut Ranking> {
        None
    }

    fn ask_index(&mut self, _: &mut SplitState, _: &RankQuery) -> Option<Ranked> {
        None
    }
}

impl StoredRows {
    fn read(&self, split: &mut SplitState, numbers: &[u64]) -> Result<(), RowError> {
        let rows = numbers.iter().filter_map(|row| self.rows.get(row));
        split.add_rows(numbers, rows.cloned().collect()).map(drop)
    }

    fn open(&self, choose: impl Fn(&SplitState) -> Vec<u64>) -> Result<SplitState, RowError> {
        let mut split = SplitState::decode(&self.head).unwrap();
        let numbers = choose(&split);
        self.read(&mut split, &numbers).map(|()| split)
    }

    fn excerpt(&self, names: &[Bytes]) -> (SplitState, State) {
        let names = |split: &SplitState| split.head.names_to_write(names);
        let split = self.open(|it| it.rows_for(&names(it))).unwrap();
        let excerpt = split.excerpt(names(&split));
        (split, excerpt)
    }

    fn whole(&self) -> Result<State, RowError> {
        self.open(SplitState::rows_for_whole)?.into_whole()
    }

    /// Returns the bytes written.
    fn store(&mut self, mut split: SplitState) -> usize {
        let numbers = split.rows_for_growth();
        self.read(&mut split, &numbers).unwrap();
        split.grow();
        self.head = split.encode().into();
        self.rows.extend(split.changed_rows());
        self.head.len() + split.changed_rows().map(|it| it.1.len()).sum::<usize>()
    }

    fn of(state: &State) -> Self {
        let mut stored = Self::default();
        stored.store(SplitState::of(state, None).unwrap());
        stored
    }

    /// Runs commands as the deciding owner, and stores their change. `None` if they need the whole record.
    fn decide(
        &mut self,
        bounds: TimeAndLimits,
        commands: &[KeyCommand],
    ) -> Option<(State, Vec<Returned>)> {
        let record = SplitState::decode(&self.head).unwrap();
        let (after, returned) = with_executor(&State::default(), 1, bounds, |executor| {
            executor.run_on_rows(commands, &mut ExecutorHooks::default(), record, self)
        });
        let returned = returned?;
        if let Some(changed) = &after.entries.excerpt {
            let (mut split, before) = self.excerpt(&changed.names);
            split.replace(&before, &after);
            self.store(split);
        }
        Some((after, returned))
    }

    /// Returns whether it had the base.
    fn take(&mut self, delta: &State) -> bool {
        let delta = decode_state_or_excerpt(&encode_state(delta)).unwrap();
        let (mut split, own) = self.excerpt(&delta.entries.excerpt.as_ref().unwrap().names);
        let Some(merged) = merge(&own, &delta) else {
            return false;
        };
        split.replace(&own, &merged);
        self.store(split);
        true
    }
}

fn run(
    state: &State,
    node: u64,
    bounds: TimeAndLimits,
    commands: &[KeyCommand],
) -> (State, Vec<Returned>) {
    with_executor(state, node, bounds, |executor| {
        let alone = commands.chunks(1).flat_map(|one| executor.run(one));
        alone.collect()
    })
}

fn with_executor<T>(
    state: &State,
    node: u64,
    bounds: TimeAndLimits,
    run: impl FnOnce(&mut CommandExecutor<'_>) -> T,
) -> (State, T) {
    let (incarnation, ordinal) = (Incarnation(node), 1);
    let mut executor = CommandExecutor {
        state: state.clone(),
        own_writer: None,
        new_writer: &mut || WriterId {
            incarnation,
            ordinal,
        },
        bounds,
        rule: &|wanted| wanted,
        request: RequestId {
            id: bounds.now.into(),
            fingerprint: node,
        },
    };
    let returned = run(&mut executor);
    (executor.state, returned)
}

fn at(now: u64) -> TimeAndLimits {
    TimeAndLimits {
        now,
        written: now,
        entries: 170,
        ..TimeAndLimits::NONE
    }
}

fn edit(numbers: std::ops::Range<u64>, step: &SlotEdit) -> KeyCommand {
    let steps = numbers.map(|n| (format!("f{n}").into(), step.clone()));
    KeyCommand::Edit(Edit::of(ValueType::Map, steps.collect()).unwrap())
}

/// A map whose fields all have one dot.
fn map_of(fields: u64) -> State {
    let bounds = TimeAndLimits {
        entries: usize::MAX,
        ..at(100)
    };
    let all = edit(0..fields, &SlotEdit::Put("1".into()));
    run(&State::default(), 1, bounds, &[all]).0
}

fn command(dice: u64) -> KeyCommand {
    let (field, name) = (dice / 16 % 200, format!("f{}", dice / 16 % 200));
    match dice % 16 {
        0..6 => edit(field..field + 3, &SlotEdit::Put("2".into())),
        6..8 => edit(field..field + 1, &SlotEdit::Remove),
        8..12 => KeyCommand::Add(Some(name.into()), 5),
        12 => KeyCommand::ExpireIn(field + 1, ExpiryCondition::default()),
        13 => KeyCommand::Expire(None, ExpiryCondition::default()),
        _ => KeyCommand::ReadEntries(vec![name.into()]),
    }
}

/// One replica gets the changes with losses and catches up. Another has writes of its own.
#[test]
fn a_change_of_an_excerpt_equals_that_of_the_whole_here_and_on_every_replica() {
    let (key, mut exact) = (Key::new("k".into()).unwrap(), 0);
    for seed in 0..12 {
        let (mut whole, mut recent) = (map_of(150), RecentChanges::default());
        let (mut owner, mut lossy) = (StoredRows::of(&whole), StoredRows::of(&whole));
        for step in 0..40 {
            let (dice, bounds) = (fmix64(seed * 100 + step + 1), at(110 + 10 * step));
            let commands: Vec<_> = (0..=dice % 4).map(|n| command(fmix64(dice + n))).collect();
            let Some((after, returned)) = owner.decide(bounds, &commands) else {
                break;
            };
            let other = run(&whole, 2, bounds, &[command(fmix64(!dice))]).0;
            let (expected, wanted) = run(&whole, 1, bounds, &commands);
            if !after.is_excerpt() {
                // The key has expired, and so lost all its rows.
                assert_eq!((after, returned), (expected, wanted));
                break;
            }
            let split = SplitState::decode(&owner.head).unwrap();
            assert_eq!(split.digest(b"k"), state_digest(b"k", &expected, &[]));
            assert_eq!((owner.whole(), returned), (Ok(expected.clone()), wanted));
            assert_eq!(merge(&other, &after), Some(sync(&other, &expected)));
            let names = &after.entries.excerpt.as_ref().unwrap().names;
            recent.note(&key, (&whole.context, &after.context), names);
            (whole, exact) = (expected, exact + 1);
            if dice / 4 % 3 == 0 {
                continue;
            }
            if !lossy.take(&after) {
                let known = lossy.whole().unwrap().context;
                let (base, names) = recent.since(&key, &known, &whole.context).unwrap();
                assert!(lossy.take(&owner.excerpt(&names).1.based_on(base)));
            }
            assert_eq!(
                lossy.whole().as_ref(),
                Ok(&whole),
                "seed {seed}, step {step}"
            );
        }
    }
    assert!(exact > 200, "{exact}");
}

#[test]
fn a_change_writes_and_sends_as_much_at_any_size() {
    for fields in [200, 9000] {
        let (mut stored, mut written) = (StoredRows::of(&map_of(fields)), 0);
        for n in fields..fields + 200 {
            let (mut split, before) = stored.excerpt(&[format!("f{n}").into()]);
            let put = edit(n..n + 1, &SlotEdit::Put("1".into()));
            let after = run(&before, 1, at(200), &[put]).0;
            assert!(
                encode_state(&after).len() < 200 && decode_state(&encode_state(&after)).is_err()
            );
            split.replace(&before, &after);
            written += stored.store(split);
        }
        assert!(written / 200 < 800, "{written}");
        assert_eq!(
            stored.whole().unwrap().entries.items.len() as u64,
            fields + 200
        );
    }
}

#[test]
fn draws_and_pages_load_as_many_rows_at_any_size_and_draws_empty_a_set() {
    let members = |returned: &Returned| {
        if let Returned::Content(Some(content)) = returned
            && let HeldValue::Set(members) = &content.value
        {
            return members.clone();
        }
        panic!("{returned:?}")
    };
    for size in [400, 9000] {
        let names = (0..size).map(|n| Bytes::from(format!("m{n}")));
        let steps = names.map(|name| (name, SlotEdit::Put(Bytes::new())));
        let add = KeyCommand::Edit(Edit::of(ValueType::Set, steps.collect()).unwrap());
        let bounds = TimeAndLimits {
            entries: size,
            ..at(100)
        };
        let mut stored = StoredRows::of(&run(&State::default(), 1, bounds, &[add]).0);
        let (cursor, count) = (1 << 50, 128);
        let page = KeyCommand::ReadSample(EntrySample::Page { cursor, count });
        let (_, returned) = stored.decide(bounds, &[page]).unwrap();
        assert!((90..170).contains(&members(&returned[0]).len()));
        assert!(std::mem::take(&mut stored.loaded) < 20);
        let mut popped = BTreeSet::new();
        for seed in 0..130 {
            let (change, returned) = stored.decide(bounds, &[KeyCommand::Pop(3, seed)]).unwrap();
            assert_eq!(change.entries.excerpt.unwrap().names.len(), 3);
            popped.extend(members(&returned[0]));
        }
        assert!(stored.loaded < 130 * 30, "{}", stored.loaded);
        let left = stored.whole().unwrap();
        assert!(left.entries.members().all(|name| !popped.contains(name)));
        assert_eq!((popped.len(), left.entries.items.len()), (390, size - 390));
    }
}

#[test]
fn a_row_that_is_missing_older_or_newer_than_its_head_is_noticed() {
    let old = StoredRows::of(&map_of(200));
    let (mut new, (mut split, before)) = (old.clone(), old.excerpt(&["f1".into()]));
    let after = run(&before, 1, at(200), &[edit(1..2, &SlotEdit::Remove)]).0;
    split.replace(&before, &after);
    new.store(split);
    let mixed = |head: &StoredRows, rows: &StoredRows| StoredRows {
        head: head.head.clone(),
        ..rows.clone()
    };
    assert!(
        mixed(&old, &new)
            .open(|it| it.rows_for(&["f1".into()]))
            .is_err()
    );
    assert_eq!(mixed(&new, &old).whole(), Err(RowError));
    assert_eq!(mixed(&new, &StoredRows::default()).whole(), Err(RowError));
}
