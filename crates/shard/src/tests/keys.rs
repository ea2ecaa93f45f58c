//! Lifetimes, `WATCH`, scans and large keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::dynamo::command::{KeyCommand, Returned};
use quorate_core::dynamo::fixture::owned_by;
use quorate_core::dynamo::ring::ExpiryRule;

use crate::fixture::{START, TestShard, command};
use crate::*;

/// Whether a transaction runs if these commands come between it and its `WATCH w`.
fn survives(shard: &mut TestShard, between: impl FnOnce(&mut TestShard)) -> bool {
    let name = ShardKeyName {
        database: 0,
        key: "w".into(),
    };
    let ticket = shard.request(
        0,
        ShardRequest::OnKey(name.clone(), KeyCommand::Version.into()),
    );
    let reply = &shard.answer(ticket).replies.as_ref().unwrap()[0];
    let Returned::Number(version) = rmp_serde::from_slice(reply).unwrap() else {
        panic!("{reply:?}");
    };
    between(shard);
    let transaction = ShardRequest::Transaction(vec![(name, version)], vec![command("SET t 1")]);
    let ticket = shard.request(0, transaction);
    let replies = shard.replies(ticket).unwrap();
    assert!(["+OK +OK", "*-1"].contains(&&*replies), "{replies}");
    replies != "*-1"
}

#[test]
fn p21_watch_notices_every_change_of_its_key_also_across_an_election() {
    let many = Vec::from_iter((0..20).map(|it| format!("SET {it} 1; DEL {it}"))).join("; ");
    for (before, between, runs) in [
        ("SET w 1", "SET other 1; DEL other", true),
        ("SET x 1", "SET other 1; DEL other x", true),
        ("SET x 1", "FLUSHDB", true),
        ("SADD w a", "SADD w a", true),
        ("SET w 1", "SET w 1", false),
        ("SET w 1", "DEL w", false),
        ("SET w 1", "FLUSHDB", false),
        ("SET w 1 PX 5", "GET x", false),
        ("SET x 1", "RENAME x w", false),
        ("SET x 1", "SET w 1; DEL w", false),
        ("SET x 1", "SET w 1; FLUSHDB", false),
        ("SET x 1", &format!("SET w 1; DEL w; {many}"), false),
    ] {
        let mut shard = TestShard::new();
        shard.run(before);
        let has_run = survives(&mut shard, |shard| {
            shard.run(between);
            shard.pass(10);
            shard.elect(1, usize::MAX);
        });
        assert_eq!(has_run, runs, "{before}, then {between}");
    }
}

#[test]
fn a_deletion_that_was_taken_back_does_not_fail_every_later_watch() {
    let mut shard = TestShard::new();
    shard.send(1, "SET a 1; SET b 1; SET w 1; DEL w");
    shard.elect(0, 0);
    shard.cut(1);
    assert!(survives(&mut shard, |_| {}));
}

#[test]
fn p20_a_key_that_was_seen_expired_stays_so_under_a_leader_whose_time_is_behind() {
    let mut shard = TestShard::new();
    shard.run("SET a 1 PX 10");
    shard.pass(20);
    assert_eq!(shard.run("GET a"), "$-1");
    shard.world.lag.set(500);
    shard.elect(1, 0);
    assert_eq!(shard.run("GET a"), "$-1");
}

#[test]
fn p16_expired_keys_go_without_being_read_and_a_renewed_one_stays() {
    let mut shard = TestShard::new();
    for round in 0..3 {
        let sets = (0..900).map(|it| format!("SET {round}:{it} 1 PX 1000"));
        shard.run(&Vec::from_iter(sets).join("; "));
    }
    shard.save(0);
    assert_eq!(
        shard.run("PEXPIRE 0:1 9000; PERSIST 0:2; DBSIZE"),
        ":1 :1 :2700"
    );
    for _ in 0..25 {
        shard.pass(50);
        shard.settle();
    }
    assert_eq!(shard.run("DBSIZE"), ":2");
}

#[test]
fn p12_without_the_time_only_requests_that_need_it_are_refused_and_have_no_effect() {
    let mut shard = TestShard::new();
    shard.run("SET lasting 1; SET expiring 1 EX 100");
    shard.world.is_time_unknown.set(true);
    let script = "EVAL redis.call('del','lasting')~redis.pcall('get','expiring') 0";
    for line in ["GET expiring", "SET a 1 EX 5", "XADD s * f v", script] {
        let ticket = shard.send(0, line);
        shard.pass(1000);
        shard.settle();
        let reply = shard.replies(ticket).unwrap();
        assert!(reply.starts_with("-TRYAGAIN"), "{line}");
    }
    let reply = shard.run("EVAL return~redis.call('incr','lasting') 0; RPUSH l a; LPOP l; DBSIZE");
    assert_eq!(reply, ":2 :1 a :2");
    shard.world.is_time_unknown.set(false);
    assert_eq!(shard.run("XADD s * f v"), format!("{}-0", START + 4014));
}

