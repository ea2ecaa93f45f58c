//! Backups of strong keys.

use serde_json::json;

use super::{PATIENCE, destroy, started_from};
use crate::support::following::FollowedBackup;
use crate::support::{Client, Cluster, eventually};

/// Adds one to the counter, and returns what a read of the strong key shows then.
fn next_id(cluster: &Cluster) -> u64 {
    let (client, url) = (Client::new(), cluster.nodes[1].url("id:next?mode=strong"));
    eventually(PATIENCE, "the key has a majority", || {
        [200, 404].contains(&client.get(&url).status)
    });
    let added = client.patch(&url, &json!({"add": 1}));
    assert!(added.status < 300, "{added:?}");
    client.get(&url).values()[0].as_u64().unwrap()
}

#[test]
#[ignore = "make test"]
fn p13_strong_keys_go_on_after_a_restore_and_are_in_the_exports() {
    let mut cluster = Cluster::start(3);
    let commands = FollowedBackup::of(&cluster);
    let exported = |from: &str| commands.export(from).0["id:next"]["value"].clone();
    commands.run(0, "strong set id:");
    assert_eq!(next_id(&cluster), 1);
    commands.run(0, "backup taken --timeout 60");
    let follower = commands.follow("");
    assert_eq!(next_id(&cluster), 2);
    commands.caught_up();
    drop(follower);
    assert_eq!(exported("--backup taken"), json!([1]));
    assert_eq!(exported("--backup DIR"), json!([2]));

    destroy(&mut cluster.nodes[..1]);
    commands.run(0, "restore taken --node n1 --to .");
    cluster.spawn_dead();
    cluster.wait_ready();
    assert_eq!(next_id(&cluster), 3);

    commands.run(0, "restore taken --to copy --separate copy");
    let separate = started_from(&cluster.dir.path().join("copy"), 3);
    assert_eq!(next_id(&separate), 2);
    drop(separate);

    destroy(&mut cluster.nodes);
    commands.run(0, "restore taken --to .");
    cluster.spawn_all();
    cluster.wait_ready();
    assert_eq!(next_id(&cluster), 2);
}
