//! An undo changes what it says, and no more: beside another undo, under rules, and after a restore.

use std::thread;

use serde_json::{Value, json};

use super::{every_kind, names, set, undo_after};
use crate::support::Cluster;
use crate::support::following::FollowedBackup;
use crate::support::sites::two_sites;

/// The records of `every_kind`, plus a sorted set, a counter that expires, and records whose values are equal or of
/// different types.
fn all_kinds(prefix: &str, n: u64) -> Vec<Value> {
    let (key, end) = (|name| format!("u/{prefix}{name}"), "2090-01-01T00:00:00Z");
    let mut lines = every_kind(names(prefix, 0), n);
    lines.extend([
        json!({"key": key("scores"), "value": [{"a": n}], "type": "sorted_set"}),
        json!({"key": key("window"), "value": [n], "type": "counter", "expires": [end]}),
        json!({"key": key("equal"), "value": [n, n]}),
        json!({"key": key("bases"), "value": [n, 7], "types": ["counter", "counter"]}),
        json!({"key": key("mixed"), "value": [n, ["a"], "b"], "types": ["counter", "set", null]}),
    ]);
    lines
}

#[test]
#[ignore = "make test"]
fn two_sites_that_undo_or_import_the_same_keys_end_with_the_old_values() {
    let [eu, us] = two_sites(1, &[], &[""]);
    let [near, far] = [&eu, &us].map(|site| FollowedBackup::of(&site.cluster));
    let mut redis = eu.redis(0);
    let mut ask = |command: &str| redis.ask(&command.split(' ').collect::<Vec<_>>());
    let kinds = |n| [all_kinds("gone", n), all_kinds("changed", n)].concat();
    set(&eu.cluster, &near, &kinds(1));
    for command in ["INCRBY n 5", "HINCRBY h f 5", "ZINCRBY z 5 m", "SET s text"] {
        ask(command);
    }
    eu.wait_for(&us);
    for backup in [&near, &far] {
        backup.run_all("backup monday|export --file all");
    }
    let (before, _) = near.export("");
    let undo = "undo monday --all -y";
    for (first, second) in [(undo, undo), (undo, "import all --existing replace")] {
        set(&eu.cluster, &near, &kinds(2));
        near.run(0, "delete --prefix u/gone -y");
        ask("FLUSHALL");
        eu.wait_for(&us);
        eu.cut();
        us.cut();
        near.run(0, first);
        far.run(0, second);
        eu.heal();
        us.heal();
        eu.wait_for(&us);
        us.wait_for(&eu);
        assert_eq!(
            [&near, &far].map(|it| it.export("").0),
            [&before; 2].map(Clone::clone)
        );
    }
    assert_eq!(ask("INCR n").integer(), Some(6));
    assert_eq!(ask("HINCRBY h f 1").integer(), Some(6));
    assert_eq!(ask("ZINCRBY z 1 m").string(), Some(&b"6"[..]));
}

#[test]
#[ignore = "make test"]
fn undos_and_imports_at_once_in_one_cluster_end_with_the_old_values() {
    let cluster = Cluster::start(3);
    let backup = FollowedBackup::of(&cluster);
    let lines = (0..20).flat_map(|n| all_kinds(&format!("{n}-"), 5));
    set(&cluster, &backup, &lines.collect::<Vec<_>>());
    backup.run_all("backup monday|export --file all");
    let (before, _) = backup.export("");
    backup.run(0, "delete --prefix u/ -y");
    let commands = [
        "undo monday --all -y --save one",
        "undo monday --all -y --save two",
        "import all --existing keep",
    ];
    thread::scope(|scope| {
        for (node, words) in cluster.nodes.iter().zip(commands) {
            let words = format!("{words} --endpoints {} --timeout 60", node.client);
            let mut command = backup.command(&words);
            scope.spawn(move || {
                let output = command.output().unwrap();
                // An undo fails if another command has restored one of its keys first.
                let is_late = format!("{output:?}").contains("changed since the preview");
                assert!(output.status.success() || is_late, "{words}: {output:?}");
            });
        }
    });
    assert_eq!(backup.export("").0, before);
}

