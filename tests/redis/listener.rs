//! The commands that a connection answers by itself, and what operators see of the listener.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use quorate::resp::table::COMMANDS;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::node::{RedisNode, talk};
use crate::support::free_address;
use crate::support::redis::{RedisConnection, RedisServer};

/// Conversations, each on a new connection.
const AS_IN_REDIS: &[&str] = &[
    "hello|hello 3|hello|get k|hello 2|get k",
    "hello x|hello 4|hello 3 foo|hello 3 auth a|hello 3 auth u x|hello 3 auth default x",
    "hello 2 setname \"a b\"|hello 3 SETNAME a|client getname|reset|client getname",
    "auth x|auth default x|auth u x|auth a b c|auth",
    "ping|ping a|ping a b|echo|echo ''|time x|reset x|quit x|ping",
    "select x|select 16|select -1|select 01|select 99999999999|select 15|incr n|reset|get n",
    "client|client id x|client getname x|client setname|client setname \"a b\"|client getname",
    "client setname a|client getname|client setname ''|client getname",
    "config|config get|config get databases|config get SAVE save|config get nope",
    "hello 3|config get *memory-pol* maxmemory-policy|info cluster|info nope",
    "info CLUSTER|command info nope|command count x|command list x|command getkeys",
    "command getkeys mset a b c d|command getkeys ping a|command getkeys x a|command getkeys get a b",
    "multi|multi|exec|exec|discard|multi|set d 1|discard|get d",
    "multi|set a 1|get|set b 1|exec|mget a b",
    "multi|exec x|exec|multi|discard x|exec|multi|multi x|exec|exec x|multi|reset|exec|multi|quit",
    "multi|set t x|incr t|ping|select 1|incr t|select 99|mget t u|ping a b|exec|get t",
    "multi|incr r|echo a|expire r 100|exec|multi|ping|exec",
    "*0|*-1||ping|*1|$4|pingxxping",
    r#"echo a"b c"|echo 'a\'b\n'|echo "\x41\xZ\n\q""#,
    "ping|*x",
    "*2147483648",
    "*1|x",
    "*1|",
    "*1|$-1",
    "*1|$01",
    "*1|$2000000000",
    "get \"a",
    "get \"a\"b",
    "POST / HTTP/1.1|ping",
];

/// Conversations with a server that wants a password.
const WITH_PASSWORD: &[&str] = &[
    "ping|get|get k|multi|exec|hello|hello 3|reset|quit",
    "auth x|auth default x|auth a b c|hello 3 auth default x|get k",
    "auth pw|auth x|ping|reset|ping|auth default pw|ping",
    "hello 3 auth default pw|get k",
    "*11",
    "*1|$16385",
    "auth pw|*11|$4|mget|$0||$0||$0||$0||$0||$0||$0||$0||$0||$0|",
];

fn compare(node: &RedisNode, redis: &RedisServer, conversations: &[&str]) {
    // The number of the connection differs.
    let answers = |address, lines| {
        let answers = talk(address, lines);
        let parts = answers
            .split("|id|:")
            .map(|part| part.trim_start_matches(char::is_numeric));
        parts.collect::<String>()
    };
    for lines in conversations {
        assert_eq!(
            answers(&node.address, lines),
            answers(&redis.address, lines),
            "{lines}"
        );
    }
}

#[test]
fn connections_and_transactions_are_answered_as_by_redis() {
    compare(
        &RedisNode::start(&[]),
        &RedisServer::start(&[]),
        AS_IN_REDIS,
    );
}

#[test]
fn passwords_are_answered_as_by_redis() {
    let (node, _) = crate::access::with_tokens(&[("app", "pw", "read,write *")]);
    compare(
        &node,
        &RedisServer::start(&["--requirepass", "pw"]),
        WITH_PASSWORD,
    );
}

#[test]
fn every_command_has_the_arity_and_the_keys_that_it_has_in_redis() {
    let (node, redis) = (RedisNode::start(&[]), RedisServer::start(&[]));
    let (mut ours, mut theirs) = (node.connect(), RedisConnection::to(&redis.address));
    let all = ours.ask(&["COMMAND"]).items;
    assert_eq!(all.len(), COMMANDS.len());
    assert_eq!(
        ours.ask(&["COMMAND", "COUNT"]).text(),
        format!(":{}\r\n", all.len())
    );
    for (command, shown) in COMMANDS.iter().zip(all) {
        let asked = ["COMMAND", "INFO", command.name];
        assert_eq!(ours.ask(&asked).items[0], shown);
        let wanted = theirs.ask(&asked).items.remove(0);
        assert_eq!(shown.items.len(), wanted.items.len());
        for at in &[0, 1, 3, 4, 5] {
            assert_eq!(
                shown.items[*at].text(),
                wanted.items[*at].text(),
                "{}",
                command.name
            );
        }
    }
}

