//! Tracking, waits, watches and feeds on the keys that a shard holds. The first three nodes are its voters.

use std::time::Duration;

use quorate::client::Client;
use quorate::client::events::EventStream;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::node::NodeProcess;
use quorate_lab::harness::treatment::Treatment;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::both_ways;
use super::shard::lines_with;
use super::shard_http::HttpTalk;
use super::tracking::TrackingTalk;
use super::{RedisTalk, start, talk};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::world::World;

/// A notice arrives well within this time.
const NOTICE_TIME: Duration = Duration::from_millis(300);

/// Runs commands while the fourth node is cut off, and replaces the leader before that node can hear of them.
async fn write_unheard(world: &World, cluster: &mut Cluster, commands: &str) {
    let leaders = || lines_with(world, "this node leads the shard");
    let (_, leader) = *leaders().last().unwrap();
    let other = (leader + 1) % 3;
    cluster.treat(&both_ways(&[(3, 0), (3, 1), (3, 2)]), Treatment::Cut);
    // The answer to a waiting query may still arrive after the cut, so another key uses that query up.
    talk(&cluster.all_nodes()[other], "SET kk 1|DEL kk").await;
    talk(&cluster.all_nodes()[other], commands).await;
    cluster.kill(leader).unwrap();
    talk(&cluster.all_nodes()[other], "GET k").await;
    cluster.treat(&[], Treatment::Cut);
    cluster.resume(leader).await.unwrap();
}

#[test]
fn a_cache_is_emptied_when_its_node_may_have_missed_a_notice() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 5, "").await;
        let commands = "HELLO 3|CLIENT TRACKING ON|GET k|GET other";
        let mut client = TrackingTalk::to(&cluster.all_nodes()[3], commands).await;
        assert_eq!(client.told_within(10_000).await, "");
        write_unheard(&world, &mut cluster, "SET k 1").await;
        assert_eq!(client.told_within(2000).await, "k other *");
        client.say("GET k").await;
        talk(&cluster.all_nodes()[4], "RENAME k other").await;
        assert_eq!(client.told().await, "k");
        client.say("GET k").await;
        for voter in [0, 1] {
            cluster.process(voter).signal(Signal::STOP).unwrap();
        }
        assert_eq!(client.told_within(5500).await, "k *", "no leader answers");
    });
}

/// A notice and a reply take different links, so either may come first.
#[test]
fn no_invalidation_is_lost_by_overtaking_its_read() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 4, "").await;
        let nodes = cluster.all_nodes();
        let mut client = TrackingTalk::to(&nodes[3], "HELLO 3|CLIENT TRACKING ON|GET k").await;
        let mut writer = RedisTalk::to(&nodes[3]).await;
        network(|it| it.jitter = Duration::from_millis(20));
        let mut stale = 0;
        for round in 0..100 {
            let read = format!("EVAL \"return redis.call('exists', 'k{round}')\" 0");
            let write = format!("SET k{round} 1");
            let (seen, _) = tokio::join!(client.say(&read), writer.say(&write));
            client.1.clear();
            let told = client.told_within(400).await;
            if seen.unwrap() == ":0|" {
                assert_eq!(told, format!("k{round}"));
                stale += 1;
            }
        }
        assert!(stale > 10, "{stale}");
    });
}

#[test]
fn a_wait_ends_with_each_kind_of_change_on_any_node() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 4, "").await;
        let nodes = Vec::from_iter(cluster.all_nodes().iter().map(|it| HttpTalk(it.client())));
        let mut redis = RedisTalk::to(&cluster.all_nodes()[1]).await;
        let rows = [
            ("SET k 1", 200),
            ("INCR k", 200),
            ("RENAME k other", 404),
            ("RENAME other k", 200),
            ("PEXPIRE k 1100", 200),
            // The key expires meanwhile.
            ("PING", 404),
            ("HSET k a 1", 200),
            ("FLUSHALL", 404),
        ];
        let wait = async |http: &HttpTalk| {
            let before = http.with("", "GET ~k").await;
            let tag = before["etag"].as_str().filter(|_| before["status"] == 200);
            let header = tag.map_or_default(|it| format!("If-None-Match: {it}"));
            (http.with(&header, "GET ~k?wait=8").await, Instant::now())
        };
        for ((write, status), http) in rows.into_iter().zip(nodes.iter().cycle()) {
            let writing = async {
                sleep(Duration::from_secs(1)).await;
                redis.say(write).await;
                Instant::now()
            };
            let ((answer, ended), written) = tokio::join!(wait(http), writing);
            assert_eq!(answer["status"], status, "{write}: {answer}");
            assert!(ended < written + NOTICE_TIME, "{write}");
        }
        // The notices of these long names push that of the first key out of the leader's log.
        let flood = "redis.call('set','k',6) local long = string.rep('x',900) \
            for n = 1,1e4 do redis.call('set',long..n%2,n) end";
        let flooding = async {
            sleep(Duration::from_secs(1)).await;
            redis.0.call(&["EVAL", flood, "0"]).await.unwrap();
            Instant::now()
        };
        let ((answer, ended), written) = tokio::join!(wait(&nodes[3]), flooding);
        assert_eq!(answer["value"], json!([6]), "{answer}");
        assert!(ended < written + NOTICE_TIME);
        let writing = async {
            sleep(Duration::from_millis(500)).await;
            write_unheard(&world, &mut cluster, "SET k 7").await;
        };
        let ((answer, _), ()) = tokio::join!(wait(&nodes[3]), writing);
        assert_eq!(answer["value"], json!([7]), "{answer}");
        assert_eq!(wait(&nodes[3]).await.0["status"], 304);
    });
}

