//! Blocked clients, and the elements that they pop.

use crate::fixture::{TestShard, command};
use crate::*;

/// Pops for a caller, and returns the id of that pop.
fn pop(shard: &mut TestShard, caller: usize, line: &str) -> u64 {
    let ticket = shard.request(caller, ShardRequest::Command(command(line)));
    shard.answer(ticket).pops[0].1
}

#[test]
fn p22_blocked_clients_of_all_nodes_are_served_in_order_by_the_entry_of_the_push() {
    let mut shard = TestShard::new();
    let waiting = [1, 0, 1].map(|caller| shard.send(caller, "BLPOP other q 0"));
    let entries = shard.log.len();
    assert_eq!(shard.run("RPUSH q a b; LLEN q"), ":2 :0");
    let replies = waiting.map(|it| shard.replies(it).unwrap_or_default());
    assert_eq!(replies, ["*2 q a", "*2 q b", ""]);
    assert_eq!(shard.log.len(), entries + 1);
}

#[test]
fn p22_a_waiter_sees_nothing_of_a_transaction_that_takes_its_push_back() {
    let mut shard = TestShard::new();
    let waiting = shard.send(1, "BRPOPLPUSH q work 0");
    let chained = shard.send(1, "BLPOP work 0");
    let commands = ["RPUSH q a", "DEL q"].map(command);
    shard.request(0, ShardRequest::Transaction(Vec::new(), commands.into()));
    assert_eq!(shard.replies(waiting), None);
    shard.run("RPUSH q b");
    assert_eq!(
        [waiting, chained].map(|it| shard.replies(it).unwrap()),
        ["b", "*2 work b"]
    );
}

#[test]
fn p22_a_cancelled_or_unlinked_waiter_takes_nothing() {
    let mut shard = TestShard::new();
    let cancelled = shard.send(0, "BZPOPMIN z 0");
    shard.cancel(0, cancelled);
    let unlinked = shard.send(1, "BZPOPMIN z 0");
    shard.cut(1);
    assert_eq!(shard.run("ZADD z 1 a; ZCARD z"), ":1 :1");
    shard.cancel(1, unlinked);
    shard.link(1);
    assert_eq!(shard.run("ZCARD z"), ":1");
    assert_eq!(
        [cancelled, unlinked].map(|it| shard.replies(it).unwrap()),
        ["", ""]
    );
}

#[test]
fn p22_a_wait_goes_on_after_an_election_with_its_deadline_and_its_place_in_a_stream() {
    let mut shard = TestShard::new();
    shard.run("XADD s 1-1 f old");
    let [timed, reading] = ["BLPOP q 2", "XREAD BLOCK 0 STREAMS s $"].map(|it| shard.send(1, it));
    shard.settle();
    shard.pass(1500);
    shard.elect(1, 0);
    shard.cut(1);
    shard.run("XADD s 2-1 f new");
    shard.link(1);
    shard.settle();
    assert_eq!(
        shard.replies(reading).unwrap(),
        "*1 *2 s *1 *2 2-1 *2 f new"
    );
    assert_eq!(shard.replies(timed), None);
    shard.pass(550);
    shard.settle();
    assert_eq!(shard.replies(timed).unwrap(), "*-1");
}

#[test]
fn p22_each_group_gets_an_entry_once_and_its_consumers_learn_of_a_flush() {
    let mut shard = TestShard::new();
    shard.run("XGROUP CREATE s a $ MKSTREAM; XGROUP CREATE s b $");
    let read = |group| format!("XREADGROUP GROUP {group} c BLOCK 0 STREAMS s >");
    let waiting = ["a", "a", "a", "b"].map(|group| shard.send(1, &read(group)));
    shard.run("XADD s 1-1 f v");
    assert_eq!(
        waiting.map(|it| shard.replies(it).is_some()),
        [true, false, false, true]
    );
    shard.run("FLUSHDB");
    assert!(shard.replies(waiting[2]).unwrap().starts_with("-UNBLOCKED"));
}

