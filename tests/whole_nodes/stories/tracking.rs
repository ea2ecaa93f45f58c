//! What clients with `CLIENT TRACKING` are told, on other nodes than the writer's.

use std::time::Duration;

use quorate_lab::harness::node::NodeProcess;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{RedisTalk, numbered, start, talk, within};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::{ask, words};

/// The invalidation of all keys.
const ALL: &str = "*";

/// A connection that keeps the invalidations which arrive between its replies.
pub(super) struct TrackingTalk(RedisTalk, pub(super) Vec<String>);

impl TrackingTalk {
    pub(super) async fn to(node: &NodeProcess, commands: &str) -> Self {
        let mut this = Self(RedisTalk::to(node).await, Vec::new());
        let reply = this.say(commands).await;
        assert!(reply.is_some_and(|it| !it.starts_with('-')), "{commands}");
        this
    }

    /// The reply to the last of these commands. `None` if the connection is closed.
    pub(super) async fn say(&mut self, commands: &str) -> Option<String> {
        let mut reply = String::new();
        for command in commands.split('|') {
            let mut answer = self.0.0.call(&words(command)).await.ok()?;
            loop {
                reply = String::from_utf8_lossy(&answer.raw).replace("\r\n", "|");
                if !reply.starts_with('>')
                    && !reply.starts_with("*3|$7|message|$20|__redis__:invalidate|")
                {
                    break;
                }
                let last = reply.trim_end_matches('|').rsplit('|').next()?;
                self.1.push(
                    if ["_", "$-1"].contains(&last) {
                        ALL
                    } else {
                        last
                    }
                    .to_owned(),
                );
                answer = self.0.0.receive().await.ok()?;
            }
        }
        Some(reply)
    }

    /// The keys of which it is told within so many milliseconds.
    pub(super) async fn told_within(&mut self, millis: u64) -> String {
        sleep(Duration::from_millis(millis)).await;
        self.say("PING").await.unwrap();
        std::mem::take(&mut self.1).join(" ")
    }

    pub(super) async fn told(&mut self) -> String {
        self.told_within(200).await
    }
}

#[test]
fn a_client_is_told_once_of_each_change_of_a_key_that_it_has_read() {
    for_seeds(1..=1, |world| async move {
        network(|it| it.jitter = Duration::from_millis(4));
        let cluster = start(&world, 3, "").await;
        let [here, there, _] = cluster.all_nodes() else {
            panic!()
        };
        let mut client = TrackingTalk::to(here, "HELLO 3|CLIENT TRACKING ON").await;
        for (write, read) in [
            ("SET k 1", "GET k"),
            ("INCR k", "MGET k other"),
            ("DEL k", "MULTI|PTTL k|GET k|EXEC"),
            ("RPUSH k a", "LLEN k"),
            (
                "DEL k|HSET k a 1",
                "EVAL_RO \"return redis.call('hget', KEYS[1], 'a')\" 1 k",
            ),
            ("HSET k b 2", "HGETALL k"),
        ] {
            talk(there, write).await;
            client.say(read).await;
            assert_eq!(client.told().await, "", "{read}");
            talk(there, "SET unread 1|EXPIRE k 1000|SET k 5").await;
            assert_eq!(client.told().await, "k", "{read}");
        }
        client.say("GET k|SET k 6|PING").await;
        assert_eq!(client.1, ["k"], "the own write is told with its reply");
        talk(there, "SET k 7 PX 1000").await;
        assert_eq!(client.told().await, "k");
        client.say("GET k").await;
        assert_eq!(client.told_within(700).await, "");
        assert_eq!(client.told_within(250).await, "k");
        client.say("SET k 8|GET k").await;
        talk(there, "FLUSHDB").await;
        let of_other_node = client.told().await;
        talk(here, "FLUSHALL").await;
        let told = format!("{of_other_node}, {}", client.told().await);
        assert_eq!(told, "k other *, *");
        client.say("GET k").await;
        client.0.0.send(b"BLPOP none 1\r\n").await.unwrap();
        talk(there, "SET k 9").await;
        assert_eq!(
            client.0.0.receive().await.unwrap().raw[0],
            b'>',
            "a blocked client is told at once"
        );
        client.0.0.receive().await.unwrap();
        client.say("GET k|CLIENT TRACKING OFF").await;
        talk(there, "SET k 9").await;
        assert_eq!(client.told().await, "");
        let began = Instant::now();
        talk(here, "CLIENT TRACKING ON|GET k|RESET").await;
        assert!(began.elapsed() < Duration::from_millis(500));
    });
}

