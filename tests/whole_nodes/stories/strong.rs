//! Rules that make ordinary keys strong (P20). `key_moves.rs` has the steps of their move.

use std::time::Duration;

use quorate_lab::harness::Cluster;
use quorate_lab::harness::treatment::Treatment;
use serde_json::json;
use tokio::time::sleep;

use super::{
    RedisTalk, ask_for_rule, both_ways, rules, set_rule, start, start_ordinary, talk,
    until_in_force,
};
use crate::seeds::for_seeds;
use crate::workloads::{ask, of_admin};

/// Counts to 1 at the owners of the key `id`, cuts them off, and adds 10 at the fallbacks. Returns both groups of nodes.
async fn leave_hints(cluster: &Cluster) -> (Vec<usize>, Vec<usize>) {
    let nodes = cluster.all_nodes();
    let ring = of_admin(&nodes[0].client(), "/ring/redis%2F0%2Fid").await;
    let names = ring["owners"].as_array().unwrap();
    let is_owner = |node: &usize| names.contains(&json!(nodes[*node].name));
    let (owners, others): (Vec<usize>, Vec<usize>) = (0..5).partition(is_owner);
    let links: Vec<_> = (others.iter())
        .flat_map(|a| owners.iter().map(|b| (*a, *b)))
        .collect();
    assert_eq!(talk(&nodes[owners[0]], "INCR id").await, ":1|");
    cluster.treat(&both_ways(&links), Treatment::Cut);
    sleep(Duration::from_secs(3)).await;
    let added = talk(&nodes[others[0]], "INCRBY id 10").await;
    assert!(added.starts_with(':'), "{added}");
    (owners, others)
}

/// All members answer, but the owners have no room for the hints.
#[test]
fn p20_a_pending_rule_waits_until_the_hints_are_delivered() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_ordinary(&world, 5, "").await;
        let (owners, others) = leave_hints(&cluster).await;
        let nodes = cluster.all_nodes();
        let leave_room = |bytes| {
            for owner in &owners {
                world.hosts.of(&nodes[*owner].name).disk.state().left = bytes;
            }
        };
        leave_room(Some(0));
        cluster.treat(&[], Treatment::Cut);
        sleep(Duration::from_secs(3)).await;
        ask_for_rule(&cluster, "redis/0/", true).await;
        sleep(Duration::from_secs(5)).await;
        let pending = rules(&cluster).await;
        let awaited = format!("{} to deliver its hints", nodes[others[0]].name);
        assert!(
            pending["waiting_for"].to_string().contains(&awaited),
            "{pending}"
        );
        leave_room(None);
        until_in_force(&cluster).await;
        assert_eq!(talk(&nodes[0], "GET id").await, "$2|11|");
    });
}

#[test]
fn over_http_a_stale_clock_is_refused_and_a_client_can_insist_on_a_strong_key() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, "").await;
        set_rule(&cluster, "s", true).await;
        let at = cluster.all_nodes()[1].client();
        let put = async |path: &str| {
            ask(&at, "PUT", path, Some(&json!({"value": 1})))
                .await
                .unwrap()
        };
        let first = put("/v1/s?mode=strong&clock=latest").await.1;
        let clock = first["clock"].as_str().unwrap().replace('+', "%2B");
        let with_clock = format!("/v1/s?clock={clock}");
        assert_eq!(
            [put(&with_clock).await.0 / 100, put(&with_clock).await.0],
            [2, 412]
        );
        assert_eq!(put("/v1/plain?mode=strong&clock=latest").await.0, 400);
        assert_eq!(
            ask(&at, "GET", "/v1/plain?mode=strong", None)
                .await
                .unwrap()
                .0,
            400
        );
        assert_eq!(ask(&at, "GET", "/v1/plain", None).await.unwrap().0, 404);
    });
}

#[test]
fn a_key_that_is_full_on_an_ordinary_prefix_names_the_rule_and_grows_under_it() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_ordinary(&world, 3, "").await;
        let mut client = RedisTalk::to(&cluster.all_nodes()[0]).await;
        let push = format!("RPUSH q {}", "x".repeat(1_000_000));
        for length in 1..=8 {
            assert_eq!(client.number(&push).await, length);
        }
        let refusal = client.say(&push).await;
        assert!(
            refusal.starts_with('-') && refusal.contains("quorate strong set"),
            "{refusal}"
        );
        set_rule(&cluster, "redis/0/", true).await;
        for length in 9..=20 {
            assert_eq!(client.number(&push).await, length);
        }
        assert_eq!(client.strings("LPOP q").await[0].len(), 1_000_000);
    });
}
