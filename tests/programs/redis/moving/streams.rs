//! Streams with their groups, from and to several versions of Redis.

use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use super::huge::fill;
use super::{BothStores, Running, SAFE};
use crate::programs::redis::import::run;
use crate::support::redis::RedisConnection;
use crate::support::tools::tool;
use crate::support::{Cluster, free_address};

/// One stream has pending entries that are present, trimmed and deleted, and another has only a group.
const STREAMS: &str = "XADD s 1 n 1|XADD s 2 n 2|XADD s 3 n 3|XADD s 4 n 4|XADD s 5 n 5|XADD s 6 n 6|XADD s 7 n 7|\
    XGROUP CREATE s g 0|XGROUP CREATE s late $|XREADGROUP GROUP g ada COUNT 6 STREAMS s >|XACK s g 1 2|\
    XCLAIM s g bob 0 6|XTRIM s MINID 4|XDEL s 5|XGROUP CREATE empty g $ MKSTREAM|EXPIRE s 900";

/// A Redis of another version than Debian's.
struct OtherRedis {
    url: String,
    client: RedisConnection,
    _server: Running,
    _dir: TempDir,
}

impl OtherRedis {
    fn start(name: &str) -> Self {
        let (address, dir) = (free_address(), tempfile::tempdir().unwrap());
        let (host, port) = address.split_once(':').unwrap();
        let mut command = Command::new(tool(name));
        command.args(["--bind", host, "--port", port, "--save", ""]);
        let mut server = Running::of(command.current_dir(&dir));
        server.has_said("Ready to accept connections", 1);
        Self {
            url: format!("redis://{address}"),
            client: RedisConnection::to(&address),
            _server: server,
            _dir: dir,
        }
    }
}

fn answers(connection: &mut RedisConnection, commands: &str) -> Vec<String> {
    let answer = |command: &str| {
        connection
            .ask(&command.split(' ').collect::<Vec<_>>())
            .text()
    };
    commands.split('|').map(answer).collect()
}

#[test]
#[ignore = "make test"]
fn acknowledged_jobs_are_not_delivered_again_after_a_switch() {
    let mut both = BothStores::start(&[]);
    // Redis tracks none of these changes, so each has its own stream.
    let changes = [
        "XREADGROUP GROUP g ada STREAMS KEY >",
        "XACK KEY g 1",
        "XCLAIM KEY g bob 0 1",
        "XAUTOCLAIM KEY g bob 0 0",
        "XGROUP CREATE KEY new $",
        "XGROUP CREATECONSUMER KEY g bob",
        "XGROUP DELCONSUMER KEY g ada",
        "XGROUP SETID KEY g 2",
        "XGROUP DESTROY KEY g",
        "XSETID KEY 9",
    ];
    let on_each = |commands: &[&str]| {
        let own = (0..)
            .zip(commands)
            .map(|(n, it)| it.replace("KEY", &format!("s{n}")));
        own.collect::<Vec<_>>().join("|")
    };
    let new = "XADD KEY 1 n 1|XADD KEY 2 n 2|XGROUP CREATE KEY g 0|XREADGROUP GROUP g ada COUNT 1 STREAMS KEY >";
    run(&mut both.redis, &on_each(&changes.map(|_| new)));
    let jobs: Vec<_> = (1..=100).map(|id| id.to_string()).collect();
    for id in &jobs {
        run(&mut both.redis, &format!("XADD jobs {id} n {id}"));
    }
    run(&mut both.redis, "XGROUP CREATE jobs g 0");
    let import = both.following("import --from redis://HOST");
    let work = format!(
        "XREADGROUP GROUP g ada STREAMS jobs >|XACK jobs g {}",
        jobs.join(" ")
    );
    import.finish_after(&mut both.redis, &format!("{work}|{}", on_each(&changes)));
    import.ends(0, &[SAFE]);
    let next = "XREADGROUP GROUP g ada STREAMS jobs >|XINFO STREAM s9";
    let next = answers(&mut both.node, next);
    assert!(next[0] == "*-1\r\n" && next[1].contains("9-0"), "{next:?}");
    both.assert_equal();
}

#[test]
#[ignore = "make test"]
fn an_import_ends_although_a_stream_stays_different() {
    let mut both = BothStores::start(&[]);
    let admin = &both.cluster.nodes[0].admin;
    Running::start(&format!("expiry set redis/0/s --max 1h --admin {admin}")).ends(0, &[]);
    run(&mut both.redis, "XADD s 1 n 1");
    let import = both.following("import --from redis://HOST");
    import.signal(Signal::TERM);
    import.ends(
        1,
        &[
            "key \"s\" in database 0: differs",
            "1 key skipped or different",
        ],
    );
}

#[test]
#[ignore = "make test"]
fn an_export_names_a_key_that_redis_refuses_and_copies_the_others() {
    let mut both = BothStores::start(&["--rename-command", "XCLAIM", ""]);
    run(&mut both.node, &format!("{STREAMS}|SELECT 1|SET later 1"));
    let refusal =
        "key \"s\" in database 0: skipped: Redis refuses it (ERR unknown command 'XCLAIM'";
    both.command("export --to redis://HOST")
        .ends(1, &[refusal, "1 key skipped"]);
    let found = answers(&mut both.redis, "EXISTS empty|SELECT 1|EXISTS later");
    assert_eq!(found, [":1\r\n", "+OK\r\n", ":1\r\n"]);
}

