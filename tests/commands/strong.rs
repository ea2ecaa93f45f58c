//! `quorate strong`, and what the other commands do with strong prefixes.

use serde_json::{Value, json};

use crate::support::following::FollowedBackup;
use crate::support::membership::TIME;
use crate::support::{Client, Cluster, eventually};

fn report(commands: &FollowedBackup, words: &str) -> Value {
    serde_json::from_str(&commands.run(0, words).0).unwrap()
}

/// Each rule as its prefix and its state.
fn rules(commands: &FollowedBackup) -> String {
    let listed = report(commands, "strong list");
    let rules = listed["rules"].as_array().unwrap().iter();
    let rules = rules.map(|it| format!("{} {}", it["prefix"], it["state"]).replace('"', ""));
    rules.collect::<Vec<_>>().join(", ")
}

fn import(cluster: &Cluster, lines: &[Value]) {
    let lines: Vec<_> = lines.iter().map(Value::to_string).collect();
    std::fs::write(cluster.dir.path().join("lines"), lines.join("\n")).unwrap();
}

#[test]
#[ignore = "make test"]
fn a_change_stays_pending_without_a_member_and_can_be_repeated_or_reversed() {
    let mut cluster = Cluster::start(3);
    let commands = FollowedBackup::of(&cluster);
    import(&cluster, &[json!({"key": "lock:a", "value": [1, 2]})]);
    commands.run(0, "import lines");
    cluster.nodes[2].kill();
    commands.refuses(1, "strong set lock: --wait 0.5", "waits for n3 to answer");
    let hint = commands.run(0, "strong set job: --dry-run").1;
    assert!(hint.contains("quorate strong set redis/0/job:"), "{hint}");
    commands.refuses(1, "strong set other: --wait 0.1", "still pending");
    commands.refuses(1, "strong remove other: --wait 0.1", "still pending");
    assert_eq!(rules(&commands), "lock: starting, redis/ strong");
    let status = commands.run(0, "status -o table").0;
    assert!(status.contains("\"lock:\" (pending: starting)"), "{status}");

    cluster.spawn_dead();
    commands.run(0, "strong set lock:");
    let listed = report(&commands, "strong list");
    assert_eq!(listed["keys_with_siblings"], 1);
    for node in &cluster.nodes {
        let strong = &node.status()["ring"]["strong"];
        assert_eq!(*strong, json!([{"prefix": "lock:", "state": "strong"}]));
    }
    let page = Client::new().get(&format!("http://{}/metrics", cluster.nodes[1].admin));
    assert!(
        page.body
            .contains(r#"quorate_strong_rules{prefix="lock:",state="strong"} 1"#)
    );
    assert_eq!(report(&commands, "ring other").get("shard"), None);
    assert_eq!(report(&commands, "ring lock:a")["shard"], 0);

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    eventually(TIME, "the verdict names the strong keys", || {
        commands.run(0, "status").0.contains("shard_unavailable")
    });
    let rescue = format!("export --quorum 1 --endpoints {}", cluster.nodes[0].client);
    commands.refuses(4, &rescue, "quorate backup DIR --without");
    commands.refuses(
        1,
        "strong remove lock:",
        "start those that `quorate status` names",
    );
    cluster.spawn_dead();
    cluster.wait_ready();
    commands.run(0, "strong remove lock:");
    assert_eq!(rules(&commands), "redis/ strong");
    let events = commands.run(0, "events -o table").0;
    for text in [
        "for \"lock:\" was set",
        "are in force",
        "for \"lock:\" was removed",
    ] {
        assert!(events.contains(text), "{text}: {events}");
    }
}

#[test]
#[ignore = "make test"]
fn a_cache_is_a_strong_prefix_and_no_key_becomes_ordinary_without_consent() {
    let cluster = Cluster::start_with(1, &["--replicas", "2"]);
    let commands = FollowedBackup::of(&cluster);
    for key in ["a/lock:1", "a/page:1", "a/page:2", "redis/0/seen:1"] {
        commands.run(0, &format!("create {key} 1"));
    }
    let said = commands.run(0, "strong set redis/1 --dry-run").1;
    assert!(
        said.contains("10 to 15") && said.contains("2 replicas"),
        "{said}"
    );
    let is_strong = |key: &str| {
        assert_eq!(Client::new().get(&cluster.nodes[0].url(key)).values(), [1]);
        report(&commands, &format!("ring {key}"))["shard"] == 0
    };
    let said = commands.run(0, "cache set a/page: --size 1MiB").1;
    assert!(
        said.contains("move to the shard") && said.contains("covers 2 keys"),
        "{said}"
    );
    assert_eq!(["a/page:1", "a/lock:1"].map(is_strong), [true, false]);
    assert_eq!(rules(&commands), "a/page: strong, redis/ strong");
    eventually(TIME, "the cache has counted its keys", || {
        report(&commands, "cache list")["rules"][0]["keys"] == 2
    });
    commands.refuses(1, "strong remove a/page: --yes", "quorate cache remove");
    commands.refuses(2, "strong set a/page:", "is replaced by the strong rule");
    commands.refuses(2, "cache remove a/page:", "become ordinary");
    commands.run(0, "cache remove a/page: --yes");
    assert!(!is_strong("a/page:1"));

    // Within a strong prefix, a cache comes and goes without a question.
    commands.refuses(0, "strong set a/", "no key with siblings");
    for words in ["cache set a/page: --size 1MiB", "cache remove a/page:"] {
        commands.run(0, words);
        assert!(is_strong("a/page:1"));
    }

    commands.run(0, "strong set redis/0/");
    commands.refuses(2, "strong remove redis/0/seen:", "sets an exception");
    assert!(is_strong("redis/0/seen:1"));
    commands.run(0, "strong remove redis/0/seen: --yes");
    assert!(!is_strong("redis/0/seen:1"));
}

#[test]
#[ignore = "make test"]
fn an_undo_skips_strong_keys_and_neither_it_nor_an_import_makes_siblings() {
    let cluster = Cluster::start(1);
    let commands = FollowedBackup::of(&cluster);
    let values = |key| Client::new().get(&cluster.nodes[0].url(key)).values();
    let lines = |value: &Value, pair: &Value| {
        let line = |key, value: &Value| json!({"key": key, "value": value});
        import(
            &cluster,
            &[
                line("plain", value),
                line("s:id", value),
                line("s:pair", pair),
            ],
        );
    };
    lines(&json!([1]), &json!([1, 2]));
    commands.run(0, "import lines");
    commands.run(0, "backup DIR");
    commands.refuses(0, "strong set s:", "found 1 key with siblings");

    lines(&json!([5]), &json!([3, 4]));
    commands.refuses(1, "import lines", "The key is strong");
    assert_eq!(
        (values("s:id"), values("s:pair").len()),
        (vec![json!(1)], 2)
    );
    lines(&json!([5]), &json!([5]));
    commands.run(0, "import lines --existing replace");

    let shown = commands.run(1, "undo DIR --all -y --save first").0;
    assert!(
        shown.contains("strong: s:id, s:pair") && shown.contains("add --with-strong"),
        "{shown}"
    );
    assert_eq!(["plain", "s:id"].map(values), [[1], [5]]);
    let (shown, said) = commands.run(1, "undo DIR --all -y --with-strong --save second");
    assert!(shown.contains("stop the workers"), "{shown}");
    assert!(shown.contains("had several values: s:pair"), "{shown}");
    assert!(said.contains("quorate undo second --with-strong"), "{said}");
    assert_eq!(["s:id", "s:pair"].map(values), [[1], [5]]);

    for (key, member, code) in [("s:set", "a", 0), ("s:set", "b", 0), ("s:id", "c", 1)] {
        let line = json!({"key": key, "value": [[member]], "type": "set"});
        import(&cluster, &[line]);
        commands.run(code, "import lines");
    }
    assert_eq!(values("s:set"), [json!(["a", "b"])]);
}
