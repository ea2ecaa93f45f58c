//! The commands that a connection answers by itself, and what operators see of the listener.

use std::process::Command;

use serde_json::json;

use super::node::{RedisNode, SOON, talk};
use crate::support::eventually;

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
    assert!(info.contains("|os:Linux "), "{info}");
    eventually(SOON, "the keys are counted", || {
        talk(&node.address, "info").contains("|quorate_keys_counted:1|")
    });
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
        &["GEOADD", "k"],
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
    let shown = node.process().status()["redis"].take();
    let shown = ["address", "connections", "unsupported"].map(|field| &shown[field]);
    assert_eq!(json!(shown), json!([node.address, 1, {"geoadd": 1}]));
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

/// Linux shows the timer of a socket in `/proc`, and 2 is that of the keepalive.
#[test]
fn a_quiet_connection_is_probed_within_a_minute() {
    let node = RedisNode::start(&[]);
    let mut client = node.connect();
    client.ask(&["PING"]);
    let stream = client.0.get_ref();
    let ports = [stream.peer_addr(), stream.local_addr()].map(|it| it.unwrap().port());
    let [own, other] = ports.map(|port| format!(":{port:04X}"));
    eventually(SOON, "the timer runs", || {
        let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
        sockets.lines().any(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let centiseconds = fields[5]
                .strip_prefix("02:")
                .map(|it| u64::from_str_radix(it, 16));
            fields[1].ends_with(&own)
                && fields[2].ends_with(&other)
                && matches!(centiseconds, Some(Ok(..=6000)))
        })
    });
}
