//! Clients with `CLIENT TRACKING` that act only on the names of keys, as Lettuce's `ClientSideCaching` does.

use std::collections::BTreeSet;

use super::node::{RedisNode, talk};
use crate::support::redis::RedisConnection;

/// More keys than a connection announces to a slow client with `BCAST`.
const KEYS: usize = 3000;

fn names() -> BTreeSet<String> {
    (0..KEYS).map(|n| format!("k{n}")).collect()
}

/// A connection that has turned tracking on with these options, and has read all keys.
fn caching(address: &str, options: &str) -> RedisConnection {
    let mut connection = RedisConnection::to(address);
    connection.ask(&["HELLO", "3"]);
    let command = format!("CLIENT TRACKING ON {options}");
    let words: Vec<_> = command.split_whitespace().collect();
    assert_eq!(connection.ask(&words).text(), "+OK\r\n");
    let read: Vec<_> = ["MGET".to_owned()].into_iter().chain(names()).collect();
    assert_eq!(connection.ask(&read).items.len(), KEYS);
    connection
}

/// A subscriber to invalidations, and the option that redirects to it.
fn target(address: &str) -> (RedisConnection, String) {
    let mut connection = RedisConnection::to(address);
    let id = connection.ask(&["CLIENT", "ID"]).integer().unwrap();
    connection.ask(&["SUBSCRIBE", "__redis__:invalidate"]);
    (connection, format!("REDIRECT {id}"))
}

/// Receives invalidations until the client must forget all keys. By then it must have been told each name.
fn assert_all_are_named_first(connection: &mut RedisConnection, case: &str) {
    let mut unnamed = names();
    while let Some(keys) = connection.receive().items.pop()
        && !keys.items.is_empty()
    {
        for key in keys.items {
            unnamed.remove(str::from_utf8(key.string().unwrap()).unwrap());
        }
    }
    assert_eq!(unnamed.len(), 0, "keys that were not named: {case}");
}

#[test]
#[ignore = "make test"]
fn each_cached_key_is_named_at_a_flush_and_at_the_end_of_a_redirection() {
    let node = RedisNode::start(&[]);
    let (mut subscriber, redirect) = target(&node.address);
    drop(caching(&node.address, &redirect));
    assert_all_are_named_first(&mut subscriber, "the end of a redirection");
    let mut all = ["", "BCAST"].map(|options| (caching(&node.address, options), options));
    assert_eq!(talk(&node.address, "flushall"), "+OK|");
    for (connection, options) in &mut all {
        assert_all_are_named_first(connection, options);
    }
}

/// Invalidations wait behind the replies that the client has not read.
#[test]
#[ignore = "make test"]
fn each_cached_key_is_named_to_a_client_that_reads_late() {
    let node = RedisNode::start(&[]);
    let large = "x".repeat(1_000_000);
    let mut all = ["", "BCAST PREFIX k"].map(|options| caching(&node.address, options));
    for connection in &mut all {
        (0..20).for_each(|_| connection.send(&["ECHO", &large]));
    }
    let pairs = names().into_iter().flat_map(|name| [name, "1".to_owned()]);
    let write: Vec<_> = ["MSET".to_owned()].into_iter().chain(pairs).collect();
    assert_eq!(node.connect().ask(&write).text(), "+OK\r\n");
    for connection in &mut all {
        let mut unnamed = names();
        while !unnamed.is_empty() {
            for keys in connection.receive().items.iter().skip(1) {
                assert_eq!(keys.items.len(), 1, "{} were not named", unnamed.len());
                unnamed.remove(str::from_utf8(keys.items[0].string().unwrap()).unwrap());
            }
        }
    }
}
