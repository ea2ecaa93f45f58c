//! An operator types the commands that the status, the plan and the refusals advise.

use super::{TIME, members, owned_by};
use crate::support::advice::{advised, obey, status_with, try_typed, typed};
use crate::support::keys::{are_there, store};
use crate::support::{Cluster, Node, eventually};

#[test]
#[ignore = "make test, busy"]
fn p9_two_lost_members_of_five_are_replaced_as_advised() {
    let mut cluster = Cluster::start(5);
    let told = store(&cluster, 100);
    eventually(TIME, "every owner has every key", || {
        let keys = cluster.running().map(|node| node.status()["keys"].as_u64());
        keys.flatten().sum::<u64>() == 3 * 100
    });
    cluster.nodes[2].kill();
    cluster.nodes[3].kill();
    for old in ["n3", "n4"] {
        let new = cluster.add_staged();
        let replace = format!("quorate cluster replace {old}");
        let status = status_with(&cluster.nodes[0], &replace);
        obey(&cluster.nodes[0], &status, &replace, &[("NEW", &new)]);
    }
    let node = &cluster.nodes[0];
    let status = status_with(node, "staged: replace");
    let plan = typed(
        node,
        &format!("{} -o table", advised(&status, "quorate cluster plan")[0]),
    );
    assert!(
        plan.contains("cannot move") && !plan.contains(" in about "),
        "{plan}"
    );
    obey(node, &plan, "quorate cluster commit --epoch", &[]);

    let status = status_with(node, "cannot move");
    assert!(!status.contains("cluster replace"), "{status}");
    let transfers = advised(&status, "quorate cluster transfers")[0];
    let transfers = typed(node, &format!("{transfers} -o table"));
    let forgets = advised(&status, "quorate cluster forget");
    assert_eq!(forgets.len(), 2, "{status}");
    for text in [&plan, &transfers] {
        assert_eq!(advised(text, "quorate cluster forget"), forgets);
    }
    for forget in forgets {
        typed(node, forget);
    }
    obey(node, &status, "quorate cluster commit", &[]);
    status_with(node, "All well: 5 of 5 nodes ready");
    cluster.wait_ready();
    assert_eq!(members(&cluster), ["n1", "n2", "n5", "n6", "n7"]);
    are_there(&cluster, &told);
}

/// Continues the shard and exports the keys, as the status advises when most members are lost.
fn rescue(node: &Node) -> String {
    let recover = "quorate shards recover";
    let status = status_with(node, &format!("{recover}, then"));
    typed(node, &format!("{recover} --yes"));
    obey(node, &status, "quorate export", &[])
}

#[test]
#[ignore = "make test"]
fn a_replacement_that_has_joined_by_itself_and_a_lost_majority_have_a_way_out() {
    let mut cluster = Cluster::start(3);
    let told = store(&cluster, 50);
    cluster.nodes[2].kill();
    cluster.add().spawn();
    status_with(&cluster.nodes[0], " of 4 nodes ready");
    let (is_done, refusal) = try_typed(&cluster.nodes[0], "quorate cluster replace n3 n4");
    assert!(
        !is_done && refusal.contains("already a member"),
        "{refusal}"
    );
    for command in advised(&refusal, "quorate cluster") {
        typed(&cluster.nodes[0], command);
    }
    cluster.wait_ready();
    assert_eq!(members(&cluster), ["n1", "n2", "n4"]);
    are_there(&cluster, &told);

    // A member ignores a changed `--zone`, and its log advises a command instead.
    cluster.nodes[1].stop();
    cluster.nodes[1]
        .extra
        .extend(["--zone", "cellar"].map(str::to_owned));
    cluster.nodes[1].spawn();
    let (node, zone) = (&cluster.nodes[1], "quorate cluster zone");
    eventually(TIME, zone, || node.log_text().contains(zone));
    cluster.wait_ready();
    let plan = obey(node, &node.log_text(), zone, &[]);
    assert!(plan.contains("zone n2 cellar"), "{plan}");

    let whole = typed(node, "quorate export --quorum 3 2>/dev/null");
    cluster.nodes[0].kill();
    cluster.nodes[3].kill();
    let status = status_with(&cluster.nodes[1], "reaches no majority");
    assert!(!status.contains("cluster forget"), "{status}");
    let saved = rescue(&cluster.nodes[1]);
    let records = |text: &str| text.matches("{\"key\"").count();
    assert_eq!((records(&whole), records(&saved)), (50, 50), "{saved}");
}

#[test]
#[ignore = "make test-full"]
fn a_join_with_the_only_zone_and_the_loss_of_most_disks_have_a_way_out() {
    let mut cluster = Cluster::start(3);
    let told = store(&cluster, 50);
    let zone = "quorate cluster zone";
    cluster
        .add()
        .extra
        .extend(["--zone", "west"].map(str::to_owned));
    cluster.nodes[3].spawn();
    let status = status_with(&cluster.nodes[3], zone);
    obey(
        &cluster.nodes[0],
        &status,
        "quorate cluster revert",
        &[("NODE", "n4")],
    );
    status_with(&cluster.nodes[3], "restart the node to join again");
    cluster.nodes[3].stop();
    cluster.nodes[3].spawn();
    let status = status_with(&cluster.nodes[3], zone);
    for (node, name) in [("n1", "east"), ("n2", "north"), ("n3", "south")] {
        obey(
            &cluster.nodes[0],
            &status,
            zone,
            &[("NODE", node), ("ZONE", name)],
        );
    }
    typed(&cluster.nodes[0], "quorate cluster commit --wait");
    cluster.wait_ready();
    assert!(owned_by(&cluster, "n4").len() < 256);
    are_there(&cluster, &told);

    // Each key keeps at least one of its three owners.
    for node in &mut cluster.nodes[2..] {
        node.kill();
    }
    for node in &mut cluster.nodes[2..] {
        std::fs::remove_dir_all(&node.data).unwrap();
        node.spawn();
    }
    let status = status_with(&cluster.nodes[0], "has lost its data directory");
    let saved = obey(&cluster.nodes[0], &status, "quorate export", &[]);
    assert_eq!(saved.matches("{\"key\"").count(), 50, "{saved}");
}
