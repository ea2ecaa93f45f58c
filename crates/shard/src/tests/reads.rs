//! How the votes of callers confirm the leader, and how reads share their messages.

use crate::fixture::TestShard;
use crate::*;

/// The caller 1 is on another voter, which is in this term. The leader's is 1.
fn with_witness(term: u64) -> TestShard {
    let mut shard = TestShard::new();
    shard.callers[1].vote = Some(LatestVote { replica: 2, term });
    shard.link(1);
    shard.settle();
    shard
}

#[test]
fn p20_a_vote_in_the_leaders_term_confirms_the_reads_of_all_callers() {
    let mut shard = with_witness(1);
    for caller in [0, 1] {
        let read = shard.send(caller, "GET a");
        assert_eq!(shard.replies(read).unwrap(), "$-1");
        assert!(shard.pending.is_empty());
    }
}

#[test]
fn p20_a_vote_in_a_later_term_confirms_no_read() {
    for caller in [0, 1] {
        let mut shard = with_witness(1);
        shard.callers[1].vote.as_mut().unwrap().term = 2;
        let read = shard.send(caller, "GET a");
        shard.pass(10);
        assert_eq!(shard.replies(read), None);
        assert_eq!(shard.pending.len(), 1);
    }
}

#[test]
fn p20_a_witness_sees_no_write_before_it_is_committed() {
    let mut shard = with_witness(1);
    shard.send(0, "SET a 1");
    let read = shard.send(1, "GET a");
    shard.pass(10);
    assert_eq!(shard.replies(read), None);
    shard.settle();
    assert_eq!(shard.replies(read).unwrap(), "1");
}

#[test]
fn p20_a_vote_from_before_a_read_does_not_confirm_it_for_another_caller() {
    let mut shard = with_witness(1);
    let link = shard.callers[1].link.take().unwrap();
    shard.send(1, "GET a");
    let (vote, now) = (shard.callers[1].vote, shard.now());
    let late = shard.callers[1].caller.take_message(vote, now).unwrap();
    let first = shard.submit(0, vec![ShardRequest::KeyCounts]);
    let message = shard.callers[0].caller.take_message(None, now).unwrap();
    let own_link = shard.callers[0].link.unwrap();
    shard.machine().receive(own_link, &message);
    shard.machine().receive(link, &late);
    shard.exchange();
    shard.machine().receive(link, &late);
    shard.exchange();
    assert_eq!(shard.replies(first), None);
}

#[test]
fn only_the_first_read_waits_for_a_silent_witness() {
    let mut shard = with_witness(1);
    shard.callers[1].link = None;
    let first = shard.send(0, "GET a");
    assert!(shard.pending.is_empty());
    shard.pass(5);
    shard.settle();
    assert_eq!(shard.replies(first).unwrap(), "$-1");
    assert_eq!(shard.run("GET a"), "$-1");
}

#[test]
fn reads_wait_briefly_for_earlier_reads_and_writes_do_not() {
    let mut shard = TestShard::new();
    shard.send(0, "GET a");
    shard.send(0, "GET b");
    assert_eq!(shard.pending.len(), 1);
    shard.pass(3);
    assert_eq!(shard.pending.len(), 2);
    shard.send(0, "SET c 1");
    assert_eq!(shard.pending.len(), 3);
}

/// The caller 1 is a witness that has just had so many reads under way that it gathers further ones.
fn with_busy_witness() -> TestShard {
    let mut shard = with_witness(1);
    for _ in 0..2 {
        for _ in 0..20 {
            shard.submit_later(1, "GET a");
        }
        shard.exchange();
    }
    shard
}

#[test]
fn the_vote_of_a_busy_witness_travels_with_its_reads() {
    let mut shard = with_busy_witness();
    let other = shard.send(0, "GET a");
    for _ in 0..2 {
        assert_eq!(shard.replies(other), None);
        let reads = [(); 10].map(|()| shard.submit_later(1, "GET a"));
        shard.exchange();
        assert_eq!(shard.replies(reads[9]).unwrap(), "$-1");
    }
    assert_eq!(shard.replies(other).unwrap(), "$-1");
    assert!(shard.pending.is_empty());
}

#[test]
fn a_busy_witness_that_falls_idle_delays_a_read_only_briefly() {
    let mut shard = with_busy_witness();
    let other = shard.send(0, "GET a");
    shard.pass(2);
    assert_eq!(shard.replies(other).unwrap(), "$-1");
    assert!(shard.pending.is_empty());
}

#[test]
fn p20_a_witness_sees_no_write_of_the_open_turn() {
    let mut shard = with_witness(1);
    shard.submit_later(0, "SET a 1");
    let read = shard.submit_later(1, "GET a");
    shard.exchange();
    assert_eq!(shard.replies(read), None);
    shard.settle();
    assert_eq!(shard.replies(read).unwrap(), "1");
}
