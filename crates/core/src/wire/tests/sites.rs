//! Calls between sites, and the calls that the members of a site exchange about its links.

use std::time::Duration;

use bytes::Bytes;

use super::batches::key;
use super::frozen::{Frozen, pack, unpack};
use super::records::{NOW, REQUEST, clock, empty, excerpt};
use crate::dynamo::command::Returned;
use crate::dynamo::coordinator::{Applied, Failure, ReadAnswer, WriteAnswer, WriteOperation};
use crate::dynamo::fixture::id;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::record::{Condition, Unfit, Wanted};
use crate::dynamo::ring::ExpiryRule;
use crate::dynamo::sites::{
    Compared, Envelope, Fence, Invitation, LinkRefusal, LinkReport, Linking, MemberReport,
    SharedPrefixes, SiteList, SiteRefusal, SiteStage,
};
use crate::dynamo::update::{RefusalKind, WriteOp};
use crate::wire::home::{HomeAnswer, HomeCall, HomeRequest};
use crate::wire::site::{
    Confirmation, MemberCall, OwnerCall, OwnerQuestion, SiteAnswer, SiteCall, SiteQuestion,
    SiteReply,
};
use crate::wire::trace::TraceId;

const ACKS: Acks = Acks {
    home: 3,
    incoming: Some(2),
    hinted: 1,
};

pub(super) fn check(frozen: &mut Frozen) {
    questions(frozen);
    answers(frozen);
    links(frozen);
    home_calls(frozen);
    home_answers(frozen);
}

pub(super) fn rule() -> ExpiryRule {
    ExpiryRule {
        prefix: "a/".into(),
        default: Some(60),
        max: Some(600),
    }
}

fn fence() -> Fence {
    Fence {
        revision: None,
        origin: 1,
        mark: 2,
        floors: [(id("west"), 3)].into(),
    }
}

