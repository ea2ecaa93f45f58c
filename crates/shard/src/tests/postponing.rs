//! Requests that wait for the cluster's time, or for earlier messages to leave.

use crate::fixture::{START, TestShard};

/// Publishes so many messages of 400 kB. The limit of a request is 1 MiB.
fn publishing(messages: usize) -> String {
    let publish = "redis.call('publish','c',ARGV[1])";
    let text = "x".repeat(400_000);
    format!("EVAL redis.call('incr','n')~for~i=1,{messages}~do~{publish}~end 0 {text}")
}

/// Lets the upkeep run.
fn wait(shard: &mut TestShard, millis: u64) {
    for _ in 0..millis / 50 {
        shard.pass(50);
        shard.settle();
    }
}

#[test]
fn p12_a_request_waits_briefly_for_the_time_and_holds_up_no_other_connection() {
    let mut shard = TestShard::new();
    shard.world.is_time_unknown.set(true);
    assert_eq!(shard.run("INCR n; XADD s * f v; INCR n"), ":1");
    let ticket = shard.send(1, "XADD s * f v; INCR n");
    wait(&mut shard, 900);
    assert_eq!(shard.run("INCR n"), ":2");
    assert_eq!(shard.replies(ticket), None);
    shard.world.is_time_unknown.set(false);
    wait(&mut shard, 50);
    let replies = shard.replies(ticket).unwrap();
    assert_eq!(replies, format!("{}-0 :3", START + 956));
    wait(&mut shard, 100);
    assert_eq!(shard.run("XLEN s"), ":1");
}

#[test]
fn p22_a_postponed_pop_takes_nothing_once_it_is_cancelled_and_runs_once_after_its_link_broke() {
    let mut shard = TestShard::new();
    shard.run("RPUSH q a b c; EXPIRE q 100");
    shard.world.is_time_unknown.set(true);
    let cancelled = shard.send(0, "BLPOP q 0");
    let resent = shard.send(1, "BLPOP q 0");
    shard.cancel(0, cancelled);
    shard.link(1);
    shard.settle();
    shard.world.is_time_unknown.set(false);
    wait(&mut shard, 100);
    assert_eq!(shard.replies(cancelled).unwrap(), "");
    assert_eq!(shard.replies(resent).unwrap(), "*2 q a");
    assert_eq!(shard.run("LLEN q"), ":2");
}

#[test]
fn a_request_that_publishes_too_much_has_no_effect() {
    let mut shard = TestShard::new();
    let reply = shard.run(&publishing(3));
    let refusal = "-UNSUPPORTED a request may publish at most 1 MiB";
    assert!(reply.starts_with(refusal), "{reply}");
    assert_eq!(shard.run("EXISTS n"), ":0");
    assert_eq!(shard.published, []);
}

/// The fixture keeps the published messages, as a node does whose subscribers are slow.
#[test]
fn a_publisher_waits_while_earlier_messages_fill_their_memory() {
    let mut shard = TestShard::new();
    assert_eq!(shard.run(&publishing(2)), "$-1");
    let refused = shard.send(0, &publishing(1));
    wait(&mut shard, 500);
    let served = shard.send(1, &publishing(1));
    wait(&mut shard, 600);
    assert!(shard.replies(refused).unwrap().starts_with("-TRYAGAIN"));
    assert_eq!(shard.replies(served), None);
    assert_eq!(shard.published.drain(..).count(), 2);
    wait(&mut shard, 50);
    assert_eq!(shard.replies(served).unwrap(), "$-1");
    assert_eq!(shard.published.len(), 1);
    assert_eq!(shard.run("GET n"), "2");
}
