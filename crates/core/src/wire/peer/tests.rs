//! Messages survive the way, and nonsense is refused.

use proptest::prelude::proptest;

use super::*;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::quorum::Objection;
use crate::dynamo::record::Condition;
use crate::dynamo::record::{Body, State, Wanted};
use crate::dynamo::ring::MemberNumber;
use crate::dynamo::update::{Claim, WriteConditions};
use crate::dynamo::update::{PriorRead, WriteKind, WriteOp};
use crate::dynamo::version::Clock;
use crate::dynamo::version::{Context, Dot, Reason, Remembered, RequestId, WriterId};

fn context() -> Context {
    let writer = WriterId {
        incarnation: Incarnation(7),
        ordinal: 3,
    };
    Context::from_parts(vec![(writer, 2)], vec![Dot { writer, n: 9 }])
}

/// That names the request of its single write.
fn clock() -> Clock {
    let seen = context();
    let remembered = seen.cloud().iter().map(|dot| Remembered {
        dot: *dot,
        reason: Reason::Doubtful,
        request: decide_request(WriteKind::Put, Body::Tombstone, None).request,
    });
    Clock {
        remembered: remembered.collect(),
        seen,
        tag: None,
    }
}

fn op(action: Action, set: OwnerSet) -> Op {
    let key = Key::new(Bytes::from_static(b"k\xff")).unwrap();
    Op {
        key,
        set,
        left: Duration::from_millis(1500),
        trace: None,
        room: None,
        has_allowance: false,
        claimant: None,
        action,
    }
}

fn decide_request(kind: WriteKind, body: Body, merged: Option<State>) -> DecideRequest {
    let request = RequestId {
        id: u128::MAX - 5,
        fingerprint: 42,
    };
    DecideRequest {
        exact: merged.is_some(),
        remember: merged.is_some().then_some(Reason::Keyed),
        read: merged
            .map(Box::new)
            .map_or(PriorRead::Skipped, PriorRead::Merged),
        ..DecideRequest::new(WriteOp::whole(kind, body), context().into(), request)
    }
}

#[test]
fn batches_arrive_as_they_were_sent() {
    let merged = State {
        context: context(),
        ..State::default()
    };
    let value = Body::Value(Bytes::from_static(b"{\"a\":1}"));
    let ops = vec![
        op(Action::Read(Wanted::Whole), OwnerSet::Incoming),
        op(
            Action::Read(Wanted::Whole),
            OwnerSet::Fallback(MemberNumber(0)),
        ),
        op(
            Action::Write(Bytes::from_static(b"state")),
            OwnerSet::Current,
        ),
        Op {
            claimant: context().writers().next(),
            ..op(Action::Write(Bytes::new()), OwnerSet::Current)
        },
        op(
            Action::Decide(Arc::new(decide_request(
                WriteKind::Put,
                value.clone(),
                None,
            ))),
            OwnerSet::Current,
        ),
        op(
            Action::Decide(Arc::new(decide_request(
                WriteKind::Create,
                value,
                Some(merged),
            ))),
            OwnerSet::Current,
        ),
        op(
            Action::Decide(Arc::new(DecideRequest {
                seen: clock(),
                read: PriorRead::Compared(context()),
                takes_excerpt: true,
                terms: WriteConditions {
                    condition: Condition::Exactly(vec![7, u64::MAX]),
                    replaces_until: Some(1 << 41),
                    counted_from: Some(1 << 40),
                    is_exclusive: true,
                    ..WriteConditions::default()
                },
                ..decide_request(WriteKind::Delete, Body::Tombstone, None)
            })),
            OwnerSet::Current,
        ),
    ];
    let batch = Batch {
        confirmed: vec![7, u128::MAX],
        ahead: true,
        ..batch_of(ops)
    };
    assert_eq!(Batch::decode(&batch.encode().into()).unwrap(), batch);
}

