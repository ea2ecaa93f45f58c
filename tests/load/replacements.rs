//! A cluster outlives all its founders.

use crate::support::Cluster;
use crate::support::keys::{are_there, store};
use crate::support::membership::{TIME, change, members, owned_by, under_load};

/// Replaces all five nodes, one after the other.
#[test]
#[ignore = "make test-full, busy"]
fn five_nodes_are_replaced_one_by_one_under_load_and_nothing_is_lost() {
    let mut cluster = Cluster::start(5);
    let told = store(&cluster, 2000);
    under_load(&mut cluster, |cluster, load| {
        for old in 0..5 {
            let new = cluster.add_staged();
            let name = cluster.nodes[old].name.clone();
            let owned = owned_by(cluster, &name);
            change(cluster, &["replace", &name, &new]);
            assert_eq!(
                owned_by(cluster, &new),
                owned,
                "{new} owns what {name} owned"
            );
            load.take_in(&cluster.nodes[old + 5].client.clone());
            let status = cluster.nodes[old].wait_exit(TIME);
            assert!(status.success(), "{}", cluster.nodes[old].log_text());
        }
    });
    assert_eq!(members(&cluster), ["n10", "n6", "n7", "n8", "n9"]);
    are_there(&cluster, &told);
}
