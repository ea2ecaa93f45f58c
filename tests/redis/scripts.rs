//! Scripts and WATCH on real nodes.

use std::thread;

use super::node::{KeyEngine, RedisNode, SOON, talk};
use crate::support::eventually;
use crate::support::redis::{RedisConnection, start_cluster};

const LIMITER: &str = "local used = tonumber(redis.call('get', KEYS[1]) or 0) \
    for _ = 1, ARGV[1] do end \
    if used >= 40 then return 0 end \
    redis.call('set', KEYS[1], used + 1, 'ex', 600) return 1";

/// The sum of what six clients on three nodes count.
pub(super) fn in_parallel(
    addresses: &[String],
    client: impl Fn(usize, RedisConnection) -> i64 + Sync,
) -> i64 {
    thread::scope(|scope| {
        let client = &client;
        let spawn =
            |n: usize| scope.spawn(move || client(n, RedisConnection::to(&addresses[n % 3])));
        let clients: Vec<_> = (0..6).map(spawn).collect();
        clients.into_iter().map(|one| one.join().unwrap()).sum()
    })
}

/// One client's script is too long for the store's thread.
#[test]
#[ignore = "make test"]
fn short_and_long_scripts_on_one_key_take_effect_one_after_the_other() {
    let (_cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    let admitted = in_parallel(&addresses, |client, mut connection| {
        let (steps, attempts) = if client < 2 {
            ("1000000", 8)
        } else {
            ("0", 15)
        };
        let attempt = |_| {
            connection
                .ask(&["EVAL", LIMITER, "1", "limit", steps])
                .integer()
                .unwrap()
        };
        (0..attempts).map(attempt).sum()
    });
    assert_eq!(admitted, 40);
    assert_eq!(talk(&addresses[1], "get limit|persist limit"), "$2|40|:1|");
}

#[test]
#[ignore = "make test"]
fn adds_of_a_present_member_through_any_node_fail_no_watched_transaction() {
    let (_cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    talk(&addresses[0], "sadd s present");
    let committed = in_parallel(&addresses, |client, mut connection| {
        let attempt = |n: usize| {
            if client > 0 {
                return connection.ask(&["SADD", "s", "present"]).integer().unwrap();
            }
            connection.ask(&["WATCH", "s"]);
            connection.ask(&["SADD", "s", "present"]);
            connection.ask(&["MULTI"]);
            connection.ask(&["SADD", "s", &n.to_string()]);
            i64::from(connection.ask(&["EXEC"]).text() == "*1\r\n:1\r\n")
        };
        (0..30).map(attempt).sum()
    });
    assert_eq!(committed, 30);
}

#[test]
fn a_loaded_script_is_known_at_every_node_and_after_a_restart() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    let hash = "59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9";
    assert_eq!(
        talk(&addresses[0], "script load 'return 7'"),
        format!("$40|{hash}|")
    );
    let run = format!("evalsha {hash} 1 k");
    assert_eq!(talk(&addresses[1], &run), ":7|");
    cluster.kill_all();
    cluster.spawn_dead();
    cluster.wait_ready();
    eventually(SOON, "the script runs", || {
        talk(&addresses[2], &run) == ":7|"
    });
    assert!(talk(&addresses[2], &format!("script flush|{run}")).starts_with("+OK|-NOSCRIPT"));
}

#[test]
#[ignore = "make test"]
fn a_script_beyond_a_limit_applies_nothing_and_stops_no_other_command() {
    for engine in KeyEngine::BOTH {
        let node = engine.node(&["--memory", "256MiB"]);
        let rows = [
            ("while true do end", "1 s"),
            (
                "local t = {} while true do t[#t + 1] = ('a'):rep(999):rep(100) .. #t end",
                if engine == KeyEngine::Ring {
                    "16 MiB"
                } else {
                    "32 MiB"
                },
            ),
            ("local t = {} t[1] = t return t", "contains itself"),
        ];
        for (end, limit) in rows {
            let script = format!("eval \"redis.call('incrby', KEYS[1], 100) {end}\" 1 k");
            let answers = talk(&node.address, &format!("set k 1|{script}|incr k"));
            assert!(
                answers.contains(limit) && answers.ends_with("|:2|"),
                "{answers}"
            );
        }
        let long = format!("return 1 --{}", "x".repeat(70_000));
        assert!(
            node.connect()
                .ask(&["EVAL", &long, "0"])
                .text()
                .contains("the limit is 65536")
        );
    }
}

#[test]
#[ignore = "make test"]
fn a_script_changes_single_entries_of_a_large_hash() {
    let (_cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    let pairs: Vec<_> = (0..2000).map(|n| format!("f{n} f{}", n + 1)).collect();
    talk(&addresses[0], &format!("hset h {}", pairs.join(" ")));
    // Each field names the next, so the excerpt is too small several times.
    let follow = "local at = 'f0' for _ = 1, ARGV[1] do at = redis.call('hget', KEYS[1], at) end \
        return {at, redis.call('hincrby', KEYS[1], 'n', 1), redis.call('hlen', KEYS[1])}";
    for (turn, steps) in [(1, 1), (2, 3), (3, 9)] {
        let answer = talk(
            &addresses[turn % 3],
            &format!("eval \"{follow}\" 1 h {steps}"),
        );
        assert_eq!(answer, format!("*3|$2|f{steps}|:{turn}|:2001|"));
    }
}

/// Each of these recurses through functions in C, on the shard's thread, on the store's, or on one of its own.
#[test]
#[ignore = "make test"]
fn the_deepest_recursion_fits_the_stack_of_every_thread_that_runs_scripts() {
    let node = RedisNode::start(&[]);
    node.cluster.nodes[0].make_ordinary("redis/0/k");
    let nested = format!("return {}1{}", "(".repeat(5000), ")".repeat(5000));
    let scripts = [
        "local function f() return (string.gsub('a', 'a', f)) end f()",
        "local function f() table.sort({1, 2}, f) end f()",
        "local function f() assert(pcall(f)) end f()",
        "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] + 1 end}) return t[1]",
        "local t = setmetatable({}, {__tostring = function(t) return tostring(t) .. '' end}) tostring(t)",
        "local function f() cjson.decode(string.rep('[', 99) .. string.rep(']', 99)) string.gsub('a', 'a', f) end f()",
        &nested,
    ];
    let mut client = node.connect();
    for (script, keys) in scripts.iter().flat_map(|it| [(it, "0"), (it, "1")]) {
        assert!(
            client.ask(&["EVAL", script, keys, "k"]).is_error(),
            "{script}"
        );
        assert_eq!(
            client.ask(&["EVAL", "return 1", keys, "k"]).integer(),
            Some(1)
        );
    }
}

/// Lua would hash none of the bytes in which these differ, and compare each with all others.
#[test]
fn many_long_strings_that_differ_in_few_bytes_stay_within_the_time_limit() {
    let node = RedisNode::start(&[]);
    let strings = (0..20_000).map(|n| format!("{0}{n:05}{1}", "x".repeat(10), "x".repeat(285)));
    let strings: Vec<_> = strings.collect();
    let mut command = vec!["EVAL", "return #ARGV", "0"];
    command.extend(strings.iter().map(String::as_str));
    assert_eq!(node.connect().ask(&command).text(), ":20000\r\n");
}

/// A limiter names each request by its time, so two requests with the same time would count as one.
#[test]
#[ignore = "make test"]
fn p21_scripts_on_a_common_key_get_increasing_times_through_any_node() {
    const STAMP: &str = "local time = redis.call('time') \
        local now = time[1] * 1000000 + time[2] \
        local last = tonumber(redis.call('getset', KEYS[1], string.format('%d', now)) or 0) \
        return now > last and 0 or 1";
    let (_cluster, addresses) = start_cluster(3, &[]);
    let repeated = in_parallel(&addresses, |n, mut connection| {
        let own = n.to_string();
        let keys: &[&str] = if n < 4 {
            &["2", "common", &own]
        } else {
            &["1", "common"]
        };
        let command = [&["EVAL", STAMP], keys].concat();
        let burst = |_| {
            (0..10).for_each(|_| connection.send(&command));
            (0..10)
                .map(|_| connection.receive().integer().unwrap())
                .sum::<i64>()
        };
        (0..15).map(burst).sum()
    });
    assert_eq!(repeated, 0);
    let mut connection = RedisConnection::to(&addresses[0]);
    let mut micros = || connection.ask(&["TIME"]).items[1].text();
    assert!((0..20).any(|_| !micros().ends_with("000\r\n")));
}