#[test]
fn expiry_rules_apply_to_new_keys_of_every_type_and_to_a_renamed_one() {
    let mut shard = TestShard::new();
    let mut ring = owned_by(&["a"], None);
    ring.membership.expiry = vec![ExpiryRule {
        prefix: "redis/0/s:".into(),
        default: Some(60),
        max: Some(100),
    }];
    shard.world.ring.replace(Some(Arc::new(ring)));
    shard
        .run("SET s:a 1; HSET s:b f v; INCR s:c; SET s:d 1 EX 900; SET e 1; SET f 1; RENAME f s:f");
    let lifetimes = shard.run("TTL s:a; TTL s:b; TTL s:c; TTL s:d; TTL e; TTL s:f");
    assert_eq!(lifetimes, ":60 :60 :60 :100 :-1 :100");
}

#[test]
fn a_scan_returns_once_each_key_and_field_that_stays_while_others_come_and_go() {
    for (add, remove, scan) in [
        ("SET {} 1", "DEL {}", "SCAN"),
        ("SADD s {}", "SREM s {}", "SSCAN s"),
    ] {
        let mut shard = TestShard::new();
        let lines = |line: &str, name: &str, numbers: std::ops::Range<usize>| {
            Vec::from_iter(numbers.map(|it| line.replace("{}", &format!("{name}{it}")))).join("; ")
        };
        shard.run(&lines(add, "stays", 0..500));
        shard.run(&lines(add, "goes", 0..900));
        shard.save(0);
        shard.run(&lines(add, "stays", 500..900));
        let (mut cursor, mut found, mut pages) = ("0".to_owned(), Vec::new(), 0);
        while cursor != "0" || pages == 0 {
            let reply = shard.run(&format!("{scan} {cursor} MATCH stays*"));
            let words = Vec::from_iter(reply.split(' ').map(str::to_owned));
            cursor.clone_from(&words[1]);
            found.extend_from_slice(&words[3..]);
            shard.run(&lines(remove, "goes", 300 * pages..300 * pages + 300));
            shard.run(&lines(add, "comes", 20 * pages..20 * pages + 20));
            pages += 1;
        }
        assert!(pages > 1, "{pages}");
        assert_eq!(
            [found.len(), BTreeSet::from_iter(found).len()],
            [900; 2],
            "{scan}"
        );
    }
}

#[test]
fn trimming_renaming_and_deleting_a_large_key_put_little_into_the_log() {
    let mut shard = TestShard::new();
    for round in 0..20 {
        let push = "redis.call('rpush','l',i)~redis.call('xadd','s',i..'-1','f',i)~redis.call('zadd','z',-i,i)";
        let (first, last) = (round * 200 + 1, round * 200 + 200);
        shard.run(&format!("EVAL for~i={first},{last}~do~{push}~end 0"));
    }
    let before = shard.log.len();
    let reply =
        shard.run("LTRIM l 1000 1001; XTRIM s MAXLEN 1; ZREMRANGEBYRANK z 1 999; RENAME z y");
    assert_eq!(reply, "+OK :3999 :999 +OK");
    assert!(shard.log[before..].concat().len() < 300);
    shard.elect(1, 0);
    let reply = shard.run("LRANGE l 0 -1; XRANGE s - +; ZRANGE y 0 1; ZSCORE y 3500; ZCARD y");
    assert_eq!(
        reply,
        "*2 1001 1002 *1 *2 4000-1 *2 f 4000 *2 4000 3000 $-1 :3001"
    );
}

#[test]
fn an_inexact_trim_keeps_few_entries_if_they_are_large() {
    let mut shard = TestShard::new();
    for _ in 0..30 {
        shard.run(&format!("XADD s MAXLEN ~ 10 * f {}", "x".repeat(30_000)));
    }
    assert_eq!(shard.run("XLEN s"), ":10");
}

#[test]
fn a_read_that_would_take_too_much_memory_is_refused_and_its_parts_are_not() {
    let mut shard = TestShard::new();
    for field in 0..30 {
        shard.run(&format!(
            "HSET h {field} {0}; RPUSH l {0}",
            "x".repeat(100_000)
        ));
    }
    for line in ["HGETALL h", "LRANGE l 0 -1"] {
        assert!(
            shard
                .run(line)
                .starts_with("-UNSUPPORTED a command may read at most 2 MiB")
        );
    }
    assert_eq!(shard.run("HSTRLEN h 7; HLEN h; LLEN l"), ":100000 :30 :30");
}
