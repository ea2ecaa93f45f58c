//! The bytes that a small change of a large hash or sorted set costs between two sites.

use serde_json::json;

use super::{cut, heal, redis};
use crate::support::Client;
use crate::support::sites::TestSite;

const FIELDS: usize = 2000;
const FIELD_BYTES: usize = 1000;
/// The most bytes that a step may cost: a tenth of the hash. The measured bytes include handshakes,
/// greetings and comparisons.
const SMALL_BYTES: usize = FIELDS * FIELD_BYTES / 10;

/// Two linked sites with the hash `h`, and the steps that have cost too much, with their bytes.
struct MeteredSites {
    eu: TestSite,
    us: TestSite,
    costly: Vec<(&'static str, usize)>,
}

impl MeteredSites {
    fn link(eu: TestSite, us: TestSite) -> Self {
        eu.create(&["redis/0/"]);
        us.join(&[&eu]);
        fill(&us, "HSET h", 0..FIELDS, "a");
        us.wait_for(&eu);
        let costly = Vec::new();
        Self { eu, us, costly }
    }

    /// Counts the bytes in both directions from the beginning of a step until the sites have each other's writes.
    fn measure(&mut self, name: &'static str, step: impl FnOnce(&mut TestSite, &mut TestSite)) {
        let carried = |it: &Self| it.eu.carried_bytes() + it.us.carried_bytes();
        let before = carried(self);
        step(&mut self.eu, &mut self.us);
        heal(&self.eu, &self.us);
        let bytes = carried(self) - before;
        self.costly
            .extend((bytes > SMALL_BYTES).then_some((name, bytes)));
    }

    fn command(&mut self, name: &'static str, command: &str) {
        self.measure(name, |eu, _| assert_eq!(redis(eu, command), ":1"));
    }

    fn assert_equal_and_cheap(&self) {
        let [eu, us] = [&self.eu, &self.us].map(|site| {
            let mut client = site.redis(0);
            let replies = [
                client.ask(&["HGETALL", "h"]),
                client.ask(&["ZRANGE", "z", "0", "-1"]),
            ];
            replies.map(|it| it.bytes())
        });
        assert!(eu == us, "the sites differ");
        assert!(self.costly.is_empty(), "too many bytes: {:?}", self.costly);
    }
}

/// Runs `command` once, with two more arguments for each of `numbers`: the number itself, and a long text.
fn fill(site: &TestSite, command: &str, numbers: std::ops::Range<usize>, letter: &str) {
    let mut words: Vec<String> = command.split(' ').map(str::to_owned).collect();
    let long = letter.repeat(FIELD_BYTES);
    words.extend(numbers.flat_map(|n| [n.to_string(), format!("{n}{long}")]));
    let reply = site.redis(0).ask(&words);
    assert!(!reply.is_error(), "{}", reply.text());
}

fn restart(site: &mut TestSite) {
    site.cluster.kill_all();
    site.cluster.spawn_dead();
    site.cluster.wait_ready();
    site.cluster.wait_in_contact();
}

#[test]
#[ignore = "make test, busy"]
fn p17_a_small_change_of_a_large_record_costs_few_bytes_whatever_came_before() {
    let [eu, us] = ["eu", "us"].map(|name| TestSite::start(name, 1, &[]));
    let mut sites = MeteredSites::link(eu, us);
    sites.command("after the other site's write", "HSET h a 1");
    fill(&sites.us, "HSET h", 0..FIELDS / 4, "b");
    sites.us.wait_for(&sites.eu);
    sites.command("after its large change", "HSET h b 1");
    sites.command("a removal", "HDEL h 1");
    sites.command("a lifetime", "EXPIRE h 3600");
    sites.measure("a PATCH that returns the value", |eu, _| {
        let change = json!({"fields": {"c": {"set": 1}}});
        let answer = Client::new().patch(&eu.node().url("redis%2F0%2Fh"), &change);
        assert_eq!(answer.status, 200);
    });
    sites.measure("after a restart", |eu, _| {
        restart(eu);
        assert_eq!(redis(eu, "HSET h d 1"), ":1");
    });
    sites.measure("in both sites during a cut", |eu, us| {
        cut(eu, us);
        assert_eq!([redis(eu, "HSET h e 1"), redis(us, "HDEL h 2")], [":1"; 2]);
    });
    sites.measure("unsent at a restart", |eu, us| {
        cut(eu, us);
        for command in ["HSET h f 1", "HDEL h 3", "PERSIST h"] {
            assert_eq!(redis(eu, command), ":1");
        }
        assert_eq!(redis(us, "HDEL h 4"), ":1");
        restart(eu);
        restart(us);
    });
    assert_eq!(redis(&sites.us, "HMGET h 1 2 3 4"), "*4 $-1 $-1 $-1 $-1");
    assert_eq!(redis(&sites.us, "HLEN h"), format!(":{}", FIELDS + 2));
    assert_eq!(redis(&sites.us, "TTL h"), ":-1");
    fill(&sites.us, "ZADD z", 0..FIELDS, "a");
    sites.us.wait_for(&sites.eu);
    sites.command("a sorted set", "ZADD z 5 new");
    sites.assert_equal_and_cheap();
}

#[test]
#[ignore = "make test-full, busy"]
fn p17_a_small_change_of_a_large_record_costs_few_bytes_whichever_node_decides_it() {
    let eu = TestSite::start("eu", 3, &[]);
    let mut sites = MeteredSites::link(eu, TestSite::start("us", 1, &[]));
    for node in 0..3 {
        sites.measure("while a node is away", |eu, _| {
            eu.cluster.nodes[node].stop();
            let reply = eu.redis((node + 1) % 3).ask(&["HINCRBY", "h", "n", "1"]);
            assert!(!reply.is_error(), "{}", reply.text());
            eu.cluster.spawn_dead();
            eu.cluster.wait_ready();
            eu.cluster.wait_in_contact();
        });
    }
    assert_eq!(redis(&sites.us, "HGET h n"), "$1 3");
    sites.assert_equal_and_cheap();
}