#[test]
fn p22_elements_that_are_given_back_regain_their_places_and_wake_a_waiter() {
    let mut shard = TestShard::new();
    shard.run("RPUSH q a b c d e");
    let pops = ["RPOP q", "LPOP q", "LPOP q 2", "LPOP q"].map(|it| pop(&mut shard, 0, it));
    let waiting = shard.send(1, "BLPOP q 0");
    shard.elect(1, 0);
    let settled = pops.into_iter().zip([false, false, false, true]);
    shard.request(0, ShardRequest::Settle(settled.collect()));
    assert_eq!(shard.replies(waiting).unwrap(), "*2 q a");
    assert_eq!(shard.run("LRANGE q 0 -1"), "*3 b c e");
    shard.request(0, ShardRequest::Settle(pops.map(|it| (it, false)).into()));
    assert_eq!(shard.run("LLEN q"), ":3");
}

#[test]
fn p22_elements_return_only_after_their_caller_was_silent_for_fifteen_seconds_under_one_leader() {
    let mut shard = TestShard::new();
    shard.run("RPUSH q a b");
    pop(&mut shard, 1, "LPOP q");
    shard.pass(60_000);
    for leader in [1, 2] {
        shard.elect(leader, 0);
        shard.cut(1);
        shard.pass(14_900);
        assert_eq!(shard.run("LRANGE q 0 -1"), "*1 b");
    }
    shard.pass(100);
    assert_eq!(shard.run("LRANGE q 0 -1"), "*2 a b");
}

#[test]
fn p22_the_pop_of_a_batch_that_was_given_up_returns_once_a_leader_is_back() {
    let mut shard = TestShard::new();
    shard.run("RPUSH q a");
    let ticket = shard.send(1, "LPOP q");
    shard.cut(1);
    shard.settle();
    shard.pass(10_000);
    assert_eq!(shard.replies(ticket).unwrap(), "unknown");
    shard.link(1);
    shard.settle();
    assert_eq!(shard.run("LRANGE q 0 -1"), "*1 a");
}

#[test]
fn p22_deleting_replacing_or_flushing_a_list_discards_its_held_elements() {
    for (between, length) in [
        ("EXISTS q; RPUSH q b", ":2"),
        ("RPUSH q b; RENAME q other", ":1"),
        ("DEL q; RPUSH q b; LPOP q", ":0"),
        ("SET q 1; DEL q", ":0"),
        ("SADD q 1; SREM q 1", ":0"),
        ("RPUSH other b; RENAME other q", ":1"),
        ("FLUSHDB", ":0"),
    ] {
        let mut shard = TestShard::new();
        shard.run("RPUSH q a");
        let held = pop(&mut shard, 1, "LPOP q");
        assert_eq!(shard.run("DBSIZE; TYPE q"), ":0 +none");
        shard.run(between);
        shard.request(1, ShardRequest::Settle(vec![(held, false)]));
        assert_eq!(shard.run("LLEN q"), length, "{between}");
    }
}

#[test]
fn p13_with_full_disks_a_queue_takes_no_job_and_can_be_drained() {
    let mut shard = TestShard::new();
    shard.run("RPUSH q a b c d; XADD s 1-1 f v; XGROUP CREATE s g 0");
    shard.world.is_full.set(true);
    assert!(shard.run("RPUSH q e").starts_with("-OOM"));
    let take = "EVAL redis.call('set','lock',1)~return~redis.call('lpop','q') 0";
    assert_eq!(
        shard.run(&format!("LMOVE q work LEFT LEFT; {take}; LPOP q")),
        "a b c"
    );
    shard.run("XREADGROUP GROUP g c STREAMS s >");
    assert_eq!(
        shard.run("XACK s g 1-1; XTRIM s MAXLEN 0; LTRIM q 1 0; LLEN q"),
        ":1 :1 +OK :0"
    );
}
