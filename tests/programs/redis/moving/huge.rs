//! Keys beyond the limits of ordinary ones, on each way out of a cluster and into one.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::process::Stdio;

use super::BothStores;
use crate::programs::redis::import::run;
use crate::support::following::FollowedBackup;
use crate::support::redis::RedisConnection;
use crate::support::running::SAFE;
use crate::support::tools::quorate;

/// Each key has about 9 MiB.
const ENTRIES: usize = 300;
const ENTRY_BYTES: usize = 32_000;

pub(super) fn fill(redis: &mut RedisConnection) {
    for number in 0..ENTRIES {
        let text = format!("{number:.<ENTRY_BYTES$}");
        let id = number + 1;
        run(
            redis,
            &format!("LPUSH list {text}|HSET hash f{number} {text}|XADD stream {id}-1 job {text}"),
        );
    }
    run(
        redis,
        "XGROUP CREATE stream a 0|XGROUP CREATE stream b $|XREADGROUP GROUP a ada COUNT 90 STREAMS stream >|\
        XACK stream a 2-1|XDEL stream 300-1|PEXPIREAT hash 4000000000000|SET small 1",
    );
}

/// What a server has, read with commands that work in parts.
fn contents(redis: &mut RedisConnection) -> Vec<String> {
    let mut commands = [
        "LLEN list",
        "HLEN hash",
        "PEXPIRETIME hash",
        "XLEN stream",
        "XPENDING stream a",
        "XINFO GROUPS stream",
        "GET small",
    ]
    .map(str::to_owned)
    .to_vec();
    for from in (0..ENTRIES).step_by(100) {
        let fields: Vec<_> = (from..from + 100).map(|it| format!("f{it}")).collect();
        commands.push(format!("HMGET hash {}", fields.join(" ")));
        commands.push(format!("LRANGE list {from} {}", from + 99));
        commands.push(format!("XRANGE stream {} + COUNT 100", from + 1));
    }
    commands
        .iter()
        .map(|it| redis.ask(&it.split(' ').collect::<Vec<_>>()).text())
        .collect()
}