/// Moves the streams of one Redis into Quorate, and from there to each version. Their workers must find the same jobs.
fn streams_move_from(name: &str) {
    let (mut both, mut source) = (BothStores::start(&[]), OtherRedis::start(name));
    run(&mut source.client, STREAMS);
    let import = both.following(&format!("import --from {}", source.url));
    let work = "XACK s g 4|XCLAIM s g bob 0 6";
    import.finish_after(&mut source.client, work);
    import.ends(0, &[SAFE]);
    let reads = "XRANGE s - +|XPENDING s g|XLEN empty|XREADGROUP GROUP g eve STREAMS s empty > >|\
        XREADGROUP GROUP late eve STREAMS s >|XADD s 7 n 7";
    let expected = answers(&mut source.client, reads);
    let mut targets = ["redis-6.2", "redis-8.8"].map(OtherRedis::start);
    for url in [&*targets[0].url, &*targets[1].url, "redis://HOST"] {
        both.command(&format!("export --to {url}"))
            .ends(0, &["2 writes"]);
        both.command(&format!("export --to {url} --overwrite"))
            .ends(0, &["0 writes"]);
    }
    let [old, new] = targets.each_mut().map(|it| &mut it.client);
    for target in [old, new, &mut both.redis, &mut both.node] {
        assert_eq!(answers(target, reads), expected);
    }
}

#[test]
#[ignore = "make test-full"]
fn streams_move_from_redis_6_2_to_every_version() {
    streams_move_from("redis-6.2");
}

#[test]
#[ignore = "make test-full"]
fn streams_move_from_redis_8_8_to_every_version() {
    streams_move_from("redis-8.8");
}

#[test]
#[ignore = "make test-full"]
fn a_group_keeps_its_count_of_read_entries_where_redis_has_one() {
    let mut both = BothStores::start(&[]);
    run(&mut both.node, STREAMS);
    run(&mut both.node, "XGROUP CREATE empty ahead 0 ENTRIESREAD 50");
    let [old, mut new] = ["redis-6.2", "redis-8.8"].map(OtherRedis::start);
    for url in [&old.url, &new.url] {
        let export = both.following(&format!("export --to {url}"));
        export.signal(Signal::TERM);
        export.ends(0, &[SAFE]);
    }
    let groups = &answers(&mut new.client, "XINFO GROUPS s")[0];
    assert!(groups.contains("entries-read\r\n:6\r\n"), "{groups}");
}

#[test]
#[ignore = "make test-full"]
fn a_released_entry_can_be_claimed_at_once_after_every_move() {
    let (mut both, mut new) = (BothStores::start(&[]), OtherRedis::start("redis-8.8"));
    run(&mut new.client, STREAMS);
    run(
        &mut new.client,
        "XNACK s g FAIL IDS 1 4|XNACK s g FATAL IDS 1 6",
    );
    let pending = answers(&mut new.client, "XPENDING s g");
    both.command(&format!("import --from {}", new.url))
        .ends(0, &["2 created"]);
    run(&mut new.client, "FLUSHALL");
    let mut old = OtherRedis::start("redis-6.2");
    for url in [&old.url, &new.url] {
        both.command(&format!("export --to {url}")).ends(0, &[]);
    }
    assert_eq!(answers(&mut new.client, "XPENDING s g"), pending);
    for target in [&mut old.client, &mut new.client, &mut both.node] {
        let claimed = answers(target, "XCLAIM s g eve 3600000 4 6 JUSTID");
        assert_eq!(claimed, ["*2\r\n$3\r\n4-0\r\n$3\r\n6-0\r\n"]);
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn a_huge_stream_moves_from_redis_8_8_to_6_2_and_back() {
    let both = BothStores::start(&[]);
    let [mut old, mut new] = ["redis-6.2", "redis-8.8"].map(OtherRedis::start);
    fill(&mut new.client);
    run(
        &mut new.client,
        "DEL list hash|XNACK stream a FAIL IDS 1 3-1",
    );
    let import = both.following(&format!("import --from {}", new.url));
    import.finish_after(&mut new.client, "XACK stream a 4-1");
    import.ends(0, &[SAFE]);
    let reads = "XLEN stream|XPENDING stream a|XRANGE stream 298 +";
    both.command(&format!("export --to {}", old.url))
        .ends(0, &[]);
    run(&mut old.client, "XACK stream a 5-1");
    both.command(&format!("import --from {}", old.url))
        .ends(0, &["1 replaced"]);
    run(&mut new.client, "XACK stream a 5-1");
    let expected = answers(&mut new.client, reads);
    run(&mut new.client, "FLUSHALL");
    both.command(&format!("export --to {}", new.url))
        .ends(0, &[]);
    assert!(answers(&mut new.client, reads) == expected);
}

#[test]
#[ignore = "make test-full"]
fn an_import_fails_and_names_a_hash_whose_fields_expire() {
    let (cluster, mut new) = (Cluster::start(1), OtherRedis::start("redis-8.8"));
    let user = "ACL SETUSER ada on >x ~* +@read +select";
    run(
        &mut new.client,
        &format!("HSET h a 1 b 2|HEXPIRE h 900 FIELDS 1 a|HSET plain a 1|{user}"),
    );
    let without_info = new.url.replace("//", "//ada:x@") + "/0";
    let named = "key \"h\" in database 0: differs: the lifetimes of its fields";
    for url in [&new.url, &without_info] {
        Running::moving(&cluster, &format!("import --from {url}"))
            .ends(1, &[named, "1 key skipped or different"]);
    }
}
