//! Walks and loads of cold rows, while the leader goes on.

use crate::fixture::TestShard;
use crate::*;

/// Sends reads to the leader, even if earlier ones have no answer yet.
fn read(shard: &mut TestShard, lines: &str) -> usize {
    let ticket = shard.send(1, lines);
    shard.pass(GATHER_TIME.as_millis().try_into().unwrap());
    ticket
}

/// Sends commands whose job does not run yet. Returns their ticket, and that job.
fn held(shard: &mut TestShard, lines: &str) -> (usize, ShardJob) {
    shard.held_jobs = Some(Vec::new());
    let ticket = read(shard, lines);
    (ticket, shard.held_jobs.take().unwrap().remove(0))
}

/// Runs a job of the first replica. Returns whether a checkpoint waits.
fn finish(shard: &mut TestShard, job: ShardJob) -> bool {
    let outcome = shard.run_job(0, job);
    let waits = shard.replicas[0].machine.end_job(outcome);
    shard.pass(2);
    waits
}

fn sorted(replies: Option<String>) -> String {
    let replies = replies.unwrap();
    let mut words = Vec::from_iter(replies.split(' '));
    words.sort_unstable();
    words.join(" ")
}

/// Its leader has the key `cold` only on its slow disk.
fn with_cold_key() -> TestShard {
    let mut shard = TestShard::new();
    shard.run("SET cold 1; SET hot 1");
    shard.save(0);
    shard.elect(1, 0);
    shard.restart(0);
    shard.elect(0, 0);
    assert_eq!(shard.run("GET hot"), "1");
    shard.machine().set_disk_slow(true);
    shard
}

#[test]
fn p20_a_walk_sees_one_moment_while_others_write_and_delays_a_checkpoint() {
    let mut shard = TestShard::new();
    shard.run("SET stored 1; SET gone 1");
    shard.save(0);
    shard.run("SET saving 1");
    let place = shard.log.len().to_string();
    let saving = shard.machine().begin_checkpoint(place.into()).unwrap();
    shard.run("SET committed 1; DEL gone");
    shard.send(0, "SET proposed 1");
    let (first, first_job) = held(&mut shard, "KEYS *; GET stored");
    assert_eq!(shard.run("FLUSHALL; SET later 1; GET later"), "+OK +OK 1");
    let (second, second_job) = held(&mut shard, "SCAN 0");
    shard.run("SET latest 1");
    shard.replicas[0].rows.commit(&saving.changes());
    shard.machine().end_checkpoint();
    assert!(shard.machine().begin_checkpoint("0".into()).is_none());
    let third = read(&mut shard, "KEYS l*");
    assert!(finish(&mut shard, first_job) && finish(&mut shard, second_job));
    shard.settle();
    let all = "*4 committed proposed saving stored";
    assert_eq!(sorted(shard.replies(first)), all);
    assert_eq!(shard.replies(second).unwrap(), "*2 0 *1 later");
    assert_eq!(shard.replies(third), None);
    shard.save(0);
    shard.settle();
    assert_eq!(sorted(shard.replies(third)), "*2 later latest");
    shard.save(1);
    assert_eq!(shard.replicas[0].rows.0, shard.replicas[1].rows.0);
}

#[test]
fn p20_a_walk_shows_nothing_that_is_not_committed() {
    let mut shard = TestShard::new();
    shard.send(0, "SET lost 1");
    let early = shard.send(1, "KEYS *");
    assert_eq!(shard.replies(early), None);
    let (late, job) = held(&mut shard, "KEYS *");
    shard.cut(0);
    shard.elect(0, 0);
    shard.cut(0);
    shard.exchange();
    finish(&mut shard, job);
    shard.settle();
    for ticket in [early, late] {
        assert_eq!(shard.replies(ticket).unwrap(), "*0");
    }
}

#[test]
fn p20_a_key_that_a_walk_has_left_out_stays_expired_under_a_leader_whose_time_is_behind() {
    for (walk, nothing) in [("KEYS *", "*0"), ("SCAN 0", "*2 0 *0")] {
        let mut shard = TestShard::new();
        shard.run("SET a 1 PX 10");
        shard.pass(10);
        assert_eq!(shard.run(walk), nothing);
        shard.world.lag.set(1000);
        shard.elect(1, 0);
        assert_eq!(shard.run("GET a"), "$-1");
        shard.run("SET a 1 EX 10");
        shard.world.is_time_unknown.set(true);
        let ticket = shard.send(0, walk);
        shard.settle();
        assert_eq!(shard.replies(ticket), None);
        shard.pass(1000);
        shard.settle();
        assert!(shard.replies(ticket).unwrap().starts_with("-TRYAGAIN"));
    }
}

#[test]
fn a_batch_waits_alone_for_a_cold_key_that_it_declares() {
    let script = "EVAL return~redis.call('get',KEYS[1]) 1 cold";
    for (lines, wanted) in [("MGET hot cold", "*2 2 1"), (script, "1")] {
        let mut shard = with_cold_key();
        let (ticket, job) = held(&mut shard, lines);
        assert_eq!(shard.run("INCR hot"), ":2");
        let outcome = shard.run_job(0, job);
        // The leader must not read the disk itself.
        shard.replicas[0].rows.0.borrow_mut().clear();
        shard.machine().end_job(outcome);
        shard.settle();
        assert_eq!(shard.replies(ticket).unwrap(), wanted);
    }
}

#[test]
fn a_key_beyond_the_limit_is_refused_without_a_load() {
    let key = "k".repeat(70_000);
    for line in [format!("GET {key}"), format!("MSET cold 2 {key} 1")] {
        assert!(with_cold_key().run(&line).contains("the limit is"));
    }
}

#[test]
fn p20_a_load_that_a_write_or_a_checkpoint_has_overtaken_is_not_used() {
    for is_saved in [false, true] {
        let mut shard = with_cold_key();
        let (ticket, job) = held(&mut shard, "GET cold");
        let outdated = shard.run_job(0, job);
        shard.run("SET cold 2");
        if is_saved {
            shard.save(0);
            // These push the key out of the cache.
            for key in 0..1000 {
                shard.run(&format!("GET {key}"));
            }
        }
        shard.machine().end_job(outdated);
        shard.settle();
        assert_eq!(shard.replies(ticket).unwrap(), "2");
    }
}

#[test]
fn p22_a_pop_that_is_cancelled_or_sent_again_during_its_load_takes_no_further_element() {
    for is_cancelled in [true, false] {
        let mut shard = with_cold_key();
        let (ticket, job) = held(&mut shard, "BLPOP queue 0");
        if is_cancelled {
            shard.cancel(1, ticket);
        } else {
            shard.link(1);
        }
        shard.settle();
        finish(&mut shard, job);
        shard.run("RPUSH queue a b");
        let left = if is_cancelled { ":2" } else { ":1" };
        assert_eq!(shard.run("LLEN queue"), left);
        assert!(shard.replies(ticket).is_some());
    }
}
