//! What 0.7.0 added: strong keys, lists and streams, huge keys, findings and events.

use serde_json::{Value, json};

use super::batches::{applied, batch, decide_with};
use super::frozen::Frozen;
use super::records::{NOW, empty, excerpt};
use super::release_0_6::of;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::coordinator::CopyHeader;
use crate::dynamo::eviction::{CacheFigures, UsePage};
use crate::dynamo::fixture::{member, owned_by};
use crate::dynamo::key::Partition;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, ValueType, Wanted};
use crate::dynamo::ring::{Change, Level, OwnerSet, PlanError, Ring};
use crate::dynamo::terms::{Fitness, RuleProgress, TermCall, TermReport, TermTable};
use crate::dynamo::update::{IntentStep, LockCall, LockHolder, LockStep, StrongCall, WriteOp};
use crate::dynamo::version::{
    AnchorVerdict, Intent, Ledger, Receipt, Term, WriteStamp, receipt_id,
};
use crate::wire::events::ClusterEvent;
use crate::wire::figures::Figures;
use crate::wire::peer::Action;
use crate::wire::pulls::{KeyPullCall, KeyPullReply};
use crate::wire::ring::{decode_ring, encode_ring};
use crate::wire::rounds::FlushRecord;
use crate::wire::state::{decode_state_or_excerpt, encode_state};
use crate::wire::strong::{RelayCall, encode_copy, encode_effects, encode_receipt};
use crate::wire::top::{BusyQueue, NamedClient};

const TERM: Term = Term { era: 2, number: 3 };
const STAMP: WriteStamp = WriteStamp {
    term: TERM,
    count: 4,
};

#[test]
fn the_messages_of_0_7_0_are_frozen() {
    let file = include_str!("../../../../../tests/golden/messages-0.7.0.txt");
    let mut frozen = Frozen::new(file);
    rules_and_terms(&mut frozen);
    strong_writes(&mut frozen);
    transactions(&mut frozen);
    lists(&mut frozen);
    streams(&mut frozen);
    results(&mut frozen);
    huge_keys(&mut frozen);
    reports(&mut frozen);
    frozen.assert_all_used();
}

/// Each of these values becomes a command.
fn commands(values: &Value, command: impl Fn(&Value) -> Value) -> Vec<KeyCommand> {
    values
        .as_array()
        .unwrap()
        .iter()
        .map(|it| of(&command(it)))
        .collect()
}

fn rules_and_terms(frozen: &mut Frozen) {
    let mut ring = owned_by(&["n1"], None);
    ring.members = vec![member("n1")];
    (ring.membership.level, ring.membership.generation) = (Level::Strong, 2);
    ring.membership.strong = of(&json!({"prefixes": ["a", "b"],
        "spans": [{"prefix": "a", "since": 7}, {"prefix": "b", "since": null}]}));
    let encode = |ring: &Ring| encode_ring(ring).unwrap().into();
    frozen.is_encoded("ring", &ring, encode, |bytes| decode_ring(bytes).unwrap());
    frozen.is("ring-hash", &ring.hash());
    let changes = [
        Change::Raise(Level::Strong),
        Change::Strong("a".into()),
        Change::Unstrong("a".into()),
        Change::SettleStrong,
    ];
    frozen.are("change", changes);
    let errors = [
        PlanError::LacksStrongLevel,
        PlanError::TooManyStrongRules,
        PlanError::StrongLacksHome("a".into()),
        PlanError::SharesStrongKeys("a".into()),
        PlanError::CacheAmongStrong("a".into()),
    ];
    frozen.are("plan-error", errors);
    let table = |step| {
        Partition::all()
            .step_by(step)
            .map(|it| (it, TERM))
            .collect::<TermTable>()
    };
    frozen.is(
        "term-call",
        &TermCall {
            epoch: 7,
            begun: table(100),
            asked: table(200),
        },
    );
    let report = TermReport {
        epoch: 7,
        promises: table(100),
        begun: table(200),
        abstains: Partition::all().take(1).collect(),
        declines: Partition::all().take(2).collect(),
        fitness: Fitness::Full,
        progress: RuleProgress::Moving,
        keys_with_siblings: 1,
    };
    frozen.is("term-report", &report);
    frozen.is(
        "fitness",
        &of::<Vec<Fitness>>(&json!(["fit", "handed_over", "full", "stalled"])),
    );
    let steps = json!([
        "begun",
        "moving",
        "recovering",
        "hinting",
        "delivered",
        "compared"
    ]);
    frozen.is("rule-progress", &of::<Vec<RuleProgress>>(&steps));
}

