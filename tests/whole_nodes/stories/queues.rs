//! The rules of pops that can be returned, and of pops that wait (P22).

use std::rc::Rc;
use std::time::Duration;

use quorate_lab::harness::Cluster;

use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::{RedisTalk, ask_for_rule, leader, numbered, set_rule, start, talk, within};
use crate::seeds::for_seeds;
use crate::workloads::words;
use crate::world::World;

/// A little longer than an element stays taken.
const OVERDUE: Duration = Duration::from_secs(16);

/// Long enough for a write, and far shorter than any timer of a queue.
const MOMENT: Duration = Duration::from_millis(200);

/// Three nodes with the strong list `q`, and a worker whose node does not lead the shard.
struct WorkedList {
    cluster: Cluster,
    leader: usize,
    own: usize,
    third: usize,
    worker: RedisTalk,
}

impl WorkedList {
    async fn with(world: &Rc<World>, elements: &str) -> Self {
        let cluster = start(world, 3, "").await;
        let leader = leader(&cluster).await;
        let (own, third) = ((leader + 1) % 3, (leader + 2) % 3);
        let mut worker = RedisTalk::to(&cluster.all_nodes()[own]).await;
        worker.say(&format!("RPUSH q {elements}")).await;
        Self {
            cluster,
            leader,
            own,
            third,
            worker,
        }
    }

    /// The replies that a client of the third node gets.
    async fn seen(&self, commands: &str) -> String {
        talk(&self.cluster.all_nodes()[self.third], commands).await
    }

    /// Waits until the list has an element again. A hanging node first keeps its link to the leader for some seconds.
    async fn until_returned(&self, node: usize) {
        let node = &self.cluster.all_nodes()[node];
        within(25, "the element returns", async || {
            talk(node, "LLEN q").await == ":1|"
        })
        .await;
    }
}

#[test]
fn p22_the_next_pop_a_close_or_a_second_confirms_a_pop() {
    for_seeds(1..=3, |world| async move {
        let mut list = WorkedList::with(&world, "a").await;
        assert_eq!(list.worker.say("LPOP q").await, "$1|a|");
        match world.seed % 3 {
            0 => assert_eq!(list.worker.say("LPOP other").await, "$-1|"),
            1 => list.worker = RedisTalk::to(&list.cluster.all_nodes()[list.own]).await,
            _ => sleep(Duration::from_secs(1)).await,
        }
        sleep(MOMENT).await;
        list.cluster.kill(list.own).unwrap();
        sleep(OVERDUE).await;
        assert_eq!(list.seen("LPOP q").await, "$-1|");
    });
}

#[test]
fn p22_a_node_that_stops_in_good_order_doubles_no_element() {
    for_seeds(1..=2, |world| async move {
        let mut list = WorkedList::with(&world, &numbered(99, |it| format!("{it:02}"))).await;
        // The worker can note each job that it has got, and only a pop finds the connection closed.
        let work = async {
            let mut popped = 0;
            while list.worker.0.pipeline(&[words("LPOP q")]).await.is_ok() {
                popped += 1;
                sleep(2 * MOMENT).await;
                assert_eq!(list.worker.say("SET noted 1").await, "+OK|");
            }
            popped
        };
        let stop = async {
            sleep(MOMENT).await;
            list.cluster.stop(list.own).await.unwrap()
        };
        let (popped, has_stopped) = tokio::join!(work, stop);
        assert!(has_stopped);
        sleep(OVERDUE).await;
        assert_eq!(list.seen("LPOP q").await, format!("$2|{popped:02}|"));
    });
}

/// The node has no majority for some seconds, so it is closing the connection when the client leaves.
#[test]
fn p22_an_element_returns_if_its_client_has_left_a_connection_that_was_closing() {
    for_seeds(1..=1, |world| async move {
        let mut list = WorkedList::with(&world, "a").await;
        for node in [list.leader, list.third] {
            list.cluster.process(node).signal(Signal::STOP).unwrap();
        }
        timeout(Duration::from_secs(7), list.worker.say("LPOP q"))
            .await
            .unwrap_err();
        list.worker = RedisTalk::to(&list.cluster.all_nodes()[list.own]).await;
        for node in [list.leader, list.third] {
            list.cluster.process(node).signal(Signal::CONT).unwrap();
        }
        sleep(OVERDUE).await;
        assert_eq!(list.seen("LPOP q").await, "$1|a|");
    });
}

