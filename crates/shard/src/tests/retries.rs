//! What a batch leaves in the log, and what its retry finds there.

use crate::fixture::{MemoryRows, TestShard, command};
use crate::keyed_writes::IdempotentWrite;
use crate::rows::LayeredRows;
use crate::*;

/// Commits the batch, loses its answer, and returns the replies of its retry.
fn retried(shard: &mut TestShard, request: ShardRequest) -> String {
    let ticket = shard.submit(0, vec![request]);
    shard.pass(2);
    shard.cut(0);
    shard.settle();
    assert_eq!(shard.replies(ticket), None);
    shard.link(0);
    shard.settle();
    shard.replies(ticket).unwrap()
}

#[test]
fn p20_the_retry_of_a_message_does_not_publish_it_again() {
    let mut shard = TestShard::new();
    let publish = ShardRequest::Command(command("PUBLISH news hello"));
    assert_eq!(retried(&mut shard, publish), ":0");
    assert_eq!(shard.published.len(), 1);
}

#[test]
fn p20_a_reply_that_is_too_large_for_the_log_makes_its_retry_unknown() {
    let mut shard = TestShard::new();
    shard.run("SETRANGE large 900000 x");
    let lines = ["GET large"; 10].into_iter().chain(["INCR n"]);
    let transaction = ShardRequest::Transaction(Vec::new(), lines.map(command).collect());
    assert!(retried(&mut shard, transaction) == "unknown");
    assert_eq!(shard.run("GET n"), "1");
}

#[test]
fn p20_an_entry_of_an_earlier_run_that_is_committed_late_begins_a_new_run() {
    let mut shard = TestShard::new();
    let ticket = shard.send(0, "INCR n");
    let late = shard.pending.pop_front().unwrap();
    shard.elect(0, 0);
    shard.pass(2);
    let welcome = shard.pending.pop_front().unwrap();
    shard.commit(welcome);
    shard.pass(2);
    assert!(matches!(shard.pending[0], ShardAction::Propose { .. }));
    shard.commit(late);
    shard.link(0);
    shard.settle();
    assert_eq!(shard.replies(ticket).unwrap(), ":1");
    assert_eq!(shard.run("GET n"), "1");
}

#[test]
fn the_batches_that_wait_together_share_one_entry() {
    let mut shard = TestShard::new();
    let entries = shard.log.len();
    let tickets =
        [0, 1, 0].map(|it| shard.submit(it, vec![ShardRequest::Command(command("INCR n"))]));
    shard.settle();
    assert!(tickets.iter().all(|it| shard.replies(*it).is_some()));
    assert_eq!(shard.log.len(), entries + 1);
}

#[test]
fn p22_a_batch_ends_before_a_command_that_must_wait() {
    let mut shard = TestShard::new();
    assert_eq!(shard.run("SET a 1; BLPOP q 0; SET b 1"), "+OK");
    assert_eq!(shard.run("RPUSH q a; LLEN q; EXISTS b"), ":1 :1 :0");
}

#[test]
fn an_idempotency_key_is_forgotten_when_a_later_one_takes_its_slot() {
    let mut rows = LayeredRows::new(Box::new(MemoryRows::default()), 0);
    let write = |id| IdempotentWrite::new(b"key", [id; 16], 0);
    for (id, now) in [(1, 1), (2, 2), (3, 1 + (1 << 20))] {
        write(id).store(&mut rows, now);
    }
    let known = [1, 2, 3].map(|id| write(id).earlier(&mut rows).is_some());
    assert_eq!(known, [false, true, true]);
}
