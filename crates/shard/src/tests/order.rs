//! When replies leave, and what a retry does.

use crate::fixture::{TestShard, command};
use crate::*;

#[test]
fn p20_no_reply_or_message_leaves_before_all_that_it_has_seen_is_committed() {
    let mut shard = TestShard::new();
    let write = shard.send(0, "SET a 1; PUBLISH news hello");
    let read = shard.send(1, "GET a");
    let confirmation = shard.pending.pop_back().unwrap();
    assert!(matches!(confirmation, ShardAction::Confirm { .. }));
    shard.commit(confirmation);
    shard.exchange();
    assert_eq!([write, read].map(|it| shard.replies(it)), [None, None]);
    assert!(shard.published.is_empty());
    shard.settle();
    assert_eq!(
        [write, read].map(|it| shard.replies(it).unwrap()),
        ["+OK :0", "1"]
    );
    assert_eq!(shard.published.len(), 1);
}

#[test]
fn p20_a_read_waits_for_a_majority_that_was_asked_after_it_arrived() {
    let mut shard = TestShard::new();
    let write = shard.send(0, "SET a 1");
    let read = shard.send(1, "GET b");
    let entry = shard.pending.pop_front().unwrap();
    shard.commit(entry);
    shard.exchange();
    assert!(shard.replies(write).is_some() && shard.replies(read).is_none());
    // A later entry does as well as the confirmation, which is lost here.
    shard.pending.clear();
    shard.run("SET c 1");
    assert_eq!(shard.replies(read).unwrap(), "$-1");
}

#[test]
fn p20_a_batch_runs_once_whether_its_entry_survives_an_election_or_not() {
    for (leader, kept) in [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2)] {
        let mut shard = TestShard::new();
        shard.run("INCR n");
        let first = shard.send(0, "INCR n; INCRBY m 5");
        let second = shard.send(1, "INCR n; PUBLISH news hello");
        shard.elect(leader, kept);
        shard.settle();
        let replies = [first, second].map(|it| shard.replies(it).unwrap());
        assert_eq!(replies, [":2 :5", ":3 :0"], "{leader} {kept}");
        assert_eq!(shard.run("MGET n m"), "*2 3 5");
        assert!(shard.published.len() <= 1);
    }
}

#[test]
fn p20_an_attempt_that_arrives_after_its_retry_does_not_run() {
    let mut shard = TestShard::new();
    let ticket = shard.submit(0, vec![ShardRequest::Command(command("INCR n"))]);
    let old_link = shard.callers[0].link.unwrap();
    let now = shard.now();
    let late = shard.callers[0].caller.take_message(None, now).unwrap();
    shard.link(0);
    shard.settle();
    assert_eq!(shard.replies(ticket).unwrap(), ":1");
    shard.machine().receive(old_link, &late);
    assert_eq!(shard.run("GET n"), "1");
}

#[test]
fn p20_replicas_skip_an_entry_whose_predecessor_was_refused() {
    let mut shard = TestShard::new();
    let first = shard.send(0, "SET a 5");
    let second = shard.send(1, "INCR a; SET b 1");
    shard.pending.pop_front();
    shard.elect(1, 1);
    shard.cut(0);
    shard.settle();
    assert_eq!(shard.replies(first), None);
    assert_eq!(shard.replies(second).unwrap(), ":1 +OK");
}

#[test]
fn p20_without_a_leader_a_batch_is_refused_only_if_it_was_never_sent() {
    let mut shard = TestShard::new();
    let sent = shard.send(0, "INCR n");
    shard.cut(0);
    let unsent = shard.send(0, "INCR n");
    shard.pass(9_990);
    assert_eq!([sent, unsent].map(|it| shard.replies(it)), [None, None]);
    shard.pass(10);
    let replies = [sent, unsent].map(|it| shard.replies(it).unwrap());
    assert_eq!(replies, ["unknown", "no leader"]);
    shard.elect(1, 0);
    shard.settle();
    assert_eq!(shard.run("GET n"), "$-1");
}

#[test]
fn p20_a_batch_of_an_ended_caller_is_not_sent_again() {
    let mut shard = TestShard::new();
    let ticket = shard.send(0, "INCR n");
    // The leader loses the link, while the caller is frozen and notices nothing.
    let link = shard.callers[0].link.take().unwrap();
    shard.machine().close_link(link);
    shard.settle();
    shard.pass(15_050);
    shard.settle();
    shard.link(0);
    shard.settle();
    assert_eq!(shard.replies(ticket).unwrap(), "unknown");
    assert_eq!(shard.run("GET n"), "1");
}

#[test]
fn a_batch_with_large_replies_ends_early_and_says_how_far_it_came() {
    let mut shard = TestShard::new();
    shard.run("SETRANGE large 150000 x");
    let ticket = shard.send(0, &(["GET large"; 20].join("; ") + "; SET last 1"));
    shard.settle();
    assert_eq!(shard.answer(ticket).replies.as_ref().unwrap().len(), 7);
    assert_eq!(shard.run("EXISTS last"), ":0");
}

#[test]
fn p21_a_request_that_passes_a_limit_has_no_effect_and_another_error_keeps_earlier_writes() {
    let mut shard = TestShard::new();
    let fill = "for~i=1,20~do~redis.pcall('set','k'..i,string.rep('x',1e5))~end";
    let reply = shard.run(&format!("SET a 1; EVAL redis.call('del','a')~{fill} 0"));
    assert!(
        reply.starts_with("+OK -UNSUPPORTED a request may change at most 1 MiB"),
        "{reply}"
    );
    assert_eq!(shard.run("DBSIZE; GET a"), ":1 1");
    let reply = shard.run("EVAL redis.call('set','a',2)~error('no') 0; GET a");
    assert!(
        reply.starts_with("-ERR") && reply.ends_with(" 2"),
        "{reply}"
    );
    let commands = ["INCR a", "SETRANGE b 900000 x", "SETRANGE c 900000 x"];
    let ticket = shard.request(
        0,
        ShardRequest::Transaction(Vec::new(), commands.map(command).into()),
    );
    assert!(shard.replies(ticket).unwrap().starts_with("-UNSUPPORTED"));
    shard.elect(1, 0);
    assert_eq!(shard.run("DBSIZE; GET a"), ":1 2");
}
