//! A cluster whose keys are all on the ring gets a shard. Its nodes have the setting for that only from their restart on.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisClient;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::sites::link;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::key_moves::{strong, until_stored};
use super::shard_http::HttpTalk;
use super::shard_starts::{WITH_SHARD, is_refused, restart};
use super::sites::unlinked_sites;
use super::{RedisTalk, numbered, start, talk, within};
use crate::commands::quorate;
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::{ask, words};
use crate::world::World;

const SEVERAL_KEYS: &str = "EVAL \"return redis.call('INCR', KEYS[2])\" 2 a several";

/// The answer of the first member about the rules, if it gives one.
async fn rules(cluster: &Cluster) -> Value {
    let answer = ask(&cluster.admin(0), "GET", "/cluster/strong", None).await;
    answer.map_or(Value::Null, |it| it.1)
}

pub(super) async fn until_upgraded(cluster: &Cluster) {
    within(180, "the upgrade ends", async || {
        rules(cluster).await["pending"] == false
    })
    .await;
}

async fn upgrade_at_once(cluster: &mut Cluster) {
    for node in cluster.members() {
        restart(cluster, node, WITH_SHARD);
    }
    cluster.ready().await.unwrap();
    until_upgraded(cluster).await;
}

/// The first node is upgraded, and the key `lock` is strong.
async fn only_the_upgraded_node_pauses(cluster: &Cluster) {
    assert_eq!(talk(&cluster.all_nodes()[1], "GET lock").await, "$4|mine|");
    for waiting in ["GET lock", "FLUSHALL", "BLPOP q 1", SEVERAL_KEYS] {
        let reply = talk(&cluster.all_nodes()[0], waiting).await;
        assert!(reply.starts_with("-LOADING"), "{waiting}: {reply}");
    }
    assert_eq!(
        talk(&cluster.all_nodes()[0], "SELECT 1|FLUSHDB|DBSIZE").await,
        "+OK|+OK|:0|"
    );
    for line in ["GET ~lock", "DELETE ~lock", "GET /v1/?prefix=redis/"] {
        let refusal = json!({"status": 503, "outcome": "not_applied"});
        HttpTalk(cluster.all_nodes()[0].client())
            .expect(line, refusal)
            .await;
    }
}

#[test]
fn p19_a_rolling_upgrade_fails_no_request_on_one_ordinary_key() {
    for_seeds(1..=2, |world| async move {
        let mut cluster = start(&world, 3, "").await;
        strong(&cluster, "set redis/0/lock").await;
        let cache = format!(
            "cache set pages/ --size 1GiB --yes --admin {}",
            cluster.admin(0)
        );
        quorate(&cache).await.unwrap();
        talk(&cluster.all_nodes()[0], "SET lock mine").await;
        let addresses = Vec::from_iter(
            cluster
                .all_nodes()
                .iter()
                .map(|it| (it.client(), it.redis().unwrap())),
        );
        let (away, is_over) = (Cell::new(0), Cell::new(false));
        let client = async |number: usize| {
            let mut count = 0;
            while !is_over.get() {
                count += 1;
                let (http, redis) = &addresses[(away.get() + 1 + (number + count) % 2) % 3];
                if let Some(prefix) = ["cart/", "pages/"].get(number) {
                    let line = format!(r#"PATCH /v1/{prefix}a {{"add":1}}"#);
                    HttpTalk(http.clone())
                        .expect(&line, json!({"value": [count]}))
                        .await;
                } else {
                    let mut redis = RedisTalk(RedisClient::connect(redis, None).await.unwrap());
                    let script = "EVAL \"return redis.call('INCR', KEYS[1])\" 1";
                    let commands = format!("INCR a{number}|PUBLISH c 1|{script} b{number}");
                    assert_eq!(redis.say(&commands).await, format!(":{count}|:0|:{count}|"));
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        let operator = async {
            // The second node goes back once.
            for (node, flags) in [
                (0, WITH_SHARD),
                (1, WITH_SHARD),
                (1, &[]),
                (2, WITH_SHARD),
                (1, WITH_SHARD),
            ] {
                away.set(node);
                sleep(Duration::from_secs(2)).await;
                assert!(cluster.stop(node).await.unwrap());
                cluster.start_node_with(node, flags, &[]).unwrap();
                cluster.ready().await.unwrap();
                if node == 0 {
                    only_the_upgraded_node_pauses(&cluster).await;
                }
            }
            until_upgraded(&cluster).await;
            until_stored(&cluster, [1, 6]).await;
            is_over.set(true);
        };
        tokio::join!(join_all((0..4).map(client)), operator);
        let replies = talk(&cluster.all_nodes()[0], &format!("GET lock|{SEVERAL_KEYS}")).await;
        assert_eq!(replies, "$4|mine|:1|");
    });
}

#[test]
fn p20_huge_keys_of_every_type_move_whole_although_an_owner_is_behind() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 3, "").await;
        strong(&cluster, "set redis/0/").await;
        let mut redis = RedisTalk::to(&cluster.all_nodes()[1]).await;
        let (long, name) = ("x".repeat(64 << 10), "n".repeat(900));
        for step in 0..140 {
            if step == 135 {
                assert!(cluster.stop(0).await.unwrap());
            }
            let members = |score: &str| numbered(70, |n| format!("{score} {step}-{n}{name}"));
            let writes = format!(
                "HSET map {step} {long}|HINCRBY map sum 1|RPUSH list {step}{long}|XADD stream {step}-1 f {long}|\
                SADD set {}|ZADD ranks {}",
                members(""),
                members(&step.to_string())
            );
            assert!(!redis.say(&writes).await.contains("|-"));
        }
        redis.say("XGROUP CREATE stream g 0|XREADGROUP GROUP g ann COUNT 3 STREAMS stream >|EXPIRE map 9000|EXPIRE list 9000").await;
        for key in ["map", "list", "stream", "set", "ranks"] {
            let refusal = redis.say(&format!("COPY {key} copy")).await;
            assert!(refusal.contains("too large"), "{key}: {refusal}");
        }
        let reads = format!(
            "HLEN map|HGET map sum|HSTRLEN map 139|PEXPIRETIME map|LLEN list|LINDEX list 70|LINDEX list -1|PEXPIRETIME list|\
            XLEN stream|XPENDING stream g|XREVRANGE stream + - COUNT 1|SCARD set|SISMEMBER set 139-0{name}|PTTL set|\
            ZCARD ranks|ZRANGE ranks -1 -1 WITHSCORES|ZCOUNT ranks 5 6"
        );
        let before = redis.say(&reads).await;
        upgrade_at_once(&mut cluster).await;
        let mut redis = RedisTalk::to(&cluster.all_nodes()[0]).await;
        assert!(redis.say(&reads).await == before);
        assert_eq!(redis.say("XGROUP DELCONSUMER stream g ann").await, ":3|");
        until_stored(&cluster, [0, 5]).await;
    });
}

