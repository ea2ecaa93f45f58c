//! The decision on rows against that on the whole record, and what it reads.

mod claims;

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;

use super::fixture::MemoryRecord;
use super::*;
use crate::dynamo::command::{ExpiryCondition, KeyCommand, NewExpiry, Returned, ScoreChange};
use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::fixture::{id, owned_by, seeds};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{
    Body, Edit, RankQuery, RankSpan, Score, SlotEdit, State, ValueChange, ValueType,
};
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::Level;
use crate::dynamo::update::{AppliedWrite, DecideRequest, PriorRead, RequestMemory, WriteOp};
use crate::dynamo::version::{Clock, Context, RequestId, WriterId};
use crate::wire::split::RowSizes;
use crate::wire::state::decode_state_or_excerpt;

const SMALL_ROWS: RowSizes = RowSizes {
    large: 200,
    row: 100,
    ..RowSizes::DEFAULT
};
const NO_ROWS: RowSizes = RowSizes {
    large: usize::MAX,
    row: 1,
    ..RowSizes::DEFAULT
};

/// One node with one key.
struct DecidingNode {
    number: u64,
    sizes: RowSizes,
    room: Option<usize>,
    level: Level,
    record: MemoryRecord,
    requests: RequestMemory,
    cache: LargeRecordCache,
}

fn key(name: &'static str) -> Key {
    Key::new(name.into()).unwrap()
}

impl DecidingNode {
    fn new(number: u64, sizes: RowSizes) -> Self {
        Self {
            number,
            sizes,
            room: None,
            level: Level::NEWEST,
            record: MemoryRecord::default(),
            requests: RequestMemory::default(),
            cache: LargeRecordCache::default(),
        }
    }

    /// The time also identifies the request.
    fn decide(&mut self, now: u64, op: WriteOp) -> Result<DecideReply, Fault> {
        self.decide_request(now, &request(now, op))
    }

    fn decide_request(&mut self, now: u64, write: &DecideRequest) -> Result<DecideReply, Fault> {
        let mut view = View::without_ring(id("a"));
        let ring = owned_by(&["a"], None).at_level(self.level);
        view.ring = Some(ring.into());
        let mut decider = Decider {
            view: &view,
            clock: &now,
            requests: &mut self.requests,
            interpreter: &mut |_, _, _| Ok(Bytes::new()),
            next_writer: WriterId {
                incarnation: Incarnation(self.number),
                ordinal: 1,
            },
            age: Duration::ZERO,
            lost_since: None,
            is_remote: true,
            room: self.room,
        };
        let reply = (self.record).edit(&key("k"), self.sizes, &self.cache, |it| {
            decider.decide(it, write)
        });
        self.requests.commit(true);
        reply
    }

    fn apply(&mut self, now: u64, op: WriteOp) -> AppliedWrite {
        match self.decide(now, op) {
            Ok(DecideReply::Applied(applied)) => applied,
            other => panic!("{other:?}"),
        }
    }

    fn merge(&mut self, state: &State) {
        let merged = (self.record).edit(&key("k"), self.sizes, &self.cache, |it| it.merge(state));
        assert_eq!(merged, Ok(()));
    }
}

fn request(now: u64, op: WriteOp) -> DecideRequest {
    let id = RequestId {
        id: now.into(),
        fingerprint: 0,
    };
    let mut write = DecideRequest::new(op, Clock::default(), id);
    (write.read, write.takes_excerpt) = (PriorRead::Compared(Context::empty()), true);
    write.terms.replaces_until = write.op.may_be_repeated().then_some(u64::MAX);
    write
}

fn name(number: usize) -> Bytes {
    format!("f{number}").into()
}

fn edit(number: usize, step: SlotEdit) -> Edit {
    Edit::of(ValueType::Map, vec![(name(number), step)]).unwrap()
}

fn patch(number: usize, step: SlotEdit) -> WriteOp {
    let edit = Some(edit(number, step));
    WriteOp::Change(Box::new(ValueChange {
        edit,
        ..ValueChange::default()
    }))
}

