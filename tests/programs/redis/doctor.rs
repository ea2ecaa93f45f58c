//! `quorate doctor --from redis://`, against Debian's `redis-server`.

use std::process::Command;

use rustix::process::Signal;

use super::import::{replicated, run};
use super::moving::PATIENCE;
use crate::support::redis::{RedisConnection, RedisServer};
use crate::support::running::Running;
use crate::support::tools::this_build;
use crate::support::{eventually, free_address};

/// Returns the exit code, and everything that was printed.
fn doctor(url: &str) -> (i32, String) {
    let mut command = Command::new(this_build());
    let output = command
        .args(["doctor", "-o", "table", "--from"])
        .args(url.split(' '))
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!said.contains("s3cret") && !said.contains('\x1b'), "{said}");
    (output.status.code().unwrap(), said)
}

#[track_caller]
fn says(url: &str, expected: i32, words: &str) {
    let (code, said) = doctor(url);
    assert!(code == expected && said.contains(words), "{url}: {said}");
}

fn assert_lines(said: &str, starts: &[&str]) {
    for start in starts {
        assert!(
            said.lines().any(|line| line.starts_with(start)),
            "{start}: {said}"
        );
    }
}

#[test]
#[ignore = "make test"]
fn the_doctor_names_what_programs_would_miss_and_changes_nothing() {
    let redis = RedisServer::start(&["--databases", "20"]);
    let (mut source, url) = (
        RedisConnection::to(&redis.address),
        format!("redis://{}", redis.address),
    );
    run(
        &mut source,
        "SET a 1|HSET h a 1|ZADD z 1 a|EVAL return(1) 0|CLIENT LIST|CONFIG SET timeout 0",
    );
    let (code, said) = doctor(&url);
    assert_eq!(code, 0, "{said}");
    assert_lines(
        &said,
        &[
            "ok     keys looked at: 3 of 3",
            "note   EVAL: a script that computes for over 1 s",
            "note   not seen: the options",
            "note   CONFIG SET: Quorate has its own",
        ],
    );

    let members: Vec<_> = (0..100_001).map(|n| n.to_string()).collect();
    let (members, heavy) = (members.join(" "), "x".repeat(4_200_000));
    run(
        &mut source,
        &format!(
            "GEOADD \x1b[2Jseen 1 1 a|GEOADD \x1b[2Jseen 1 1 b|CLIENT UNPAUSE|SADD wide {members}|\
         SET heavy {heavy}|SETRANGE long 67108864 x|SETRANGE half 33554431 x|CONFIG SET notify-keyspace-events Ex maxmemory 1gb maxmemory-policy allkeys-lru|\
         SELECT 3|HSET heavy a {heavy} b {heavy}|SELECT 17|SET a 1"
        ),
    );
    let mut changes = || {
        let info = source.ask(&["INFO", "persistence"]).text();
        info.lines()
            .find(|line| line.starts_with("rdb_changes"))
            .unwrap()
            .to_owned()
    };
    let (before, (code, said)) = (changes(), doctor(&url));
    assert_eq!((code, changes()), (1, before), "{said}");
    assert_lines(
        &said,
        &[
            "change Quorate lacks GEOADD (calls: 2)",
            "change Quorate lacks CLIENT UNPAUSE",
            "change the server publishes keyspace events",
            "note   the server may evict keys. Quorate evicts only under a cache rule: quorate cache set redis/ --size 1GiB",
            "change an import would skip at least 1: strings over 64 MiB, such as \"long\"",
            "note   warning: at least 1 key at half of a limit or more, beyond which Quorate refuses writes: strings may have 64 MiB, such as \"half\"",
            "change an import would skip at least 1: in a database above 15",
        ],
    );
    assert!(!said.contains("wide") && !said.contains("heavy"), "{said}");
}

