//! Linked sites: the first copy, cuts, failing members, and homes.

mod cleanup;
mod large;
mod limits;
mod refusals;
mod shard;

use std::collections::BTreeSet;
use std::thread;

use serde_json::{Value, json};

use crate::support::advice::shown_by;
use crate::support::keys::{are_there, store};
use crate::support::sites::{LINK_TIME, TestSite, two_sites};
use crate::support::{Client, eventually};

/// Runs a Redis command through a site's first node, and returns the answer on one line.
fn redis(site: &TestSite, command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    site.redis(0)
        .ask(&words)
        .text()
        .replace("\r\n", " ")
        .trim()
        .to_owned()
}

fn values(site: &TestSite, key: &str) -> Vec<Value> {
    let answer = Client::new().get(&format!("{}?mode=strict", site.node().url(key)));
    assert!([200, 404].contains(&answer.status), "{answer:?}");
    answer.values()
}

fn put(site: &TestSite, key: &str, value: &str) {
    let answer = Client::new().put(&site.node().url(key), &json!(value), "latest");
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// Cuts the link, and waits until both sites have noticed.
fn cut(eu: &TestSite, us: &TestSite) {
    eu.cut();
    us.cut();
    for (one, other) in [(eu, us), (us, eu)] {
        eventually(LINK_TIME, "the cut is noticed", || {
            one.link_to(other)["state"] == "unreachable"
        });
    }
}

fn heal(eu: &TestSite, us: &TestSite) {
    eu.heal();
    us.heal();
    eu.wait_for(us);
    us.wait_for(eu);
}

fn clients_see_and_await_the_other_site(eu: &TestSite, us: &TestSite) {
    let (client, url) = (Client::new(), us.node().url("key1"));
    let foreign = client.get(&eu.node().url("key1")).clock();
    assert_eq!(
        client.put(&url, &json!(1), &foreign).json()["code"],
        "clock_invalid"
    );

    // A watcher sees a change of the other site, and a write can wait for that site.
    let tag = client.get(&url).header("etag").to_owned();
    thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            ureq::get(format!("{url}?wait=60"))
                .header("if-none-match", &tag)
                .call()
        });
        put(eu, "key1?sites=2", "seen");
        assert_eq!(values(us, "key1"), ["seen"]);
        assert!(
            watcher
                .join()
                .unwrap()
                .unwrap()
                .body_mut()
                .read_to_string()
                .unwrap()
                .contains("seen")
        );
    });
    for refused in ["private?sites=2", "key1?sites=3"] {
        assert_eq!(
            client
                .put(&eu.node().url(refused), &json!(1), "latest")
                .status,
            400
        );
    }
}

#[test]
#[ignore = "make test"]
fn p17_sites_copy_serve_alone_and_become_equal_while_members_change() {
    let [mut eu, mut us] = ["eu", "us"].map(|name| TestSite::start(name, 3, &[]));
    let told = store(&eu.cluster, 300);
    put(&eu, "private", "stays");
    assert_eq!(redis(&eu, "INCRBY likes 10"), ":10");
    eu.create(&["key", "redis/0/"]);
    us.join(&[&eu]);
    are_there(&us.cluster, &told);
    assert!(values(&us, "private").is_empty());
    clients_see_and_await_the_other_site(&eu, &us);

    let client = Client::new();
    cut(&eu, &us);
    for (site, amount) in [(&eu, 3), (&us, 4)] {
        put(site, "key2", &site.name);
        assert_eq!(
            redis(site, &format!("INCRBY likes {amount}")),
            format!(":{}", 10 + amount)
        );
    }
    assert_eq!(client.delete(&us.node().url("key3")).status, 200);
    assert_eq!(redis(&eu, "WAIT 1 200"), ":0");
    let metrics = client.get(&format!("http://{}/metrics", eu.node().admin));
    assert!(metrics.body.contains("quorate_site_up{site=\"us\"} 0"));
    let late = client.put(&eu.node().url("key4?sites=2"), &json!(1), "latest");
    assert_eq!(
        (late.status, &late.json()["outcome"]),
        (504, &json!("unknown"))
    );
    assert!(late.body.contains("too few other sites"), "{late:?}");
    let status = shown_by(eu.node(), &late.body, "quorate site status");
    assert!(status.starts_with("Not all well"), "{status}");
    // The outbox of a node dies with it.
    (5..50).for_each(|n| put(&eu, &format!("key{n}"), "unsent"));
    (50..80).for_each(|n| put(&us, &format!("key{n}"), "unsent"));
    eu.cluster.nodes[2].kill();
    us.cluster.kill_all();
    us.cluster.spawn_all();
    us.cluster.add();
    us.equip(3);
    us.cluster.spawn_dead();
    us.cluster.wait_ready();
    heal(&eu, &us);

    for site in [&eu, &us] {
        assert_eq!(values(site, "key2"), ["eu", "us"]);
        assert!(values(site, "key3").is_empty());
        (5..80).for_each(|n| assert_eq!(values(site, &format!("key{n}")), ["unsent"], "key{n}"));
        assert_eq!(redis(site, "GET likes"), "$2 17");
    }
    assert_eq!(eu.status()["silent"], json!(["n3"]));
    assert_eq!(
        [
            redis(&eu, "SET last 1"),
            redis(&eu, "WAIT 1 0"),
            redis(&us, "GET last")
        ],
        ["+OK", ":1", "$1 1"]
    );
}