#[track_caller]
fn assert_has(redis: &mut RedisConnection, expected: &[String]) {
    for (got, expected) in contents(redis).iter().zip(expected) {
        assert!(got == expected, "{got:.300}\n{expected:.300}");
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn huge_keys_move_in_parts_from_redis_and_back_once_they_are_strong() {
    let mut both = BothStores::start_ordinary(&[]);
    fill(&mut both.redis);
    let expected = contents(&mut both.redis);
    let skipped = [
        "1 skipped: lists over 8 MiB",
        "quorate strong set",
        "1 created",
    ];
    both.command("import --from redis://HOST").ends(1, &skipped);
    FollowedBackup::of(&both.cluster).run(0, "strong set redis/");
    both.command("import --from redis://HOST")
        .ends(0, &["3 created, 1 unchanged"]);
    assert_has(&mut both.node, &expected);

    run(&mut both.redis, "FLUSHALL");
    both.command("export --to redis://HOST")
        .ends(0, &["4 writes to Redis"]);
    assert_has(&mut both.redis, &expected);

    let import = both.following("import --from redis://HOST --overwrite");
    import.finish_after(&mut both.redis, "LSET list 150 changed");
    import.ends(0, &["1 write to Quorate", SAFE]);
    assert_has(&mut both.node, &contents(&mut both.redis));
}

/// Such a node takes strings of 16 MiB.
#[test]
#[ignore = "make test, busy"]
fn long_strings_move_to_the_shard_and_back_up_to_its_limit() {
    let mut both = BothStores::start_with(&[], &["--memory", "256MiB"]);
    let bytes = |length: usize| Vec::from_iter((0..=255).cycle().take(length));
    let (text, binary) = ("é".repeat(1 << 20), bytes(10 << 20));
    let assert_has_both = |redis: &mut RedisConnection, text: &str| {
        assert!(redis.ask(&["GET", "text"]).string() == Some(text.as_bytes()));
        assert!(redis.ask(&["GET", "binary"]).string() == Some(&binary[..]));
        let end = redis.ask(&["PEXPIRETIME", "binary"]).integer();
        assert_eq!(end, Some(4_000_000_000_000));
    };
    both.redis.ask(&["SET", "text", &text]);
    both.redis.ask(&[&b"SET"[..], b"binary", &binary]);
    let lines = "PEXPIREAT binary 4000000000000|SETRANGE excess 17000000 x";
    run(&mut both.redis, lines);
    both.command("import --from redis://HOST")
        .ends(1, &["1 skipped: strings over 16 MiB", "2 created"]);
    assert_has_both(&mut both.node, &text);

    run(&mut both.redis, "FLUSHALL");
    both.command("export --to redis://HOST")
        .ends(0, &["2 writes to Redis"]);
    assert_has_both(&mut both.redis, &text);

    let import = both.following("import --from redis://HOST --overwrite");
    import.finish_after(&mut both.redis, "APPEND text !");
    import.ends(0, &["1 write to Quorate", SAFE]);
    assert_has_both(&mut both.node, &(text + "!"));
}

#[test]
#[ignore = "make test-full, busy"]
fn an_export_fails_if_it_has_only_the_beginning_of_a_huge_key() {
    let mut both = BothStores::start(&[]);
    let commands = FollowedBackup::of(&both.cluster);
    fill(&mut both.node);
    let mut export = quorate();
    export.args(["export", "--endpoints", &both.cluster.nodes[0].client]);
    let mut export = export
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // No part fits into the pipe, so the export waits in the middle of its first key.
    let mut lines = BufReader::new(export.stdout.take().unwrap());
    lines.fill_buf().unwrap();
    run(&mut both.node, "DEL hash");
    let file = both.cluster.dir.path().join("lines");
    fs::write(&file, io::read_to_string(lines).unwrap()).unwrap();
    let ended = export.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(
        ended.status.code() == Some(1) && said.contains("redis/0/hash was deleted"),
        "{said}"
    );
    commands.run(0, "export --file lines --resume");
    assert!(fs::read_to_string(&file).unwrap() == commands.run(0, "export").0);
}

#[test]
#[ignore = "make test, busy"]
fn huge_keys_are_exported_in_parts_from_a_cluster_and_from_a_backup() {
    let mut both = BothStores::start(&[]);
    let commands = FollowedBackup::of(&both.cluster);
    fill(&mut both.node);
    let (expected, file) = (
        contents(&mut both.node),
        both.cluster.dir.path().join("lines"),
    );
    commands.run(0, "backup DIR");
    let (lines, said) = commands.run(0, "export");
    assert!(
        said.contains("4 records exported") && lines.lines().count() > 9,
        "{said}"
    );
    assert!(commands.run(0, "export --backup DIR").0 == lines);

    fs::write(&file, &lines[..lines.len() / 2]).unwrap();
    commands.run(0, "export --file lines --resume");
    assert!(fs::read_to_string(&file).unwrap() == lines);

    run(&mut both.node, "LPOP list|DEL hash small");
    let (_, said) = commands.run(0, "import lines --existing keep");
    assert!(
        said.contains("2 created, 0 unchanged, 0 merged, 0 replaced, 2 kept"),
        "{said}"
    );
    assert_eq!(both.node.ask(&["LLEN", "list"]).integer(), Some(299));
    commands.run(0, "import lines --existing replace");
    assert_has(&mut both.node, &expected);

    run(&mut both.node, "FLUSHALL");
    commands.run(0, "strong remove redis/0/ --yes");
    commands.refuses(1, "import lines", "quorate strong set");
    assert_eq!(both.node.ask(&["DBSIZE"]).integer(), Some(1));
}

#[test]
#[ignore = "make test-full, busy"]
fn the_other_commands_name_a_huge_key_and_go_on() {
    let mut both = BothStores::start(&[]);
    let commands = FollowedBackup::of(&both.cluster);
    fill(&mut both.node);
    let (_follower, mut watch) = (commands.follow(""), both.command("watch redis/0/ -o table"));
    watch.has_said("redis/0/list\t(300 entries, too many to show)", 1);
    commands.run(0, "field set redis/0/hash new 1");
    commands.run(0, "renew redis/0/list --ttl 1h");
    watch.has_said("(301 entries", 1);
    commands.caught_up();
    let (exported, _) = commands.run(0, "export --backup DIR --at now redis/0/hash");
    assert!(exported.contains("\"new\""));
    assert!(
        commands
            .run(0, "get redis/0/hash --entry new")
            .0
            .contains("new")
    );
    commands.refuses(1, "get redis/0/hash", "--entry");
    commands.refuses(1, "get redis/0/list --entry 1", "huge_key");
}
