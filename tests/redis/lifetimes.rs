//! Lifetimes of ordinary Redis keys while their owners are away (P16).

use serde_json::json;

use super::node::{KeyEngine, SOON, talk};
use crate::support::redis::RedisConnection;
use crate::support::{Client, Cluster, Node, eventually};

/// Keys whose owners, in their order, are accepted.
fn keys(cluster: &Cluster, fits: fn(&[&str]) -> bool) -> impl Iterator<Item = String> + use<> {
    let (client, admin) = (Client::new(), cluster.nodes[0].admin.clone());
    (0..).map(|n| format!("k{n}")).filter(move |key| {
        let ring = client
            .get(&format!("http://{admin}/ring/redis%2F0%2F{key}"))
            .json();
        let owners = ring["owners"].as_array().unwrap().iter();
        fits(
            &owners
                .filter_map(|owner| owner.as_str())
                .collect::<Vec<_>>(),
        )
    })
}

fn comes_to(address: &str, lines: &str, expected: &str) {
    let what = format!("{lines} gives {expected}");
    eventually(SOON, &what, || talk(address, lines) == expected);
}

#[test]
#[ignore = "make test"]
fn p16_writes_that_only_fallbacks_took_bring_nothing_back_and_remove_no_lifetime() {
    let (mut cluster, addresses) = KeyEngine::Ring.cluster(5, &[]);
    let (owner, fallback) = (&addresses[0], &addresses[4]);
    let mut keys = keys(&cluster, |owners| owners.iter().all(|name| *name < "n4"));
    let [expired, counter, lasting, string, logout, new] = [(); 6].map(|()| keys.next().unwrap());
    let before = format!(
        "HSET {lasting} user ada|EXPIRE {lasting} 3600|SET {string} old|SET {logout} ada|\
         HSET {expired} user ada|PEXPIRE {expired} 300|INCRBY {counter} 100|PEXPIRE {counter} 300"
    );
    assert_eq!(talk(owner, &before), ":1|:1|+OK|+OK|:1|:1|:100|:1|");
    comes_to(owner, &format!("EXISTS {expired} {counter}"), ":0|");

    cluster.nodes[..3].iter_mut().for_each(Node::kill);
    comes_to(fallback, &format!("SET {new} 1|GET {new}"), "+OK|$1|1|");
    let during = format!(
        "HSET {expired} seen 1|INCR {counter}|HSET {lasting} seen 1|SET {string} new PX 300"
    );
    assert_eq!(talk(fallback, &during), ":1|:1|:1|+OK|");
    for delete in [
        "DEL {}",
        "UNLINK {}",
        "GETDEL {}",
        "EXPIRE {} 0",
        "EXPIREAT {} 1",
    ] {
        let said = talk(fallback, &delete.replace("{}", &logout));
        assert!(said.starts_with("-TRYAGAIN"), "{delete}: {said}");
    }
    let url = |key: &str| cluster.nodes[4].url(&format!("redis%2F0%2F{key}"));
    let (refused, string_url) = (Client::new().delete(&url(&logout)), url(&string));
    assert_eq!(
        (refused.status, &refused.json()["outcome"]),
        (503, &json!("not_applied"))
    );

    cluster.spawn_dead();
    cluster.wait_ready();
    comes_to(
        owner,
        &format!("HGETALL {expired}|TTL {expired}"),
        "*2|$4|seen|$1|1|:-1|",
    );
    comes_to(owner, &format!("GET {counter}|HLEN {lasting}"), "$1|1|:2|");
    let left = RedisConnection::to(owner).ask(&["TTL", &lasting]).integer();
    assert!(
        left.is_some_and(|left| (3000..=3600).contains(&left)),
        "{left:?}"
    );
    assert_eq!(
        talk(owner, &format!("GET {logout}|DEL {logout}")),
        "$3|ada|:1|"
    );
    eventually(SOON, "the expired string is removed", || {
        let held = format!(
            "http://{}/replica/redis%2F0%2F{string}",
            cluster.nodes[0].admin
        );
        Client::new().get(&held).body.contains("\"tombstone\":true")
    });
    assert_eq!(
        talk(owner, &format!("GET {string}|EXISTS {string}")),
        "$-1|:0|"
    );
    assert_eq!(Client::new().get(&string_url).values(), [json!("old")]);
    assert_eq!(talk(owner, &format!("INCR {string}")), ":1|");
    assert_eq!(Client::new().get(&string_url).values(), [json!(1)]);
}