fn strong_writes(frozen: &mut Frozen) {
    let id = receipt_id(NOW, 5);
    let call = StrongCall {
        term: TERM,
        id,
        attempt: 1,
        compared: Some(excerpt()),
        is_settled: true,
        confirmed: vec![id + 1],
        relay_to: None,
    };
    let mut write = decide_with(WriteOp::Delete, |it| it.terms.strong = Some(call.into()));
    (write.ops[0].set, write.ops[0].has_allowance) = (OwnerSet::Strong, true);
    frozen.batches("strong-write", [write]);
    let faults = [
        Fault::Fenced,
        Fault::Uncompared,
        Fault::Forgotten(9),
        Fault::Abandoned,
        Fault::Huge(ValueType::List),
        Fault::Pulling,
    ];
    frozen.replies("fault", faults.map(Err));
    let header = CopyHeader {
        promise: TERM,
        stamp: STAMP,
        is_first_hand: true,
    };
    frozen.is("copy", &encode_copy(header, Some(b"state")));
    frozen.is(
        "relay-call",
        &of::<RelayCall>(&json!({"to": "n2", "batch": "batch", "left_ms": 5})),
    );
    let reply = &encode_receipt(&applied(&empty(), vec![Returned::Number(1)]));
    let mut ledger = Ledger::default().next(
        STAMP,
        Some(Receipt {
            id,
            attempt: 1,
            reply,
        }),
        NOW,
        |_| false,
    );
    let effects = encode_effects(&[KeyCommand::Delete]);
    ledger.marks.intent = Some(Intent {
        id,
        anchor: "a".into(),
        at: NOW,
        effects,
    });
    ledger.marks.verdicts = vec![AnchorVerdict {
        id,
        others: vec!["b".into()],
    }];
    (ledger.horizon, ledger.marks.aborts) = (id - 1, 2);
    let state = State {
        ledger: Some(ledger.into()),
        ..empty()
    };
    frozen.is_encoded("ledger", &state, encode_state, |it| {
        decode_state_or_excerpt(it).unwrap()
    });
}

fn transactions(frozen: &mut Frozen) {
    let steps = json!([
        {"check": {"version": 1}},
        {"prepare": {"id": 5, "anchor": "a", "at": NOW, "version": 1, "finished": [6]}},
        {"commit": {"id": 5, "others": ["b"], "unlocks": true}},
        {"end": {"id": 5, "applies": true}}, {"abort": {"id": 5}}, "inspect", {"forget": [5]},
    ]);
    let holder = LockHolder {
        age: (NOW, 1),
        attempt: 2,
    };
    let call = |step| {
        let mut call = LockCall::new(holder, LockStep::Intent(step));
        call.script_time = NOW * 1000;
        decide_with(WriteOp::Commands(Vec::new()), |it| {
            it.terms.lock = Some(call);
        })
    };
    frozen.batches(
        "intent",
        of::<Vec<IntentStep>>(&steps).into_iter().map(call),
    );
}

fn lists(frozen: &mut Frozen) {
    let all = json!([
        "length", "summary", {"range": [1, -2]}, {"find": {"value": "a", "rank": -1, "count": 2, "within": 3}},
        {"push": {"end": "left", "values": ["a"], "needs_list": true, "seed": 1}},
        {"insert": {"side": "right", "pivot": "a", "value": "b", "seed": 1}},
        {"set": [1, "a"]}, {"pop": ["left", 2]}, {"take": ["right", 2]}, {"remove": [-1, "a"]}, {"trim": [1, -2]},
        {"settle": [{"names": ["a"], "until": NOW, "is_confirmed": true}]},
    ]);
    frozen.commands("list", commands(&all, |it| json!({"list": it})));
    let others = json!([
        {"read_ends": "list"}, {"read_ends": "stream"}, {"raise": {"ranks": [[1, 2]], "merges_dense": true}},
        {"read_sample": {"slice": {"cursor": 1, "count": 2}}},
    ]);
    frozen.commands("command", commands(&others, Value::clone));
}

