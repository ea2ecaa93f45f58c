//! Transactions on several strong keys (P21). `tests/whole_nodes/strong.rs` checks their order under random faults.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisValue;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::node::NodeProcess;
use rustix::process::Signal;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::strong::{ask_for_rule, start_strong, until_in_force};
use super::{RedisTalk, numbered, talk, within};
use crate::network::network;
use crate::scheduler::up_to;
use crate::seeds::for_seeds;
use crate::workloads::ask_redis;
use crate::world::World;

/// The time of a message between two nodes.
const LINK: Duration = Duration::from_millis(4);

/// How long a key may stay locked after the coordinator of its transaction has failed.
const LOCK_TIME: Duration = Duration::from_secs(3);

/// Reads its first key, and counts in all others. Returns the count, or -1 if the keys differ.
const COUNT: &str = "EVAL \"redis.call('GET', KEYS[1]) local count \
    for at = 2, #KEYS do local own = redis.call('INCRBY', KEYS[at], ARGV[1]) \
    count = (count or own) == own and own or -1 end return count\"";

async fn start_with_slow_links(world: &Rc<World>, nodes: u16) -> Cluster {
    // All 10 000 keys of the largest story must be under way at once.
    let cluster = start_strong(world, nodes, "--max-in-flight 16384", "redis/0/").await;
    network(|it| it.delay = LINK);
    cluster
}

/// The reply to one command; `None` if the connection broke.
async fn reply_to(at: String, command: String) -> Option<RedisValue> {
    ask_redis(&at, &[&command]).await?.pop()
}

/// What a fault did to a transaction.
#[derive(Debug, PartialEq, Eq)]
enum InterruptedRun {
    /// It had no effect while its coordinator was away.
    Withheld,
    /// The other nodes completed it.
    Completed,
    /// Its client had the answer before the fault.
    Answered,
}

/// Sends a transaction to the first node, and sends that node the signal after this time. In every second call, plain
/// reads are the first requests that meet the transaction's keys.
async fn interrupt(
    cluster: &mut Cluster,
    signal: Signal,
    after: Duration,
    reads_first: bool,
) -> InterruptedRun {
    let count = |amount: u8| format!("{COUNT} 4 read a b c {amount}");
    let mut other = RedisTalk::to(&cluster.all_nodes()[1]).await;
    let before = other.number(&count(1)).await;
    sleep(Duration::from_millis(100)).await;
    let reply = spawn_local(reply_to(cluster.all_nodes()[0].client(), count(1)));
    sleep(after).await;
    let was_answered = reply.is_finished();
    if signal == Signal::KILL {
        cluster.kill(0).unwrap();
    } else {
        cluster.process(0).signal(signal).unwrap();
    }
    let (failed, mut seen) = (Instant::now(), vec![before]);
    for key in ["c", "b", "a"].into_iter().filter(|_| reads_first) {
        seen.push(other.number(&format!("GET {key}")).await);
    }
    let meanwhile = other.number(&count(0)).await;
    assert_eq!(other.say("SET read 1").await, "+OK|");
    let locked = failed.elapsed();
    assert!(
        locked <= LOCK_TIME,
        "after {after:?}: locked for {locked:?}"
    );
    if signal == Signal::KILL {
        cluster.resume(0).await.unwrap();
    } else {
        cluster.process(0).signal(Signal::CONT).unwrap();
    }
    let reply = reply.await.unwrap();
    // The node takes its partitions back meanwhile, so that the next transaction finds the same holders.
    sleep(Duration::from_secs(2)).await;
    let last = other.number(&count(0)).await;
    seen.extend([meanwhile, last]);
    let allowed = match &reply {
        Some(RedisValue::Integer(count)) => *count == last && last == before + 1,
        Some(RedisValue::Error(why)) if why.starts_with("TRYAGAIN") => last == before,
        Some(RedisValue::Error(why)) => why.contains("unknown") && last <= before + 1,
        Some(_) => false,
        None => signal == Signal::KILL && last <= before + 1,
    };
    assert!(
        allowed && seen.is_sorted(),
        "after {after:?}: the reply is {reply:?}, and reads show {seen:?}"
    );
    match (was_answered, meanwhile > before) {
        (true, true) => InterruptedRun::Answered,
        (false, true) => InterruptedRun::Completed,
        (false, false) => InterruptedRun::Withheld,
        (true, false) => panic!("after {after:?}: the reply is {reply:?}, but has no effect"),
    }
}