#[test]
fn replies_arrive_as_they_were_sent() {
    let state = Bytes::from_static(b"state");
    let results = vec![
        Ok(Done::Read(None)),
        Ok(Done::Read(Some(state.clone()))),
        Ok(Done::Written),
        Ok(Done::Decide(DecideReply::Applied(AppliedWrite {
            state: state.clone(),
            answer: context().into(),
            siblings: 2,
            wraps: true,
            is_excerpt: false,
            returned: Vec::new(),
            claim: None,
        }))),
        Ok(Done::Decide(DecideReply::Applied(AppliedWrite {
            state: state.clone(),
            answer: clock(),
            siblings: 2,
            wraps: false,
            is_excerpt: false,
            returned: Vec::new(),
            claim: None,
        }))),
        Ok(Done::Decide(DecideReply::Unsynced(AppliedWrite {
            state,
            answer: clock(),
            siblings: 2,
            wraps: false,
            is_excerpt: false,
            returned: Vec::new(),
            claim: Some(Claim {
                writer: context().writers().next().unwrap(),
                objection: Some(Objection::Recovering),
            }),
        }))),
        Err(Fault::Objects(Objection::Rival)),
        Ok(Done::Decide(
            RefusalKind::ConditionFailed.of(State::default()).into(),
        )),
        Ok(Done::Decide(
            WriteRefusal::not_found(State::default()).into(),
        )),
        Ok(Done::Decide(
            RefusalKind::TooManySiblings.of(State::default()).into(),
        )),
        Ok(Done::Decide(
            WriteRefusal::from(RefusalKind::RequestReused).into(),
        )),
        Err(Fault::StaleRing),
        Err(Fault::RingBehind),
        Err(Fault::NotOwner),
        Err(Fault::NotReady),
        Err(Fault::Flipped),
        Err(Fault::Overloaded),
        Err(Fault::StorageFull),
        Err(Fault::HintsFull),
        Err(Fault::Damaged),
        Err(Fault::Unreachable),
        Err(Fault::Broken),
        Err(Fault::TimedOut),
    ];
    let reply = BatchReply { epoch: 13, results };
    assert_eq!(BatchReply::decode(&reply.encode().into()).unwrap(), reply);
}

#[test]
fn a_small_state_does_not_keep_a_large_reply_in_memory() {
    for (other, is_shared) in [(1000, true), (1 << 20, false)] {
        let read = |bytes| Ok(Done::Read(Some(vec![1; bytes].into())));
        let results = vec![read(100), read(other)];
        let reply = BatchReply { epoch: 13, results };
        let message = Bytes::from(reply.encode());
        let mut decoded = BatchReply::decode(&message).unwrap();
        assert_eq!(decoded, reply);
        assert!(!message.is_unique(), "the larger state is not copied");
        decoded.results.pop();
        assert_eq!(!message.is_unique(), is_shared);
    }
}

/// What this version sends, so that a change of the format is seen.
#[test]
fn the_format_on_the_wire_is_frozen() {
    let golden = include_str!("../../../../../tests/golden/batch-v1.hex").trim();
    let value = Body::Value(Bytes::from_static(b"1"));
    let ops = vec![
        op(Action::Read(Wanted::Whole), OwnerSet::Incoming),
        op(
            Action::Write(Bytes::from_static(b"state")),
            OwnerSet::Current,
        ),
        op(
            Action::Decide(Arc::new(decide_request(WriteKind::Put, value, None))),
            OwnerSet::Current,
        ),
    ];
    is_frozen(golden, &batch_of(ops));
    let golden = include_str!("../../../../../tests/golden/batch-fallback-v1.hex").trim();
    let action = Action::Write(Bytes::from_static(b"state"));
    let ops = vec![op(action, OwnerSet::Fallback(MemberNumber(3)))];
    is_frozen(golden, &batch_of(ops));
}

/// Nodes of a version without it pass it over, as they do with any field that they do not know.
#[test]
fn a_batch_names_the_requests_that_its_operations_are_part_of() {
    let trace = TraceId::new("cart-42._Z");
    assert!(trace.is_some());
    let traced = Op {
        trace,
        room: None,
        ..op(Action::Read(Wanted::Whole), OwnerSet::Current)
    };
    let ops = vec![traced, op(Action::Read(Wanted::Whole), OwnerSet::Current)];
    let golden = include_str!("../../../../../tests/golden/batch-trace-v1.hex").trim();
    is_frozen(golden, &batch_of(ops));
}

/// A node that does not know the field, or does not receive it, remembers more requests.
#[test]
fn a_batch_tells_which_replies_were_confirmed_and_which_decisions_are_second_attempts() {
    let second = DecideRequest {
        remember: Some(Reason::Doubtful),
        ..decide_request(WriteKind::Delete, Body::Tombstone, None)
    };
    let batch = Batch {
        confirmed: vec![258],
        ..batch_of(vec![op(
            Action::Decide(Arc::new(second)),
            OwnerSet::Current,
        )])
    };
    let golden = include_str!("../../../../../tests/golden/batch-heard-v1.hex").trim();
    is_frozen(golden, &batch);
}

#[test]
fn a_reply_before_the_sync_is_requested_by_a_field_that_older_nodes_skip() {
    let batch = Batch {
        ahead: true,
        ..batch_of(Vec::new())
    };
    assert_eq!(batch.encode(), b"\x83\xa5epoch\x0c\xa3ops\x90\xa5ahead\xc3");
}

