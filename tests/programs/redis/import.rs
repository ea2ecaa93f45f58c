//! `quorate import --from redis://`, from Debian's `redis-server`.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use crate::redis::node::KeyEngine;
use crate::support::certificates::Authority;
use crate::support::redis::{RedisConnection, RedisServer, start_cluster};
use crate::support::running::Running;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, eventually, free_address};

const PASSWORD: &str = "s3cret/@x";

/// Returns the exit code, and everything that was printed.
fn import(cluster: &Cluster, args: &[&str], variable: &str) -> (i32, String) {
    let mut command = Command::new(this_build());
    command.args(["import", "--endpoints", &cluster.nodes[0].client]);
    let output = command
        .args(args)
        .env("REDISCLI_AUTH", variable)
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!said.contains("s3cret"), "{said}");
    (output.status.code().unwrap(), said)
}

pub(super) fn run(connection: &mut RedisConnection, commands: &str) {
    for command in commands.split('|') {
        let answer = connection.ask(&command.split(' ').collect::<Vec<_>>());
        assert!(!answer.is_error(), "{command}: {}", answer.text());
    }
}

/// The entries of a stream, its groups, and their pending entries.
fn stream_contents(connection: &mut RedisConnection, key: &[u8]) -> Vec<Vec<u8>> {
    let groups = connection.ask(&[b"XINFO", &b"GROUPS"[..], key]);
    let mut all = vec![
        groups.bytes(),
        connection.ask(&[b"XRANGE", key, b"-", b"+"]).bytes(),
    ];
    for group in &groups.items {
        let name = group.items[1].string().unwrap();
        all.push(connection.ask(&[b"XPENDING", key, name]).bytes());
    }
    all
}

/// Every key of the databases 0 and 15, with its type, its end and its value.
fn contents(address: &str) -> Vec<String> {
    let (mut connection, mut all) = (RedisConnection::to(address), Vec::new());
    for database in ["0", "15"] {
        connection.ask(&["SELECT", database]);
        for key in connection.ask(&["KEYS", "*"]).items {
            let key = key.string().unwrap();
            let mut ask = |command: &str| connection.ask(&[command.as_bytes(), key]);
            let (of, end) = (ask("TYPE").text(), ask("PEXPIRETIME").text());
            let mut value: Vec<Vec<u8>> = match of.trim_end() {
                "+hash" => (ask("HGETALL").items.chunks(2))
                    .map(|pair| [pair[0].bytes(), pair[1].bytes()].concat())
                    .collect(),
                "+set" => ask("SMEMBERS")
                    .items
                    .into_iter()
                    .map(|member| member.content)
                    .collect(),
                "+zset" => {
                    vec![(connection.ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])).bytes()]
                }
                "+list" => vec![connection.ask(&[b"LRANGE", key, b"0", b"-1"]).bytes()],
                "+stream" => stream_contents(&mut connection, key),
                _ => vec![ask("GET").bytes()],
            };
            value.sort();
            let (key, value) = (key.escape_ascii(), value.concat());
            all.push(format!(
                "{database} {key} {of} {end} {}",
                value.escape_ascii()
            ));
        }
    }
    all.sort();
    all
}

pub(super) fn assert_equal(redis: &str, node: &str) {
    let (expected, got) = (contents(redis), contents(node));
    for (expected, got) in expected.iter().zip(&got) {
        assert!(expected == got, "{expected:.300}\n{got:.300}");
    }
    assert_eq!(expected.len(), got.len());
}

