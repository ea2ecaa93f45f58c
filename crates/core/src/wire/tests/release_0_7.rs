//! What 0.7.0 added: strong keys, lists and streams, huge keys, findings and events.

use serde_json::{Value, json};

use super::batches::batch;
use super::frozen::Frozen;
use super::records::{NOW, excerpt};
use super::release_0_6::of;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::fixture::{member, owned_by};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{ValueType, Wanted};
use crate::dynamo::ring::{Change, Level, PlanError, Ring};
use crate::dynamo::version::{Term, WriteStamp};
use crate::executor::former::decode_effects;
use crate::wire::events::ClusterEvent;
use crate::wire::figures::Figures;
use crate::wire::peer::Action;
use crate::wire::peer::{Batch, BatchReply};
use crate::wire::pulls::{KeyPullCall, KeyPullReply};
use crate::wire::ring::{decode_ring, encode_ring};
use crate::wire::rounds::FlushRecord;
use crate::wire::state::{decode_state_or_excerpt, encode_state};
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
    rules(&mut frozen);
    strong_writes(&mut frozen);
    frozen.are_refused("intent");
    frozen.are_gone(
        "term-call term-report fitness rule-progress copy relay-call cache-figures use-page",
    );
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

fn rules(frozen: &mut Frozen) {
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
}

fn strong_writes(frozen: &mut Frozen) {
    frozen.are_refused("strong-write");
    frozen.are_gone("fault-0 fault-1 fault-2 fault-3");
    for (name, fault) in [
        ("fault-4", Fault::Huge(ValueType::List)),
        ("fault-5", Fault::Pulling),
    ] {
        assert!(
            matches!(&BatchReply::decode(&frozen.take(name)[0]).unwrap().results[..], [Err(it)] if *it == fault)
        );
    }
    let stored = frozen.take("ledger").remove(0);
    let state = decode_state_or_excerpt(&stored).unwrap();
    assert_eq!((state.stamp(), encode_state(&state)), (STAMP, stored));
    let (ledger, intent) = (state.ledger.as_ref().unwrap(), state.intent().unwrap());
    assert!(ledger.marks.has_verdict(intent.id));
    assert_eq!((&intent.anchor[..], intent.at), (&b"a"[..], NOW));
    assert_eq!(
        decode_effects(&intent.effects),
        Some(vec![KeyCommand::Delete])
    );
}

fn lists(frozen: &mut Frozen) {
    let all = json!([
        "length", "summary", {"range": [1, -2]}, {"find": {"value": "a", "rank": -1, "count": 2, "within": 3}},
        {"push": {"end": "left", "values": ["a"], "needs_list": true, "seed": 1}},
        {"insert": {"side": "right", "pivot": "a", "value": "b", "seed": 1}},
        {"set": [1, "a"]}, {"pop": ["left", 2]}, {"take": ["right", 2]}, {"remove": [-1, "a"]}, {"trim": [1, -2]},

    ]);
    frozen.commands("list", commands(&all, |it| json!({"list": it})));
    frozen.are_gone("list-11 command-0 command-1");
    for name in ["command-2", "command-3"] {
        let line = frozen.take(name).remove(0);
        assert_eq!(Batch::decode(&line).unwrap().encode(), line);
    }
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
    ]);
    frozen.returned("returned", of::<Vec<Returned>>(&all));
    frozen.are_gone("returned-1 returned-2");
    for line in frozen.take("returned") {
        assert_eq!(BatchReply::decode(&line).unwrap().encode(), line);
    }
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
    let figures = frozen.read::<Figures>("figures").remove(0);
    assert_eq!(
        (figures.strong.keys_with_siblings, figures.strong.pulls),
        (4, 5)
    );
    assert_eq!(
        figures.symptoms.unwrap()[0].kind.as_str(),
        "orders_displaced"
    );
    let event = json!({"time_ms": NOW, "node": "n1", "group": "change", "action": "a", "members": ["n2"], "text": "b",
        "by": {"token": "c", "address": "d"}, "epochs": [1, 2], "private": {"prefix": "e", "text": "f"}});
    frozen.is("event", &of::<ClusterEvent>(&event));
    let flush = json!({"time_ms": NOW, "command": "FLUSHDB", "prefix": "redis/0/", "token": "a"});
    frozen.is("flush", &of::<FlushRecord>(&flush));
    frozen.is(
        "busy-queue",
        &of::<BusyQueue>(&json!({"key": "k", "commands": 1, "waiting": 2})),
    );
    frozen.is(
        "named-client",
        &of::<NamedClient>(&json!({"user": "a", "is_subscriber": true, "fields": "b"})),
    );
}