/// Asks for the changes under `red` after the cursor. Returns the progress and the keys.
async fn changes(node: &NodeProcess, cursor: &mut Value) -> String {
    let query = json!({"prefix": "red", "cursor": cursor});
    let line = format!("POST /v1/?many=changes {query}");
    let answer = HttpTalk(node.client()).with("", &line).await;
    *cursor = answer["cursor"].clone();
    let keys = answer["keys"].as_array().unwrap().iter();
    let words = [&answer["progress"]].into_iter().chain(keys);
    Vec::from_iter(words.map(|it| it.as_str().unwrap())).join(" ")
}

#[test]
fn a_feed_names_the_changed_keys_of_both_engines() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 4, "").await;
        let (nodes, cursor) = (cluster.all_nodes(), &mut Value::Null);
        assert_eq!(changes(&nodes[0], cursor).await, "gap");
        talk(&nodes[1], "SET a 1|SELECT 3|RPUSH b x").await;
        (HttpTalk(nodes[2].client()).with("", r#"POST /v1/red {"value":1}"#)).await;
        sleep(NOTICE_TIME).await;
        let both = "complete red redis/0/a redis/3/b";
        assert_eq!(changes(&nodes[3], cursor).await, both);
        assert_eq!(changes(&nodes[1], cursor).await, "complete");
        talk(&nodes[1], "FLUSHDB").await;
        assert_eq!(changes(&nodes[2], cursor).await, "gap");
        let many = "for i=1,20000 do redis.call('set',i,1) end";
        talk(&nodes[1], &format!("EVAL \"{many}\" 0")).await;
        let pages = [
            changes(&nodes[0], cursor).await,
            changes(&nodes[3], cursor).await,
        ];
        assert!(pages[0].starts_with("behind") && pages[1].starts_with("complete"));
        assert_eq!(pages.concat().matches("redis/0/").count(), 20_000);
        write_unheard(&world, &mut cluster, "SET k 1").await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(changes(&cluster.all_nodes()[3], cursor).await, "gap");
    });
}

/// A stream of events.
pub(super) struct WatchTalk(EventStream);

impl WatchTalk {
    pub(super) async fn to(node: &NodeProcess, prefix: &str) -> Self {
        let path = format!("/v1/?watch=true&prefix={prefix}");
        let client = Client::new(node.client());
        let stream = EventStream::open(&client, &path, Duration::from_secs(5)).await;
        Self(stream.unwrap())
    }

    /// The events until there is none for a second, each with its key and its value.
    pub(super) async fn events(&mut self) -> String {
        let mut events = Vec::new();
        while let Ok(event) = timeout(Duration::from_secs(1), self.0.next()).await {
            let event = event.unwrap();
            let data: Value = serde_json::from_str(&event.data).unwrap();
            let fields = ["key", "value", "huge"].map(|name| &data[name]);
            let fields = fields.iter().filter(|it| !it.is_null());
            let shown: String = fields.flat_map(|it| [" ".into(), it.to_string()]).collect();
            events.push(event.name + &shown.replace('"', "").replace("redis/", ""));
        }
        events.join(", ")
    }
}

#[test]
fn a_watch_follows_the_keys_of_both_engines() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 4, "").await;
        let nodes = cluster.all_nodes();
        let mut redis = RedisTalk::to(&nodes[0]).await;
        let http = HttpTalk(nodes[1].client());
        let mut of_ring = WatchTalk::to(&nodes[3], "redo").await;
        assert_eq!(of_ring.events().await, "ready");
        redis.say("SET a 1").await;
        let mut both = WatchTalk::to(&nodes[3], "red").await;
        let mut narrow = WatchTalk::to(&nodes[2], "redis/1/").await;
        assert_eq!(both.events().await, "put 0/a [1], ready");
        http.with("", r#"POST /v1/redo {"value":2}"#).await;
        assert_eq!(both.events().await, "put redo [2]");
        let huge = r#"EVAL "for i=1,9 do redis.call('hset','h',i,string.rep('x',1000000)) end" 0"#;
        for (write, events) in [
            ("RENAME a b", "delete 0/a, put 0/b [1]"),
            ("SET b 3 PX 500", "put 0/b [3], delete 0/b"),
            (huge, "put 0/h true"),
            ("FLUSHDB", "reset, put redo [2], ready"),
        ] {
            redis.say(write).await;
            assert_eq!(both.events().await, events, "{write}");
        }
        assert_eq!(of_ring.events().await, "put redo [2]");
        assert_eq!(narrow.events().await, "ready");
        write_unheard(&world, &mut cluster, "SET k 4").await;
        sleep(Duration::from_secs(2)).await;
        let events = both.events().await;
        let all = "reset, put 0/k [4], put redo [2], ready";
        assert!(events.ends_with(all), "{events}");
    });
}