fn streams(frozen: &mut Frozen) {
    let ids = json!({"low": "1-2", "high": "3-4", "count": 5});
    let add = |id| json!({"add": {"id": id, "fields": ["a", "b"], "trim": {"keeps": {"latest": 9}}, "needs_stream": true}});
    let all = json!([
        "last_id", "length", "info", "groups", {"range": {"ids": ids, "is_reversed": true}},
        add(json!("next")), add(json!({"within": 1})), add(json!({"exactly": "1-2"})),
        {"trim": {"keeps": {"from": "1-2"}, "rough_limit": 3}}, {"delete": ["1-2"]},
        {"set_id": {"last": "3-4", "entries_added": 5, "max_deleted": "1-2"}},
        {"create_group": {"group": "g", "start": "1-2", "entries_read": 3, "makes_stream": true}},
    ]);
    frozen.commands("stream", commands(&all, |it| json!({"stream": it})));
    let terms = |delivered| {
        json!({"consumer": "c", "least_idle": 1, "delivered": delivered, "deliveries": 2,
        "forces": true, "returns_only_ids": false, "last_id": "3-4"})
    };
    let all = json!([
        "exists", "consumers", "pending_summary", "destroy", {"set_id": ["1-2", 3]},
        {"pending": {"ids": ids, "least_idle": 1, "consumer": "c"}}, {"create_consumer": "c"}, {"delete_consumer": "c"},
        {"read_new": {"consumer": "c", "count": 2, "needs_ack": true}}, {"read_pending": ["c", ids]},
        {"acknowledge": ["1-2"]}, {"claim": [["1-2"], terms(json!({"ago": 5}))]},
        {"auto_claim": ["1-2", 3, terms(json!({"at": NOW}))]},
    ]);
    frozen.commands(
        "group",
        commands(&all, |it| json!({"stream": {"in_group": ["g", it]}})),
    );
}

fn results(frozen: &mut Frozen) {
    let all = json!([
        {"tree": {"list": ["done", "nothing", "no_list", {"number": 1}, {"map": [{"text": "a"}, "done"]}]}},
        {"taken": {"elements": {"text": "a"}, "undo": {"names": ["a"], "until": NOW, "is_confirmed": false}}},
        {"ends": {"of": "list", "known": [["a", "b"], ["c", null]], "gap": ["d", "e"], "hidden": 2}},
        {"content": {"value": {"ordered": ["stream", [["a", "b"]]]}, "at_once": 2}},
        {"refused": "no_key"}, {"refused": "no_group"}, {"refused": {"stated": "ERR a"}},
    ]);
    frozen.returned("returned", of::<Vec<Returned>>(&all));
}

fn huge_keys(frozen: &mut Frozen) {
    frozen.batches("read-part", [batch(Action::Read(Wanted::Part("a".into())))]);
    let mut part = excerpt();
    let mark = json!({"bytes": 1, "at_once": 2, "is_withheld": true, "next": "a"});
    part.entries.excerpt.as_mut().unwrap().huge = of(&mark);
    frozen.is_encoded("excerpt-huge", &part, encode_state, |it| {
        decode_state_or_excerpt(it).unwrap()
    });
    let steps = [
        json!("stamp"),
        json!({"changes": [STAMP, "context"]}),
        json!({"open": ["n2", 1]}),
        json!({"piece": ["n2", 1, 2, true]}),
    ];
    frozen.are(
        "pull-call",
        steps.map(|step| of::<KeyPullCall>(&json!({"epoch": 7, "key": "k", "step": step}))),
    );
    let replies = json!([
        {"stamp": STAMP}, {"changes": {"state": "state", "has_more": true}}, "needs_copy", {"head": "head"}, {"piece": [[1, "row"]]},
    ]);
    frozen.are("pull-reply", of::<Vec<KeyPullReply>>(&replies));
}

fn reports(frozen: &mut Frozen) {
    let symptom = json!({"kind": "orders_displaced", "subject": "n1", "severity": "notice", "amount": 1, "detail": "a",
        "age_ms": 2, "ended_ms_ago": 3});
    let strong = json!({"held": 1, "takeovers": 2, "without_majority": 3, "silent": ["n2"], "waiting_for": ["a"],
        "keys_with_siblings": 4, "pulls": 5});
    frozen.is(
        "figures",
        &of::<Figures>(&json!({"symptoms": [symptom], "strong": strong})),
    );
    let event = json!({"time_ms": NOW, "node": "n1", "group": "change", "action": "a", "members": ["n2"], "text": "b",
        "by": {"token": "c", "address": "d"}, "epochs": [1, 2], "private": {"prefix": "e", "text": "f"}});
    frozen.is("event", &of::<ClusterEvent>(&event));
    let flush = json!({"time_ms": NOW, "command": "FLUSHDB", "prefix": "redis/0/", "token": "a"});
    frozen.is("flush", &of::<FlushRecord>(&flush));
    frozen.is(
        "cache-figures",
        &CacheFigures {
            permanent_bytes: 1,
            ..CacheFigures::default()
        },
    );
    frozen.is(
        "use-page",
        &of::<UsePage>(&json!({"buckets": 1, "slots": "a"})),
    );
    frozen.is(
        "busy-queue",
        &of::<BusyQueue>(&json!({"key": "k", "commands": 1, "waiting": 2})),
    );
    frozen.is(
        "named-client",
        &of::<NamedClient>(&json!({"user": "a", "is_subscriber": true, "fields": "b"})),
    );
}
