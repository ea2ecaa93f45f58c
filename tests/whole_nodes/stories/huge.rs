//! How replicas catch up on a huge key, and what clients see of one. The limits are tiny, unless a story says otherwise.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::client::{Client, Request};
use quorate::storage::{Mutation, RowShelf, Sync};
use quorate::wire::split::SplitState;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::treatment::Treatment;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::strong::{ask_for_rule, start_strong, until_in_force};
use super::{RedisTalk, first_owner, numbered, start, talk, within};
use crate::huge::TINY_SIZES;
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::{ask, of_admin};
use crate::world::World;

/// The first length of the list, and a number of further elements that no log holds.
const LENGTH: usize = 4000;
const BEYOND_LOG: usize = 3000;

/// Three nodes with the huge list `q`, whose elements are their own places.
struct HugeList {
    world: Rc<World>,
    cluster: Cluster,
    /// The owners, in the order in which they become the holder.
    owners: [usize; 3],
    length: Cell<usize>,
}

impl HugeList {
    async fn start(world: &Rc<World>) -> Self {
        world.hosts.sizes.set(TINY_SIZES);
        let cluster = start_strong(world, 3, "", "redis/0/").await;
        let ring = of_admin(&cluster.all_nodes()[0].client(), "/ring/redis%2F0%2Fq").await;
        let owners = [0, 1, 2].map(|place| {
            cluster
                .all_nodes()
                .iter()
                .position(|it| ring["owners"][place] == it.name)
                .unwrap()
        });
        let list = Self {
            world: world.clone(),
            cluster,
            owners,
            length: Cell::new(0),
        };
        list.push(owners[0], LENGTH).await;
        list.until_equal().await;
        list
    }

    async fn say(&self, node: usize, commands: &str) -> String {
        talk(&self.cluster.all_nodes()[node], commands).await
    }

    async fn push(&self, node: usize, count: usize) {
        let end = self.length.get() + count;
        while let from = self.length.get()
            && from < end
        {
            let to = end.min(from + 100);
            let command = format!(
                "RPUSH q {}",
                numbered(to - from, |it| (from + it).to_string())
            );
            assert_eq!(self.say(node, &command).await, format!(":{to}|"));
            self.length.set(to);
        }
    }

    /// Checks every element.
    async fn check(&self, node: usize) {
        let elements = RedisTalk::to(&self.cluster.all_nodes()[node])
            .await
            .strings("LRANGE q 0 -1")
            .await;
        assert_eq!(
            elements.join(" "),
            numbered(self.length.get(), |it| it.to_string())
        );
    }

    async fn metric(&self, node: usize, name: &str) -> u64 {
        let answer = Client::new(self.cluster.admin(node))
            .ask(&Request::get("/metrics".to_owned()), Duration::from_secs(5))
            .await;
        let text = String::from_utf8(answer.unwrap().body).unwrap();
        let value = text
            .lines()
            .find_map(|it| it.strip_prefix(&format!("quorate_huge_{name} ")));
        value.unwrap().parse().unwrap()
    }

    async fn copies(&self, node: usize) -> u64 {
        self.metric(node, "copies_total").await
    }

    /// The head on a node's disk, if the list is paged there.
    fn head(&self, node: usize) -> Option<Box<SplitState>> {
        let engine = self
            .world
            .hosts
            .of(&self.cluster.all_nodes()[node].name)
            .disk
            .open()
            .engine;
        engine.paged_heads().unwrap().pop().map(|(_, head)| head)
    }

    fn generations(&self, node: usize) -> Vec<u64> {
        let host = self.world.hosts.of(&self.cluster.all_nodes()[node].name);
        host.disk.state().generations().into_iter().collect()
    }

