//! The data of the releases on nodes with a shard.

use std::time::Duration;

use super::unfinished::has_ended_whole;
use super::{
    has_all_that_0_4_0_wrote, has_what_0_7_0_added, has_what_the_first_release_wrote,
    start_from_backup, start_with_hints, unpacked,
};
use crate::support::{Client, Cluster, eventually};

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
        node.extra.insert(0, "--redis-shard".to_owned());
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
