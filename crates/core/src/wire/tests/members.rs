//! Calls between members outside batches: greetings, rings, listings, watches and statistics.

use bytes::Bytes;

use super::batches::FAULTS;
use super::frozen::Frozen;
use super::sites::{linking, rule};
use super::{founding, member_changes};
use crate::dynamo::fixture::{id, member, owned_by};
use crate::dynamo::listing::sweep::{RingPosition, RingSweep};
use crate::dynamo::listing::{KeyCall, KeyFound, KeyRange, KeyReply};
use crate::dynamo::membership::lifecycle::{Copied, Founding, Hello, LevelReport, NodeState};
use crate::dynamo::membership::promise::{PredictReply, Proposal};
use crate::dynamo::membership::rollback_detection::Boot;
use crate::dynamo::quorum::{FLIPPED, Fault, SERVES, SERVES_NEXT};
use crate::dynamo::record::ValueType;
use crate::dynamo::ring::{
    Change, Departed, Departure, ExpiryRule, Level, MembershipState, PlanError, Ring, UnderWay,
};
use crate::dynamo::watch::{CommitLog, Interest, NoticeCall};
use crate::wire::hello::{HelloCall, HelloReply, Program};
use crate::wire::ring::{decode_ring, encode_ring};
use crate::wire::top::{HotKey, SampledKey, SlowRequest, TopReport};
use crate::wire::transfers::{LimitCall, Transfer, TransferStage};

pub(super) fn check(frozen: &mut Frozen) {
    greetings(frozen);
    rings(frozen);
    listings(frozen);
    watches(frozen);
    statistics(frozen);
}

fn greetings(frozen: &mut Frozen) {
    let hello = Hello {
        from: member("n1"),
        state: NodeState::Ready,
        ring: None,
        founding: None,
        pulled: Some(4),
        news: Vec::new(),
        fresh: false,
        level: LevelReport {
            reads: 2,
            marked: 1,
        },
    };
    let boot = Boot {
        number: 5,
        process_id: 6,
    };
    let copied = [
        None,
        Some(Copied::AtRest),
        Some(Copied::InUse),
        Some(Copied::Refused),
        Some(Copied::Accepted),
    ];
    let calls = copied.map(|copied| HelloCall {
        hello: hello.clone(),
        boot,
        program: Program {
            version: "0.4.0".into(),
        },
        copied,
    });
    frozen.are("hello-call", calls);
    let replies = [None, Some((id("n2"), "n2:8082".into()))].map(|address| HelloReply::Hello {
        hello: hello.clone().into(),
        rolled_back: address.is_some().then_some(7),
        program: Program {
            version: "0.4.0".into(),
        },
        boot,
        forgetful: address.is_some(),
        addresses: address.into_iter().collect(),
    });
    frozen.are("hello-reply", replies);
    frozen.is(
        "founding",
        &Founding {
            level: Level::Lifetimes,
            ..founding()
        },
    );
}

fn rings(frozen: &mut Frozen) {
    let mut ring = owned_by(&["n1"], None);
    ring.members = vec![member("n1"), member("n2")];
    ring.placements[0].incoming = Some(vec![id("n2")]);
    ring.membership = MembershipState {
        keys: None,
        caches: Vec::new(),
        strong: crate::dynamo::ring::StrongRules::default(),
        staged: member_changes(),
        under_way: Some(UnderWay {
            since: 4,
            before: vec![member("n1")],
            leaving: vec![(id("n1"), Departure::Replaced)],
            forgot: true,
        }),
        down: vec![id("n2")],
        expiry: vec![rule()],
        departed: vec![Departed {
            id: id("n3"),
            data_id: 8,
            how: Departure::Forgotten,
            epoch: 2,
        }],
        committed: Some(3),
        level: Level::Lifetimes,
        linking: Some(linking().into()),
        generation: 0,
    };
    let encode = |ring: &Ring| encode_ring(ring).unwrap().into();
    frozen.is_encoded("ring", &ring, encode, |bytes| decode_ring(bytes).unwrap());
    let hash = ring.hash();
    frozen.is("ring-hash", &hash);
    let changes = [
        Change::Expiry(ExpiryRule::default()),
        Change::Expiry(rule()),
        Change::Raise(Level::Plain),
        Change::Raise(Level::Operations),
        Change::Raise(Level::Lifetimes),
        Change::Link(linking().into()),
    ];
    frozen.are("proposal", changes.map(|change| Proposal { change, hash }));
    frozen.is(
        "too-many-rules",
        &PredictReply::CannotFollow(PlanError::TooManyRules),
    );
}

fn listings(frozen: &mut Frozen) {
    let range = KeyRange {
        prefix: "a/".into(),
        base: 1,
        after: Some("a/b".into()),
        delimiter: "/".into(),
        sweep: Some(RingSweep {
            from: RingPosition(2),
            enough: 3,
        }),
    };
    let ranges = [(KeyRange::default(), vec![]), (range, vec!["a/c".into()])];
    let calls = ranges.map(|(range, within)| KeyCall {
        epoch: 5,
        range,
        within,
        limit: 100,
        with_hints: true,
        estimate: false,
        left_ms: 1500,
    });
    frozen.are("list-call", calls);
    let found = KeyFound {
        key: "a/c".into(),
        digest: 1,
        siblings: 2,
        bytes: 3,
        expiries: vec![None, Some(4)],
        types: vec![None, Some(ValueType::SortedSet)],
    };
    let reply = KeyReply {
        roles: Bytes::from_static(&[SERVES, SERVES_NEXT, FLIPPED]),
        with_hints: true,
        keys: vec![KeyFound::default(), found],
        until: Some("a/d".into()),
        swept_to: Some(RingPosition(5)),
        estimate: None,
    };
    frozen.are(
        "list-reply",
        [KeyReply::default(), reply].map(Ok::<_, Fault>),
    );
    frozen.are("list-fault", FAULTS.map(Err::<KeyReply, _>));
}

fn watches(frozen: &mut Frozen) {
    let (mut log, mut interest) = (CommitLog::new(7), Interest::default());
    interest.widen(&"a/".into());
    let positions = [None, Some(log.end())];
    log.push("a/b".into());
    let calls = positions.map(|after| NoticeCall {
        from: id("n1"),
        after,
        interest: interest.clone(),
    });
    frozen.are("notice-call", calls);
    frozen.are("notices", positions.map(|after| log.read(after, &interest)));
}

fn statistics(frozen: &mut Frozen) {
    let key = |name| SampledKey { hash: 1, name };
    let top = TopReport {
        keys: vec![HotKey {
            key: key(Some("k".into())),
            reads: 2,
            writes: 3,
        }],
        slowest: vec![SlowRequest {
            key: key(None),
            protocol: "http".into(),
            operation: "get".into(),
            outcome: "ok".into(),
            trace: "trace".into(),
            took_us: 4,
            age_ms: 5,
            waits: None,
        }],
        queues: Vec::new(),
    };
    frozen.is("top", &top);
    let steps = [
        TransferStage::Pulling,
        TransferStage::Verified,
        TransferStage::Flipped,
    ];
    let transfers = steps.map(|step| Transfer {
        from: Some("n2".into()),
        step,
        ..Transfer::default()
    });
    frozen.are("transfer", transfers);
    let (at_once, bytes_s) = (Some(1), Some(2));
    frozen.is("limit-call", &LimitCall { at_once, bytes_s });
}
