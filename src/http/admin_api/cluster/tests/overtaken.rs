//! Commands that lose their epoch to another change of the ring.

use serde_json::json;

use super::again::Four;
use crate::dynamo::fixture::id;
use crate::dynamo::ring::{Change, MemberChange};

fn mark_e() -> Change {
    Change::Steer {
        node: id("e"),
        down: true,
    }
}

#[actix::test]
async fn a_change_without_a_reviewed_plan_is_made_in_the_next_epoch() {
    let weight = MemberChange::Weight {
        node: id("b"),
        weight: 2,
    };
    let rows = [
        (None, "down", json!({"node": "b"})),
        (None, "expiry", json!({"prefix": "a", "max": 60})),
        (None, "cache", json!({"prefix": "a", "size": 4096})),
        (None, "stage", json!({"change": "leave", "node": "b"})),
        (Some(Change::Stage(weight.clone())), "revert", json!({})),
        (Some(Change::Commit(vec![weight])), "cancel", json!({})),
    ];
    for (before, verb, body) in rows {
        let four = Four::start().await;
        if let Some(change) = before {
            four.change(&change).await;
        }
        let epoch = four.ring().epoch;
        four.accept(mark_e()).await;
        let (status, said) = four.post(&format!("/cluster/{verb}"), &body).await;
        assert_eq!((status, &said["changed"]), (200, &json!(true)), "{said}");
        assert_eq!(four.ring().epoch, epoch + 2, "{verb}");
        assert!(four.ring().is_down(&id("e")), "{verb}");
    }
}

#[actix::test]
async fn a_commit_keeps_to_its_epoch_and_a_cancel_to_its_move() {
    let leave = MemberChange::Leave(id("b"));
    let four = Four::start().await;
    four.change(&Change::Stage(leave.clone())).await;
    four.accept(mark_e()).await;
    let reviewed = json!({"epoch": four.ring().epoch, "without": []});
    let (_, said) = four.post("/cluster/commit", &reviewed).await;
    assert_eq!(said["code"], "ring_changed");
    assert!(!four.ring().is_moving());

    four.change(&Change::Commit(vec![leave])).await;
    four.accept(Change::Retire).await;
    let (_, said) = four.post("/cluster/cancel", &json!({})).await;
    assert_eq!(said["code"], "change_refused");
}
