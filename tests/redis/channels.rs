//! Publishers and subscribers on real nodes.

use std::thread;

use super::node::{RedisNode, SOON, talk, until_closed};
use crate::support::eventually;
use crate::support::redis::{RedisConnection, encode, start_cluster};

fn subscriber(address: &str, words: &[&str]) -> RedisConnection {
    let mut connection = RedisConnection::to(address);
    assert_eq!(connection.ask(words).items[2].integer(), Some(1));
    connection
}

#[test]
#[ignore = "make test"]
fn messages_reach_the_subscribers_of_all_nodes_in_the_order_of_each_publisher() {
    let (_cluster, addresses) = start_cluster(3, &[]);
    let mut all = [
        subscriber(&addresses[0], &["SUBSCRIBE", "news"]),
        subscriber(&addresses[1], &["PSUBSCRIBE", "n*"]),
    ];
    assert_eq!(
        talk(
            &addresses[2],
            "publish other 1|pubsub numsub news|pubsub numpat"
        ),
        ":0|*2|$4|news|:1|:1|"
    );
    thread::scope(|scope| {
        for (node, address) in addresses.iter().enumerate() {
            let lines: Vec<_> = (0..200)
                .map(|n| format!("publish news {node}{n}"))
                .collect();
            scope.spawn(move || assert_eq!(talk(address, &lines.join("|")), ":2|".repeat(200)));
        }
    });
    for connection in &mut all {
        let mut next = [0; 3];
        for _ in 0..600 {
            let payload = connection.receive().items.pop().unwrap();
            let (node, number) = str::from_utf8(payload.string().unwrap())
                .unwrap()
                .split_at(1);
            let next = &mut next[node.parse::<usize>().unwrap()];
            assert_eq!(number.parse(), Ok(std::mem::replace(next, *next + 1)));
        }
    }
    drop(all);
    eventually(SOON, "no subscriber is left", || {
        talk(&addresses[2], "publish news 1") == ":0|"
    });
}

#[test]
#[ignore = "make test"]
fn a_message_follows_the_writes_before_it_and_is_a_push_in_resp3() {
    let node = RedisNode::start(&[]);
    let mut connection = node.connect();
    connection.ask(&["HELLO", "3"]);
    assert_eq!(connection.ask(&["SUBSCRIBE", "c"]).head, b">3\r\n");
    for n in 0..20 {
        node.connect()
            .send_raw(format!("set k {n}\r\npublish c x\r\n").as_bytes());
        assert_eq!(
            connection.receive().text(),
            ">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nx\r\n"
        );
        assert_eq!(
            connection.ask(&["GET", "k"]).string(),
            Some(n.to_string().as_bytes())
        );
    }
}

#[test]
#[ignore = "make test"]
fn the_loss_of_a_node_closes_the_subscribers_that_may_have_missed_its_messages() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    let mut before = subscriber(&addresses[0], &["SUBSCRIBE", "news"]);
    cluster.nodes[2].kill();
    assert_eq!(until_closed(&mut before), "");
    let mut after = subscriber(&addresses[0], &["SUBSCRIBE", "news"]);
    assert_eq!(talk(&addresses[1], "publish news 1"), ":1|");
    assert_eq!(after.receive().items[2].string(), Some(&b"1"[..]));
}

#[test]
#[ignore = "make test"]
fn subscribers_stay_when_a_follower_stops_in_good_order_and_returns() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    let other = 1 + usize::from(cluster.wait_for_three_voters() == 1);
    let mut stays = subscriber(&addresses[0], &["SUBSCRIBE", "news"]);
    assert_eq!(talk(&addresses[other], "publish news before"), ":1|");
    assert_eq!(cluster.nodes[other].stop().code(), Some(0));
    cluster.spawn_dead();
    cluster.wait_ready();
    eventually(SOON, "the node knows the subscriber again", || {
        talk(&addresses[other], "pubsub numsub news").ends_with(":1|")
    });
    assert_eq!(talk(&addresses[other], "publish news after"), ":1|");
    for expected in ["before", "after"] {
        assert_eq!(stays.receive().items[2].string(), Some(expected.as_bytes()));
    }
}

#[test]
#[ignore = "make test"]
fn a_subscriber_that_never_reads_or_wants_too_much_harms_no_other() {
    let node = RedisNode::start(&["--memory", "256MiB"]);
    let [_stuck, mut reader] = [(); 2].map(|()| subscriber(&node.address, &["SUBSCRIBE", "c"]));
    let (mut greedy, payload) = (node.connect(), "x".repeat(500_000));
    let names: Vec<_> = (0..99_000).map(|n| n.to_string()).collect();
    for _ in 0..11 {
        greedy.send_raw(&encode(&[&["SUBSCRIBE".to_owned()], &names[..]].concat()));
        assert!(
            greedy
                .receive()
                .text()
                .starts_with("-ERR too many subscriptions")
        );
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            (0..100).for_each(|_| assert_eq!(reader.receive().items[2].content.len(), 500_002));
        });
        (0..100)
            .for_each(|_| assert!(greedy.ask(&["PUBLISH", "c", &payload]).integer() >= Some(1)));
    });
    node.has_closed_one("unread");
}
