//! The data of the releases, and a running cluster of 0.7.0, on nodes with a shard.

use std::time::Duration;

use serde_json::json;

use super::unfinished::has_ended_whole;
use super::{
    has_all_that_0_4_0_wrote, has_what_0_7_0_added, has_what_the_first_release_wrote,
    start_from_backup, start_with_hints, unpacked,
};
use crate::support::redis::RedisConnection;
use crate::support::tools::{release, this_build};
use crate::support::{Client, Cluster, eventually, free_address};

const SETTING: &str = "--redis-shard";

fn until_upgraded(cluster: &Cluster) {
    let rules = format!("http://{}/cluster/strong", cluster.nodes[0].admin);
    eventually(Duration::from_mins(2), "the upgrade ends", || {
        (Client::new().try_get(&rules)).is_some_and(|it| it.json()["pending"] == false)
    });
    for node in &cluster.nodes {
        let format = std::fs::read_to_string(node.data.join("format")).unwrap();
        assert!(format.ends_with("format 7\n"), "{format}");
    }
}

fn upgraded(archive: &str, start: impl FnOnce(&mut Cluster)) -> (Cluster, String) {
    let (mut cluster, redis) = unpacked(archive);
    for node in &mut cluster.nodes {
        node.extra.insert(0, SETTING.to_owned());
    }
    start(&mut cluster);
    until_upgraded(&cluster);
    (cluster, redis)
}

fn has_all_of_0_7_0((cluster, redis): &(Cluster, String)) {
    has_all_that_0_4_0_wrote(cluster, redis);
    has_what_0_7_0_added(cluster);
}

#[test]
#[ignore = "make test"]
fn a_killed_cluster_of_0_7_0_moves_whole() {
    has_all_of_0_7_0(&upgraded("cluster-0.7.0", start_with_hints));
}

#[test]
#[ignore = "make test"]
fn a_backup_of_0_7_0_moves_whole() {
    has_all_of_0_7_0(&upgraded("backup-0.7.0", start_from_backup));
}

#[test]
#[ignore = "make test-full"]
fn the_clusters_and_backups_of_earlier_releases_move_whole() {
    for release in ["0.1.0", "7710563", "0.3.0"] {
        has_what_the_first_release_wrote(
            &upgraded(&format!("cluster-{release}"), start_with_hints).0,
        );
    }
    for release in ["0.4.0", "0.5.0", "0.6.0"] {
        for (kind, start) in [
            ("cluster", start_with_hints as fn(&mut Cluster)),
            ("backup", start_from_backup),
        ] {
            let (cluster, redis) = upgraded(&format!("{kind}-{release}"), start);
            has_all_that_0_4_0_wrote(&cluster, &redis);
        }
    }
}

#[test]
#[ignore = "make test"]
fn the_unfinished_work_of_0_7_0_ends_whole_on_the_shard() {
    let (cluster, redis) = upgraded("unfinished-0.7.0", |cluster| {
        cluster.spawn_all();
        cluster.wait_ready();
    });
    has_ended_whole(&cluster, &redis, "job-1 job-2 job-3");
}

/// Each node that runs takes requests between the steps, also while a node goes back to the release.
#[test]
#[ignore = "make test-full, busy"]
fn p19_a_rolling_upgrade_from_0_7_0_fails_no_request_on_an_ordinary_key() {
    let (old, mut cluster) = (release("0.7.0"), Cluster::prepare(3, &[]));
    let addresses = [(); 3].map(|()| free_address());
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        node.extra.extend(["--redis".to_owned(), address.clone()]);
        node.program.clone_from(&old);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    cluster.wait_in_contact();
    assert_eq!(
        cluster.nodes[0]
            .command_line(&["strong", "set", "redis/0/id"])
            .0,
        0
    );
    let next_id = |node: usize| {
        RedisConnection::to(&addresses[node])
            .ask(&["INCR", "id"])
            .integer()
    };
    let mut count = 0;
    let mut request = |cluster: &Cluster, node: usize| {
        count += 1;
        let mut redis = RedisConnection::to(&addresses[node]);
        let script = ["EVAL", "return redis.call('INCR', KEYS[1])", "1", "b"];
        let replies = [redis.ask(&["INCR", "a"]), redis.ask(&script)];
        assert_eq!(replies.map(|it| it.integer()), [Some(count); 2]);
        let added = Client::new().patch(&cluster.nodes[node].url("c"), &json!({"add": 1}));
        assert_eq!(added.values(), [json!(count)], "{added:?}");
    };
    assert_eq!(next_id(0), Some(1));
    for (step, (number, is_new)) in [(0, true), (1, true), (1, false), (2, true), (1, true)]
        .into_iter()
        .enumerate()
    {
        assert!(cluster.nodes[number].stop().success());
        (1..3).for_each(|it| request(&cluster, (number + it) % 3));
        let node = &mut cluster.nodes[number];
        node.program = if is_new { this_build() } else { old.clone() };
        node.extra.retain(|it| it != SETTING);
        node.extra.extend(is_new.then(|| SETTING.to_owned()));
        node.spawn();
        cluster.wait_ready();
        (0..30).for_each(|it| request(&cluster, it % 3));
        if step == 0 {
            assert_eq!(next_id(1), Some(2));
        }
    }
    let rules = format!("http://{}/cluster/strong", cluster.nodes[0].admin);
    eventually(Duration::from_mins(2), "the upgrade ends", || {
        (0..3).for_each(|it| request(&cluster, it));
        Client::new().get(&rules).json()["pending"] == false
    });
    until_upgraded(&cluster);
    assert_eq!(next_id(2), Some(3));
}
