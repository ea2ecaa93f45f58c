//! Tests that tell one story each, on simulated nodes. Their limits are on simulated time, so a busy machine cannot
//! fail them. This file has what they share.

mod disks;
mod key_moves;
mod members;
mod order;
mod ordinary_keys;
mod outages;
mod planned_steps;
mod queue_reports;
mod queues;
mod races;
mod scripts;
mod shard;
mod shard_caches;
mod shard_clients;
mod shard_http;
mod shard_lists;
mod shard_masters;
mod shard_members;
mod shard_moments;
mod shard_notices;
mod shard_pipelines;
pub mod shard_sites;
mod shard_starts;
mod site_rules;
mod sites;
mod strong;
mod tracking;
mod transactions;

use std::rc::Rc;
use std::time::Duration;

use quorate::client::redis::{RedisClient, RedisValue};
use quorate_lab::harness::Cluster;
use quorate_lab::harness::node::{NodeProcess, Wiring};
use quorate_lab::harness::simulator::Simulator;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::workloads::{ask, of_admin, words};
use crate::world::World;

/// Starts a cluster, and waits until its nodes know each other and the time. Spaces separate the flags.
async fn start(world: &Rc<World>, nodes: u16, flags: &str) -> Cluster {
    start_wired(world, nodes, flags, Wiring::Direct).await
}

async fn start_wired(world: &Rc<World>, nodes: u16, flags: &str, wiring: Wiring) -> Cluster {
    let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
    let simulator: Rc<dyn Simulator> = world.clone();
    let cluster = Cluster::start((nodes, 0), wiring, &world.dir, &flags, Some(&simulator)).await;
    sleep(Duration::from_secs(1)).await;
    cluster.unwrap()
}

/// The same, and makes all Redis keys ordinary.
async fn start_ordinary(world: &Rc<World>, nodes: u16, flags: &str) -> Cluster {
    let cluster = start(world, nodes, flags).await;
    set_rule(&cluster, "redis/", false).await;
    cluster
}

/// The Redis keys are ordinary with an odd seed, and strong with an even one.
async fn start_either(world: &Rc<World>, nodes: u16) -> Cluster {
    if world.seed.is_multiple_of(2) {
        start(world, nodes, "").await
    } else {
        start_ordinary(world, nodes, "").await
    }
}

/// Asks for the keys of a prefix to become strong, or ordinary.
async fn ask_for_rule(cluster: &Cluster, prefix: &str, is_strong: bool) {
    let rule = json!({"prefix": prefix, "remove": !is_strong});
    let answer = ask(&cluster.admin(0), "POST", "/cluster/strong", Some(&rule)).await;
    let (status, answer) = answer.unwrap();
    assert_eq!(status, 200, "{answer}");
}

async fn rules(cluster: &Cluster) -> Value {
    of_admin(&cluster.all_nodes()[0].client(), "/cluster/strong").await
}

async fn until_in_force(cluster: &Cluster) {
    let is_done = async || rules(cluster).await["pending"] == false;
    within(30, "the rule is in force", is_done).await;
}

/// Makes the keys of a prefix strong, or ordinary. The further second lets their former engine delete them.
async fn set_rule(cluster: &Cluster, prefix: &str, is_strong: bool) {
    ask_for_rule(cluster, prefix, is_strong).await;
    until_in_force(cluster).await;
    sleep(Duration::from_secs(1)).await;
}

fn both_ways(links: &[(usize, usize)]) -> Vec<(usize, usize)> {
    links.iter().flat_map(|&(a, b)| [(a, b), (b, a)]).collect()
}

/// The index of the node that leads the shard, once it has served a request.
async fn leader(cluster: &Cluster) -> usize {
    let nodes = cluster.all_nodes();
    assert_eq!(talk(&nodes[0], "EXISTS none").await, ":0|");
    let place = of_admin(&nodes[0].client(), "/ring/redis%2F0%2Fnone").await;
    let leader = nodes.iter().position(|it| place["leader"] == it.name);
    leader.unwrap()
}

async fn status(node: &NodeProcess) -> Value {
    ask(&node.admin(), "GET", "/status", None).await.unwrap().1
}

/// The index of the node that decides the writes to this ordinary key of Redis database 0.
async fn first_owner(cluster: &Cluster, key: &str) -> usize {
    let nodes = cluster.all_nodes();
    let ring = of_admin(&nodes[0].client(), &format!("/ring/redis%2F0%2F{key}")).await;
    nodes
        .iter()
        .position(|it| ring["owners"][0] == it.name)
        .unwrap()
}

/// Marks a member `down` or `up`, by a command at n1.
async fn mark(cluster: &Cluster, node: &str, how: &str) {
    let (path, body) = (format!("/cluster/{how}"), json!({"node": node}));
    let answer = ask(&cluster.admin(0), "POST", &path, Some(&body))
        .await
        .unwrap();
    assert_eq!(answer.0, 200, "{}", answer.1);
}

/// So many words, each made from its number.
fn numbered(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

/// Fails unless the condition comes true within so many seconds.
async fn within(seconds: u64, what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + Duration::from_secs(seconds);
    while !is_true().await {
        assert!(Instant::now() < until, "not within {seconds} s: {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// A connection to a node's Redis listener. It shows replies as they are sent, with `|` for each end of a line.
struct RedisTalk(RedisClient);

impl RedisTalk {
    async fn to(node: &NodeProcess) -> Self {
        Self(
            RedisClient::connect(&node.redis().unwrap(), None)
                .await
                .unwrap(),
        )
    }

    /// Sends commands in one piece. They are separated by `|`.
    async fn say(&mut self, commands: &str) -> String {
        let commands: Vec<_> = commands.split('|').map(words).collect();
        let answers = self.0.pipeline(&commands).await.unwrap();
        let bytes: Vec<u8> = answers.into_iter().flat_map(|it| it.raw).collect();
        String::from_utf8_lossy(&bytes).replace("\r\n", "|")
    }

    /// The number in the reply to a command, or 0 for no value.
    async fn number(&mut self, command: &str) -> i64 {
        let reply = self.say(command).await;
        let last = reply
            .trim_end_matches('|')
            .rsplit(['|', ':'])
            .next()
            .unwrap();
        let number = if reply == "$-1|" {
            Ok(0)
        } else {
            last.trim().parse()
        };
        number.unwrap_or_else(|_| panic!("{command}: {reply}"))
    }

    /// The strings in the reply to a command, also those of nested arrays.
    async fn strings(&mut self, command: &str) -> Vec<String> {
        fn strings_of(value: RedisValue) -> Vec<String> {
            if let RedisValue::Array(items) = value {
                return items.into_iter().flat_map(strings_of).collect();
            }
            let RedisValue::Bulk(text) = value else {
                panic!("{value:?} is no string");
            };
            vec![String::from_utf8_lossy(&text).into_owned()]
        }
        strings_of(self.0.call(&words(command)).await.unwrap().value)
    }
}

/// The replies to these commands on a new connection.
async fn talk(node: &NodeProcess, commands: &str) -> String {
    RedisTalk::to(node).await.say(commands).await
}

/// Runs six clients at once, spread over the nodes, and adds up their results.
async fn in_parallel(cluster: &Cluster, client: impl AsyncFn(usize, RedisTalk) -> i64) -> i64 {
    let nodes = cluster.member_nodes().collect::<Vec<_>>();
    let run = async |number: usize| {
        client(number, RedisTalk::to(nodes[number % nodes.len()]).await).await
    };
    futures_util::future::join_all((0..6).map(run))
        .await
        .iter()
        .sum()
}