    /// Waits until the three disks have the same list, and no other rows.
    async fn until_equal(&self) {
        for _ in 0..60 {
            sleep(Duration::from_secs(1)).await;
            let digests = self
                .owners
                .map(|it| self.head(it).map(|head| head.digest(b"")));
            if digests == [digests[0]; 3] && self.world.hosts.faulty_rows().is_none() {
                return;
            }
        }
        panic!("the replicas differ: {:?}", self.world.hosts.faulty_rows());
    }

    /// Lets an owner miss more than the log holds. Its copy then takes some seconds, since the links are slow.
    async fn leave_behind(&mut self, node: usize) {
        assert!(self.cluster.stop(node).await.unwrap());
        self.push(self.owners[0], BEYOND_LOG).await;
        network(|it| it.delay = Duration::from_millis(5));
        self.cluster.start_node(node).unwrap();
    }

    async fn until_copying(&self, node: usize) {
        within(60, "a copy runs", async || self.generations(node).len() > 1).await;
    }
}

#[test]
fn a_node_that_has_missed_less_than_the_log_holds_fetches_only_that() {
    for_seeds(1..=1, |world| async move {
        let mut list = HugeList::start(&world).await;
        let [holder, _, third] = list.owners;
        assert!(list.cluster.stop(third).await.unwrap());
        // That is more than the least size of a log, and less than a quarter of the list.
        list.push(holder, LENGTH / 6).await;
        list.cluster.resume(third).await.unwrap();
        list.until_equal().await;
        let replayed = list
            .metric(third, r#"pulled_bytes_total{way="replay"}"#)
            .await;
        let whole = list.head(third).unwrap().totals.encoded_bytes() as u64;
        assert_eq!(list.copies(third).await, 0);
        assert!(
            (TINY_SIZES.log as u64..whole / 4).contains(&replayed),
            "{replayed} of {whole} bytes"
        );
    });
}

#[test]
fn a_node_that_has_missed_more_copies_the_key_once_while_it_is_written_and_keeps_its_record_meanwhile()
 {
    for_seeds(1..=2, |world| async move {
        let mut list = HugeList::start(&world).await;
        let [holder, _, third] = list.owners;
        list.leave_behind(third).await;
        let is_copied = Cell::new(false);
        let write = async {
            while !is_copied.get() {
                list.push(holder, 1).await;
                sleep(Duration::from_millis(100)).await;
            }
        };
        let watch = async {
            list.until_copying(third).await;
            sleep(Duration::from_millis(500)).await;
            assert_eq!(list.head(third).map(|it| it.totals.count()), Some(LENGTH));
            within(30, "the copy is whole", async || {
                list.copies(third).await > 0
            })
            .await;
            is_copied.set(true);
        };
        tokio::join!(write, watch);
        list.until_equal().await;
        assert_eq!(list.copies(third).await, 1);
        list.check(third).await;
    });
}

#[test]
fn p20_a_copy_does_not_replace_a_later_state() {
    for_seeds(1..=1, |world| async move {
        let mut list = HugeList::start(&world).await;
        let [holder, _, third] = list.owners;
        list.leave_behind(third).await;
        list.until_copying(third).await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!(list.say(holder, "DEL q|RPUSH q new").await, ":1|:1|");
        within(5, "it has the short list", async || {
            list.head(third).is_none()
        })
        .await;
        within(30, "the copy has ended", async || {
            list.copies(third).await > 0
        })
        .await;
        list.until_equal().await;
        let host = world.hosts.of(&list.cluster.all_nodes()[third].name);
        assert!(host.disk.state().stamps().is_sorted());
    });
}

/// The holder stores a push that reaches no other owner.
#[test]
fn p20_a_replica_with_a_lost_write_copies_the_key() {
    for_seeds(1..=1, |world| async move {
        let list = HugeList::start(&world).await;
        let [holder, second, third] = list.owners;
        let links = [
            (holder, second),
            (holder, third),
            (second, holder),
            (third, holder),
        ];
        list.cluster.treat(&links, Treatment::Cut);
        drop(timeout(Duration::from_secs(3), list.say(holder, "RPUSH q lost")).await);
        assert_eq!(list.head(holder).unwrap().totals.count(), LENGTH + 1);
        sleep(Duration::from_secs(15)).await;
        list.push(second, 5).await;
        list.cluster.treat(&[], Treatment::Cut);
        list.until_equal().await;
        assert_eq!(list.copies(holder).await, 1);
        list.check(holder).await;
    });
}

/// Only the second and the third owner run, and the second is far behind.
#[test]
fn p20_a_holder_that_is_behind_decides_nothing_before_it_has_caught_up() {
    for_seeds(1..=2, |world| async move {
        let mut list = HugeList::start(&world).await;
        let [holder, second, third] = list.owners;
        list.leave_behind(second).await;
        list.cluster.kill(holder).unwrap();
        let (command, reply) =
            [("LLEN q", ":7000|"), ("LSET q 6999 6999", "+OK|")][world.seed as usize % 2];
        let began = Instant::now();
        while let answer = list.say(third, command).await
            && answer != reply
        {
            assert!(
                answer.contains("no majority") && began.elapsed() < Duration::from_mins(1),
                "{answer}"
            );
        }
        list.check(third).await;
    });
}

/// If the third owner had acknowledged the write without having it, the holder's disk would be its only place.
#[test]
fn p1_a_replica_that_is_behind_acknowledges_no_write() {
    for_seeds(1..=1, |world| async move {
        let mut list = HugeList::start(&world).await;
        let [holder, second, third] = list.owners;
        list.leave_behind(third).await;
        list.cluster.kill(second).unwrap();
        let began = Instant::now();
        while list.say(holder, "LSET q 0 new").await != "+OK|" {
            assert!(began.elapsed() < Duration::from_mins(1));
        }
        assert_eq!(
            list.head(third).unwrap().digest(b""),
            list.head(holder).unwrap().digest(b"")
        );
    });
}

#[test]
fn p11_a_damaged_row_and_a_lost_disk_are_mended_by_a_copy() {
    for_seeds(1..=3, |world| async move {
        let mut list = HugeList::start(&world).await;
        let [holder, second, _] = list.owners;
        let node = if world.seed == 1 { second } else { holder };
        let (name, generation) = (
            list.cluster.all_nodes()[node].name.clone(),
            list.generations(node)[0],
        );
        assert!(list.cluster.stop(node).await.unwrap());
        if world.seed == 3 {
            world.hosts.wipe(&name);
        } else {
            let damage = |row| {
                Mutation::Row(
                    RowShelf::Generation(generation),
                    row,
                    Some("damaged".into()),
                )
            };
            let engine = world.hosts.of(&name).disk.open().engine;
            engine
                .commit((0..100).map(damage).collect(), Sync::Os)
                .unwrap();
        }
        list.cluster.resume(node).await.unwrap();
        for _ in 0..20 {
            list.push(node, 10).await;
            sleep(Duration::from_millis(200)).await;
        }
        list.until_equal().await;
        assert_eq!(list.copies(node).await, 1);
        list.check(node).await;
    });
}

#[test]
fn a_delete_changes_only_the_head_and_no_later_list_meets_the_rows_that_it_leaves() {
    for_seeds(1..=1, |world| async move {
        let mut list = HugeList::start(&world).await;
        let (holder, mut used) = (list.owners[0], Vec::new());
        for restarts in [false, true, false] {
            let generation = list.head(holder).unwrap().generation();
            assert!(!used.contains(&generation));
            used.push(generation);
            assert_eq!(list.say(holder, "DEL q|LLEN q").await, ":1|:0|");
            assert_eq!(list.generations(holder), Vec::from_iter(generation));
            if restarts {
                list.cluster.kill(holder).unwrap();
                list.cluster.resume(holder).await.unwrap();
            }
            list.length.set(0);
            list.push(holder, 500).await;
            list.until_equal().await;
            list.check(holder).await;
        }
    });
}

#[test]
fn what_needs_a_whole_huge_key_is_refused_at_once_with_advice() {
    for_seeds(1..=1, |world| async move {
        let list = HugeList::start(&world).await;
        let (node, pairs) = (list.owners[1], numbered(400, |it| format!("{it} m{it}")));
        assert_eq!(
            list.say(
                node,
                &format!("HSET h {pairs}|ZADD z {pairs}|SADD s {pairs}")
            )
            .await,
            ":400|:400|:800|"
        );
        let began = Instant::now();
        for (command, advice) in [
            ("HGETALL h", "HSCAN"),
            ("HKEYS h", "HSCAN"),
            ("SMEMBERS s", "SSCAN"),
            ("SUNIONSTORE other s", "SSCAN"),
            ("ZUNIONSTORE other 1 z", "ZSCAN"),
            ("RENAME q other", "LRANGE"),
            ("COPY h other", "HSCAN"),
            ("EVAL \"return redis.call('HVALS', KEYS[1])\" 1 h", "HSCAN"),
        ] {
            let reply = list.say(node, command).await;
            assert!(
                reply.contains("too large") && reply.contains(advice),
                "{command}: {reply}"
            );
        }
        assert!(began.elapsed() < Duration::from_millis(500));
        let unchanged = "EXISTS other|HLEN h|HGET h 7|SISMEMBER s m7|ZRANK z m7|LINDEX q -1|TYPE z|EXPIRE h 100|TTL h|DBSIZE";
        assert_eq!(
            list.say(node, unchanged).await,
            ":0|:400|$2|m7|:1|:7|$4|3999|+zset|:1|:100|:4|"
        );
        let at = list.cluster.all_nodes()[node].client();
        let (_, error) = ask(&at, "GET", "/v1/redis%2F0%2Fh", None).await.unwrap();
        assert!(
            error["code"] == "huge_key" && error.to_string().contains("part="),
            "{error}"
        );
        let (_, listed) = ask(&at, "GET", "/v1/?prefix=redis/0/q&values=true", None)
            .await
            .unwrap();
        assert_eq!(
            (&listed["keys"][0]["huge"], &listed["keys"][0]["entries"]),
            (&json!(true), &json!(LENGTH))
        );

        let removal = json!({"prefix": "redis/0/", "remove": true});
        let (status, error) = ask(
            &list.cluster.admin(0),
            "POST",
            "/cluster/strong",
            Some(&removal),
        )
        .await
        .unwrap();
        assert!(
            status >= 400 && error.to_string().contains("must stay strong"),
            "{error}"
        );
        assert_eq!(list.say(node, "DEL h s z|LTRIM q 0 99").await, ":3|+OK|");
        sleep(Duration::from_secs(1)).await;
        ask_for_rule(&list.cluster, "redis/0/", true).await;
        until_in_force(&list.cluster).await;
        list.length.set(100);
        list.push(node, 1).await;
        list.check(node).await;
    });
}

/// This story has the real limits.
#[test]
fn a_key_that_is_full_on_an_ordinary_prefix_names_the_rule_and_grows_under_it() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, "").await;
        let mut client =
            RedisTalk::to(&cluster.all_nodes()[first_owner(&cluster, "q").await]).await;
        let push = format!("RPUSH q {}", "x".repeat(1_000_000));
        for length in 1..=8 {
            assert_eq!(client.number(&push).await, length);
        }
        let refusal = client.say(&push).await;
        assert!(
            refusal.starts_with('-') && refusal.contains("quorate strong set"),
            "{refusal}"
        );
        ask_for_rule(&cluster, "redis/0/", false).await;
        until_in_force(&cluster).await;
        for length in 9..=20 {
            assert_eq!(client.number(&push).await, length);
        }
        assert_eq!(client.strings("LPOP q").await[0].len(), 1_000_000);
    });
}