#[test]
#[ignore = "make test, busy"]
fn an_import_and_an_export_copy_any_bytes_with_their_lifetimes() {
    let (redis, (cluster, nodes)) = (RedisServer::start(&[]), start_cluster(3, &[]));
    let mut source = RedisConnection::to(&redis.address);
    let wrapped = br#"{"type":"a/b","base64":"AA=="}"#;
    let texts: [&[u8]; 9] = [
        b"",
        b"7",
        b"007",
        b"\"q\"\r\n",
        b"\xff\0",
        b"null",
        b"%41",
        "\u{fffd}ff".as_bytes(),
        wrapped,
    ];
    for text in texts {
        source.ask(&[b"SET", text, text]);
        source.ask(&[b"HSET", &b"hash\xfe"[..], text, text]);
        source.ask(&[b"SADD", &b"set"[..], text]);
        source.ask(&[b"ZADD", &b"board"[..], b"0.1", text]);
        source.ask(&[b"RPUSH", &b"list"[..], text, text]);
        source.ask(&[b"XADD", &b"events"[..], b"*", text, text]);
    }
    source.ask(&[&b"SET"[..], &[b'k'; 1024], &vec![1; 1 << 20]]);
    for n in 0..600 {
        run(
            &mut source,
            &format!("HSET wide f{n} {n}|SADD many m{n}|ZADD ranks {n}e-3 m{n}|LPUSH jobs j{n}"),
        );
    }
    (0..250).for_each(|n| run(&mut source, &format!("SET k{n} v")));
    run(
        &mut source,
        "XGROUP CREATE events a 0|XGROUP CREATE events b $|XREADGROUP GROUP a ada COUNT 3 STREAMS events >|\
         XTRIM events MAXLEN 8|EXPIRE jobs 900|SELECT 15|SET s 1 EX 900|HSET h a 1 b 2|EXPIRE h 900|SADD m a b|EXPIRE m 900|SADD n a|SET t x|\
         ZADD z inf a -inf b|EXPIRE z 900",
    );
    let from = ["--from", &format!("redis://{}", redis.address)];
    let copy = |report: &str| {
        let (code, said) = import(&cluster, &from, "");
        assert!(code == 0 && said.contains(report), "{said}");
        assert_equal(&redis.address, &nodes[1]);
    };
    copy("275 created, 0 unchanged");
    copy("0 created, 275 unchanged");
    run(
        &mut RedisConnection::to(&nodes[2]),
        "SELECT 15|INCR s|HINCRBY h a 5",
    );
    let back = RedisServer::start(&[]);
    Running::moving(&cluster, &format!("export --to redis://{}", back.address))
        .ends(0, &["275 writes"]);
    assert_equal(&back.address, &nodes[1]);
    run(
        &mut source,
        "PERSIST s|HDEL h b|PERSIST h|SREM m a|EXPIRE n 900|DEL t|HSET t a b",
    );
    copy("270 unchanged, 0 merged, 5 replaced");
}

/// The keys are ordinary, so they have low limits. It runs alone, because a set of 100 000 members must be written within the deadline of a request.
#[test]
#[ignore = "make test, alone"]
fn an_import_fails_and_names_what_it_leaves_out() {
    let (redis, cluster) = (
        RedisServer::start(&["--databases", "20"]),
        Cluster::start(1),
    );
    KeyEngine::Ring.choose(&cluster);
    let mut source = RedisConnection::to(&redis.address);
    let (half, members) = ("x".repeat(600_000), (0..100_001).map(|n| n.to_string()));
    let (key, members) = ("k".repeat(1025), members.collect::<Vec<_>>().join(" "));
    let heavy = half.repeat(7);
    run(
        &mut source,
        &format!(
            "SET kept 1|RPUSH l1 a|RPUSH l2 a|ZADD z 1 a|SET {key} 1|SET long {half}{half}|\
         HSET heavy a {heavy} b {heavy}|SADD wide {members}|SADD full {members}|SREM full 0|\
         RPUSH backlog {members}|SET far 1 PXAT 9000000000000000|SELECT 17|MSET a 1 b 1"
        ),
    );
    let (code, said) = import(
        &cluster,
        &["--from", &format!("redis://{}", redis.address)],
        "",
    );
    assert_eq!(code, 1, "{said}");
    for line in [
        "6 created",
        "key \"long\" in database 0: skipped: strings over 1 MiB",
        "key \"backlog\" in database 0: skipped: lists over 8 MiB",
        "quorate: 7 keys skipped or different",
        "1 skipped: lists over 8 MiB or 100000 elements, such as \"backlog\" in database 0",
        "1 skipped: keys over 1024 bytes",
        "1 skipped: strings over 1 MiB",
        "1 skipped: hashes over 8 MiB",
        "1 skipped: sets over 8 MiB or 100000 members, such as \"wide\"",
        "2 skipped: in a database above 15",
        "lifetimes of 100 years or more were shortened",
    ] {
        assert!(
            said.lines().any(|said| said.starts_with(line)),
            "{line}: {said}"
        );
    }
}