#[test]
fn the_handshakes_of_clients_get_what_they_look_for() {
    let node = RedisNode::start(&[]);
    let info = talk(&node.address, "info");
    for line in [
        "redis_version:7.0.15",
        "redis_mode:standalone",
        "role:master",
        "loading:0",
        "arch_bits:64",
    ] {
        assert!(info.contains(&format!("|{line}|")), "{line}: {info}");
    }
    let rows = [
        (
            "client setinfo LIB-NAME a|client setinfo lib-ver 1",
            "+OK|+OK|",
        ),
        ("client setinfo x 1", "-ERR Unrecognized option 'x'|"),
        (
            "client maint_notifications on",
            "-ERR unknown subcommand 'maint_notifications'.",
        ),
        (
            "config set save x",
            "-ERR unknown subcommand 'set'. Quorate has only CONFIG GET|",
        ),
    ];
    for (lines, start) in rows {
        let answers = talk(&node.address, lines);
        assert!(answers.starts_with(start), "{lines}: {answers}");
    }
    assert_ne!(
        talk(&node.address, "client id"),
        talk(&node.address, "client id")
    );
    let time = node.connect().ask(&["TIME"]).items;
    assert_eq!((time.len(), time[0].string().unwrap().len()), (2, 10));
}

#[test]
fn operators_see_commands_and_connections() {
    let mut node = RedisNode::start(&[]);
    let mut client = node.connect();
    for command in [
        &["SET", "k", "v"][..],
        &["incr", "k"],
        &["PING"],
        &["ping"],
        &["LPUSH", "k"],
    ] {
        client.ask(command);
    }
    for (command, outcome, count) in [
        ("set", "ok", 1),
        ("incr", "error", 1),
        ("ping", "ok", 2),
        ("unknown", "error", 1),
    ] {
        let labels = format!("command=\"{command}\",outcome=\"{outcome}\"");
        let shown = node.metric(&format!("quorate_redis_commands_total{{{labels}}}"));
        assert_eq!(shown.to_string(), count.to_string(), "{labels}");
    }
    let shown = json!({"address": node.address, "connections": 1});
    assert_eq!(node.process().status()["redis"], shown);
    drop(client);
    node.has_closed_one("client");
    assert!(node.metric("quorate_redis_connections") < 1.0);
    let doctor = |node: &mut RedisNode| {
        let server = node.process().command();
        let mut doctor = Command::new(server.get_program());
        let output = doctor
            .arg("doctor")
            .args(server.get_args().skip(1))
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let said = doctor(&mut node);
    assert!(
        said.contains(&format!("the Redis listener {} is reachable", node.address)),
        "{said}"
    );
    assert!(node.process().stop().success());
    let said = doctor(&mut node);
    assert!(
        said.contains(&format!("--redis {} is free", node.address)),
        "{said}"
    );
}

#[test]
fn a_development_cluster_prints_a_line_that_works_and_goes_on_without_a_taken_port() {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let bases = (0..100).map(|_| {
        free_address()
            .split_once(':')
            .unwrap()
            .1
            .parse::<u16>()
            .unwrap()
    });
    let base = bases
        .into_iter()
        .find(|base| (*base..base + 14).all(is_free))
        .unwrap();
    let _taken = TcpListener::bind(("127.0.0.1", base + 3)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Command::new(env!("CARGO_BIN_EXE_quorate"));
    dev.args([
        "dev",
        "--secure",
        "--nodes",
        "2",
        "--base-port",
        &base.to_string(),
        "--dir",
    ]);
    let mut dev = dev
        .arg(dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut printed = BufReader::new(dev.stdout.take().unwrap()).lines();
    let line = printed
        .by_ref()
        .map(Result::unwrap)
        .find(|line| line.contains("redis-cli"))
        .unwrap_or_default();
    let tried = Command::new("sh").args(["-c", &line]).output();
    kill_process(Pid::from_child(&dev), Signal::TERM).unwrap();
    let mut said = String::new();
    dev.stderr
        .take()
        .unwrap()
        .read_to_string(&mut said)
        .unwrap();
    assert!(dev.wait().unwrap().success(), "{said}");
    assert!(said.contains("n1 serves no Redis clients"), "{said}");
    assert!(line.contains(&format!("-p {} --tls", base + 13)), "{line}");
    assert_eq!(tried.unwrap().stdout, b"1\n", "{line}");
}
