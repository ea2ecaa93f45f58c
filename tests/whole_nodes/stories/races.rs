//! What HTTP clients hear when they race for a key during faults, and when no owner answers.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::{Client, Request};
use quorate_lab::harness::node::NodeProcess;
use quorate_lab::harness::treatment::Treatment;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{start, start_ordinary, talk, within};
use crate::seeds::for_seeds;
use crate::workloads::{ask, of_admin};

/// Sends a request with these header lines, and returns the status and the body.
async fn send(at: &str, method: &'static str, path: &str, fields: &str) -> (u16, Value) {
    let request = Request {
        fields: fields.to_owned(),
        ..Request::json(method, path, Some(&json!({"value": at})))
    };
    let answer = Client::new(at).ask(&request, Duration::from_secs(9)).await;
    let answer = answer.unwrap();
    (answer.status, serde_json::from_slice(&answer.body).unwrap())
}

#[test]
fn p14_through_stalls_and_a_cut_link_one_client_at_most_hears_that_it_created_a_key() {
    for_seeds(1..=2, |world| async move {
        let cluster = start(&world, 3, "").await;
        let nodes: Vec<String> = cluster
            .all_nodes()
            .iter()
            .map(NodeProcess::client)
            .collect();
        cluster.treat(&[(0, 1), (1, 0)], Treatment::Cut);
        let contested = Cell::new(0);
        let create = async |at: &String, key: usize| {
            let path = format!("/v1/{key}");
            let id = format!("idempotency-key: {at}-{key}\r\n");
            let (status, body) = send(at, "POST", &path, &id).await;
            if body["reason"] != "contested" {
                return status;
            }
            assert_eq!((status, &body["outcome"]), (503, &json!("unknown")));
            contested.update(|it| it + 1);
            send(at, "POST", &path, &id).await.0
        };
        let race = async |key: usize| {
            sleep(Duration::from_millis(50) * u32::try_from(key).unwrap()).await;
            let statuses = join_all(nodes.iter().map(|at| create(at, key))).await;
            let winners = statuses.iter().filter(|it| **it == 201).count();
            assert!(winners <= 1, "key {key}: {statuses:?}");
            winners
        };
        let stalls = async {
            for name in ["n1", "n2", "n3"] {
                sleep(Duration::from_millis(1500)).await;
                world.hosts.signal(name, Signal::STOP);
                sleep(Duration::from_millis(1500)).await;
                world.hosts.signal(name, Signal::CONT);
            }
        };
        let (winners, ()) = tokio::join!(join_all((0..200).map(race)), stalls);
        let won: usize = winners.iter().sum();
        assert!(won > 100, "only {won} keys have a winner");
        assert!(contested.get() > 0, "no two creates have raced");
    });
}

#[test]
fn p5_without_an_owner_no_answer_calls_a_key_absent_and_writes_go_on() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_ordinary(&world, 5, "").await;
        let node = &cluster.all_nodes()[0];
        let at = node.client();
        let mut name = 0;
        let key = loop {
            name += 1;
            let key = format!("redis%2F0%2F{name}");
            let ring = of_admin(&at, &format!("/ring/{key}")).await;
            let owners = ring["owners"].as_array().unwrap();
            if !owners.iter().any(|it| it == "n1" || it == "n2") {
                break format!("/v1/{key}");
            }
        };
        assert_eq!(send(&at, "POST", &key, "").await.0, 201);
        let links = [0, 1].map(|a| [2, 3, 4].map(|b| [(a, b), (b, a)]));
        cluster.treat(links.as_flattened().as_flattened(), Treatment::Cut);
        within(10, "n1 has noticed the cut", async || {
            ask(&at, "GET", &key, None).await.unwrap().0 != 504
        })
        .await;

        let renewal = format!("{key}?ttl=60");
        let mut answers = Vec::new();
        for (method, path) in [("GET", &*key), ("GET", "/v1/?prefix="), ("PATCH", &renewal)] {
            let body = (method == "PATCH").then(|| json!({}));
            answers.push(ask(&at, method, path, body.as_ref()).await.unwrap());
        }
        for condition in ["if-match: *\r\n", "if-none-match: *\r\n"] {
            answers.push(send(&at, "PUT", &key, condition).await);
        }
        for (status, body) in answers {
            assert_eq!(
                (status, &body["outcome"]),
                (503, &json!("not_applied")),
                "{body}"
            );
        }
        for command in [
            "GET #",
            "EXISTS #",
            "EXPIRE # 60",
            "HDEL # f",
            "KEYS *",
            "DBSIZE",
            "EVAL return(redis.call('GET',KEYS[1])) 1 #",
        ] {
            let reply = talk(node, &command.replace('#', &name.to_string())).await;
            assert!(reply.starts_with("-TRYAGAIN"), "{command}: {reply}");
        }

        assert_eq!(send(&at, "POST", &key, "").await.0, 201);
        assert_eq!(ask(&at, "GET", &key, None).await.unwrap().0, 200);
    });
}

#[test]
fn p14_without_a_majority_only_a_change_may_require_that_its_key_exists() {
    for_seeds(1..=2, |world| async move {
        let cluster = start(&world, 3, "").await;
        let at = cluster.all_nodes()[0].client();
        let change = json!({"fields": {"theme": {"set": "dark"}}});
        let created = ask(&at, "PATCH", "/v1/session?quorum=3", Some(&change)).await;
        assert_eq!(created.unwrap().0, 200);
        cluster.treat(&[(0, 1), (1, 0), (0, 2), (2, 0)], Treatment::Cut);
        let (path, exists) = ("/v1/session?quorum=1", "if-match: *\r\n");
        within(10, "the session is changed", async || {
            let request = Request {
                fields: exists.to_owned(),
                ..Request::json("PATCH", path, Some(&change))
            };
            let answer = Client::new(&at).ask(&request, Duration::from_secs(9)).await;
            answer.unwrap().status == 200
        })
        .await;
        assert_eq!(send(&at, "PUT", path, exists).await.0, 503);
    });
}

#[test]
fn a_flush_fails_where_a_single_owner_may_lack_a_key() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_ordinary(&world, 4, "").await;
        let node = &cluster.all_nodes()[0];
        let links = [0, 1].map(|a| [2, 3].map(|b| [(a, b), (b, a)]));
        cluster.treat(links.as_flattened().as_flattened(), Treatment::Cut);
        within(10, "one owner and a fallback answer a list", async || {
            talk(node, "DBSIZE").await == ":0|"
        })
        .await;
        let reply = talk(node, "FLUSHDB").await;
        assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
    });
}
