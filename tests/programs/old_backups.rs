//! This build restores what an earlier release has backed up.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::following::FollowedBackup;
use crate::support::tools::{release, this_build};

/// The rounds of 0.7.0 leave out the keys of caches.
#[test]
#[ignore = "make test-full"]
fn a_restore_brings_back_no_outdated_key_of_a_cache() {
    let mut cluster = Cluster::prepare(1, &[]);
    let mut backup = FollowedBackup::of(&cluster);
    backup.program = release("0.7.0");
    cluster.nodes[0].program = release("0.7.0");
    cluster.spawn_all();
    cluster.wait_ready();
    backup.run_all("cache set page: --size 1GiB|cache set was: --size 1GiB");
    backup.run_all("create page:changed 1|create page:deleted 1|create was:old 1|create kept 1");
    let mut follower = backup.follow("");
    backup.run_all("put page:changed 2 -c latest|delete page:deleted|delete was:old");
    backup.run_all("put kept 2 -c latest");
    backup.caught_up();
    // The first round after a cache rule is removed still builds on the base that was taken while the rule applied.
    follower.signal(Signal::STOP);
    backup.run_all("cache remove was:|create was:new 1");
    follower.signal(Signal::CONT);
    follower.has_said("is complete", 2);
    backup.caught_up();
    drop(follower);
    let newer = backup.dir.join(backup.status()["base"].as_str().unwrap());
    std::fs::remove_dir_all(newer).unwrap();

    cluster.kill_all();
    backup.program = this_build();
    cluster.nodes[0].program = this_build();
    let data = cluster.nodes[0].data.clone();
    std::fs::remove_dir_all(&data).unwrap();
    let restore = format!("restore DIR --data-dir {}", data.display());
    // It exits with 1 because of the base that was removed.
    backup.refuses(1, &restore, "the cache \"page:\" was not followed");
    cluster.spawn_all();
    cluster.wait_ready();
    let keys = backup.export("").0.into_iter();
    let keys = keys.map(|(key, line)| (key, line["value"][0].clone()));
    assert_eq!(keys.collect::<Value>(), json!({"kept": 2, "was:new": 1}));
}