#[test]
fn the_format_of_replies_is_frozen_and_unknown_fields_are_skipped() {
    let state = Bytes::from_static(b"s");
    let results = vec![
        Ok(Done::Read(None)),
        Ok(Done::Written),
        Ok(Done::Decide(DecideReply::Applied(AppliedWrite {
            state,
            answer: Clock::default(),
            siblings: 2,
            wraps: true,
            is_excerpt: false,
            returned: Vec::new(),
            claim: None,
        }))),
        Ok(Done::Decide(
            RefusalKind::ConditionFailed.of(State::default()).into(),
        )),
        Ok(Done::Decide(
            WriteRefusal::not_found(State::default()).into(),
        )),
        Ok(Done::Decide(
            RefusalKind::TooManySiblings.of(State::default()).into(),
        )),
        Ok(Done::Decide(
            WriteRefusal::from(RefusalKind::RequestReused).into(),
        )),
        Err(Fault::StaleRing),
    ];
    let fields: &[u8] = b"\xa5epoch\x0d\xa7results\x98\
        \x81\xa7verdict\xa4read\
        \x81\xa7verdict\xa7written\
        \x85\xa7verdict\xa6minted\xa5state\xc4\x01s\
            \xa5clock\xc4\x13\x82\xa6vector\x90\xa8siblings\x90\xa8siblings\x02\xa5wraps\xc3\
        \x82\xa7verdict\xaealready_exists\xa5state\xc4\x13\x82\xa6vector\x90\xa8siblings\x90\
        \x82\xa7verdict\xb1nothing_to_delete\xa5state\xc4\x13\x82\xa6vector\x90\xa8siblings\x90\
        \x82\xa7verdict\xb1too_many_siblings\xa5state\xc4\x13\x82\xa6vector\x90\xa8siblings\x90\
        \x81\xa7verdict\xaerequest_reused\
        \x81\xa7verdict\xaastale_ring";
    let reply = BatchReply { epoch: 13, results };
    assert_eq!(reply.encode(), [b"\x82", fields].concat());
    let newer = [b"\x83\xa3new\x81\xa1a\x92\xc0\xa1b", fields].concat();
    assert_eq!(BatchReply::decode(&newer.into()).unwrap(), reply);
}

#[test]
fn a_refusal_with_an_unreadable_state_fails_only_its_own_operation() {
    let garbled = DecideReply::Refused(RefusalKind::ConditionFailed.into(), "s".into());
    let results = vec![Ok(Done::Decide(garbled)), Ok(Done::Written)];
    let read = BatchReply::decode(&BatchReply { epoch: 1, results }.encode().into());
    assert_eq!(
        read.unwrap().results,
        [Err(Fault::Damaged), Ok(Done::Written)]
    );
}

fn batch_of(ops: Vec<Op>) -> Batch {
    Batch {
        epoch: 12,
        ops,
        confirmed: Vec::new(),
        ahead: false,
    }
}

#[track_caller]
fn is_frozen(golden: &str, batch: &Batch) {
    let bytes: Vec<u8> = (0..golden.len() / 2)
        .map(|i| u8::from_str_radix(&golden[2 * i..2 * i + 2], 16).unwrap())
        .collect();
    assert_eq!(batch.encode(), bytes);
    assert_eq!(Batch::decode(&bytes.into()).unwrap(), *batch);
}

proptest! {
    #[test]
    fn a_cut_reply_is_refused_and_a_damaged_one_is_read_or_refused(
        at: proptest::sample::Index,
        byte: u8,
    ) {
        let refusal = RefusalKind::ConditionFailed.of(State::default());
        let results = vec![Ok(Done::Read(None)), Ok(Done::Decide(refusal.into())), Err(Fault::StaleRing)];
        let mut bytes = BatchReply { epoch: 13, results }.encode();
        let at = at.index(bytes.len());
        assert!(BatchReply::decode(&Bytes::copy_from_slice(&bytes[..at])).is_err());
        bytes[at] = byte;
        if let Ok(reply) = BatchReply::decode(&bytes.into()) {
            assert_eq!(BatchReply::decode(&reply.encode().into()).unwrap(), reply);
        }
    }

    #[test]
    fn a_cut_batch_is_refused_and_a_damaged_one_is_read_or_refused(
        at: proptest::sample::Index,
        byte: u8,
    ) {
        let put = decide_request(WriteKind::Put, Body::Value(Bytes::from_static(b"1")), None);
        let ops = [Action::Decide(Arc::new(put)), Action::Read(Wanted::Whole)].map(|action| op(action, OwnerSet::Incoming));
        let mut bytes = batch_of(ops.into()).encode();
        let at = at.index(bytes.len());
        assert!(Batch::decode(&Bytes::copy_from_slice(&bytes[..at])).is_err());
        bytes[at] = byte;
        if let Ok(batch) = Batch::decode(&bytes.into()) {
            assert_eq!(Batch::decode(&batch.encode().into()).unwrap(), batch);
        }
    }
}
