//! What an operator sees of Redis clients, and what grants hide of it.

use super::node::{KeyEngine, RedisNode, SOON, talk, until_closed};
use crate::support::eventually;
use crate::support::redis::RedisConnection;

/// Their tokens are `pw` and `a`.
const TOKENS: &str = "\
    app sha256:30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4 read,write redis/0/app:\n\
    ops sha256:ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb read,write redis/\n";

const SLOW: &str = "eval 'for _ = 1, 3e6 do end' 0";

#[test]
#[ignore = "make test"]
fn info_counts_the_keys_of_the_whole_cluster() {
    for engine in KeyEngine::BOTH {
        let (_cluster, addresses) = engine.cluster(3, &[]);
        let pairs: Vec<_> = (0..3000).map(|n| format!("k{n} 1")).collect();
        talk(
            &addresses[0],
            &format!("mset {}|select 3|set a 1|set b 1 ex 900", pairs.join(" ")),
        );
        let mut info = String::new();
        eventually(SOON, "the keys are counted", || {
            info = talk(&addresses[1], "info");
            // Only the ring estimates the mean lifetime.
            let mean = if engine == KeyEngine::Ring { 8 } else { 0 };
            info.contains(&format!("db3:keys=2,expires=1,avg_ttl={mean}"))
        });
        let figure = |name| {
            let digits = info.split_once(name).unwrap().1.split([',', '|']).next();
            digits.unwrap().parse::<u64>().unwrap()
        };
        assert!((2400..3600).contains(&figure("db0:keys=")), "{info}");
        assert!(figure("used_memory:") > 1 << 20);
        assert!(talk(&addresses[0], "info commandstats").contains("cmdstat_set:calls=2,"));
    }
}

