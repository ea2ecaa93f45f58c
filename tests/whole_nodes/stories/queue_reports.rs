//! Failures of queues that the users of other stores have reported (P22). Each test names its reports.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::write_command;
use quorate_lab::harness::Cluster;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::{RedisTalk, leader, numbered, start, talk};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::words;
use crate::world::World;

/// A reply within this time shows that no timer has caused it.
const AT_ONCE: Duration = Duration::from_millis(100);

/// By then every element that was not confirmed has returned.
const RETURN_TIME: Duration = Duration::from_secs(17);

async fn three_nodes(world: &Rc<World>) -> Cluster {
    start(world, 3, "").await
}

async fn client_of(cluster: &Cluster, node: usize) -> RedisTalk {
    RedisTalk::to(&cluster.all_nodes()[node % 3]).await
}

/// Sends commands in one piece, and does not wait for their replies.
async fn send(client: &mut RedisTalk, commands: &str) {
    let mut bytes = Vec::new();
    for command in commands.split('|') {
        write_command(&mut bytes, &words(command));
    }
    client.0.send(&bytes).await.unwrap();
}

async fn prompt_reply(client: &mut RedisTalk) -> String {
    let reply = timeout(AT_ONCE, client.0.receive()).await;
    let raw = reply.expect("the reply comes at once").unwrap().raw;
    String::from_utf8_lossy(&raw).replace("\r\n", "|")
}

async fn eighty_workers_run(world: Rc<World>, jobs: usize) {
    const BATCH: usize = 50;
    let cluster = three_nodes(&world).await;
    let runs = RefCell::new(vec![0; jobs]);
    let work = async |node| {
        let mut worker = client_of(&cluster, node).await;
        loop {
            let reply = worker.say("BRPOP jobs 2").await;
            if reply == "*-1|" {
                return;
            }
            let job: usize = reply.split('|').nth(4).expect(&reply).parse().unwrap();
            runs.borrow_mut()[job] += 1;
        }
    };
    let produce = async {
        let mut producer = client_of(&cluster, 0).await;
        for first in (0..jobs).step_by(BATCH) {
            let batch = numbered(BATCH, |at| (first + at).to_string());
            if producer.number(&format!("LPUSH jobs {batch}")).await > 1000 {
                sleep(AT_ONCE).await;
            }
        }
    };
    tokio::join!(produce, join_all((0..80).map(work)));
    assert_eq!(runs.take().iter().position(|it| *it != 1), None);
    sleep(RETURN_TIME).await;
    assert_eq!(talk(&cluster.all_nodes()[0], "RPOP jobs").await, "$-1|");
}

/// Snapchat/KeyDB#258 and #553.
#[test]
fn p22_eighty_workers_on_three_nodes_run_each_job_once() {
    for_seeds(1..=1, |world| eighty_workers_run(world, 1000));
}

#[test]
#[ignore = "make test-full"]
fn p22_eighty_workers_run_each_of_a_hundred_thousand_jobs_once() {
    for_seeds(1..=1, |world| eighty_workers_run(world, 100_000));
}

/// sidekiq/sidekiq#4495. The seed moves the kill through the request.
#[test]
fn p22_an_acknowledgement_takes_effect_although_the_leader_is_killed() {
    for_seeds(0..=5, |world| async move {
        let mut cluster = three_nodes(&world).await;
        let leader = leader(&cluster).await;
        let mut worker = client_of(&cluster, leader + 1).await;
        assert_eq!(worker.say("LPUSH jobs a a").await, ":2|");
        for _ in 0..2 {
            assert_eq!(worker.say("BRPOPLPUSH jobs working 1").await, "$1|a|");
        }
        sleep(AT_ONCE).await;
        network(|it| [it.delay, it.jitter] = [Duration::from_millis(2), Duration::ZERO]);
        let kill = async {
            sleep(Duration::from_millis(1 + 2 * world.seed)).await;
            cluster.kill(leader).unwrap();
        };
        assert_eq!(tokio::join!(worker.say("LREM working -1 a"), kill).0, ":1|");
        assert_eq!(worker.number("LLEN working").await, 1);
        cluster.resume(leader).await.unwrap();
        let mut other = client_of(&cluster, leader).await;
        assert_eq!(other.number("LLEN working").await, 1);
    });
}

/// sidekiq/sidekiq#5558. A producer on the same node tries a push beside each pop, and the two must not share a write.
#[test]
fn p22_full_disks_refuse_a_push_and_let_the_workers_drain_the_queue() {
    for_seeds(1..=1, |world| async move {
        let cluster = three_nodes(&world).await;
        let mut client = client_of(&cluster, 0).await;
        let job = |number: usize| format!("{number:.<1000}");
        let push = format!("LPUSH jobs {}", numbered(30, job));
        assert_eq!(client.number(&push).await, 30);
        for node in cluster.all_nodes() {
            world.hosts.of(&node.name).disk.state().left = Some(24 << 20);
        }
        sleep(Duration::from_secs(2)).await;
        let mut producer = client_of(&cluster, 0).await;
        for number in 0..30 {
            let job = job(number);
            let (take, head) = match number % 3 {
                0 => ("RPOP jobs".to_owned(), String::new()),
                1 => ("BRPOP jobs 1".to_owned(), "*2|$4|jobs|".to_owned()),
                _ => (
                    format!("BRPOPLPUSH jobs working 1|LREM working 1 {job}"),
                    String::new(),
                ),
            };
            let replies = format!("{head}$1000|{job}|{}", ":1|".repeat(number % 3 / 2));
            let (refusal, taken) = tokio::join!(producer.say(&push), client.say(&take));
            assert!(refusal.starts_with("-OOM"), "{refusal}");
            assert_eq!(taken, replies, "job {number}");
        }
        sleep(RETURN_TIME).await;
        assert_eq!(client.say("RPOP jobs|EXISTS jobs working").await, "$-1|:0|");
    });
}