#[test]
#[ignore = "make test"]
fn the_doctor_samples_a_large_server_with_the_rules_of_an_import() {
    let redis = RedisServer::start(&[]);
    let pairs: Vec<_> = (0..30_000).map(|n| format!("k{n} v")).collect();
    let user = "ACL SETUSER ada on >s3cret ~* +@read +select +info";
    run(
        &mut RedisConnection::to(&redis.address),
        &format!("MSET {}|{user}|ACL SETUSER default off", pairs.join(" ")),
    );
    let (code, said) = doctor(&format!("redis://ada:s3cret@{}", redis.address));
    assert_eq!(code, 0, "{said}");
    assert_lines(&said, &["ok     keys looked at: 10"]);
    assert!(
        said.contains(" of 30000\n") && said.contains("Add --all-keys"),
        "{said}"
    );
    let url = format!("redis://ada:s3cret@{}", redis.address);
    says(&format!("{url} --all-keys"), 0, "30000 of 30000");
    says(&format!("{url} --watch 1"), 1, "allow the user +monitor");
    for (url, expected, words) in [
        (
            format!("redis://{}", redis.address),
            1,
            "requires a password",
        ),
        (
            format!("redis://:s3cret@{}", free_address()),
            1,
            "cannot read",
        ),
        ("http://:s3cret@host".to_owned(), 2, "must have the form"),
    ] {
        says(&url, expected, words);
    }
}

#[test]
#[ignore = "make test"]
fn the_doctor_fails_where_it_cannot_see_the_programs() {
    let (primary, replica) = replicated();
    says(&format!("redis://{}", replica.address), 1, "on its primary");
    let url = format!("redis://{}", primary.address);
    says(&url, 0, "read from the replicas");
    says(&format!("{url} --watch 0.1"), 1, "while the programs run");
    run(
        &mut RedisConnection::to(&primary.address),
        "CONFIG RESETSTAT",
    );
    // The second run finds the commands of the first.
    (0..2).for_each(|_| says(&url, 1, "statistics have none"));
}

/// Lets the doctor watch these commands.
fn watching(redis: &RedisServer, commands: &str) -> Running {
    let doctor = Running::start(&format!(
        "doctor -o table --watch 600 --from redis://{}",
        redis.address
    ));
    let mut client = RedisConnection::to(&redis.address);
    eventually(PATIENCE, "the doctor watches", || {
        client
            .ask(&["CLIENT", "LIST"])
            .text()
            .contains("cmd=monitor")
    });
    run(&mut client, commands);
    doctor.signal(Signal::INT);
    doctor
}

#[test]
#[ignore = "make test"]
fn the_doctor_finds_keyspace_events_without_config() {
    let redis = RedisServer::start(&["--rename-command", "CONFIG", ""]);
    let (url, mut client) = (
        format!("redis://{}", redis.address),
        RedisConnection::to(&redis.address),
    );
    run(&mut client, "SUBSCRIBE news");
    says(&url, 0, "Quorate has");
    run(&mut client, "PSUBSCRIBE n*");
    says(&url, 1, "not seen: whether the subscribers");
    watching(&redis, "PSUBSCRIBE n*").ends(0, &["watched 1 command"]);
    let found = "clients subscribe to keyspace events";
    watching(&redis, "PSUBSCRIBE __key*").ends(1, &[found]);
    run(&mut client, "SUBSCRIBE __keyevent@0__:expired");
    says(&url, 1, found);
}

#[test]
#[ignore = "make test"]
fn the_doctor_watches_what_scripts_do() {
    let redis = RedisServer::start(&[]);
    let reads = "for\ti=1,ARGV[1]\ndo\tredis.call(\"get\",'ä'..i)end";
    let hash = RedisConnection::to(&redis.address).ask(&["SCRIPT", "LOAD", reads]);
    let hash = String::from_utf8_lossy(hash.string().unwrap());
    let commands = format!("EVALSHA {hash} 2 ä1 ä2 10001|EVAL redis.call('scan',0) 2 a b");
    watching(&redis, &commands).ends(0, &["not seen: the source of 1 script"]);
    let commands = "EVAL redis.call('sort','q') 0|EVAL coroutine.running() 0";
    watching(&redis, commands).ends(1, &["calls SORT, which", "names coroutine"]);
}

#[test]
#[ignore = "make test"]
fn the_doctor_asks_for_no_rule_for_queues_and_locks() {
    let redis = RedisServer::start(&[]);
    run(
        &mut RedisConnection::to(&redis.address),
        "RPUSH log a b|LPOP log|BLPOP log 1|XADD orders * a 1|SADD _kombu.binding.celery a|HSET bull:mail:meta a 1",
    );
    let (code, said) = doctor(&format!("redis://{}", redis.address));
    assert!(code == 0 && !said.contains("strong"), "{said}");
    watching(&redis, "RPUSH work:7 a|BRPOP work:7 1|SET lock:a 1 NX")
        .ends(0, &["watched 3 commands"]);
}