/// Adds to so many fields, each under a dot of its own.
fn counters(fields: usize) -> WriteOp {
    let add = |number| KeyCommand::Add(Some(name(number)), 1);
    WriteOp::Commands((0..fields).map(add).collect())
}

fn expire_in(millis: u64) -> KeyCommand {
    KeyCommand::ExpireIn(millis, ExpiryCondition::default())
}

fn any_write(random: &mut Rng) -> WriteOp {
    let command = |random: &mut Rng| match (random.u8(..100), random.usize(..60)) {
        (0, _) => KeyCommand::Delete,
        (1, _) => KeyCommand::Set {
            value: "5".into(),
            exists: Some(true),
            expiry: NewExpiry::Keep,
        },
        (2, _) => expire_in(random.u64(..400)),
        (3..15, field) => KeyCommand::Edit(edit(field, SlotEdit::Remove)),
        (15..30, field) => KeyCommand::Edit(edit(field, SlotEdit::Put("2".into()))),
        (_, field) => KeyCommand::Add(Some(name(field)), 3),
    };
    match random.u8(..20) {
        0..3 => WriteOp::Delete,
        3 => WriteOp::Put(Body::Value("7".into())),
        4..7 => patch(random.usize(..60), SlotEdit::Add(1)),
        _ => WriteOp::Commands((0..random.u8(1..40)).map(|_| command(random)).collect()),
    }
}

/// Without rows a tombstone has the birth of the latest entry that has expired, and with them a later time.
fn with_stamps_of(mut state: State, other: &State) -> State {
    for (own, other) in state.siblings.iter_mut().zip(&other.siblings) {
        if own.body == Body::Tombstone && own.written > 0 {
            assert!(own.written <= other.written);
            own.written = other.written;
        }
    }
    state
}

#[test]
fn an_owner_decides_nothing_while_its_ring_awaits_the_level() {
    let mut node = DecidingNode::new(1, NO_ROWS);
    let put = || WriteOp::Put(Body::Value("1".into()));
    node.level = Level::Handover;
    assert_eq!(node.decide(1, put()).err(), Some(Fault::NotReady));
    node.level = Level::Strong;
    assert_eq!(node.apply(2, put()).siblings, 1);
}

#[test]
fn p14_a_write_on_rows_has_the_result_of_that_on_the_whole_record_also_if_it_removes_all() {
    let mut emptied_with_offsets = 0;
    for seed in seeds(320) {
        let (random, mut now) = (&mut Rng::with_seed(seed), 1000);
        let mut nodes = [1, 2].map(|number| DecidingNode::new(number, SMALL_ROWS));
        for step in 0..30 {
            now += random.u64(1..100);
            nodes.swap(0, random.usize(..2));
            let [node, other] = &mut nodes;
            let mut whole = DecidingNode::new(node.number, NO_ROWS);
            whole.record = node.record.joined();
            if random.u8(..4) > 0 {
                node.merge(&other.record.state);
                whole.merge(&other.record.state);
            }
            let (op, was_split) = (any_write(random), node.record.is_split());
            let replies =
                [&mut *node, &mut whole].map(|it| match it.decide(now, op.clone()).unwrap() {
                    DecideReply::Applied(it) | DecideReply::Unsynced(it) => {
                        Ok((it.returned, it.siblings))
                    }
                    DecideReply::Refused(refusal, _) => Err(refusal.kind.code()),
                });
            let state = &node.record.state;
            assert_eq!(replies[0], replies[1], "seed {seed}, step {step}");
            assert_eq!(
                with_stamps_of(whole.record.state, state),
                *state,
                "seed {seed}, step {step}"
            );
            let is_emptied = was_split && state.entries.items.is_empty();
            emptied_with_offsets += u64::from(is_emptied && state.entries.offsets.len() >= 16);
        }
    }
    assert!(
        emptied_with_offsets > seeds(320).end,
        "only {emptied_with_offsets}"
    );
}