#[test]
fn the_options_choose_the_keys_of_which_a_client_is_told() {
    for_seeds(1..=1, |world| async move {
        network(|it| it.jitter = Duration::from_millis(4));
        let cluster = start(&world, 3, "").await;
        let [here, there, _] = cluster.all_nodes() else {
            panic!()
        };
        // The options and the client's commands, and what it is told of its own writes and of those of another client.
        for (options, commands, own, others) in [
            ("OPTIN", "GET a|CLIENT CACHING YES|GET b|GET c", "", "b"),
            (
                "OPTIN",
                "CLIENT CACHING YES|MULTI|GET a|GET b|EXEC|GET c",
                "",
                "a b",
            ),
            ("OPTOUT", "GET a|CLIENT CACHING NO|GET b|GET c", "", "a c"),
            ("", "MULTI|GET a|SET b 0|EXEC", "", "a"),
            (
                "NOLOOP",
                "GET a|INCR a|SET a 1|GET a|GET b|SETNX b 1",
                "",
                "a b",
            ),
            ("BCAST PREFIX a PREFIX c", "SET a 0|SET b 0", "a", "a c"),
            ("BCAST NOLOOP", "SET a 0|INCR b|INCR b", "", "a b c"),
        ] {
            let mut client = TrackingTalk::to(
                here,
                &format!("HELLO 3|CLIENT TRACKING ON {options}|{commands}"),
            )
            .await;
            assert_eq!(client.told().await, own, "{options}: {commands}");
            for key in ["a", "b", "c"] {
                talk(there, &format!("INCR {key}")).await;
                sleep(Duration::from_millis(50)).await;
            }
            assert_eq!(client.told().await, others, "{options}: {commands}");
        }
        let mut client = TrackingTalk::to(here, "HELLO 3|CLIENT TRACKING ON BCAST").await;
        talk(there, "SET a 1 PX 1000").await;
        assert_eq!(client.told_within(900).await, "a");
        assert_eq!(client.told_within(250).await, "a");
    });
}

#[test]
fn a_client_is_told_of_an_eviction_and_of_keys_that_leave_the_full_table() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, "--memory 256MiB").await;
        let [here, there, _] = cluster.all_nodes() else {
            panic!()
        };
        let rule = json!({"prefix": "redis/0/c", "size": 1 << 20});
        assert_eq!(
            ask(&cluster.admin(0), "POST", "/cluster/cache", Some(&rule))
                .await
                .unwrap()
                .0,
            200
        );
        let mut client =
            TrackingTalk::to(here, "HELLO 3|CLIENT TRACKING ON|SET cold 1|GET cold").await;
        let mut turns = 0..;
        within(120, "the eviction is told", async || {
            talk(
                there,
                &format!("SET c{} {}", turns.next().unwrap(), "x".repeat(50_000)),
            )
            .await;
            client.told().await == "cold"
        })
        .await;
        assert_eq!(talk(there, "EXISTS cold").await, ":0|");
        // The table has 16 MiB.
        for turn in 0..26 {
            client
                .say(&format!(
                    "EXISTS {}",
                    numbered(500, |it| format!("{turn}-{it}-{}", "x".repeat(1000)))
                ))
                .await;
        }
        let (told, info) = (client.told().await, talk(here, "INFO stats").await);
        let kept: usize = info
            .split('|')
            .find_map(|it| it.strip_prefix("tracking_total_keys:"))
            .unwrap()
            .parse()
            .unwrap();
        assert!((11_000..12_500).contains(&kept), "{kept}");
        assert_eq!((told.split(' ').count(), &told[..2]), (13_000 - kept, "0-"));
    });
}

#[test]
fn invalidations_are_redirected_to_a_client_of_any_node_which_learns_when_they_end() {
    for_seeds(1..=3, |world| async move {
        let case = world.seed;
        let cluster = start(&world, 3, "--drain-delay 0").await;
        let [here, there, third] = cluster.all_nodes() else {
            panic!()
        };
        let mut target = TrackingTalk::to(if case == 1 { here } else { there }, "PING").await;
        let tracking = format!(
            "CLIENT TRACKING ON REDIRECT {}",
            target.0.number("CLIENT ID").await
        );
        assert_eq!(
            talk(here, &tracking)
                .await
                .starts_with("-ERR The client ID you want redirect to does not exist"),
            case > 1
        );
        assert_eq!(
            target.say("SUBSCRIBE __redis__:invalidate").await.unwrap(),
            "*3|$9|subscribe|$20|__redis__:invalidate|:1|"
        );
        let mut stranger =
            TrackingTalk::to(there, "PSUBSCRIBE *|SUBSCRIBE __redis__:invalidate").await;
        let mut client = TrackingTalk::to(here, &format!("HELLO 3|{tracking}|GET a|GET b")).await;
        talk(third, "SET a 1").await;
        assert_eq!(
            [
                target.told().await,
                client.told().await,
                stranger.told().await
            ],
            ["a", "", ""]
        );
        talk(here, &format!("{tracking}|GET c")).await;
        assert_eq!(
            target.told().await,
            "c *",
            "a tracking connection has ended"
        );
        if case == 1 {
            drop(target);
            talk(third, "SET b 1").await;
            assert!(
                client.told().await.starts_with(':'),
                "tracking-redir-broken"
            );
            return;
        }
        world.hosts.signal(
            &here.name,
            if case == 2 {
                Signal::TERM
            } else {
                Signal::KILL
            },
        );
        within(20, "the target is told", async || {
            target.told().await.ends_with(ALL)
        })
        .await;
    });
}