/// The first client's node hangs until the element has gone to a second client, whose node then dies.
#[test]
fn p22_a_late_confirmation_leaves_the_mark_of_a_later_pop_alone() {
    for_seeds(1..=1, |world| async move {
        let mut list = WorkedList::with(&world, "a").await;
        assert_eq!(list.worker.say("LPOP q").await, "$1|a|");
        list.cluster.process(list.own).signal(Signal::STOP).unwrap();
        list.until_returned(list.leader).await;
        let mut second = RedisTalk::to(&list.cluster.all_nodes()[list.third]).await;
        assert_eq!(second.say("LPOP q").await, "$1|a|");
        list.cluster.kill(list.third).unwrap();
        list.cluster.process(list.own).signal(Signal::CONT).unwrap();
        list.until_returned(list.leader).await;
        let leader = &list.cluster.all_nodes()[list.leader];
        assert_eq!(talk(leader, "LPOP q").await, "$1|a|");
    });
}

/// The second seed has a short list.
#[test]
fn p22_no_command_sees_a_taken_element() {
    for_seeds(1..=2, |world| async move {
        let length = [3, 3000][usize::from(world.seed == 1)];
        let mut list = WorkedList::with(&world, &numbered(length, |n| format!("e{n}"))).await;
        list.worker.say("EXPIRE q 100").await;
        let popped = list.worker.strings(&format!("LPOP q {}", length - 1)).await;
        assert_eq!(popped.len(), length - 1);
        list.cluster.kill(list.own).unwrap();
        assert_eq!(
            list.seen("LLEN q|LPOS q e0|LREM q 0 e1|TYPE q").await,
            ":1|$-1|:0|+list|"
        );
        let mut second = RedisTalk::to(&list.cluster.all_nodes()[list.third]).await;
        assert_eq!(second.strings("RPOP q").await, [format!("e{}", length - 1)]);
        let reads = "LLEN q|EXISTS q|TYPE q|TTL q|KEYS *|DBSIZE|LRANGE q 0 -1|RPUSHX q a|GET q";
        assert_eq!(list.seen(reads).await, ":0|:0|+none|:-2|*0|:0|*0|:0|$-1|");
        assert_eq!(list.seen("RPUSH q new|TTL q").await, ":1|:-1|");
        sleep(OVERDUE).await;
        assert_eq!(list.seen("LPOP q").await, "$2|e0|");
    });
}

#[test]
fn p22_a_push_wakes_a_blocked_client_of_another_node_at_once() {
    const WAITS: [(&str, &str, &str); 6] = [
        ("BLPOP x l 0", "RPUSH l a", "*2|$1|l|$1|a|"),
        ("BRPOPLPUSH m done 0", "RPUSH m a", "$1|a|"),
        ("BZPOPMIN z 0", "ZADD z 1 a", "*3|$1|z|$1|a|$1|1|"),
        (
            "BLMPOP 0 1 e LEFT",
            "EVAL redis.call('rpush','e','a') 0",
            "*2|$1|e|*1|$1|a|",
        ),
        (
            "XREAD BLOCK 0 STREAMS s $",
            "XADD s 1 a b",
            "*1|*2|$1|s|*1|*2|$3|1-0|*2|$1|a|$1|b|",
        ),
        (
            "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
            "XADD s 2 a b",
            "*1|*2|$1|s|*1|*2|$3|2-0|*2|$1|a|$1|b|",
        ),
    ];
    for_seeds(1..=1, |world| async move {
        let list = WorkedList::with(&world, "a").await;
        let mut worker = RedisTalk::to(&list.cluster.all_nodes()[list.own]).await;
        for (wait, push, reply) in WAITS {
            if wait.starts_with("XREADGROUP") {
                assert_eq!(list.seen("XGROUP CREATE s g $").await, "+OK|");
            }
            let pushing = async {
                sleep(Duration::from_millis(1300)).await;
                list.seen(push).await;
            };
            let waiting = timeout(Duration::from_millis(1300) + MOMENT, worker.say(wait));
            assert_eq!(
                tokio::join!(waiting, pushing).0.as_deref(),
                Ok(reply),
                "{wait}"
            );
        }
    });
}

