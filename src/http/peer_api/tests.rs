//! Tests of the peer listener's access checks and refusals.

use actix_web::http::Method;
use actix_web::test::{TestRequest, call_service, init_service};
use actix_web::{App, web};

use super::*;
use crate::testing::fake_node::{FakeNode, proof, ring_of};

const PATHS: [&str; 11] = [
    "batch", "ping", "ring/get", "ring", "hello", "found", "predict", "accept", "flip", "pull",
    "digest",
];

type Headers<'a> = &'a [(&'static str, &'a str)];

async fn node() -> FakeNode {
    let node = FakeNode::new("a");
    let ring = ring_of(&[("a", "127.0.0.1:1")], &["a"], None);
    node.install(ring).await;
    node
}

/// The answers to a call with these headers, on every path.
async fn statuses(headers: Headers<'_>, body: &'static [u8]) -> Vec<u16> {
    let node = web::Data::new(node().await.peer_handle());
    let app = init_service(App::new().app_data(node).configure(configure)).await;
    let mut statuses = Vec::new();
    for path in PATHS {
        let uri = format!("/peer/v1/{path}");
        let call = TestRequest::default().method(Method::POST).uri(&uri);
        let call = headers.iter().fold(call, |c, h| c.insert_header(*h));
        let answer = call_service(&app, call.set_payload(body).to_request()).await;
        statuses.push(answer.status().as_u16());
    }
    statuses
}

#[actix::test]
async fn every_call_shows_the_proof_the_level_and_the_cluster() {
    let proof = proof().proof().unwrap();
    let (ours, other) = ("0000000000000001", "0000000000000002");
    let all = |status| vec![status; PATHS.len()];
    let (proof, level) = ((PROOF_HEADER, &*proof), (LEVEL_HEADER, "6"));
    let later = [proof, (LEVEL_HEADER, "7"), (RING_LEVEL_HEADER, "8")];
    let foreign = [proof, level, (CLUSTER_HEADER, other)];
    let rows: [(&str, Headers<'_>, u16); 9] = [
        ("nothing", &[], 401),
        ("no proof", &[level], 401),
        ("wrong proof", &[(PROOF_HEADER, "another"), level], 401),
        ("a rebound name", &[proof, level, ("host", "a.test")], 403),
        ("no level", &[proof], 426),
        ("a later release", &later, 426),
        ("an older release", &[proof, (LEVEL_HEADER, "1")], 426),
        ("another cluster", &foreign, 421),
        ("another node", &[proof, level, (TO_HEADER, "b")], 421),
    ];
    for (name, headers, status) in rows {
        assert_eq!(statuses(headers, b"").await, all(status), "{name}");
    }
    let known = [
        proof,
        (RING_LEVEL_HEADER, "3"),
        level,
        (CLUSTER_HEADER, ours),
        (TO_HEADER, "a"),
    ];
    // Only calls that take no body accept a malformed one.
    let expected: Vec<u16> = PATHS
        .map(|path| {
            if ["ping", "ring/get"].contains(&path) {
                200
            } else {
                400
            }
        })
        .into();
    for noise in [b"\xc1".as_slice(), b"", b"{}"] {
        assert_eq!(statuses(&known, noise).await, expected, "{noise:?}");
    }
    let newcomer = &known[..3];
    assert_eq!(
        statuses(newcomer, b"\xc1").await,
        expected,
        "without a cluster yet"
    );
}

#[test]
fn each_side_must_read_the_level_of_the_other_and_a_refusal_says_what_to_upgrade() {
    use Level::{Handover, Plain, Strong};
    let rows = [
        // This ring, what the caller reads, its ring counted from 1, and a part of the refusal.
        (Plain, "", "1", Some(Level::WAYS_UP)),
        (Handover, "4", "5", Some(Level::WAYS_UP)),
        (Strong, "4", "5", Some(Level::WAYS_UP)),
        (Plain, "5", "2", None),
        (Handover, "5", "6", None),
        (Strong, "6", "6", None),
        (Strong, "6", "7", None),
        (Level::Shard, "5", "6", Some("each node needs")),
        (Strong, "7", "8", Some("upgrade the called node")),
    ];
    for (level, reads, ring, part) in rows {
        let call = TestRequest::default().insert_header((LEVEL_HEADER, reads));
        let call = call.insert_header((RING_LEVEL_HEADER, ring));
        let refusal = check_level(call.to_http_request().head(), level).err();
        let is_as_expected = match (&refusal, part) {
            (Some(CallRefusal(status, text)), Some(part)) => *status == 426 && text.contains(part),
            (refusal, part) => refusal.is_none() && part.is_none(),
        };
        assert!(is_as_expected, "{level}, {reads}, {ring}: {refusal:?}");
    }
}