/// Each transfer also adds to a list, which is huge for the first client, and creates a key.
async fn transfer(address: String, client: usize, heard: &RefCell<[i64; 6]>) {
    let script = "redis.call('DECR', KEYS[1]) redis.call('RPUSH', KEYS[3], 1) redis.call('SET', KEYS[4], 1) \
        return redis.call('INCR', KEYS[2])";
    let mut redis = RedisClient::connect(&address, None).await.unwrap();
    loop {
        let next = heard.borrow()[client] + 1;
        let line =
            format!("EVAL \"{script}\" 4 from{client} to{client} log{client} new{client}-{next}");
        match redis.call(&words(&line)).await {
            Ok(reply) if reply.raw == format!(":{next}\r\n").as_bytes() => {
                heard.borrow_mut()[client] = next;
            }
            Ok(_) | Err(_) => return,
        }
    }
}

async fn kills_during_transactions_and_the_upgrade(world: Rc<World>) {
    let mut cluster = start(&world, 3, "").await;
    strong(&cluster, "set redis/0/").await;
    let (mut redis, long) = (
        RedisTalk::to(&cluster.all_nodes()[0]).await,
        "x".repeat(64 << 10),
    );
    for _ in 0..14 {
        redis
            .say(&format!("RPUSH log0 {}", numbered(10, |_| long.clone())))
            .await;
    }
    redis
        .say("RPUSH only job|SELECT 1|SET plain 1 EX 9000|SELECT 0")
        .await;
    network(|it| [it.delay, it.jitter] = [Duration::from_millis(2); 2]);
    let heard = RefCell::new([0; 6]);
    let addresses = Vec::from_iter(cluster.all_nodes().iter().map(|it| it.redis().unwrap()));
    let clients = join_all((0..6).map(|it| transfer(addresses[it % 3].clone(), it, &heard)));
    let killing = async {
        sleep(Duration::from_millis(fastrand::u64(500..900))).await;
        // The pop is not confirmed before the kill.
        assert_eq!(redis.say("LPOP only").await, "$3|job|");
        (0..3).for_each(|node| drop(cluster.kill(node)));
    };
    tokio::join!(clients, killing);
    (0..3).for_each(|node| restart(&mut cluster, node, WITH_SHARD));
    for _ in 0..6 {
        let epoch = rules(&cluster).await["epoch"].take();
        within(120, "the upgrade takes a step", async || {
            let shown = rules(&cluster).await;
            shown["epoch"].as_u64() > epoch.as_u64() || shown["pending"] == false
        })
        .await;
        sleep(Duration::from_millis(fastrand::u64(..300))).await;
        restart(&mut cluster, fastrand::usize(..3), WITH_SHARD);
        cluster.ready().await.unwrap();
    }
    until_upgraded(&cluster).await;
    let mut redis = RedisTalk::to(&cluster.all_nodes()[1]).await;
    for (client, heard) in heard.take().into_iter().enumerate() {
        let to = redis.number(&format!("GET to{client}")).await;
        assert!(
            heard > 0 && (heard..=heard + 1).contains(&to),
            "{to} after {heard}"
        );
        let reads = format!(
            "INCRBY from{client} 0|LLEN log{client}|EXISTS new{client}-{to}|EXISTS new{client}-{}",
            to + 1
        );
        let logged = to + if client == 0 { 140 } else { 0 };
        assert_eq!(redis.say(&reads).await, format!(":-{to}|:{logged}|:1|:0|"));
    }
    let replies = redis.say("LRANGE only 0 -1|SELECT 1|PERSIST plain").await;
    assert_eq!(replies, "*1|$3|job|+OK|:1|");
}