#[test]
#[ignore = "make test"]
fn an_import_logs_in_also_over_tls_and_never_shows_the_password() {
    let (cluster, encrypted) = (Cluster::start(1), free_address());
    Authority::new().certify(cluster.dir.path(), 2090);
    let dir = cluster.dir.path().display();
    let port = encrypted.split_once(':').unwrap().1;
    let flags = format!(
        "--requirepass {PASSWORD} --tls-port {port} --tls-cert-file {dir}/cert.pem --tls-key-file {dir}/key.pem \
         --tls-auth-clients no"
    );
    let redis = RedisServer::start(&flags.split(' ').collect::<Vec<_>>());
    // This user sees what a Redis before 7.0 has, without `INFO`.
    let user = format!("ACL SETUSER ada on >{PASSWORD} ~* +@read +select -pexpiretime");
    let commands = format!("AUTH {PASSWORD}|{user}|SET zero 0|SELECT 3|SET three 3 EX 900");
    run(&mut RedisConnection::to(&redis.address), &commands);
    let (at, closed) = (&redis.address, free_address());
    let check = |args: &str, variable, code, expected| {
        let args = args.replace("HOST", at).replace("WORD", PASSWORD);
        let (got, said) = import(&cluster, &args.split(' ').collect::<Vec<_>>(), variable);
        assert!(got == code && said.contains(expected), "{args}: {said}");
    };
    for (args, code, expected) in [
        ("--from redis://HOST", 1, "requires a password"),
        ("--from redis://:s3cret@HOST", 1, "authentication failed"),
        (&format!("--from redis://:WORD@{closed}"), 1, "cannot read"),
        ("--from redis://:WORD@HOST/x", 2, "must have the form"),
        ("redis://:WORD@HOST", 2, "put --from before"),
        ("file --from redis://:WORD@HOST", 2, "cannot be used with"),
        ("--from redis://ada:WORD@HOST", 1, "specify one"),
        ("--from redis://ada:WORD@HOST/3", 0, "1 created"),
    ] {
        check(args, "", code, expected);
    }
    check("--from redis://HOST/0", PASSWORD, 0, "1 created");
    let tls = format!("--existing keep --from rediss://{encrypted}");
    check(&tls, PASSWORD, 1, "--ca-file");
    check(
        &format!("{tls} --ca-file {dir}/ca.pem"),
        PASSWORD,
        0,
        "0 created",
    );
    let three = Client::new().get(&cluster.nodes[0].url("redis%2F3%2Fthree"));
    assert!(three.values() == [3] && three.json()["expires"].is_array());
}

/// Imports from this server, as the user `ada` if a database is given.
#[track_caller]
fn imports(cluster: &Cluster, from: &RedisServer, database: &str, code: i32, expected: &str) {
    let user = if database.is_empty() { "" } else { "ada:x@" };
    let url = format!("redis://{user}{}{database}", from.address);
    let (got, said) = import(cluster, &["--from", &url], "");
    assert!(got == code && said.contains(expected), "{said}");
}

fn wait_for_info(redis: &RedisServer, line: &str) {
    let mut connection = RedisConnection::to(&redis.address);
    let has_line = || connection.ask(&["INFO"]).text().lines().any(|l| l == line);
    eventually(Duration::from_mins(1), line, has_line);
}

/// A primary with the key `a`, and a replica that is in sync with it.
pub(super) fn replicated() -> (RedisServer, RedisServer) {
    let primary = RedisServer::start(&["--repl-diskless-sync-delay", "0"]);
    run(&mut RedisConnection::to(&primary.address), "SET a 1");
    let (host, port) = primary.address.split_once(':').unwrap();
    let replica = RedisServer::start(&["--replicaof", host, port]);
    wait_for_info(&replica, "master_link_status:up");
    (primary, replica)
}

