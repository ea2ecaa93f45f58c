//! Which site decides a shared key, and what a request may reach.

use quorate_core::dynamo::sites::SiteStage;

use crate::fixture::sites::{GUEST, TestSites, site};
use crate::*;

const ALL: &str = "redis/0/";

fn is_closed(reply: &str) -> bool {
    reply.starts_with("-TRYAGAIN the home of a shared key")
}

#[test]
fn p20_a_new_home_opens_only_with_every_write_of_the_former_one() {
    let mut sites = TestSites::linked(2, ALL);
    assert!(is_closed(&sites.shards[1].run("GET id")));
    sites.list.homes.insert(ALL.to_owned(), site(1));
    sites.adopt(1);
    sites.carry_all();
    assert!(is_closed(&sites.shards[1].run("INCR id")));
    assert_eq!(sites.shards[1].progress().closed, [ALL]);
    assert_eq!(sites.shards[0].run("INCR id; INCR id"), ":1 :2");
    sites.adopt(0);
    assert!(is_closed(&sites.shards[0].run("INCR id")));
    sites.carry_all();
    assert_eq!(sites.visit(1, "INCR id"), ":3");
    sites.carry_all();
    sites.assert_equal();
}

#[test]
fn p20_a_leader_with_an_older_ring_leaves_a_span_closed() {
    let mut sites = TestSites::linked(2, ALL);
    let older = sites.shards[0].world.ring.borrow().clone();
    sites.set_home(ALL, 1);
    sites.carry_all();
    sites.shards[0].world.ring.replace(older);
    sites.shards[0].elect(1, 0);
    sites.shards[0].tend();
    assert!(sites.shards[0].progress().closed.is_empty());
    assert!(is_closed(&sites.shards[0].run("INCR id")));
}

#[test]
fn p20_a_new_home_takes_the_latest_copy_of_a_lost_one_and_refuses_its_late_shipment() {
    let mut sites = TestSites::linked(3, ALL);
    sites.shards[0].run("SET id 7");
    (0..3).for_each(|_| sites.carry(2, 0));
    let progress = sites.shards[0].progress();
    assert_eq!(
        [progress.held[&site(1)] + 1, progress.held[&site(2)]],
        [progress.end; 2]
    );
    sites.shards[0].run("SET id 99");
    sites.carry(2, 0);
    sites.lose(0, 1);
    sites.take(2, 0);
    sites.carry_all();
    assert_eq!(sites.shards[1].run("INCR id"), ":8");
}

#[test]
fn p22_a_span_closes_after_its_pops_and_ends_the_waits_for_its_keys() {
    for is_settled in [true, false] {
        let mut sites = TestSites::linked(2, ALL);
        let home = &mut sites.shards[0];
        home.run("RPUSH jobs a b");
        let [pop, wait] = ["LPOP jobs", "BLPOP empty 0"].map(|it| home.send(GUEST, it));
        home.settle();
        sites.set_home(ALL, 1);
        assert!(is_closed(&sites.shards[0].replies(wait).unwrap()));
        sites.carry_all();
        assert!(is_closed(&sites.shards[1].run("LLEN jobs")));
        let home = &mut sites.shards[0];
        if is_settled {
            home.request(
                GUEST,
                ShardRequest::Settle(vec![(home.answer(pop).pops[0].1, false)]),
            );
        } else {
            home.pass(20_000);
        }
        sites.carry_all();
        assert_eq!(sites.shards[1].run("LRANGE jobs 0 -1"), "*2 a b");
    }
}

#[test]
fn only_the_home_expires_a_key_and_a_new_home_does_so_later() {
    let mut sites = TestSites::linked(2, ALL);
    sites.shards[0].run("SET lock 1 EX 5000");
    sites.carry_all();
    sites.shards[1].pass(6_000_000);
    assert_eq!(sites.shards[1].run("SCAN 0"), "*2 0 *0");
    sites.assert_equal();
    sites.set_home(ALL, 1);
    sites.carry_all();
    assert!(sites.shards[0].dump().is_empty());
}