/// taskforcesh/bullmq#2466 and #4585. The second round begins while the leader hangs, and may also wait for an election.
#[test]
fn p22_the_shortest_timeout_ends_and_only_an_election_delays_one() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = three_nodes(&world).await;
        let leader = leader(&cluster).await;
        let waits = async |cluster: &Cluster, command: &str, seconds: f64, most: f64| {
            let mut client = client_of(cluster, leader + 1).await;
            let began = Instant::now();
            let reply = client.say(&format!("{command} {seconds}")).await;
            assert!(["*-1|", "$-1|"].contains(&&*reply), "{command}: {reply}");
            let late = began.elapsed().as_secs_f64() - seconds;
            assert!(
                (0.0..most).contains(&late),
                "{command} {seconds}: {late} s late"
            );
        };
        for seconds in [0.001, 0.01, 0.5, 1.001, 5.0] {
            for command in ["BZPOPMIN marker", "BLPOP marker", "BRPOPLPUSH marker b"] {
                waits(&cluster, command, seconds, 0.1).await;
            }
        }
        cluster.process(leader).signal(Signal::STOP).unwrap();
        join_all([0.001, 0.5, 2.0].map(|it| waits(&cluster, "BLPOP marker", it, 2.0))).await;
    });
}

/// dragonflydb/dragonfly#6738 and #7650.
#[test]
fn p22_a_script_wakes_a_worker_on_another_node_whose_earlier_replies_have_left() {
    for_seeds(1..=1, |world| async move {
        let cluster = three_nodes(&world).await;
        for node in 0..3 {
            let mut worker = client_of(&cluster, node).await;
            send(&mut worker, "PING|SET beat 1|BRPOPLPUSH jobs working 0").await;
            assert_eq!(prompt_reply(&mut worker).await, "+PONG|");
            assert_eq!(prompt_reply(&mut worker).await, "+OK|");
            sleep(3 * AT_ONCE).await;
            let push = r#"EVAL "redis.call('INCR', KEYS[1]) return redis.call('LPUSH', 'jobs', 'a')" 1 id"#;
            assert_eq!(client_of(&cluster, node + 1).await.say(push).await, ":1|");
            assert_eq!(prompt_reply(&mut worker).await, "$1|a|");
        }
    });
}

async fn pipelined_pops_race_with_pushes(world: Rc<World>, tries: usize) {
    let cluster = three_nodes(&world).await;
    let mut clients = join_all((0..6).map(|node| client_of(&cluster, node))).await;
    let (workers, producers) = clients.split_at_mut(3);
    let a_moment = || sleep(Duration::from_millis(fastrand::u64(..3)));
    for _ in 0..tries {
        let worker = &mut workers[fastrand::usize(..3)];
        let producer = &mut producers[fastrand::usize(..3)];
        let pop = async {
            a_moment().await;
            timeout(AT_ONCE, worker.say("BLPOP k 0|BLPOP k 0")).await
        };
        let push = async {
            for command in ["RPUSH k a", "RPUSH k b"] {
                a_moment().await;
                assert!(producer.number(command).await > 0);
            }
        };
        let popped = tokio::join!(pop, push).0;
        assert_eq!(popped.as_deref(), Ok("*2|$1|k|$1|a|*2|$1|k|$1|b|"));
    }
}

/// apache/kvrocks#2473 and #831.
#[test]
fn p22_two_pipelined_pops_get_two_pushes_that_race_with_them() {
    for_seeds(1..=1, |world| pipelined_pops_race_with_pushes(world, 200));
}

#[test]
#[ignore = "make test-full"]
fn p22_two_pipelined_pops_get_two_racing_pushes_in_ten_thousand_tries() {
    for_seeds(1..=1, |world| {
        pipelined_pops_race_with_pushes(world, 10_000)
    });
}

/// microsoft/garnet#356. The second client gives up while its node hangs, so the node finds the close and the push together.
#[test]
fn p22_a_client_that_has_closed_takes_no_element() {
    for_seeds(1..=4, |world| async move {
        let mut cluster = three_nodes(&world).await;
        let node = (leader(&cluster).await + 1) % 3;
        let mut producer = client_of(&cluster, node + 1).await;
        for signal in [Signal::CONT, Signal::STOP] {
            let mut worker = client_of(&cluster, node).await;
            send(&mut worker, "BLPOP jobs 0").await;
            sleep(AT_ONCE).await;
            cluster.process(node).signal(signal).unwrap();
            drop(worker);
            assert_eq!(producer.say("RPUSH jobs a").await, ":1|");
            sleep(AT_ONCE).await;
            cluster.process(node).signal(Signal::CONT).unwrap();
            sleep(AT_ONCE).await;
            assert_eq!(producer.say("LPOP jobs").await, "$1|a|");
        }
    });
}

/// microsoft/garnet#2010.
#[test]
fn a_pop_of_no_elements_replies() {
    for_seeds(1..=1, |world| async move {
        let cluster = three_nodes(&world).await;
        let replies = talk(
            &cluster.all_nodes()[0],
            "LPOP k 0|RPUSH k a|LPOP k 0|LLEN k",
        )
        .await;
        assert_eq!(replies, "*-1|:1|*0|:1|");
    });
}