pub(super) fn linking() -> Linking {
    Linking {
        name: id("east"),
        stage: SiteStage::Linked,
        list: SiteList {
            origin: 1,
            sites: [id("east"), id("west")].into(),
            forgotten: serde_json::from_str(r#"{"north":4}"#).unwrap(),
            shared: SharedPrefixes::new(vec!["a/".into()]),
            homes: [("a/b".into(), id("west"))].into(),
            ..SiteList::default()
        },
        seeds: [(id("west"), vec!["w:8083".into()])].into(),
        opening: ["a/c".into()].into(),
        moved: [].into(),
        start: fence(),
        token: 5,
        generation: 0,
    }
}

/// Includes the fingerprint of the site list.
pub(super) fn envelope() -> Envelope {
    fence().envelope(&linking(), &id("west"))
}

fn questions(frozen: &mut Frozen) {
    let states = || vec![("k".into(), "state".into())];
    let owner = |question| SiteQuestion::Owner(200, question);
    let mut home = HomeCall::new(
        HomeRequest::Read(key(), Wanted::Whole),
        TraceId::new("trace").unwrap(),
    );
    (home.quorum, home.is_strict, home.sites) = (Some(3), true, 2);
    let questions = [
        SiteQuestion::Hello,
        SiteQuestion::Progress,
        SiteQuestion::Merge(states()),
        SiteQuestion::Roots(vec![(1, u64::MAX)]),
        SiteQuestion::Floors(fence().floors),
        SiteQuestion::Home(home),
        owner(OwnerQuestion::Leaves(vec![(1, 2)])),
        owner(OwnerQuestion::Keys(vec![("k".into(), 1)])),
        owner(OwnerQuestion::Expired(vec![("k".into(), 1, 2)])),
        owner(OwnerQuestion::Confirm(states())),
        owner(OwnerQuestion::Forget(states())),
    ];
    frozen.are("site-call", questions.map(|it| SiteCall(envelope(), it)));
    let calls = [
        OwnerCall::Roots(vec![(1, 2)]),
        OwnerCall::Partition(200, OwnerQuestion::Confirm(states())),
        OwnerCall::HoldsAny(vec!["a/".into()]),
    ];
    frozen.are("owner-call", calls.map(|call| (5_u64, call)));
}

fn answers(frozen: &mut Frozen) {
    let hello = |time| SiteAnswer::Hello {
        addresses: vec!["w:8083".into()],
        time,
        rules: vec![rule()],
    };
    let answers = [
        hello(None),
        hello(Some(NOW)),
        SiteAnswer::Later,
        SiteAnswer::Progress(true, (1, 2)),
        SiteAnswer::Differing(vec![1]),
        SiteAnswer::Roots(vec![1], vec![2]),
        SiteAnswer::Confirmed(Confirmation {
            differing: vec![1],
            mark: 2,
            grace: Duration::from_millis(3500),
        }),
        SiteAnswer::Home(Failure::TimeUnknown.into()),
    ];
    frozen.are(
        "site-reply",
        answers.map(|it| SiteReply(Some(envelope()), Ok(it))),
    );
    let refusals = [
        LinkRefusal::NoSite,
        LinkRefusal::OtherSite(id("north")),
        LinkRefusal::Unlisted,
        LinkRefusal::OtherList(linking().list.forgotten),
        LinkRefusal::HasDropped,
        LinkRefusal::WasDropped,
        LinkRefusal::BothDropped,
        LinkRefusal::Rejoining,
        LinkRefusal::Suspended,
        LinkRefusal::Outdated,
        LinkRefusal::NotShared,
        LinkRefusal::Unavailable,
    ];
    frozen.are("site-refusal", refusals.map(|it| SiteReply(None, Err(it))));
}

pub(super) fn invitation(stage: SiteStage) -> Invitation {
    Invitation {
        answering: std::collections::BTreeSet::new(),
        opening: [].into(),
        from: id("east"),
        stage,
        list: linking().list,
        addresses: linking().seeds,
        fence: fence(),
    }
}

fn links(frozen: &mut Frozen) {
    let stages = [
        SiteStage::Linked,
        SiteStage::Copying,
        SiteStage::Clearing,
        SiteStage::Closed,
        SiteStage::Suspended,
    ];
    frozen.are("invitation", stages.map(invitation).map(Some));
    let calls = [None, Some(fence())].map(|fence| MemberCall { epoch: 5, fence });
    frozen.are("member-call", calls);
    let link = LinkReport {
        compared: Some(Compared { basis: 1, token: 2 }),
        progress: (3, 4),
        lag: Duration::from_millis(5500),
        backlog: 6,
        sent_bytes: 7,
        problem: Some("down".into()),
    };
    let report = MemberReport {
        process_id: 8,
        address: Some("e:8083".into()),
        fence: fence(),
        is_restored: true,
        cleared: Some(9),
        tombstones: 10,
        links: [(id("south"), LinkReport::default()), (id("west"), link)].into(),
    };
    frozen.are("member-report", [MemberReport::default(), report]);
}

fn home_calls(frozen: &mut Frozen) {
    let write = |has_options: bool| WriteOperation {
        key: key(),
        op: WriteOp::Delete,
        clock: has_options.then(|| clock(Some(4))),
        condition: Condition::SomeValue,
        ttl_ms: has_options.then_some(60),
        request: has_options.then_some(REQUEST),
        remember: has_options,
        accepts_excerpt: has_options,
        restores: false,
        ignores_rules: false,
        has_allowance: false,
        may_race: false,
    };
    let requests = [
        HomeRequest::Read(key(), Wanted::Entries(vec!["a".into()])),
        HomeRequest::Write(write(false).into()),
        HomeRequest::Write(write(true).into()),
    ];
    frozen.are_encoded(
        "home-call",
        requests.map(|request| (request, TraceId::new("trace").unwrap())),
        |(request, trace)| pack(&HomeCall::new(request.clone(), *trace)),
        |bytes| unpack::<HomeCall>(bytes).request().unwrap(),
    );
}

fn pack_answer<T: Clone + Into<HomeAnswer>>(answer: &T) -> Bytes {
    pack(&answer.clone().into())
}

fn home_answers(frozen: &mut Frozen) {
    let answer = unpack::<HomeAnswer>;
    let reads = [
        ReadAnswer::of(empty(), Acks::default()),
        ReadAnswer::of(excerpt(), ACKS),
    ];
    frozen.are_encoded("home-read", reads, pack_answer, |bytes| {
        answer(bytes).of_read().unwrap()
    });
    let writes = [None, Some(4)].map(|tag| WriteAnswer {
        clock: clock(tag),
        siblings: 2,
        wraps: tag.is_some(),
        tag: tag.map(|tag| tag + 1),
        state: "state".into(),
        returned: vec![Returned::Number(1)],
        acks: ACKS,
    });
    frozen.are_encoded("home-written", writes, pack_answer, |bytes| {
        answer(bytes).of_write().unwrap()
    });
    let failures = [
        Failure::Refused(RefusalKind::AlreadyExists.of(empty()), ACKS),
        Failure::Refused(RefusalKind::ConditionFailed.of(empty()), ACKS),
        Failure::Refused(RefusalKind::NotFound(clock(Some(4)).into()).into(), ACKS),
        Failure::Refused(RefusalKind::TooManySiblings.of(empty()), ACKS),
        Failure::Refused(RefusalKind::Unfit(Unfit::Overflow).into(), ACKS),
        Failure::Refused(RefusalKind::RequestReused.into(), Acks::default()),
        Failure::short_of(Shortfall { needed: 2, got: 1 }, Applied::Unknown),
        Failure::DeadlineExceeded(Applied::No),
        Failure::Overloaded,
        Failure::NotServing,
        Failure::StorageFull(Applied::No),
        Failure::AwaitsLevel(id("n1")),
        Failure::SitesLate,
        Failure::Site(SiteRefusal::Copying),
        Failure::Site(SiteRefusal::Closed),
        Failure::Site(SiteRefusal::HomeAway(id("west"))),
        Failure::Site(SiteRefusal::HomeWaits(id("west"))),
        Failure::Site(SiteRefusal::TooFewSites(2)),
        Failure::Site(SiteRefusal::NotShared),
    ];
    frozen.are_encoded("home-failure", failures, pack_answer, |bytes| {
        answer(bytes).of_write().unwrap_err()
    });
}

#[test]
fn the_write_of_an_import_keeps_its_wider_limits_and_its_expiry_on_its_way_to_another_node() {
    let write = WriteOperation {
        restores: true,
        ignores_rules: true,
        ..WriteOperation::new(key(), WriteOp::Delete)
    };
    let call = HomeCall::new(
        HomeRequest::Write(write.into()),
        TraceId::new("trace").unwrap(),
    );
    let Some((HomeRequest::Write(write), _)) = unpack::<HomeCall>(&pack(&call)).request() else {
        panic!("the call is no write");
    };
    assert!(write.restores && write.ignores_rules);
}