#[test]
fn deletes_replacements_and_their_merges_read_as_few_rows_at_any_size() {
    let commands = |all: &[KeyCommand]| WriteOp::Commands(all.to_vec());
    let refill = KeyCommand::Edit(edit(0, SlotEdit::Put("1".into())));
    let mut full = DecidingNode::new(1, RowSizes::default());
    full.apply(1000, counters(3000));
    full.apply(1001, commands(&[expire_in(500)]));
    let rows = [
        (1002, WriteOp::Delete),
        (1002, WriteOp::Put(Body::Value("1".into()))),
        (1002, commands(&[KeyCommand::Delete, refill.clone()])),
        (1002, commands(&[expire_in(0)])),
        (2000, commands(&[refill])),
        (2000, patch(1, SlotEdit::Add(1))),
    ];
    for (now, op) in rows {
        let [mut node, mut replica] = [1, 2].map(|number| DecidingNode::new(number, full.sizes));
        for it in [&mut node, &mut replica] {
            (it.record, it.room) = (full.record.clone(), Some(1000));
            it.record.rows_read = 0;
        }
        replica.merge(&decode_state_or_excerpt(&node.apply(now, op.clone()).state).unwrap());
        assert!(
            node.record.rows_read <= 20 && replica.record.rows_read == 0,
            "{op:?}"
        );
        assert!(node.record.state.entries.items.len() <= 1, "{op:?}");
        assert_eq!(node.record.state.entries.offsets.len(), 16, "{op:?}");
        assert_eq!(replica.record.state, node.record.state, "{op:?}");
    }
}

#[test]
fn p1_a_change_that_comes_again_with_more_room_is_not_taken_for_stored() {
    let [mut node, mut other] = [1, 2].map(|number| DecidingNode::new(number, RowSizes::default()));
    node.apply(1000, counters(200));
    // A value of another type, so that only the whole record will do.
    other.apply(1001, WriteOp::Put(Body::Value("\"text\"".into())));
    node.merge(&other.record.state);
    let change = request(1002, patch(0, SlotEdit::Add(10)));
    node.room = Some(1000);
    assert!(matches!(
        node.decide_request(1002, &change),
        Err(Fault::NoRoom(_))
    ));
    node.room = None;
    node.apply(1003, patch(1, SlotEdit::Add(1)));
    node.decide_request(1004, &change).unwrap();
    let read = WriteOp::Commands(vec![KeyCommand::Add(Some(name(0)), 0)]);
    assert_eq!(node.apply(1005, read).returned, [Returned::Number(11)]);
}

fn board(members: usize) -> WriteOp {
    let members = (0..members)
        .map(|number| (name(number), Score::default()))
        .collect();
    WriteOp::Commands(vec![KeyCommand::Score(ScoreChange {
        members,
        ..ScoreChange::default()
    })])
}

#[test]
fn a_set_is_sorted_only_for_a_write_that_has_room_for_all_of_it() {
    let mut node = DecidingNode::new(1, RowSizes::default());
    node.apply(1000, board(500));
    let rank = || {
        WriteOp::Commands(vec![KeyCommand::Rank(RankQuery::all(RankSpan::Ranks(
            0, 0,
        )))])
    };
    for (room, is_answered, sorts) in [
        (Some(1000), false, 0),
        (None, true, 1),
        (Some(1000), true, 1),
    ] {
        node.room = room;
        assert_eq!(node.decide(1001, rank()).is_ok(), is_answered);
        assert_eq!(node.cache.status().sorts, sorts);
    }
}

#[test]
fn the_orders_that_were_used_last_are_kept_within_their_memory() {
    let mut node = DecidingNode::new(1, NO_ROWS);
    node.apply(1000, board(100));
    let cache = LargeRecordCache::new(15_000);
    let sort = |name| cache.sort(&cache.slot(&key(name)), &node.record.state);
    let is_kept = |name| cache.slot(&key(name)).lock().is_some();
    sort("a");
    sort("b");
    assert!(is_kept("a"));
    sort("c");
    for unranked in 0..1000 {
        cache.slot(&Key::new(name(unranked)).unwrap());
    }
    assert_eq!(["a", "b", "c"].map(is_kept), [true, false, true]);
    let status = cache.status();
    assert_eq!((status.kept, status.sorts, status.displaced), (2, 3, 1));
    assert!(status.bytes <= status.limit_bytes);
    cache.forget(&key("a"));
    assert_eq!(["a", "c"].map(is_kept), [false, true]);
}
