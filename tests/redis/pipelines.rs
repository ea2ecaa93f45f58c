//! Pipelines on real nodes: their order, a full node, and a node that stops.

use std::io::Write;
use std::thread;

use rustix::process::Signal;
use serde_json::json;

use super::node::{KeyEngine, RedisNode, SOON};
use crate::support::Client;
use crate::support::redis::{RedisConnection, encode};

#[test]
fn a_pipeline_sees_its_own_writes_in_order() {
    for engine in KeyEngine::BOTH {
        let (_cluster, addresses) = engine.cluster(3, &[]);
        let (mut commands, mut answers) = (String::new(), String::new());
        let mut add = |command: String, answer: String| {
            commands.push_str(&(command + "\r\n"));
            answers.push_str(&(answer + "|"));
        };
        for round in 1..=9 {
            for key in (0..200).map(|key| format!("k{key}")) {
                add(format!("incr {key}"), format!(":{round}"));
                add(format!("get {key}"), format!("$1|{round}"));
            }
            add(
                "mget k0 k199".to_owned(),
                format!("*2|$1|{round}|$1|{round}"),
            );
            add(format!("mset a {round} b 0"), "+OK".to_owned());
            add("get a".to_owned(), format!("$1|{round}"));
        }
        assert_eq!(super::node::talk(&addresses[0], &commands), answers);
    }
}

#[test]
#[ignore = "make test"]
fn writes_and_reads_of_one_large_value_are_all_answered() {
    let node = KeyEngine::Ring.node(&[]);
    let mut client = node.connect();
    client.ask(&["HSET", "h", "large", &"x".repeat(1_000_000)]);
    let pair = [encode(&["HINCRBY", "h", "n", "1"]), encode(&["HLEN", "h"])];
    client.send_raw(&pair.concat().repeat(40));
    for count in 1..=40 {
        let answers = client.receive().text() + &client.receive().text();
        assert_eq!(answers, format!(":{count}\r\n:2\r\n"));
    }
}

/// redis-py sends every pipeline as a transaction. Together, its reads would exceed their limit if each
/// returned the whole value.
#[test]
#[ignore = "make test"]
fn a_transaction_fills_reads_and_empties_a_hash_and_a_set_at_any_node() {
    const ENTRIES: usize = 1000;
    for engine in KeyEngine::BOTH {
        let (_cluster, addresses) = engine.cluster(3, &[]);
        // The commands for entry `#`, and their answers. `@` is a long prefix, and `$` the count so far.
        let rows = [
            ("HSET h @# #|HLEN h|EXPIRE h 900", ":1|:$|:1"),
            ("HEXISTS h @#|TYPE h|HSTRLEN h g#", ":1|+hash|:0"),
            ("HINCRBY h @# 0|HSETNX h @# x|HEXISTS h @#", ":#|:0|:1"),
            ("SADD s @#|SISMEMBER s @#|SCARD s", ":1|:1|:$"),
            ("HDEL h @#|HDEL h @#|HEXISTS h @#", ":1|:0|:0"),
            ("SREM s @#|SREM s @#|SISMEMBER s @#", ":1|:0|:0"),
        ];
        for ((commands, answers), address) in rows.into_iter().zip(addresses.iter().cycle()) {
            let each = |text: &str| {
                let text = format!("{text}|").replace('@', &"long".repeat(20));
                let fill = |n: usize| {
                    text.replace('#', &n.to_string())
                        .replace('$', &(n + 1).to_string())
                };
                (0..ENTRIES).map(fill).collect::<String>()
            };
            let said = super::node::talk(address, &format!("MULTI|{}EXEC", each(commands)));
            let (_, said) = said.rsplit_once("+QUEUED|").unwrap();
            let expected = format!("*{}|{}", 3 * ENTRIES, each(answers));
            assert!(said == expected, "{commands}: {said:.200}");
        }
        assert_eq!(super::node::talk(&addresses[0], "EXISTS h s"), ":0|");
    }
}

#[test]
#[ignore = "make test"]
fn a_client_may_send_a_long_pipeline_before_it_reads() {
    let node = RedisNode::start(&[]);
    let (mut client, text) = (node.connect(), "x".repeat(10_000));
    client.0.get_ref().set_write_timeout(Some(SOON)).unwrap();
    // More than the buffers of both sockets hold.
    client.send_raw(&encode(&["ECHO", &text]).repeat(4000));
    assert!((0..4000).all(|_| client.receive().string() == Some(text.as_bytes())));
}

#[test]
#[ignore = "make test"]
fn a_full_node_refuses_no_command_and_leaves_room_for_the_rest_api() {
    for engine in KeyEngine::BOTH {
        let mut node = engine.node(&["--max-in-flight", "4"]);
        let url = node.process().url("rest");
        assert_eq!(Client::new().post(&url, &json!(1)).status, 201);
        let pipeline = |mut client: RedisConnection, name: usize| {
            let set = |key| encode(&["SET", &format!("{name}:{key}"), "v"]);
            client.send_raw(&(0..200).flat_map(set).collect::<Vec<u8>>());
            (0..200).for_each(|_| assert_eq!(client.receive().text(), "+OK\r\n"));
        };
        thread::scope(|scope| {
            let node = &node;
            let clients = [1, 2, 3].map(|name| scope.spawn(move || pipeline(node.connect(), name)));
            while !clients.iter().all(thread::ScopedJoinHandle::is_finished) {
                assert_eq!(Client::new().get(&url).status, 200);
            }
        });
        assert!(node.metric("quorate_shed_operations_total{operation=\"put\"}") < 1.0);
    }
}

#[test]
#[ignore = "make test"]
fn a_stopping_node_answers_every_command_that_it_applies() {
    for engine in KeyEngine::BOTH {
        let mut node = engine.node(&[]);
        let (mut client, mut idle) = (node.connect(), node.connect());
        idle.ask(&["PING"]);
        let mut sender = client.0.get_ref().try_clone().unwrap();
        let commands = encode(&["INCR", "k"]).repeat(100);
        let sending = thread::spawn(move || while sender.write_all(&commands).is_ok() {});
        let mut answered = 0;
        while let Ok(answer) = client.try_receive() {
            answered += 1;
            assert_eq!(answer.integer(), Some(answered), "{}", answer.text());
            if answered == 500 {
                node.process().signal(Signal::TERM);
            }
        }
        assert!(node.process().wait_exit(SOON).success());
        sending.join().unwrap();
        assert_eq!(super::node::until_closed(&mut idle), "");
        node.process().spawn();
        node.cluster.wait_ready();
        assert_eq!(
            node.connect().ask(&["INCRBY", "k", "0"]).integer(),
            Some(answered)
        );
    }
}