#[test]
#[ignore = "make test"]
fn a_replica_is_imported_only_while_it_is_in_sync() {
    let (cluster, (primary, replica)) = (Cluster::start(1), replicated());
    let mut source = RedisConnection::to(&replica.address);
    imports(&cluster, &replica, "", 0, "1 created");
    run(&mut source, "ACL SETUSER ada on >x ~* +@read +select");
    imports(&cluster, &replica, "/0", 1, "allow the user +info");
    drop(primary);
    wait_for_info(&replica, "master_link_status:down");
    imports(&cluster, &replica, "", 1, "REPLICAOF NO ONE");
    run(&mut source, "REPLICAOF NO ONE");
    imports(&cluster, &replica, "", 0, "1 unchanged");
}

#[test]
#[ignore = "make test"]
fn an_import_fails_if_its_replica_loses_the_primary_meanwhile() {
    let (cluster, (primary, replica)) = (Cluster::start(1), replicated());
    let mut writer = RedisConnection::to(&primary.address);
    (0..500).for_each(|n| run(&mut writer, &format!("SET k{n} v")));
    run(&mut writer, "WAIT 1 0");
    // The import reads only a few keys ahead of the paused node.
    cluster.nodes[0].signal(Signal::STOP);
    let from = format!("redis://{}", replica.address);
    let args = ["--from", &from, "--at-once", "1", "--timeout", "60"];
    let (code, said) = std::thread::scope(|scope| {
        let importing = scope.spawn(|| import(&cluster, &args, ""));
        let mut source = RedisConnection::to(&replica.address);
        eventually(Duration::from_mins(1), "the import reads", || {
            (source.ask(&["INFO", "commandstats"]).text()).contains("cmdstat_scan")
        });
        drop(primary);
        wait_for_info(&replica, "master_link_status:down");
        cluster.nodes[0].signal(Signal::CONT);
        importing.join().unwrap()
    });
    assert!(code == 1 && said.contains("not in sync"), "{said}");
}

#[test]
#[ignore = "make test"]
fn a_sentinel_and_a_redis_that_is_loading_are_refused_with_advice() {
    let cluster = Cluster::start(1);
    let settings = cluster.dir.path().join("sentinel.conf");
    std::fs::write(&settings, "").unwrap();
    let sentinel = RedisServer::start(&[settings.to_str().unwrap(), "--sentinel"]);
    imports(&cluster, &sentinel, "", 1, "it is a Sentinel");

    let dir = cluster.dir.path().to_str().unwrap();
    let saving = RedisServer::start(&["--dir", dir, "--rdbcompression", "no"]);
    let (mut source, value) = (RedisConnection::to(&saving.address), "v".repeat(2000));
    (0..1000).for_each(|n| run(&mut source, &format!("SET k{n} {value}")));
    run(&mut source, "SAVE");
    // It takes 0.1 s for each key, and answers in between.
    let slowly = "--key-load-delay 100000 --loading-process-events-interval-bytes 1024 --dir";
    let loading = RedisServer::start(&slowly.split(' ').chain([dir]).collect::<Vec<_>>());
    imports(&cluster, &loading, "", 1, "still loading");
}

#[test]
#[ignore = "make test"]
fn the_acl_rules_that_a_refusal_names_suffice() {
    let (cluster, redis) = (Cluster::start(1), RedisServer::start(&[]));
    let mut source = RedisConnection::to(&redis.address);
    let user = "ACL SETUSER ada on >x +@read +select +info";
    run(
        &mut source,
        &format!("{user}|SELECT 1|SET a 1 EX 900|HSET h a 1|SADD s a"),
    );
    imports(
        &cluster,
        &redis,
        "/1",
        1,
        "ACL rules ~* +@read +select +info",
    );
    run(&mut source, "ACL SETUSER ada ~*");
    imports(&cluster, &redis, "/1", 0, "3 created");
}

#[test]
#[ignore = "make test"]
fn a_redis_with_four_databases_is_imported() {
    let (cluster, redis) = (Cluster::start(1), RedisServer::start(&["--databases", "4"]));
    imports(&cluster, &redis, "", 0, "0 created");
    run(
        &mut RedisConnection::to(&redis.address),
        "ACL SETUSER ada on >x ~* +@all|SELECT 3|SET a 1",
    );
    imports(&cluster, &redis, "", 0, "1 created");
    imports(&cluster, &redis, "/4", 1, "it has no database 4");
}