#[test]
#[ignore = "make test"]
fn the_status_and_the_log_name_what_clients_have_missed() {
    let node = RedisNode::start(&[]);
    talk(&node.address, "geoadd q 1|GEOADD q 2|config set a b|s3cret");
    for keys in ["0", "1 q"] {
        let script = format!("eval \"return redis.call('geopos', 'q', 0)\" {keys}");
        assert!(talk(&node.address, &script).contains("Quorate lacks geopos"));
    }
    let process = &node.cluster.nodes[0];
    assert_eq!(
        process.status()["redis"]["unsupported"],
        serde_json::json!({"geoadd": 2, "config|set": 1, "geopos": 2})
    );
    eventually(SOON, "the log line", || {
        process.log_text().contains("config|set")
    });
    assert_eq!(
        process
            .log_text()
            .matches(r#""quorate.redis.command":"geoadd""#)
            .count(),
        1
    );
}

#[test]
#[ignore = "make test"]
fn a_write_that_only_redis_would_apply_is_refused_loudly_and_other_errors_stay() {
    let node = RedisNode::start(&[]);
    node.cluster.nodes[0].make_ordinary("redis/0/o:");
    let oversized = "k".repeat(1025);
    let last_code = |lines: &str| {
        let answers = talk(&node.address, lines);
        let last = answers.split_terminator('|').next_back().unwrap();
        last.split(' ').next().unwrap().to_owned()
    };
    let refused = [
        "sort q 1",
        "bzpopmin o:z 1",
        "xadd o:s * a 1",
        "function load x",
        "eval \"redis.call('incr', KEYS[1])\" 2 o:a b",
        "eval \"redis.call('sort', KEYS[1], 1)\" 1 q",
        "eval \"redis.call('dump', 'q')\" 0",
        "eval 'return coroutine.running()' 1 q",
        "multi|set a 1|sort q 1|exec",
        "multi|set a 1|dump q|exec",
        "setrange o:a 2000000 x",
        "setrange a 70000000 x",
        "multi|set a 1|dump q",
        "eval \"error(select(2, pcall(redis.call, 'geoadd', KEYS[1], 1)))\" 1 a",
        "eval \"redis.call('setrange', KEYS[1], 70000000, 'x')\" 1 a",
        &format!("mset a 1 {oversized} 1"),
        &format!("eval 'return 1' 1 {oversized}"),
        &format!("publish {oversized} 1"),
    ];
    let series = "quorate_redis_unsupported_writes_total";
    for lines in refused {
        let before = node.metric(series);
        assert_eq!(last_code(lines), "-UNSUPPORTED", "{lines}");
        assert!(node.metric(series) > before, "{lines}");
    }
    let before = node.metric(series);
    let probes =
        "dump q|hexpire h 1 fields 1 f|client unpause|config set a b|sentinel masters|nonsense";
    for line in probes.split('|').chain([&*format!("get {oversized}")]) {
        assert_eq!(last_code(line), "-ERR", "{line}");
    }
    assert_eq!(last_code("multi|set a|dump q|exec"), "-EXECABORT");
    assert!(node.metric(series) <= before);
    assert_eq!(talk(&node.address, "dbsize"), ":0|");

    let process = &node.cluster.nodes[0];
    let (_, status, _) = process.command_line(&["status"]);
    assert!(
        status.contains("as unsupported: ") && status.contains("sort (3)"),
        "{status}"
    );
    eventually(SOON, "the log line", || {
        process.log_text().contains("sentinel")
    });
    let log = process.log_text();
    let lines: Vec<_> = (log
        .lines()
        .filter(|line| line.contains(r#"command":"eval""#)))
    .collect();
    let is_complete =
        |line: &str| line.contains("cannot be atomic") && line.contains(r#""client.ip":"127."#);
    assert!(matches!(lines[..], [line] if is_complete(line)), "{log}");
}

#[test]
#[ignore = "make test"]
fn a_token_reaches_the_clients_commands_channels_and_keys_of_its_grants() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens");
    std::fs::write(&file, TOKENS).unwrap();
    let node = RedisNode::start(&["--client-tokens-file", file.to_str().unwrap()]);
    let app =
        |lines: &str| talk(&node.address, &format!("auth app pw|{lines}")).replacen("+OK|", "", 1);
    let ops =
        |lines: &str| talk(&node.address, &format!("auth ops a|{lines}")).replacen("+OK|", "", 1);
    let mut idle = RedisConnection::to(&node.address);
    idle.ask(&["HELLO", "2", "AUTH", "ops", "a", "SETNAME", "idle-one"]);
    ops(&format!("set hidden 1|{SLOW} of-ops"));
    app(&format!("{SLOW} of-app"));
    ops("eval 'for _ = 1, 3e6 do end' 1 hidden of-ops|auth app pw");
    let (own, all) = (
        app("slowlog get 99|client list"),
        ops("slowlog get 99|client list"),
    );
    assert!(
        own.contains("of-app") && !own.contains("ops") && !own.contains("idle-one"),
        "{own}"
    );
    assert!(
        all.contains("of-app") && all.contains("of-ops") && all.contains("name=idle-one"),
        "{all}"
    );
    assert!(!app("info keyspace").contains("db0"));
    assert_eq!(app("client kill user ops"), ":0|");
    assert_eq!(ops("client kill user ops"), ":1|");
    assert_eq!(until_closed(&mut idle), "");

    assert_eq!(
        app("publish app:1 x|eval \"return redis.call('incr', KEYS[1])\" 1 app:n"),
        ":0|:1|"
    );
    let refused = [
        "publish other x",
        "subscribe app:1 other",
        "psubscribe ap*",
        "watch hidden",
        "script flush",
        "eval 'return 1' 1 hidden",
        "eval \"return redis.call('get', 'hidden')\" 1 app:n",
        "eval \"return redis.call('set', 'hidden', 2)\" 0",
        "copy app:n hidden replace",
    ];
    for line in refused {
        assert!(app(line).starts_with("-NOPERM"), "{line}: {}", app(line));
    }
}

#[test]
#[ignore = "make test"]
fn a_key_has_up_to_1024_bytes_in_every_database() {
    let node = RedisNode::start(&[]);
    let key = "k".repeat(1024);
    let answers = talk(
        &node.address,
        &format!("select 15|set {key} 1|get {key}|keys {key}|dbsize|set {key}k 1"),
    );
    assert_eq!(
        answers,
        format!(
            "+OK|+OK|$1|1|*1|$1024|{key}|:1|-UNSUPPORTED the key has 1025 bytes; the limit is 1024|"
        )
    );
}
