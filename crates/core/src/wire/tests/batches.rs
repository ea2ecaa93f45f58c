//! The operations of a batch and their results.

use std::time::Duration;

use bytes::Bytes;

use super::commands::{edits, queries};
use super::frozen::Frozen;
use super::records::{NOW, REQUEST, bodies, clock, context, empty, excerpt};
use crate::dynamo::command::Returned;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Condition, OtherValues, State, Unfit, ValueChange, ValueType, Wanted};
use crate::dynamo::ring::{MemberNumber, OwnerSet};
use crate::dynamo::update::{
    AppliedWrite, DecideRequest, PriorRead, RefusalKind, WriteOp, WriteRefusal,
};
use crate::dynamo::version::{Clock, Reason};
use crate::wire::peer::{Action, Batch, BatchReply, DecideReply, Done, Op};
use crate::wire::state::encode_state;
use crate::wire::trace::TraceId;

pub(super) const FAULTS: [Fault; 15] = [
    Fault::StaleRing,
    Fault::RingBehind,
    Fault::NotOwner,
    Fault::NotReady,
    Fault::Flipped,
    Fault::Overloaded,
    Fault::Postponed,
    Fault::StorageFull,
    Fault::HintsFull,
    Fault::Damaged,
    Fault::Behind,
    Fault::NoRoom(70_000),
    Fault::Unreachable,
    Fault::Broken,
    Fault::TimedOut,
];

pub(super) fn check(frozen: &mut Frozen) {
    reads(frozen);
    writes(frozen);
    terms(frozen);
    results(frozen);
}

pub(super) fn key() -> Key {
    Key::new(Bytes::from_static(b"k\xff")).unwrap()
}

pub(super) fn batch(action: Action) -> Batch {
    let op = Op {
        key: key(),
        set: OwnerSet::Current,
        left: Duration::from_millis(1500),
        trace: None,
        room: None,
        has_allowance: false,
        claimant: None,
        action,
    };
    Batch {
        epoch: 12,
        ops: vec![op],
        confirmed: Vec::new(),
        ahead: false,
    }
}

pub(super) fn decide(op: WriteOp) -> Batch {
    decide_with(op, |_| ())
}

pub(super) fn decide_with(op: WriteOp, adjust: impl FnOnce(&mut DecideRequest)) -> Batch {
    let mut request = DecideRequest::new(op, Clock::default(), REQUEST);
    adjust(&mut request);
    batch(Action::Decide(request.into()))
}

pub(super) fn applied(state: &State, returned: Vec<Returned>) -> AppliedWrite {
    AppliedWrite {
        state: encode_state(state),
        is_excerpt: state.is_excerpt(),
        answer: Clock::default(),
        siblings: 0,
        wraps: false,
        returned,
        claim: None,
    }
}

impl Frozen {
    pub(super) fn batches(&mut self, name: &str, batches: impl IntoIterator<Item = Batch>) {
        let decode = |bytes: &Bytes| Batch::decode(bytes).unwrap();
        self.are_encoded(name, batches, |it| it.encode().into(), decode);
    }

    pub(super) fn replies(
        &mut self,
        name: &str,
        results: impl IntoIterator<Item = Result<Done, Fault>>,
    ) {
        let replies = results.into_iter().map(|result| BatchReply {
            epoch: 13,
            results: vec![result],
        });
        let decode = |bytes: &Bytes| BatchReply::decode(bytes).unwrap();
        self.are_encoded(name, replies, |it| it.encode().into(), decode);
    }

    pub(super) fn decisions(&mut self, name: &str, all: impl IntoIterator<Item = DecideReply>) {
        self.replies(name, all.into_iter().map(Done::Decide).map(Ok));
    }
}

