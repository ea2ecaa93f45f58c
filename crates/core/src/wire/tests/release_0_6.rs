//! What 0.6.0 added: handovers, caches, the calls of rounds, and the patches between sites.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::batches::decide_with;
use super::frozen::Frozen;
use super::records::NOW;
use super::sites::envelope;
use crate::dynamo::fixture::{id, member, owned_by};
use crate::dynamo::ring::{CacheRule, Change, Level, PlanError, Ring};
use crate::dynamo::update::WriteOp;
use crate::dynamo::usage::CacheRefusal;
use crate::dynamo::usage::{UsageQuery, UsageReport, UsageSum};
use crate::dynamo::watch::{LogPage, Notices};
use crate::wire::figures::Figures;
use crate::wire::peer::Batch;
use crate::wire::removal::{CompareCall, FlushCall, FlushCursor, FlushReply};
use crate::wire::ring::{decode_ring, encode_ring};
use crate::wire::rounds::{CopiesCall, CursorToken, LogAnswer, MergedStates, OwnCopies};
use crate::wire::site::{SiteAnswer, SiteCall, SiteQuestion, SiteReply};
use crate::wire::top::{SlowRequest, SlowWaits};

#[test]
fn the_messages_of_0_6_0_are_frozen() {
    let file = include_str!("../../../../../tests/golden/messages-0.6.0.txt");
    let mut frozen = Frozen::new(file);
    writes(&mut frozen);
    frozen.are_gone("handover-call handover-reply cache-figures decide-0");
    rules(&mut frozen);
    removals(&mut frozen);
    rounds(&mut frozen);
    reports(&mut frozen);
    frozen.assert_all_used();
}

/// Makes a value whose fields are private.
pub(super) fn of<T: DeserializeOwned>(fields: &Value) -> T {
    serde_json::from_str(&fields.to_string()).unwrap()
}

fn writes(frozen: &mut Frozen) {
    let nothing = || WriteOp::Commands(Vec::new());
    frozen.are_refused("lock");
    let restores = decide_with(nothing(), |it| it.terms.restores = true);
    frozen.is_encoded(
        "decide-1",
        &restores,
        |it| it.encode().into(),
        |it| Batch::decode(it).unwrap(),
    );
    frozen.are_declined("handed-over");
    let questions = [
        SiteQuestion::Contexts(vec!["k".into()]),
        SiteQuestion::Patch("k".into(), "state".into(), vec![u64::MAX]),
    ];
    frozen.are("site-call", questions.map(|it| SiteCall(envelope(), it)));
    let contexts = SiteAnswer::Contexts(vec!["context".into()]);
    frozen.is("site-reply", &SiteReply(None, Ok(contexts)));
}

fn rules(frozen: &mut Frozen) {
    let rule = CacheRule {
        prefix: "page:".into(),
        size: Some(1 << 30),
        only_expiring: true,
    };
    let mut ring = owned_by(&["n1"], None);
    ring.members = vec![member("n1")];
    (ring.membership.level, ring.membership.caches) = (Level::Handover, vec![rule.clone()]);
    let encode = |ring: &Ring| encode_ring(ring).unwrap().into();
    frozen.is_encoded("ring", &ring, encode, |bytes| decode_ring(bytes).unwrap());
    frozen.is("ring-hash", &ring.hash());
    frozen.is("cached-keys", &ring.cached_keys());
    let changes = [
        Change::Raise(Level::Handover),
        Change::Cache(rule),
        Change::Cache(CacheRule::default()),
        Change::Uncache("page:".into()),
    ];
    frozen.are("change", changes);
    let errors = [
        PlanError::TooManyCacheRules,
        PlanError::CacheIsShared,
        PlanError::LevelTooLow,
    ];
    frozen.are("plan-error", errors);
}

fn removals(frozen: &mut Frozen) {
    let keys = vec![("k".into(), "context".into())];
    frozen.is("compare-call", &CompareCall { epoch: 7, keys });
    let from = FlushCursor {
        partition: 200,
        after: Some("k".into()),
    };
    let reply = FlushReply {
        unsettled: vec!["k".into()],
        next: Some(from.clone()),
    };
    let call = FlushCall {
        prefixes: vec!["redis/0/".into()],
        from,
        until: NOW,
    };
    frozen.is("flush-call", &call);
    frozen.are("flush-reply", [reply, FlushReply::default()]);
}

fn rounds(frozen: &mut Frozen) {
    let at = json!({"log": 1, "entry": 2});
    let notices = Notices {
        keys: Some(vec!["k".into()]),
        end: of(&at),
    };
    let is_last = true;
    let page = LogPage { notices, is_last };
    frozen.is("log-page", &LogAnswer::new(page, Vec::new()));
    let members = json!({"n1": {"at": at, "counts": true}, "n2": null});
    let cursor = CursorToken(of(&json!({"epoch": 7, "members": members})));
    frozen.is("cursor", &cursor);
    let keys = vec!["k".into()];
    frozen.is("copies-call", &CopiesCall { epoch: 7, keys });
    let (roles, states) = ("\x01\x02".into(), vec![Some("state".into()), None]);
    let merged = MergedStates {
        states: states.clone(),
        silent: vec![id("n2")],
    };
    frozen.is("copies", &OwnCopies { roles, states });
    frozen.is("merged-states", &merged);
}

fn reports(frozen: &mut Frozen) {
    let query = UsageQuery {
        prefix: "a".into(),
        delimiters: "/:".into(),
        except: vec!["ab".into()],
    };
    frozen.is("usage-query", &query);
    let sum = |keys| UsageSum { keys, bytes: 9 };
    let usage = UsageReport {
        partitions: 1,
        groups: [("a/".into(), sum(2))].into(),
        other: sum(3),
        tombstones: sum(4),
        ..UsageReport::default()
    };
    frozen.is("usage", &usage);
    assert_eq!(
        frozen.read::<CacheRefusal>("cache-refusal"),
        [CacheRefusal::Overfull; 2]
    );
    let figures =
        json!({"free_bytes": 1, "unconfirmed": {"n2": 2}, "troubles": ["full"], "stopping": true});
    frozen.is("figures", &of::<Figures>(&figures));
    let waits = SlowWaits {
        admission_us: 1,
        deciding_owner_us: 3,
        replicas_us: 4,
        slowest_node: Some("n2".into()),
    };
    assert_eq!(
        frozen.read::<SlowRequest>("slow-request")[0].waits,
        Some(waits)
    );
}
