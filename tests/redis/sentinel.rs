//! Nodes that answer as Sentinels. `tests/redis_programs/test_failover.py` has the client libraries.

use std::net::TcpStream;

use super::node::{RedisNode, SOON, talk, until_closed};
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Cluster, eventually, free_address};

/// Waits until these nodes name the same one of them, and returns its index.
pub(crate) fn agreed_master(addresses: &[String]) -> usize {
    let named_by = |node: &String| {
        let mut connection = RedisConnection::to(node);
        connection.send(&["SENTINEL", "get-master-addr-by-name", "m"]);
        let reply = connection.try_receive().ok()?;
        let parts: Vec<_> = reply.items.iter().map(|it| it.string().unwrap()).collect();
        (addresses.iter()).position(|it| it.as_bytes() == parts.join(&b':'))
    };
    let mut master = None;
    eventually(SOON, "the nodes name the same master", || {
        master = named_by(&addresses[0]);
        master.is_some() && addresses.iter().all(|it| named_by(it) == master)
    });
    master.unwrap()
}

#[test]
#[ignore = "make test"]
fn the_loss_of_the_master_is_announced_on_subscriptions_that_survive_it() {
    let (mut cluster, all) = start_cluster(3, &["--sentinel-name", "m"]);
    let (first, mut left) = (agreed_master(&all), all.clone());
    let lost = left.remove(first);
    let [mut events, mut ordinary] = ["+switch-master", "news"].map(|channel| {
        let mut connection = RedisConnection::to(&left[1]);
        connection.ask(&["SUBSCRIBE", channel]);
        connection
    });
    cluster.nodes[first].kill();
    let message = events.receive().items.remove(2);
    let announces =
        |new| message.string() == Some(format!("m {lost} {new}").replace(':', " ").as_bytes());
    assert!(left.iter().any(announces), "{}", message.text());
    assert_eq!(until_closed(&mut ordinary), "");
    assert_eq!(events.ask(&["UNSUBSCRIBE"]).items[2].integer(), Some(0));

    let second = &left[agreed_master(&left)];
    cluster.spawn_dead();
    cluster.wait_ready();
    eventually(SOON, "the node is listed again", || {
        talk(second, "sentinel sentinels m").contains(&lost)
    });
    assert_eq!(&all[agreed_master(&all)], second);
}

#[test]
#[ignore = "make test"]
fn a_sentinel_knows_one_name_and_takes_no_orders() {
    let node = RedisNode::start(&["--sentinel-name", "m"]);
    agreed_master(std::slice::from_ref(&node.address));
    let mut events = node.connect();
    events.ask(&["SUBSCRIBE", "+sdown"]);
    let rows = [
        ("sentinel masters", "*1|*16|$4|name|$1|m|$2|ip|"),
        ("SENTINEL MASTER m", "*16|$4|name|$1|m|$2|ip|"),
        ("sentinel slaves m|sentinel sentinels m", "*0|*0|"),
        ("sentinel get-master-addr-by-name x", "*-1|"),
        ("sentinel master x", "-ERR No such master with that name|"),
        ("sentinel master", "-ERR wrong number of arguments"),
        ("sentinel failover m", "-ERR unknown subcommand"),
        ("publish +switch-master x", "-NOPERM"),
        (
            "eval \"return redis.call('publish', '+sdown', 1)\" 0",
            ":0|",
        ),
        ("publish +4912345 x", ":0|"),
    ];
    for (lines, expected) in rows {
        let reply = talk(&node.address, lines);
        assert!(reply.starts_with(expected), "{lines}: {reply}");
    }
    assert_eq!(events.ask(&["PING"]).items[0].string(), Some(&b"pong"[..]));
    let plain = RedisNode::start(&[]);
    let reply = talk(&plain.address, "publish +switch-master x|SENTINEL masters");
    assert!(reply.starts_with(":0|-ERR unknown command 'SENTINEL'"));
}

#[test]
#[ignore = "make test"]
fn a_starting_node_says_that_it_knows_neither_the_master_nor_the_keys() {
    let address = free_address();
    let mut cluster = Cluster::prepare(3, &["--redis", &address, "--sentinel-name", "m"]);
    cluster.nodes[0].spawn();
    eventually(SOON, "the node listens", || {
        TcpStream::connect(&address).is_ok()
    });
    let rows = [
        ("sentinel get-master-addr-by-name x", "*-1|"),
        ("sentinel masters", "*0|"),
    ];
    for (line, expected) in rows {
        let reply = talk(&address, line);
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
    for line in ["get-master-addr-by-name m", "master m"] {
        assert_eq!(talk(&address, &format!("sentinel {line}|ping")), "");
    }
    assert!(talk(&address, "info").contains("|quorate_keys_counted:0|"));
}
