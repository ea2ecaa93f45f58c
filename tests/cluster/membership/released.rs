//! Every later release must read all data that the first release wrote. The archive, made by
//! `tests/golden/cluster.sh`, holds the data directories of three nodes of that release. They
//! contain records and deletes in tables, others only in journals, and hints for `n3`.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::json;

use crate::support::keys::{Told, are_there};
use crate::support::{Client, Cluster};

const ARCHIVE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/golden/cluster-0.1.0.tgz"
);
/// The number of keys in the archive.
const KEYS: usize = 120;
/// The key whose clock the archive holds, as it was returned to a client.
const WITH_CLOCK: &str = "key1";

/// Which keys were deleted.
fn is_deleted(key: usize) -> bool {
    key.is_multiple_of(7)
}

/// The remaining keys, as `keys::store` writes them: every tenth has siblings.
fn left() -> Told {
    let values = |i: usize| match i % 10 {
        0 => vec![format!("a{i}"), format!("b{i}")],
        _ => vec![format!("first{i}")],
    };
    let texts = |i: usize| values(i).into_iter().map(|value| json!(value).to_string());
    let keys = (0..KEYS).filter(|i| !is_deleted(*i));
    keys.map(|i| (format!("key{i}"), texts(i).collect::<BTreeSet<_>>()))
        .collect()
}

#[test]
fn a_killed_cluster_of_the_first_release_goes_on_with_all_that_it_held() {
    let mut cluster = Cluster::prepare(3, &[]);
    let mut tar = Command::new("tar");
    tar.args(["-xzSf", ARCHIVE, "-C"]).arg(cluster.dir.path());
    assert!(tar.status().expect("tar, which every Debian has").success());
    let clock = cluster.dir.path().join("clock");
    let clock = std::fs::read_to_string(clock).expect("a clock");
    cluster.spawn_all();
    cluster.wait_ready();
    are_there(&cluster, &left());
    let client = Client::new();
    for (i, node) in (0..KEYS).filter(|i| is_deleted(*i)).zip((0..3).cycle()) {
        let url = cluster.nodes[node].url(&format!("key{i}"));
        let read = client.get(&format!("{url}?mode=strict"));
        assert_eq!(read.status, 404, "key{i} was deleted: {read:?}");
    }
    let put = client.put(&cluster.nodes[2].url(WITH_CLOCK), &json!("next"), &clock);
    assert_eq!(put.status, 200, "{put:?}");
    let read = client.get(&cluster.nodes[1].url(WITH_CLOCK));
    assert_eq!(read.values(), [json!("next")], "{read:?}");
}
