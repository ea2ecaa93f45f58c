//! Three nodes whose Redis keys are on the shard. Each scenario runs against `redis-server` too, and must end alike.

use std::io::Write;
use std::net::Shutdown;
use std::time::Duration;

use crate::redis::node::{RedisNode, talk};
use crate::support::redis::{Frame, RedisConnection, RedisServer, encode, start_cluster};
use crate::support::{Node, eventually};

const PATIENCE: Duration = Duration::from_secs(30);

/// Returns what its three clients have seen.
type ShardScenario = fn(&mut [RedisConnection; 3]) -> Vec<String>;

fn ask(connection: &mut RedisConnection, line: &str) -> Frame {
    connection.ask(&Vec::from_iter(line.split(' ')))
}

fn script(connection: &mut RedisConnection, source: &str) -> String {
    connection.ask(&["EVAL", source, "0"]).text()
}

/// Runs scenarios on three connections: to Redis, and then to each node. Requires the same results, and no error in them.
fn compare(scenarios: &[ShardScenario]) {
    let (redis, (_cluster, nodes)) = (
        RedisServer::start(&["--client-output-buffer-limit", "pubsub 0 0 0"]),
        start_cluster(3, &["--memory", "2GiB"]),
    );
    for (number, scenario) in scenarios.iter().enumerate() {
        let [expected, got] = [&vec![redis.address.clone(); 3], &nodes].map(|addresses| {
            let mut clients = std::array::from_fn(|at| RedisConnection::to(&addresses[at]));
            assert_eq!(ask(&mut clients[0], "FLUSHALL").text(), "+OK\r\n");
            scenario(&mut clients)
        });
        assert!(
            expected.iter().all(|it| !it.starts_with('-')),
            "{expected:?}"
        );
        assert_eq!(got, expected, "scenario {number}");
    }
}

fn racing_msets_never_mix([first, second, reader]: &mut [RedisConnection; 3]) -> Vec<String> {
    let mixed = (0..150).filter(|_| {
        first.send(&["MSET", "a", "1", "b", "1"]);
        second.send(&["MSET", "b", "2", "a", "2"]);
        let during = ask(reader, "MGET a b").items;
        assert_eq!(
            [first.receive(), second.receive()].map(|it| it.text()),
            ["+OK\r\n"; 2]
        );
        let after = ask(reader, "MGET a b").items;
        during[0] != during[1] || after[0] != after[1]
    });
    vec![mixed.count().to_string()]
}

fn mget_beside_a_transfer_sees_the_right_sum(
    [payer, reader, _]: &mut [RedisConnection; 3],
) -> Vec<String> {
    ask(payer, "MSET a 100 b 0");
    let transfer: [&[&str]; 4] = [&["MULTI"], &["DECR", "a"], &["INCR", "b"], &["EXEC"]];
    let wrong = (0..100).filter(|_| {
        payer.send_raw(&transfer.map(encode).concat());
        let number = |it: &Frame| str::from_utf8(it.string()?).ok()?.parse::<u8>().ok();
        let sum: Option<u8> = ask(reader, "MGET a b").items.iter().map(number).sum();
        assert!(transfer.iter().all(|_| !payer.receive().is_error()));
        sum != Some(100)
    });
    vec![wrong.count().to_string(), ask(reader, "MGET a b").text()]
}

fn a_pointer_never_precedes_its_item(
    [writer, reader, _]: &mut [RedisConnection; 3],
) -> Vec<String> {
    let dangling = (0..150).filter(|number| {
        let item = format!("item:{number}");
        writer.send_raw(
            &[
                encode(&["SET", &item, "x"]),
                encode(&["SET", "latest", &item]),
            ]
            .concat(),
        );
        let latest = ask(reader, "GET latest");
        let is_dangling =
            (latest.string()).is_some_and(|it| reader.ask(&[b"EXISTS", it]).integer() == Some(0));
        assert_eq!(
            [writer.receive(), writer.receive()].map(|it| it.text()),
            ["+OK\r\n"; 2]
        );
        is_dangling
    });
    vec![dangling.count().to_string()]
}

fn a_script_that_lists_keys_admits_one(clients: &mut [RedisConnection; 3]) -> Vec<String> {
    let enter = "if #redis.call('keys', ARGV[1] .. ':*') == 0 then redis.call('set', ARGV[1] .. ':' .. ARGV[2], 1) end";
    for room in 0..40 {
        for (number, client) in clients.iter_mut().enumerate() {
            client.send(&[
                "EVAL",
                enter,
                "0",
                &format!("room{room}"),
                &number.to_string(),
            ]);
        }
        assert!(clients.iter_mut().all(|it| !it.receive().is_error()));
    }
    vec![ask(&mut clients[0], "DBSIZE").text()]
}