#[test]
fn p22_a_blocked_client_gets_an_overdue_element_without_any_push() {
    for_seeds(1..=1, |world| async move {
        let mut list = WorkedList::with(&world, "a").await;
        assert_eq!(list.worker.say("LPOP q").await, "$1|a|");
        list.cluster.kill(list.own).unwrap();
        let mut second = RedisTalk::to(&list.cluster.all_nodes()[list.third]).await;
        // An election or another write must not be what wakes it.
        sleep(Duration::from_secs(12)).await;
        assert_eq!(second.say("BLPOP q 5").await, "*2|$1|q|$1|a|");
    });
}

#[test]
fn p22_without_a_majority_a_worker_waits_and_is_then_closed_without_an_error() {
    for_seeds(1..=1, |world| async move {
        let mut list = WorkedList::with(&world, "a").await;
        assert_eq!(list.worker.say("LPOP empty").await, "$-1|");
        // Celery notes its task over a second connection.
        let mut second = RedisTalk::to(&list.cluster.all_nodes()[list.own]).await;
        let signal_others = |cluster: &mut Cluster, signal| {
            for node in [list.leader, list.third] {
                cluster.process(node).signal(signal).unwrap();
            }
        };
        signal_others(&mut list.cluster, Signal::STOP);
        let healing = async {
            sleep(Duration::from_secs(7)).await;
            signal_others(&mut list.cluster, Signal::CONT);
        };
        assert_eq!(tokio::join!(second.say("INCR noted"), healing).0, ":1|");
        signal_others(&mut list.cluster, Signal::STOP);
        second.0.call(&words("INCR noted")).await.unwrap_err();
    });
}

/// Workers know that error from a Redis that restarts.
#[test]
fn p22_a_worker_gets_only_loading_from_a_node_that_has_no_ring_yet() {
    for_seeds(1..=1, |world| async move {
        let mut list = WorkedList::with(&world, "a").await;
        for node in 0..3 {
            list.cluster.kill(node).unwrap();
        }
        list.cluster.process(list.own).wipe().unwrap();
        list.cluster.start_node(list.own).unwrap();
        sleep(MOMENT).await;
        for pop in ["LPOP q", "BLPOP q 0", "XREADGROUP GROUP g c STREAMS s >"] {
            let mut worker = RedisTalk::to(&list.cluster.all_nodes()[list.own]).await;
            let reply = worker.say(pop).await;
            assert!(reply.starts_with("-LOADING"), "{pop}: {reply}");
        }
    });
}

#[test]
fn p22_streams_and_waits_outside_a_strong_prefix_are_refused_with_the_rule_to_set() {
    for_seeds(1..=1, |world| async move {
        let mut list = WorkedList::with(&world, "a").await;
        set_rule(&list.cluster, "redis/1/", false).await;
        let plain = "SELECT 1|RPUSH l a b|LPOP l|LMOVE l m LEFT LEFT";
        assert_eq!(list.worker.say(plain).await, "+OK|:2|$1|a|$1|b|");
        for command in [
            "BLPOP m 1",
            "BZPOPMIN z 1",
            "XADD s * a b",
            "XREAD STREAMS s 0",
        ] {
            let reply = list.worker.say(command).await;
            let names_rule = reply.contains("`quorate strong set redis/1/`");
            assert!(reply.starts_with("-UNSUPPORTED") && names_rule, "{reply}");
            assert!(reply.contains("and \"redis/1/"), "{reply}");
        }
        let copied = list.seen("XADD s 1-1 a b|COPY s s DB 1").await;
        assert!(copied.starts_with("$3|1-1|-UNSUPPORTED"), "{copied}");
        let removal = async {
            sleep(MOMENT).await;
            ask_for_rule(&list.cluster, "redis/0/idle", false).await;
        };
        let ended = tokio::join!(list.seen("BLPOP idle 30"), removal).0;
        assert!(ended.starts_with("-UNSUPPORTED"), "{ended}");
    });
}
