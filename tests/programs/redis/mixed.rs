//! Large keys in a cluster that is being upgraded.

use std::collections::BTreeSet;

use crate::redis::large::{MANY_ENTRIES, fill_all, strings};
use crate::redis::node::{SOON, talk};
use crate::support::redis::RedisConnection;
use crate::support::tools::{release, this_build};
use crate::support::{Cluster, eventually, free_address};

const ON_TWO_KEYS: &str = "eval 'return 1' 2 a b";

/// Each round finds the keys as the nodes of the round before have stored them.
#[test]
#[ignore = "make test, busy"]
fn large_keys_work_in_every_mixture_with_nodes_of_0_4() {
    let (old, new, mut cluster) = (release("0.4.0"), this_build(), Cluster::prepare(3, &[]));
    let addresses = [(); 3].map(|()| free_address());
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        node.extra.extend(["--redis".to_owned(), address.clone()]);
        node.program.clone_from(&old);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let names = fill_all(&mut RedisConnection::to(&addresses[0]), MANY_ENTRIES);
    for (number, program) in [(0, &new), (1, &new), (1, &old), (1, &new), (2, &new)] {
        let node = &mut cluster.nodes[number];
        node.stop();
        node.program.clone_from(program);
        node.spawn();
        cluster.wait_ready();
        cluster.wait_in_contact();
        for (at, here) in addresses.iter().enumerate() {
            let (mut connection, there) = (RedisConnection::to(here), &addresses[(at + 1) % 3]);
            let mut met = BTreeSet::from_iter(strings(&mut connection, &["SPOP", "s", "5"]));
            let mut cursor = "0".to_owned();
            while met.len() == 5 || cursor != "0" {
                let mut page = strings(&mut connection, &["SSCAN", "s", &cursor, "COUNT", "400"]);
                cursor = page.remove(0);
                assert!(!page.is_empty() || met.len() > 5);
                assert!(page.into_iter().all(|name| met.insert(name)));
            }
            assert!(met == names, "{} members", met.len());
            let asked = "hincrby h 7 1|zincrby z 5000 7|zrevrank z 7";
            assert_eq!(talk(there, asked), ":8|$4|5007|:0|");
            let asked = r#"set a 1|rename a b|eval "return redis.call('del', 'b')" 0"#;
            assert_eq!(talk(here, asked), "+OK|+OK|:1|");
            assert!(number == 2 || talk(here, ON_TWO_KEYS).starts_with('-'));
            assert_eq!(talk(here, "del s h z"), ":3|");
            let asked = "exists s h z|hincrby h 7 1|del h";
            assert_eq!(talk(there, asked), ":0|:1|:1|");
            fill_all(&mut connection, MANY_ENTRIES);
        }
    }
    eventually(SOON, "the level rises", || {
        talk(&addresses[0], ON_TWO_KEYS) == ":1|"
    });
}