fn a_transaction_spans_databases_and_publishes(
    [client, other, subscriber]: &mut [RedisConnection; 3],
) -> Vec<String> {
    ask(subscriber, "SUBSCRIBE news");
    let mut results = Vec::new();
    for interference in ["GET w", "SET w 1"] {
        ask(client, "WATCH w");
        ask(other, interference);
        for line in [
            "MULTI",
            "INCR a",
            "PUBLISH news hello",
            "SCRIPT EXISTS 00",
            "BLPOP q 0",
        ] {
            ask(client, line);
        }
        results.push(ask(client, "EXEC").text());
    }
    for line in ["MULTI", "INCR a", "SELECT 1", "INCR a", "EXEC", "GET a"] {
        results.push(ask(client, line).text());
    }
    results.push(subscriber.receive().text());
    results
}

fn a_blocked_client_that_has_gone_takes_no_job(
    [gone, other, _]: &mut [RedisConnection; 3],
) -> Vec<String> {
    let pings = encode(&["PING"]).repeat(8000);
    gone.send_raw(&[encode(&["BRPOP", "q", "0"]), pings].concat());
    gone.0.get_mut().flush().unwrap();
    gone.0.get_ref().shutdown(Shutdown::Write).unwrap();
    assert!(gone.try_receive().is_err());
    ["RPUSH q job", "LLEN q"]
        .map(|line| ask(other, line).text())
        .into()
}

/// The length of a reply's last string, if that has only the letter x.
fn length_of(mut reply: Frame) -> String {
    let last = reply.items.pop().unwrap_or(reply);
    let text = last
        .string()
        .filter(|it| it.iter().all(|byte| *byte == b'x'));
    text.map_or_else(
        || format!("{:.200}", last.text()),
        |it| it.len().to_string(),
    )
}

/// Stores and publishes a result alone, and then in a transaction, as Celery does.
fn results_of(
    bytes: usize,
    [worker, subscriber, reader]: &mut [RedisConnection; 3],
) -> Vec<String> {
    let result = "x".repeat(bytes);
    let commands: [&[&str]; 2] = [
        &["SETEX", "task", "100", &result],
        &["PUBLISH", "task", &result],
    ];
    ask(subscriber, "SUBSCRIBE task");
    let mut results = Vec::from(commands.map(|it| worker.ask(it).text()));
    results.push(length_of(subscriber.receive()));
    ask(worker, "MULTI");
    results.extend(commands.map(|it| worker.ask(it).text()));
    results.push(ask(worker, "EXEC").text());
    results.push(length_of(subscriber.receive()));
    results.push(length_of(ask(reader, "GET task")));
    results
}

#[test]
#[ignore = "make test"]
fn p21_requests_on_several_keys_end_as_in_redis() {
    compare(&[
        racing_msets_never_mix,
        mget_beside_a_transfer_sees_the_right_sum,
        a_pointer_never_precedes_its_item,
        a_script_that_lists_keys_admits_one,
        a_transaction_spans_databases_and_publishes,
        a_blocked_client_that_has_gone_takes_no_job,
        |clients| results_of(2 << 20, clients),
    ]);
}

fn commands_take_large_keys([client, ..]: &mut [RedisConnection; 3]) -> Vec<String> {
    for part in 0..20 {
        let (first, last) = (part * 10_000 + 1, part * 10_000 + 10_000);
        let each = "redis.call('rpush', 'l', 'job' .. i) redis.call('xadd', 's', i .. '-1', 'job', i) redis.call('zadd', 'z', i, 'job' .. i)";
        assert_eq!(
            script(client, &format!("for i = {first}, {last} do {each} end")),
            "$-1\r\n"
        );
    }
    let mut results = vec![script(
        client,
        "local due = redis.call('zrangebyscore', 'z', 0, 40000)
        for _, job in ipairs(due) do redis.call('lpush', 'wait', job) redis.call('zrem', 'z', job) end
        return #due",
    )];
    for group in ["a", "b"] {
        ask(client, &format!("XGROUP CREATE s {group} 0"));
        let read = ask(
            client,
            &format!("XREADGROUP GROUP {group} c COUNT 120000 STREAMS s >"),
        );
        results.push(read.items[0].items[1].items.len().to_string());
    }
    let lines = "LPOS l job199999|LREM l 0 job150000|RENAME l m|LTRIM m -3 -1|LRANGE m 0 -1|\
        XAUTOCLAIM s a d 0 0 COUNT 2 JUSTID|XGROUP DELCONSUMER s a c|XGROUP DESTROY s b|XTRIM s MAXLEN 2|XRANGE s - +|\
        ZREMRANGEBYSCORE z 0 199998|ZRANGE z 0 -1|LLEN wait";
    results.extend(lines.split('|').map(|line| ask(client, line).text()));
    results
}

