//! Tests when forgetting a member requires the operator to accept data loss, and when a plan is blocked.

use serde_json::json;

use super::again::Four;
use crate::dynamo::ring::Change;

/// Of the four, b does not answer. A write is acknowledged by two.
#[actix::test]
async fn a_loss_is_to_be_accepted_unless_a_member_that_stays_has_every_write() {
    let mut four = Four::start().await;
    let forget = |node: &str| json!({"change": "forget", "node": node});
    let refused = "data_loss_not_accepted";
    let path = "/cluster/stage";
    assert_eq!(four.refusal(path, &forget("c")).await, refused, "b is away");
    four.api.write_quorum = 1;
    assert_eq!(four.refusal(path, &forget("b")).await, refused, "alone");
    four.api.write_quorum = 2;
    let (status, said) = four.post(path, &forget("b")).await;
    assert_eq!(
        (status, &said["staged"]),
        (200, &json!(["forget b"])),
        "{said}"
    );
    assert_eq!(four.refusal(path, &forget("c")).await, refused, "both go");
    four.api.write_quorum = 3;
    let (status, said) = four.post(path, &forget("c")).await;
    assert_eq!(status, 200, "{said}");
}

#[actix::test]
async fn a_minority_is_not_asked_to_accept_a_loss() {
    let four = Four::start().await;
    for server in &four.servers {
        server.stop(false).await;
    }
    let forget = json!({"change": "forget", "node": "b"});
    let (status, said) = four.post("/cluster/stage", &forget).await;
    assert_eq!((status, &said["code"]), (503, &json!("not_agreed")));
}

#[actix::test]
async fn a_loss_is_to_be_accepted_while_partitions_move() {
    let four = Four::start().await;
    let weight = json!({"change": "weight", "node": "c", "weight": 2});
    assert_eq!(four.post("/cluster/stage", &weight).await.0, 200);
    four.change(&Change::Commit(four.ring().committable()))
        .await;
    assert!(four.ring().is_moving());
    let forget = json!({"change": "forget", "node": "b"});
    let refusal = four.refusal("/cluster/stage", &forget).await;
    assert_eq!(refusal, "data_loss_not_accepted");
}

/// Every partition is on a, b and c, and b does not answer.
#[actix::test]
async fn a_plan_is_blocked_if_the_quorums_require_an_owner_that_does_not_answer() {
    let mut four = Four::start().await;
    let leave = json!({"change": "leave", "node": "b"});
    for (read, write, is_blocked) in [(2, 2, false), (2, 1, true), (1, 3, true), (3, 3, false)] {
        four.api.read_quorum = read;
        four.api.write_quorum = write;
        let (_, plan) = four.post("/cluster/plan", &leave).await;
        let by: &[&str] = if is_blocked { &["b"] } else { &[] };
        assert_eq!(plan["blocked_by"], json!(by), "R = {read}, W = {write}");
        assert_eq!(plan["blocked"] != json!([]), is_blocked, "{plan}");
    }
}