#[test]
fn p21_transactions_end_whole_and_taken_elements_return_despite_kills_at_any_step() {
    for_seeds(1..=6, kills_during_transactions_and_the_upgrade);
}

#[test]
fn a_lost_member_is_forgotten_during_the_upgrade_of_strong_keys() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 4, "").await;
        strong(&cluster, "set redis/0/").await;
        talk(
            &cluster.all_nodes()[0],
            &format!("MSET {}", numbered(30, |n| format!("k{n} {n}"))),
        )
        .await;
        cluster.kill(3).unwrap();
        (0..3).for_each(|node| restart(&mut cluster, node, WITH_SHARD));
        sleep(Duration::from_secs(20)).await;
        let admin = cluster.admin(0);
        let refusal = quorate(&format!("strong set x/ --admin {admin}"))
            .await
            .unwrap_err();
        assert!(refusal.contains("until the upgrade has moved"), "{refusal}");
        for words in ["forget n4 --accept-data-loss", "commit"] {
            quorate(&format!("cluster {words} --admin {admin}"))
                .await
                .unwrap();
        }
        until_upgraded(&cluster).await;
        assert_eq!(
            talk(&cluster.all_nodes()[0], "DBSIZE|GET k7").await,
            ":30|$1|7|"
        );
    });
}

#[test]
fn keys_that_do_not_fit_stay_ordinary_and_a_finding_says_so() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 3, "").await;
        talk(&cluster.all_nodes()[0], "SETRANGE a 1000000 x").await;
        world.hosts.of("n3").disk.state().left = Some(1 << 20);
        upgrade_at_once(&mut cluster).await;
        let has_finding = async || {
            let shown = ask(&cluster.admin(0), "GET", "/figures", None).await;
            shown
                .unwrap()
                .1
                .to_string()
                .contains("has left Redis keys and caches ordinary")
        };
        within(10, "the finding shows", &has_finding).await;
        let replies = talk(&cluster.all_nodes()[0], &format!("STRLEN a|{SEVERAL_KEYS}")).await;
        assert!(replies.starts_with(":1000001|-UNSUPPORTED"), "{replies}");
        world.hosts.of("n3").disk.state().left = None;
        strong(&cluster, "set redis/").await;
        until_stored(&cluster, [0, 1]).await;
        assert!(!has_finding().await);
    });
}

#[test]
fn p17_shared_keys_stay_ordinary_and_a_site_with_a_home_is_refused() {
    for_seeds(1..=2, |world| async move {
        let mut sites: [_; 2] = unlinked_sites(&world, 1, "").await;
        let (operated, shared) = (
            sites.each_ref().map(|it| it.operated.clone()),
            ["redis/0/".to_owned()],
        );
        link(&operated, &shared, &shared[..world.seed as usize % 2])
            .await
            .unwrap();
        if world.seed % 2 == 1 {
            restart(&mut sites[0].cluster, 0, WITH_SHARD);
            let name = &sites[0].cluster.all_nodes()[0].name;
            return is_refused(&world, name, "Redis keys that have a home").await;
        }
        for upgraded in 0..2 {
            upgrade_at_once(&mut sites[upgraded].cluster).await;
            for site in &sites {
                site.say("INCR likes").await;
            }
            let wanted = format!("$1|{}|", 2 * upgraded + 2);
            for site in &sites {
                within(60, "both additions arrive", async || {
                    site.say("GET likes").await == wanted
                })
                .await;
            }
        }
        assert_eq!(
            sites[0].say(&format!("SELECT 1|{SEVERAL_KEYS}")).await,
            "+OK|:1|"
        );
    });
}