#[test]
fn a_guest_reaches_only_shared_keys() {
    let mut sites = TestSites::linked(2, "redis/0/both:");
    sites.shards[0].run("SET secret 1");
    assert_eq!(sites.visit(0, "SET both:a 1; GET both:a"), "+OK 1");
    for line in [
        "GET secret",
        "MGET both:a secret",
        "RENAME secret both:a",
        "RENAME both:a other",
        "EVAL return~redis.pcall('GET','secret') 0",
        "EVAL return~redis.call('KEYS','*') 0",
        "BLPOP secrets 0",
        "KEYS *",
        "SCAN 0",
        "DBSIZE",
        "FLUSHALL",
    ] {
        let reply = sites.visit(0, line);
        assert!(
            reply.starts_with("-UNSUPPORTED a request that runs in another site"),
            "{line}: {reply}"
        );
    }
    let home = &mut sites.shards[0];
    let counts = home.request(GUEST, ShardRequest::KeyCounts);
    assert_eq!(home.replies(counts), None);
}

#[test]
fn a_guest_cannot_go_on_as_a_caller_of_the_site() {
    let mut sites = TestSites::linked(2, "redis/0/both:");
    let home = &mut sites.shards[0];
    let ticket = home.send(0, "INCRBY secret 7");
    home.callers[0].is_guest = true;
    home.elect(1, 1);
    home.settle();
    assert_eq!(home.replies(ticket).unwrap(), "unknown");
}

#[test]
fn the_messages_of_a_guest_return_to_its_site() {
    let mut sites = TestSites::linked(2, ALL);
    assert_eq!(
        sites.visit(0, "EVAL return~redis.call('PUBLISH','news','text') 0"),
        ":0"
    );
    let home = &sites.shards[0];
    assert_eq!(home.callers[GUEST].caller.published[0].text, "text");
    assert!(home.published.is_empty());
}

#[test]
fn p21_no_request_writes_shared_and_other_keys() {
    let mut sites = TestSites::linked(2, "redis/0/both:");
    let home = &mut sites.shards[0];
    assert_eq!(
        home.run("SET own 1; COPY own both:a; MGET own both:a"),
        "+OK :1 *2 1 1"
    );
    for (line, refusal) in [
        ("MSET own 2 both:a 2", "a request may not write both"),
        ("RENAME own both:a", "a request may not write both"),
        ("DEL both:a own", "a request may not write both"),
        ("FLUSHDB", "sites share a prefix of database 0"),
    ] {
        let reply = home.run(line);
        assert!(reply.contains(refusal), "{line}: {reply}");
    }
    let other = &mut sites.shards[1];
    assert!(
        other
            .run("EVAL return~redis.call('GET','both:a') 0")
            .contains("name that key in KEYS")
    );
    assert!(is_closed(
        &other.run("EVAL return~redis.call('GET',KEYS[1]) 1 both:a")
    ));
    other.run("SET own 3");
    sites.carry_all();
    sites.set_home("redis/0/both:", 1);
    sites.carry_all();
    assert_eq!(sites.shards[1].run("MGET own both:a"), "*2 3 1");
}

#[test]
fn a_site_that_rejoins_discards_its_keys_although_it_was_their_home() {
    let mut sites = TestSites::linked(2, ALL);
    sites.shards[0].run("SET sent 1");
    sites.carry_all();
    sites.shards[0].run("SET unsent 1");
    sites.enter(0, SiteStage::Suspended, 0);
    assert!(is_closed(&sites.shards[0].run("GET sent")));
    sites.enter(0, SiteStage::Copying, 1);
    assert!(!sites.shards[0].progress().is_complete);
    sites.carry_all();
    assert_eq!(sites.shards[0].run("MGET sent unsent"), "*2 1 $-1");
}

#[test]
fn p20_a_home_that_has_lost_its_last_entries_gets_them_back_from_another_site() {
    for is_recovered in [true, false] {
        let mut sites = TestSites::linked(2, ALL);
        let kept = sites.shards[0].log.len();
        sites.shards[0].run("INCR id");
        sites.carry_all();
        let home = &mut sites.shards[0];
        home.log.truncate(kept);
        home.world.generation.set(is_recovered.into());
        (1..3).for_each(|it| home.restart(it));
        home.elect(1, 0);
        home.restart(0);
        home.tend();
        assert_eq!(is_closed(&home.run("GET id")), is_recovered);
        sites.carry_all();
        assert_eq!(sites.shards[0].run("INCR id"), ":2");
    }
}