fn values_may_have_many_megabytes([client, other, _]: &mut [RedisConnection; 3]) -> Vec<String> {
    let large = "x".repeat(4_000_000);
    let writes = [
        ["HSET", "h", "a"],
        ["HSET", "h", "b"],
        ["HSET", "h", "c"],
        ["SETEX", "s", "100"],
    ];
    let mut results =
        Vec::from_iter(writes.map(|it| client.ask(&[&it[..], &[&large]].concat()).text()));
    for _ in 0..30 {
        client.ask(&[
            "XADD",
            "x",
            "MAXLEN",
            "~",
            "10",
            "*",
            "f",
            &large[..300_000],
        ]);
    }
    let lines = [
        "HSTRLEN h b",
        "STRLEN s",
        "XLEN x",
        "SETRANGE s 40000000 y",
        "GETRANGE s -1 -1",
    ];
    results.extend(lines.map(|line| ask(other, line).text()));
    results
}

#[test]
#[ignore = "make test-full, alone"]
fn no_command_is_refused_because_its_key_is_large() {
    compare(&[commands_take_large_keys, values_may_have_many_megabytes]);
}

fn the_longest_string_passes(
    [client, subscriber, reader]: &mut [RedisConnection; 3],
) -> Vec<String> {
    let longest = "x".repeat(64 << 20);
    ask(subscriber, "SUBSCRIBE s");
    vec![
        client.ask(&["SET", "s", &longest]).text(),
        length_of(ask(reader, "GET s")),
        client.ask(&["PUBLISH", "s", &longest]).text(),
        length_of(subscriber.receive()),
    ]
}

#[test]
#[ignore = "make test-full, busy"]
fn a_string_a_message_and_a_transaction_may_have_64_mib() {
    compare(&[the_longest_string_passes, |clients| {
        results_of(32 << 20, clients)
    }]);
}

#[test]
#[ignore = "make test"]
fn a_command_beyond_a_sixteenth_of_the_memory_is_refused_before_its_data() {
    let node = RedisNode::start(&["--memory", "512MiB"]);
    let refusal = talk(&node.address, "*3|$3|SET|$1|k|$33554432");
    assert!(
        refusal.ends_with("a command has at most 33554432 bytes|"),
        "{refusal}"
    );
}

#[test]
#[ignore = "make test"]
fn p20_each_increment_counts_once_and_none_fails_while_each_other_node_is_killed_in_turn() {
    let (mut cluster, nodes) = start_cluster(3, &[]);
    let (mut count, mut dismissed) = (0, 0);
    for victim in [0, 1, 2, 0] {
        let mut client = RedisConnection::to(&nodes[(victim + 1) % 3]);
        let mut subscriber = RedisConnection::to(&nodes[(victim + 2) % 3]);
        ask(&mut subscriber, "SUBSCRIBE news");
        for round in 0..3 {
            client.send_raw(&encode(&["INCR", "n"]).repeat(200));
            if round == 1 {
                cluster.nodes[victim].kill();
            }
            for _ in 0..200 {
                count += 1;
                assert_eq!(client.receive().text(), format!(":{count}\r\n"));
            }
        }
        cluster.spawn_dead();
        cluster.wait_ready();
        subscriber.send(&["PING"]);
        dismissed += usize::from(subscriber.try_receive().is_err());
    }
    assert!(
        dismissed > 0,
        "an election closes the subscribers, which may have missed a message"
    );
    cluster.kill_all();
    cluster.spawn_all();
    cluster.wait_ready();
    assert_eq!(
        ask(&mut RedisConnection::to(&nodes[2]), "INCR n").integer(),
        Some(count + 1)
    );
}

#[test]
#[ignore = "make test-full"]
fn p20_without_a_majority_a_command_is_refused_with_the_names_of_the_silent_nodes() {
    let (mut cluster, nodes) = start_cluster(3, &[]);
    let mut client = RedisConnection::to(&nodes[0]);
    assert_eq!(ask(&mut client, "INCR n").integer(), Some(1));
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    // An attempt that was still sent to the former leader closes its connection.
    eventually(PATIENCE, "a command is refused", || {
        let mut client = RedisConnection::to(&nodes[0]);
        client.send(&["GET", "n"]);
        let Ok(refusal) = client.try_receive().map(|it| it.text()) else {
            return false;
        };
        let silent = format!("{}, {}\r\n", cluster.nodes[1].name, cluster.nodes[2].name);
        assert!(
            refusal.starts_with("-LOADING ") && refusal.ends_with(&silent),
            "{refusal}"
        );
        true
    });
    cluster.spawn_dead();
    cluster.wait_ready();
    assert_eq!(
        ask(&mut RedisConnection::to(&nodes[0]), "INCR n").integer(),
        Some(2)
    );
}
