//! Members that hang, die, return, are marked down, or have a wrong clock.

use std::time::Duration;

use quorate_lab::harness::simulator::MachineFault::ClockJump;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{mark, start, start_ordinary, status, talk, within};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::ask;

/// The member still answers well, so nothing but its mark tells the coordinators to ask it last.
#[test]
fn p19_a_member_that_is_marked_down_lets_no_fallback_answer_for_a_reachable_owner() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 7, "").await;
        let (nodes, value) = (cluster.all_nodes(), json!({"value": 1}));
        let of_key = async |node: usize, method, key: usize, body| {
            let path = format!("/v1/{key}");
            ask(&nodes[node % 7].client(), method, &path, body)
                .await
                .unwrap()
        };
        for key in 0..60 {
            assert_eq!(of_key(key, "POST", key, Some(&value)).await.0, 201);
        }
        mark(&cluster, "n1", "down").await;
        sleep(Duration::from_millis(100)).await;
        for key in 0..60 {
            for node in 1..7 {
                let (status, read) = of_key(node, "GET", key, None).await;
                assert_eq!(status, 200, "key {key} through n{}: {read}", node + 1);
            }
            assert_eq!(of_key(6, "DELETE", key, None).await.0, 200, "key {key}");
        }
    });
}

/// The other two owners of some keys are dead, and the fallbacks have no copy.
#[test]
fn a_member_that_is_marked_down_is_asked_when_no_other_owner_is_left() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start_ordinary(&world, 5, "").await;
        let writes: Vec<String> = (0..60).map(|key| format!("SET {key} v")).collect();
        talk(&cluster.all_nodes()[0], &writes.join("|")).await;
        mark(&cluster, "n1", "down").await;
        cluster.kill(1).unwrap();
        cluster.kill(2).unwrap();
        sleep(Duration::from_secs(2)).await;
        for key in 0..60 {
            let read = talk(&cluster.all_nodes()[3], &format!("GET {key}")).await;
            assert_eq!(read, "$1|v|", "key {key}");
        }
    });
}

#[test]
fn a_list_waits_for_a_slow_member_that_is_marked_down_if_its_quorum_needs_it() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start_ordinary(&world, 3, "").await;
        assert_eq!(talk(&cluster.all_nodes()[0], "SET key v").await, "+OK|");
        mark(&cluster, "n1", "down").await;
        cluster.kill(1).unwrap();
        network(|it| it.delay = Duration::from_millis(40));
        sleep(Duration::from_secs(2)).await;
        assert_eq!(talk(&cluster.all_nodes()[2], "KEYS *").await, "*1|$3|key|");
    });
}

#[test]
fn p12_a_change_shows_its_value_just_after_the_clock_of_its_node_has_jumped() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 3, "").await;
        let (at, change) = (cluster.all_nodes()[0].client(), json!({"add": 1}));
        for key in 0..12 {
            cluster.harm(0, ClockJump, key % 2 == 0);
            let answer = ask(&at, "PATCH", &format!("/v1/{key}?ttl=2"), Some(&change)).await;
            assert_eq!(answer.unwrap().1["value"], json!([1]), "key {key}");
            sleep(Duration::from_secs(2)).await;
        }
    });
}

#[test]
fn p10_one_paused_or_killed_node_of_five_is_passed_by_and_comes_back() {
    for_seeds(1..=4, |world| async move {
        let mut cluster = start_ordinary(&world, 5, "").await;
        let (others, is_paused) = (&cluster.all_nodes()[..4], world.seed <= 2);
        world.hosts.signal(
            "n5",
            if is_paused {
                Signal::STOP
            } else {
                Signal::KILL
            },
        );
        sleep(Duration::from_secs(2)).await;
        for key in 0..200 {
            let began = Instant::now();
            let replies = talk(&others[key % 4], &format!("SET {key} v|GET {key}")).await;
            assert_eq!(replies, "+OK|$1|v|");
            assert!(
                began.elapsed() < Duration::from_millis(30),
                "key {key}: {:?}",
                began.elapsed()
            );
        }
        if is_paused {
            world.hosts.signal("n5", Signal::CONT);
        } else {
            cluster.start_node(4).unwrap();
        }
        for node in &cluster.all_nodes()[..4] {
            let is_preferred = async || status(node).await["members"][4]["preferred"] == true;
            within(10, "n5 is preferred again", is_preferred).await;
        }
    });
}

#[test]
fn p8_hints_come_home_within_two_seconds_of_their_owners_return() {
    const KEYS: u64 = 1000;
    for_seeds(1..=1, |world| async move {
        let mut cluster = start_ordinary(&world, 3, "").await;
        cluster.kill(2).unwrap();
        let writes: Vec<String> = (0..KEYS).map(|key| format!("SET {key} v")).collect();
        let replies = talk(&cluster.all_nodes()[0], &writes.join("|")).await;
        assert_eq!(replies, "+OK|".repeat(writes.len()));
        let hints = async |node| {
            status(node).await["hints"]["n3"]["count"]
                .as_u64()
                .unwrap_or(0)
        };
        let first = cluster.all_nodes()[0].admin();
        within(2, "every key has a hint", async || {
            hints(&cluster.all_nodes()[0]).await == KEYS
        })
        .await;
        cluster.resume(2).await.unwrap();
        let are_home =
            async || ask(&first, "GET", "/status", None).await.unwrap().1["hints"] == json!({});
        within(2, "no hint is left", are_home).await;
        assert_eq!(status(&cluster.all_nodes()[2]).await["keys"], KEYS);
    });
}

/// Of three members, the two that are left must both vote to take the empty node back. With the second seed, the member
/// that loses its disk was restored too.
#[test]
fn p13_a_member_that_was_restored_regains_its_vote_before_another_loses_its_disk() {
    for_seeds(1..=2, |world| async move {
        let mut cluster = start_ordinary(&world, 3, "").await;
        assert_eq!(talk(&cluster.all_nodes()[0], "SET key v").await, "+OK|");
        let epoch = status(&cluster.all_nodes()[0]).await["ring"]["epoch"].as_u64();
        let (nodes, seconds): (&[usize], _) = if world.seed == 1 {
            (&[2], 20)
        } else {
            (&[0, 2], 320)
        };
        let disk = |node: usize| world.hosts.of(&format!("n{}", node + 1)).disk.clone();
        let copies = [0, 1, 2].map(|node| disk(node).state().age());
        for &node in nodes {
            cluster.kill(node).unwrap();
            cluster.resume(node).await.unwrap();
        }
        for &node in nodes {
            cluster.kill(node).unwrap();
            disk(node).state().restore(copies[node], false);
            cluster.start_node(node).unwrap();
        }
        sleep(Duration::from_secs(seconds)).await;
        let restored = status(&cluster.all_nodes()[2]).await;
        cluster.kill(0).unwrap();
        cluster.process(0).wipe().unwrap();
        cluster.resume(0).await.unwrap();
        assert_eq!(talk(&cluster.all_nodes()[0], "GET key").await, "$1|v|");
        assert_eq!(
            restored["ring"]["epoch"],
            epoch.unwrap() + 2,
            "it makes no more rings than it needs"
        );
    });
}