/// Moves the fault through a transaction, in steps below the time of a message, until its intents have been applied.
async fn sweep(world: Rc<World>, signal: Signal) {
    let mut cluster = start_with_slow_links(&world, [5, 3][world.seed as usize % 2]).await;
    let mut runs = Vec::new();
    let mut after = up_to(LINK);
    while runs
        .iter()
        .filter(|it| **it == InterruptedRun::Answered)
        .count()
        < 5
    {
        let reads_first = (runs.len() + world.seed as usize / 2).is_multiple_of(2);
        runs.push(interrupt(&mut cluster, signal, after, reads_first).await);
        after += LINK * 3 / 4;
    }
    println!("{runs:?}");
    let unanswered = [InterruptedRun::Withheld, InterruptedRun::Completed];
    assert!(unanswered.iter().all(|it| runs.contains(it)), "{runs:?}");
}

#[test]
fn p21_a_transaction_is_whole_and_frees_its_keys_at_whatever_step_its_coordinator_is_killed() {
    for_seeds(1..=1, |world| sweep(world, Signal::KILL));
}

#[test]
fn p21_a_transaction_is_whole_and_frees_its_keys_at_whatever_step_its_coordinator_pauses() {
    for_seeds(1..=1, |world| sweep(world, Signal::STOP));
}

/// Even seeds have five nodes, so that the coordinator is no owner of some keys.
#[test]
#[ignore = "make test-full"]
fn p21_kills_and_pauses_at_each_step_leave_a_transaction_whole_with_more_seeds() {
    for_seeds(4..=11, |world| {
        let signal = if world.seed < 8 {
            Signal::KILL
        } else {
            Signal::STOP
        };
        sweep(world, signal)
    });
}

/// Each client counts in keys of its own, until their common coordinator is killed. No request meets those keys
/// afterwards. With an odd seed, the node stays dead.
async fn abandon_transactions(world: Rc<World>, keys: usize) {
    const GROUP: usize = 20;
    let mut cluster = start_with_slow_links(&world, 4).await;
    let count = |group: usize, amount: u8| {
        let names = numbered(GROUP, |n| format!("{group}:{n}"));
        format!("{COUNT} {} read:{group} {names} {amount}", GROUP + 1)
    };
    let at = cluster.all_nodes()[0].client();
    let acknowledged: Vec<Cell<i64>> = (0..keys / GROUP).map(|_| Cell::new(0)).collect();
    let clients = acknowledged.iter().enumerate().map(async |(group, known)| {
        sleep(up_to(20 * LINK)).await;
        while let Some(reply) = reply_to(at.clone(), count(group, 1)).await {
            known.update(|it| it + 1);
            assert_eq!(reply, RedisValue::Integer(known.get()));
        }
    });
    let kill = async {
        let have_begun = async || acknowledged.iter().all(|it| it.get() > 0);
        within(30, "each client has an answer", have_begun).await;
        cluster.kill(0).unwrap();
    };
    tokio::join!(join_all(clients), kill);
    sleep(10 * LINK).await;
    println!(
        "{}",
        world
            .hosts
            .open_transactions()
            .expect("the kill leaves open transactions")
    );
    if world.seed.is_multiple_of(2) {
        cluster.resume(0).await.unwrap();
    }
    sleep(Duration::from_mins(1)).await;
    assert_eq!(world.hosts.open_transactions(), None);
    let mut client = RedisTalk::to(&cluster.all_nodes()[1]).await;
    for (group, known) in acknowledged.iter().enumerate() {
        let unanswered = client.number(&count(group, 0)).await - known.get();
        assert!([0, 1].contains(&unanswered), "group {group}: {unanswered}");
    }
}

#[test]
fn p21_no_intent_or_verdict_is_left_after_a_quiet_minute() {
    for_seeds(1..=2, |world| abandon_transactions(world, 200));
}

#[test]
#[ignore = "make test-full"]
fn p21_no_intent_or_verdict_of_10_000_keys_is_left_after_a_quiet_minute() {
    for_seeds(1..=2, |world| abandon_transactions(world, 10_000));
}

