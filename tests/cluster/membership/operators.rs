//! Two operators who change the cluster concurrently.

use serde_json::{Value, json};

use super::{TIME, commit, operator, owned_by};
use crate::support::sites::TestSite;
use crate::support::{Cluster, eventually};

/// The operators commit different changes for the same epoch. One succeeds, and the other is shown
/// the current state.
#[test]
#[ignore = "make test"]
fn of_two_operators_who_commit_at_once_one_gets_the_epoch() {
    let cluster = Cluster::start(4);
    let plan = operator(&cluster, &["weight", "n3", "2"]);
    let epoch = plan["epoch"].to_string();
    let commit = |place: usize, without: &str| {
        let args = ["cluster", "commit", "--epoch", &epoch, "--without", without];
        let node = cluster.nodes.get(place).expect("a node");
        node.command_line(&[&args[..], &["-o", "json"]].concat())
    };
    let both = std::thread::scope(|scope| {
        let one = scope.spawn(|| commit(0, "none"));
        let other = scope.spawn(|| commit(1, "n3"));
        [one, other].map(|operator| operator.join().expect("an operator"))
    });
    let is_accepted = |out: &str| {
        let made: Option<Value> = serde_json::from_str(out).ok();
        made.is_some_and(|made| made["changed"] == true)
    };
    let accepted = both.iter().filter(|(_, out, _)| is_accepted(out)).count();
    let none_agreed = both.iter().any(|(_, _, err)| err.contains("not_agreed"));
    assert!(accepted == 1 || accepted == 0 && none_agreed, "{both:?}");
    for (code, out, err) in both.iter().filter(|(_, out, _)| !is_accepted(out)) {
        // If the other operator's ring had already arrived, the epoch was already committed.
        let late = *code == 0 && out.contains("\"changed\":false");
        let told = *code == 1 && err.contains("review the plan again");
        let shown = err.contains("nothing is staged") || err.contains("weight n3 2");
        assert!(late || told && shown || none_agreed, "{both:?}");
    }
    eventually(TIME, "all have one ring", || {
        let rings = cluster
            .nodes
            .iter()
            .map(|node| node.status()["ring"].take());
        let rings: Vec<Value> = rings.collect();
        let same = rings.windows(2).all(|two| two[0]["hash"] == two[1]["hash"]);
        let made = |ring: &Value| ring["moving"] == 0 && ring["staged"] == json!([]);
        same && rings.iter().all(made)
    });
    let weights: Vec<Value> = cluster.nodes[0].status()["members"]
        .as_array()
        .map_or_default(|members| members.iter().map(|m| m["weight"].clone()).collect());
    assert_eq!(weights, [json!(1), json!(1), json!(2), json!(1)]);
}

/// The three commands of each step ask for the same epoch.
#[test]
#[ignore = "make test"]
fn changes_without_a_plan_are_all_made_although_they_meet() {
    let site = TestSite::start("eu", 3, &[]);
    site.cluster.wait_in_contact();
    let steps = [
        "cluster down n3|expiry set a --max 1h|site create eu --share x/",
        "cluster up n3|cache set b --size 1GiB|strong set c",
        "cluster weight n2 2|site home x/ eu|cluster down n1",
    ];
    for step in steps {
        std::thread::scope(|scope| {
            for (node, words) in site.cluster.nodes.iter().zip(step.split('|')) {
                scope.spawn(move || {
                    let words: Vec<_> = words.split(' ').chain(["--timeout", "60"]).collect();
                    let (code, out, err) = node.command_line(&words);
                    assert_eq!(code, 0, "{words:?}: {out}{err}");
                });
            }
        });
    }
}

/// The first commit starts a move to a member that the second commit excludes with `--without`.
#[test]
#[ignore = "make test"]
fn an_operator_who_is_late_is_told_if_the_commit_was_another_one() {
    let cluster = Cluster::start(4);
    let limited = operator(&cluster, &["limit", "transfers", "1", "1"]);
    let mut told: Vec<String> = limited["limited"]
        .as_array()
        .map_or_default(|nodes| nodes.iter().map(ToString::to_string).collect());
    told.sort();
    assert_eq!(
        told,
        ["n1", "n2", "n3", "n4"].map(|name| json!(name).to_string())
    );
    assert_eq!(limited["silent"], json!([]));
    for node in &cluster.nodes {
        let limits = &node.status()["background"]["transfers"];
        assert_eq!(limits["limit_bytes_s"], 1, "{}: {limits}", node.name);
    }
    let plan = operator(&cluster, &["weight", "n3", "2"]);
    let epoch = plan["epoch"].to_string();
    let commit = |without: &str| {
        let args = ["cluster", "commit", "--epoch", &epoch, "--without", without];
        cluster.nodes[0].command_line(&[&args[..], &["-o", "json"]].concat())
    };
    let (code, out, err) = commit("none");
    assert!(code == 0 && out.contains("\"changed\":true"), "{out}{err}");
    let (code, out, err) = commit("none");
    assert!(code == 0 && out.contains("\"changed\":false"), "{out}{err}");
    let (code, out, err) = commit("n3");
    assert!(
        code == 1 && err.contains("review the plan again"),
        "{out}{err}"
    );
    let freed = ["limit", "transfers", "8", "none", "--wait"];
    assert_eq!(operator(&cluster, &freed)["moving"], 0);
}

/// With four members and three replicas, the new zone must get one replica of every partition.
pub(super) fn a_member_is_given_a_zone_of_its_own(cluster: &Cluster) {
    let held = owned_by(cluster, "n1").len();
    let plan = operator(cluster, &["zone", "n1", "cellar"]);
    assert_eq!(plan["staged"], json!(["zone n1 cellar"]));
    assert_eq!(plan["zones_violated"], json!([]));
    let nodes = plan["nodes"].as_array().cloned().unwrap_or_default();
    let gains = nodes.iter().find(|node| node["node"] == "n1");
    assert_eq!(gains.map(|node| &node["gains"]), Some(&json!(256 - held)));
    commit(cluster, &plan, &["--wait"]);
    assert_eq!(owned_by(cluster, "n1").len(), 256);
    let members = cluster.nodes[1].status()["members"].as_array().cloned();
    let zones = members.iter().flatten().map(|m| m["zone"].clone());
    assert_eq!(zones.filter(|zone| zone == "cellar").count(), 1);
    let again = operator(cluster, &["zone", "n1", "cellar"]);
    assert_eq!(again["changed"], false);
}