fn reads(frozen: &mut Frozen) {
    let wanted = [
        Wanted::Whole,
        Wanted::Entries(Vec::new()),
        Wanted::Entries(vec!["a".into(), "b".into()]),
        Wanted::Ranks(vec!["a".into()], queries().into()),
        Wanted::Since(context(2)),
        Wanted::Context,
        Wanted::Base,
    ];
    frozen.batches("read", wanted.map(Action::Read).map(batch));
    let full = [OwnerSet::Incoming, OwnerSet::Fallback(MemberNumber(0))].map(|set| {
        let mut full = batch(Action::Write("state".into()));
        (full.confirmed, full.ahead) = (vec![1, REQUEST.id], true);
        let op = &mut full.ops[0];
        (op.set, op.trace, op.room) = (set, TraceId::new("trace"), Some(70_000));
        full
    });
    frozen.batches("batch-options", full);
}

fn writes(frozen: &mut Frozen) {
    frozen.batches("create", bodies().map(WriteOp::Create).map(decide));
    frozen.batches("put", bodies().map(WriteOp::Put).map(decide));
    let change = |change: ValueChange| decide(WriteOp::Change(change.into()));
    let edits = edits().map(|edit| ValueChange {
        edit: Some(edit),
        ..ValueChange::default()
    });
    frozen.batches("change-edit", edits.map(change));
    let lifetimes = [OtherValues::Stay, OtherValues::Go].map(|others| ValueChange {
        edit: None,
        expires: Some(NOW),
        renews: true,
        latest: Some(NOW + 1),
        others,
    });
    frozen.batches("change-lifetime", lifetimes.map(change));
}

fn terms(frozen: &mut Frozen) {
    let conditions = [
        Condition::Any,
        Condition::NoValue,
        Condition::SomeValue,
        Condition::Exactly(vec![1, u64::MAX]),
        Condition::Except(vec![2]),
        Condition::SomeValueExcept(vec![3]),
    ];
    let delete = |condition| decide_with(WriteOp::Delete, |it| it.terms.condition = condition);
    frozen.batches("condition", conditions.map(delete));
    let reads = [
        (PriorRead::Compared(context(3)), None),
        (PriorRead::Merged(empty().into()), Some(Reason::Keyed)),
        (PriorRead::Merged(excerpt().into()), Some(Reason::Doubtful)),
    ];
    let requests = reads.map(|(read, remember)| {
        decide_with(WriteOp::Delete, |it| {
            (it.seen, it.read, it.remember) = (clock(None), read, remember);
            (it.exact, it.takes_excerpt) = (remember.is_some(), true);
            it.terms.condition = Condition::SomeValue;
            it.terms.replaces_until = Some(NOW);
            it.terms.deadline = Some(NOW + 1);
            it.terms.counted_from = Some(NOW + 2);
        })
    });
    frozen.batches("terms", requests);
}

fn results(frozen: &mut Frozen) {
    frozen.replies("fault", FAULTS.map(Err));
    let done = [
        Done::Read(None),
        Done::Read(Some("state".into())),
        Done::Written,
    ];
    frozen.replies("done", done.map(Ok));
    let write = AppliedWrite {
        answer: clock(None),
        siblings: 2,
        wraps: true,
        ..applied(&excerpt(), vec![Returned::Number(1)])
    };
    frozen.decisions(
        "applied",
        [
            DecideReply::Applied(write.clone()),
            DecideReply::Unsynced(write),
        ],
    );
    let (unfit, wanted) = (|why| RefusalKind::Unfit(why).of(empty()), ValueType::Map);
    let wrong_type = |has| unfit(Unfit::WrongType { has, wanted });
    let refusals = [
        RefusalKind::ConditionFailed.of(empty()),
        WriteRefusal::not_found(empty()),
        RefusalKind::TooManySiblings.of(empty()),
        WriteRefusal::from(RefusalKind::RequestReused),
        wrong_type(None),
        wrong_type(Some(ValueType::Set)),
        unfit(Unfit::NoNumber("a".into())),
        unfit(Unfit::Overflow),
        unfit(Unfit::TooManyEntries),
    ];
    frozen.decisions("refused", refusals.map(DecideReply::from));
}