#[test]
#[ignore = "make test"]
fn keys_go_back_with_their_own_lifetimes_under_expiry_rules() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let kinds = |n| [all_kinds("default", n), all_kinds("max", n)].concat();
    set(&cluster, &backup, &kinds(1));
    backup.run_all("backup monday|export --file all");
    backup.run_all("expiry set u/default --default 1h|expiry set u/max --max 1h");
    let (before, _) = backup.export("");
    let exact = "import all --existing replace --ignore-expiry-rules";
    for (is_gone, words) in [
        (true, "undo monday --all -y"),
        (false, "undo monday --all -y"),
        (false, exact),
    ] {
        set(&cluster, &backup, &kinds(2));
        let (ruled, _) = backup.export("");
        assert!(ruled.values().all(|line| line["expires"].is_array()));
        if is_gone {
            backup.run(0, "delete --prefix u/ -y");
        }
        backup.run(0, words);
        assert_eq!(backup.export("").0, before, "{words}");
    }
    backup.run_all("delete --prefix u/ -y|backup empty|import all --ignore-expiry-rules");
    backup.run_all("undo empty --all -y --save saved|undo saved -y");
    assert_eq!(backup.export("").0, before);
}

#[test]
#[ignore = "make test"]
fn a_key_whose_copy_was_outdated_stays_unless_it_is_gone() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let large = |n: u64| {
        let members = json!({"x".repeat(300_000): 0, "n": n});
        ["gone", "stays"].map(|key| json!({"key": key, "value": [members], "type": "sorted_set"}))
    };
    let _follower = backup.follow("");
    set(&cluster, &backup, &large(1));
    backup.caught_up();
    set(&cluster, &backup, &large(2));
    let time = backup.caught_up();
    backup.run(0, "delete gone");
    let scores = || {
        let keys = backup.export("").0.into_values();
        keys.map(|line| line["value"][0]["n"].clone())
            .collect::<Value>()
    };
    let undo = format!("undo DIR --at {time} --all");
    let (preview, _) = backup.run(1, &format!("{undo} -y"));
    assert!(
        preview.contains("state at that time unknown: stays"),
        "{preview}"
    );
    assert_eq!(scores(), json!([1, 2]));
    let older = "only an older state of 2 keys";
    backup.refuses(1, &format!("{undo} --after-restore -y"), older);
    assert_eq!(scores(), json!([1, 1]));
}

#[test]
#[ignore = "make test"]
fn the_question_counts_deletes_apart_and_later_writes_can_be_kept() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    backup.run_all("create gone 1|create changed 1|backup monday");
    backup.run_all("delete gone|put changed 2 -c latest|create new 2");
    let (preview, _) = backup.run(0, "undo monday --all --dry-run");
    assert!(preview.contains("add --only-missing"), "{preview}");
    let (preview, _) = backup.run(0, "undo monday --all --only-missing -y");
    assert!(preview.contains("written since: changed, new"), "{preview}");
    let keys = backup.export("").0.into_iter();
    let keys = keys.map(|(key, line)| (key, line["value"][0].clone()));
    assert_eq!(
        keys.collect::<Value>(),
        json!({"gone": 1, "changed": 2, "new": 2})
    );
    undo_after(&backup, "Put 1 key back, and delete 1 key?", || ()).ends(0, &[]);
}

#[test]
#[ignore = "make test"]
fn a_time_after_a_flush_gets_the_advice_that_undoes_the_flush() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    backup.run(0, "create a/old 1");
    let _follower = backup.follow("");
    backup.run(0, "delete --prefix a/ -y");
    let late = backup.caught_up();
    let undo = |time: &str| format!("undo DIR --prefix a/ --at {time}");
    backup.refuses(
        1,
        &undo(&late.to_string()),
        "prefix a/, no token; to go back",
    );
    backup.run(0, "create a/new 1");
    let (preview, said) = backup.run(0, &undo(&format!("{} --dry-run", late.0)));
    assert!(!preview.contains("a/old"), "{preview}");
    assert!(said.contains(&format!("the Unix time of {late}")), "{said}");
    let mut advice = said.lines().filter_map(|it| it.split_once("give --at "));
    let time = advice.next().unwrap().1;
    let (_, said) = backup.run(0, &undo(&format!("{time} --only-missing -y")));
    assert!(
        said.contains("flushes near") && !said.contains("to go back"),
        "{said}"
    );
    assert_eq!(
        backup.export("").0.into_keys().collect::<Vec<_>>(),
        ["a/new", "a/old"]
    );
    backup.refuses(2, &undo("2090-01-01T00:00Z"), "in the future");
}