#[test]
#[ignore = "make test"]
fn a_change_of_a_large_hash_travels_alone_also_when_both_sites_write_it() {
    let [eu, us] = two_sites(1, &[], &["redis/0/"]);
    let fields: Vec<String> = (0..3000).map(|n| format!("field{n} value{n}")).collect();
    assert_eq!(
        redis(&eu, &format!("HSET large {}", fields.join(" "))),
        ":3000"
    );
    let change = |round: usize| {
        for site in [&eu, &us] {
            assert_eq!(
                redis(site, &format!("HSET large {}{round} 1", site.name)),
                ":1"
            );
        }
        eu.wait_for(&us);
        us.wait_for(&eu);
    };
    let sent =
        || [eu.link_to(&us), us.link_to(&eu)].map(|link| link["sent_bytes"].as_u64().unwrap());
    eu.wait_for(&us);
    let [whole, _] = sent();
    change(0);
    let before = sent();
    (1..10).for_each(change);
    assert!(
        sent()
            .iter()
            .zip(before)
            .all(|(now, before)| now - before < whole / 2),
        "{before:?} {:?} {whole}",
        sent()
    );
    assert_eq!(
        [redis(&eu, "HLEN large"), redis(&us, "HLEN large")],
        [":3020", ":3020"]
    );
}

#[test]
#[ignore = "make test"]
fn p14_a_home_gives_its_keys_one_order_and_moves_only_with_its_writes() {
    let [eu, us] = two_sites(1, &[], &["redis/0/", "lock"]);
    let set_home = |home: &str| {
        for prefix in ["redis/0/lock:", "lock"] {
            let body = json!({"prefix": prefix, "site": home});
            eu.change("home", &body);
            us.change("home", &body);
        }
    };
    let is_served = |site: &TestSite| redis(site, "INCRBY lock:n 0").starts_with(':');
    set_home("eu");
    eventually(LINK_TIME, "the home opens", || {
        is_served(&eu) && is_served(&us)
    });
    let numbers = thread::scope(|scope| {
        let clients = [&eu, &us, &eu, &us].map(|site| {
            scope.spawn(|| {
                (0..25)
                    .map(|_| redis(site, "INCR lock:n"))
                    .collect::<Vec<_>>()
            })
        });
        clients
            .into_iter()
            .flat_map(|client| client.join().unwrap())
            .collect::<BTreeSet<_>>()
    });
    assert_eq!(numbers, (1..=100).map(|n| format!(":{n}")).collect());
    assert_eq!(
        [
            redis(&eu, "SET lock:a 1 NX PX 90000"),
            redis(&us, "SET lock:a 2 NX"),
            redis(&us, "GET lock:a")
        ],
        ["+OK", "$-1", "$1 1"]
    );
    // A refusal and a clock of the home serve the clients of the other site.
    let (client, url) = (Client::new(), us.node().url("lock1"));
    assert_eq!(
        client.post(&eu.node().url("lock1"), &json!("first")).status,
        201
    );
    let refused = client.post(&url, &json!("second"));
    assert_eq!(
        (refused.status, refused.values()),
        (409, vec![json!("first")])
    );
    assert_eq!(
        client.put(&url, &json!("next"), &refused.clock()).status,
        200
    );
    assert_eq!(values(&us, "lock1"), ["next"]);

    cut(&eu, &us);
    assert!(redis(&us, "INCR lock:n").starts_with("-TRYAGAIN the key's home, site eu"));
    assert_eq!(
        [redis(&eu, "INCR lock:n"), redis(&us, "INCR other")],
        [":101", ":1"]
    );
    set_home("us");
    assert!(!is_served(&eu) && !is_served(&us));
    heal(&eu, &us);
    eventually(LINK_TIME, "the new home opens", || {
        is_served(&eu) && is_served(&us)
    });
    assert_eq!(redis(&eu, "INCR lock:n"), ":102");
}