#[test]
fn p21_a_transaction_that_writes_strong_and_ordinary_keys_is_refused_and_names_the_ordinary_one() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_strong(&world, 3, "", "redis/0/s").await;
        let mut client = RedisTalk::to(&cluster.all_nodes()[0]).await;
        assert_eq!(client.say("SET s 1|SET outside 2").await, "+OK|+OK|");
        let strong_first = "\"redis.call('INCR', 's') redis.call('DEL', 'outside')\"";
        let strong_last = "\"redis.call('INCR', 'outside') redis.call('DEL', 's')\"";
        for refused in [
            format!("EVAL {strong_first} 2 s outside"),
            format!("EVAL {strong_first} 1 s"),
            format!("EVAL {strong_last} 1 outside"),
            format!("EVAL {strong_last} 0"),
            "RENAME s outside".to_owned(),
            "RENAME outside s".to_owned(),
            "MULTI|INCR outside|INCR s|EXEC".to_owned(),
            "WATCH s|MULTI|INCR s|INCR outside|EXEC".to_owned(),
        ] {
            let replies = client.say(&refused).await;
            let last = replies.trim_end_matches('|').rsplit('|').next().unwrap();
            assert!(
                last.starts_with("-UNSUPPORTED") && last.contains("outside"),
                "{refused}: {replies}"
            );
            assert_eq!(
                client.say("GET s|GET outside").await,
                "$1|1|$1|2|",
                "{refused}"
            );
        }
        let only_reads = format!("{COUNT} 3 outside s1 s2 1");
        assert_eq!(client.number(&only_reads).await, 1);
    });
}

/// With an even seed, a coordinator is killed just before each removal, and leaves its intents behind.
#[test]
fn p21_transfers_keep_their_sum_while_the_rule_is_removed() {
    /// Overwrites what it has read, and returns the sum of all accounts.
    const TRANSFER: &str = "EVAL \"local sum = 0 for at, key in ipairs(KEYS) do \
        local balance = tonumber(redis.call('GET', key) or 0) sum = sum + balance \
        if at <= 2 then redis.call('SET', key, balance + (3 - 2 * at) * ARGV[1]) end end return sum\" 4";
    for_seeds(1..=2, |world| async move {
        let mut cluster = start_with_slow_links(&world, 4).await;
        network(|it| it.jitter = LINK);
        let kills = world.seed.is_multiple_of(2);
        let nodes: Vec<String> = cluster.member_nodes().map(NodeProcess::client).collect();
        let (is_over, transfers) = (Cell::new(false), Cell::new(0));
        let clients = nodes.iter().chain(&nodes).map(async |at| {
            while !is_over.get() {
                let mut accounts = ["a", "b", "c", "d"];
                fastrand::shuffle(&mut accounts);
                let amount = fastrand::u32(1..1000);
                let transfer = format!("{TRANSFER} {} {amount}", accounts.join(" "));
                match reply_to(at.clone(), transfer).await {
                    Some(RedisValue::Integer(0)) => transfers.update(|it| it + 1),
                    None | Some(RedisValue::Error(_)) if kills => {}
                    other => panic!("a transfer at {at} gives {other:?}"),
                }
                sleep(up_to(10 * LINK)).await;
            }
        });
        let changes = async {
            for remove in [true, false, true, false, true] {
                sleep(Duration::from_millis(500) + up_to(20 * LINK)).await;
                if remove && kills {
                    cluster.kill(3).unwrap();
                    cluster.resume(3).await.unwrap();
                }
                ask_for_rule(&cluster, "redis/0/", remove).await;
                until_in_force(&cluster).await;
            }
            sleep(Duration::from_millis(500)).await;
            is_over.set(true);
        };
        tokio::join!(join_all(clients), changes);
        assert!(transfers.get() > 30, "{transfers:?}");
        for node in cluster.member_nodes() {
            assert_eq!(talk(node, &format!("{TRANSFER} a b c d 0")).await, ":0|");
        }
    });
}

/// The MULTI arrives before the node has the ring. With the second seed, the ring comes too late for it.
#[test]
fn p21_a_node_with_an_empty_disk_runs_no_multi_before_it_knows_the_rules() {
    for_seeds(1..=2, |world| async move {
        let mut cluster = start_strong(&world, 3, "", "redis/0/s").await;
        cluster.kill(0).unwrap();
        cluster.process(0).wipe().unwrap();
        let (delay, refusal) =
            [(LINK, "|-UNSUPPORTED"), (100 * LINK, "|-EXECABORT")][world.seed as usize - 1];
        network(|it| it.delay = delay);
        cluster.start_node(0).unwrap();
        sleep(3 * LINK).await;
        let replies = talk(&cluster.all_nodes()[0], "MULTI|SET s 1|SET outside 1|EXEC").await;
        assert!(replies.contains(&format!("QUEUED{refusal}")), "{replies}");
        network(|it| it.delay = LINK);
        assert_eq!(
            talk(&cluster.all_nodes()[1], "EXISTS s outside").await,
            ":0|"
        );
    });
}
