//! `quorate undo`: what it shows, what it puts back, and what it leaves alone.

mod interruptions;
mod limits;

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::following::FollowedBackup;
use crate::support::lines::Line;
use crate::support::running::Running;
use crate::support::sites::two_sites;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, eventually};

const PATIENCE: Duration = Duration::from_mins(2);

/// Imports lines, with the values of their keys replaced.
fn set(cluster: &Cluster, backup: &FollowedBackup, lines: &[Value]) {
    let lines: Vec<String> = lines.iter().map(Value::to_string).collect();
    std::fs::write(cluster.dir.path().join("lines"), lines.join("\n")).unwrap();
    backup.run(0, "import lines --existing replace --timeout 60");
}

/// A record of each kind, under these names.
fn every_kind(names: [Value; 6], n: u64) -> Vec<Value> {
    let [plain, conflict, counter, set, map, lasting] = names;
    vec![
        json!({"key": plain, "value": [{"n": n}]}),
        json!({"key": conflict, "value": [n, "other"]}),
        json!({"key": counter, "value": [n], "type": "counter"}),
        json!({"key": set, "value": [["both", n.to_string()]], "type": "set"}),
        json!({"key": map, "value": [{"both": n, n.to_string(): 1}], "type": "map"}),
        json!({"key": lasting, "value": [1], "expires": [format!("209{n}-01-01T00:00:00Z")]}),
    ]
}

fn names(prefix: &str, turn: usize) -> [Value; 6] {
    std::array::from_fn(|n| json!({"encoded": format!("u%2F{prefix}%FF{}", (n + turn) % 6)}))
}

fn only_a_whole_saved_file_is_taken(cluster: &Cluster, backup: &FollowedBackup) {
    backup.refuses(2, "undo saved --all", "a saved file names its keys");
    backup.refuses(
        1,
        "undo lines --all",
        "not a file that quorate undo has saved",
    );
    let saved = std::fs::read_to_string(cluster.dir.path().join("saved")).unwrap();
    for (text, code, said) in [
        (&saved[..saved.len() - 5], 1, "line 49 is damaged"),
        (
            &saved[..saved.trim_end().rfind('\n').unwrap()],
            1,
            "47 of its 48 keys",
        ),
        (
            &format!("\u{feff}{}\r\n", saved.replace('\n', "\r\n")),
            0,
            "",
        ),
    ] {
        std::fs::write(cluster.dir.path().join("edited"), text).unwrap();
        backup.refuses(code, "undo edited --dry-run", said);
    }
}

#[test]
#[ignore = "make test"]
fn every_kind_of_value_replaces_every_other_and_the_undo_is_undone() {
    let cluster = Cluster::start_with(1, &["--log-actions", "no", "--log-keys", "yes"]);
    let backup = FollowedBackup::of(&cluster);
    let groups = ["0", "1", "2", "3", "4", "5"];
    let first = groups
        .iter()
        .chain(&["gone", "same"])
        .flat_map(|it| every_kind(names(it, 0), 1));
    let _follower = backup.follow("");
    set(&cluster, &backup, &first.collect::<Vec<_>>());
    let (time, (before, _)) = (backup.caught_up(), backup.export(""));

    let turned = (0..)
        .zip(groups)
        .flat_map(|(turn, it)| every_kind(names(it, turn), 2));
    let outside = [json!({"key": "v", "value": [1]})];
    let later = turned.chain(every_kind(names("new", 0), 2)).chain(outside);
    set(&cluster, &backup, &later.collect::<Vec<_>>());
    backup.run(0, "delete --prefix u/gone -y");
    let (changed, _) = backup.export("");

    let undo = format!("undo DIR --at {time} --prefix u/");
    let (preview, _) = backup.run(0, &format!("{undo} --dry-run"));
    let rows = preview.lines().map(|line| {
        line.split_whitespace()
            .take(2)
            .collect::<Vec<_>>()
            .join(" ")
    });
    assert_eq!(
        rows.take(4).collect::<Vec<_>>(),
        ["restore 6", "replace 36", "delete 6", "leave 6"]
    );
    backup.refuses(2, &undo, "nothing was changed: there is no terminal");
    backup.refuses(2, "undo DIR", "--prefix, or give --all");
    backup.refuses(2, "undo DIR --all", "give --at");
    backup.refuses(1, &format!("{undo}*"), "try an earlier --at");
    let base = backup.status()["base"].as_str().unwrap().to_owned();
    backup.refuses(
        1,
        &format!("undo DIR/{base} --all --at 1s"),
        "is only a base of",
    );
    backup.refuses(1, "backup DIR", "give --status or --follow");
    backup.refuses(1, &format!("{undo} -y --save lines"), "nothing was changed");
    assert_eq!(backup.export("").0, changed);

    backup.refuses(0, &format!("{undo} -y --save saved"), "48 keys put back");
    let (mut undone, _) = backup.export("");
    assert!(undone.remove("v").is_some());
    assert_eq!(undone, before);
    assert!(backup.run(0, &undo).0.contains("nothing differs"));
    only_a_whole_saved_file_is_taken(&cluster, &backup);
    backup.run(0, "create u/later 1");
    backup.refuses(0, "undo saved -y", "48 keys put back");
    backup.run(0, "delete u/later");
    assert_eq!(backup.export("").0, changed);

    eventually(PATIENCE, "the line of the undo", || {
        let lines = cluster.nodes[0].log_text();
        let mut lines = lines.lines().filter_map(|line| Line::parse(line).ok());
        lines.any(|line| {
            line.is("quorate.flush.command", "undo")
                && line.is("message", "an undo begins")
                && line.is("quorate.flush.prefix", "u/")
                && line.number("quorate.keys.count") == Some(48)
        })
    });
}

/// Starts an undo to the backup `monday` on a terminal. Waits for `question`, runs `step`, and then confirms.
fn undo_after(backup: &FollowedBackup, question: &str, step: impl FnOnce()) -> Running {
    let mut script = backup.prepared(Command::new("script"));
    let program = this_build();
    let undo = format!("'{}' undo monday --all --save saved", program.display());
    script.args(["-qec", &undo, "/dev/null"]);
    let mut undo = Running::of(script.stdin(Stdio::piped()));
    undo.has_said(question, 1);
    step();
    let keyboard = undo.child.stdin.as_mut().unwrap();
    keyboard.write_all(b"y\n").unwrap();
    undo
}

#[test]
#[ignore = "make test"]
fn an_undo_warns_of_another_cluster_and_saves_no_key_that_it_has_not_sent() {
    let (cluster, mut other) = (Cluster::start(1), Cluster::start(1));
    let backup = FollowedBackup::of(&other);
    let admin = &cluster.nodes[0].admin;
    backup.run(0, &format!("backup monday --admin {admin}"));
    backup.run(0, "create k 1");
    let undo = undo_after(&backup, "and delete 1 key?", || other.kill_all());
    let said = ["monday is the backup of another cluster", "0 keys put back"];
    undo.ends(1, &said);
    other.spawn_all();
    other.wait_ready();
    backup.run(0, "put k 2 -c latest");
    assert!(backup.run(0, "undo saved -y").0.contains("nothing differs"));
}

#[test]
#[ignore = "make test"]
fn an_undo_that_cannot_rewrite_its_saved_file_fails_and_still_says_how_to_go_on() {
    let mut cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    backup.run(0, "backup monday");
    backup.run(0, "create k 1");
    std::fs::create_dir(cluster.dir.path().join("saved.new")).unwrap();
    let write = || drop(backup.run(0, "put k 2 -c latest"));
    let undo = undo_after(&backup, "and delete 1 key?", write);
    undo.ends(1, &["cannot rewrite saved", "also overwrite 1 key"]);
    std::fs::remove_file(cluster.dir.path().join("saved")).unwrap();
    let undo = undo_after(&backup, "and delete 1 key?", || cluster.kill_all());
    undo.ends(1, &["cannot rewrite saved", "run the command again"]);
}

#[test]
#[ignore = "make test-full"]
fn the_writes_of_another_site_are_followed_and_an_undo_reaches_that_site() {
    let [eu, us] = two_sites(1, &[], &[""]);
    let [backup, far] = [&eu, &us].map(|site| FollowedBackup::of(&site.cluster));
    let _follower = backup.follow("");
    set(&us.cluster, &far, &every_kind(names("", 0), 1));
    let (before, _) = far.export("");
    eventually(PATIENCE, "the backup has the keys", || {
        backup.export("--backup DIR").0 == before
    });
    let time = backup.caught_up();
    set(&us.cluster, &far, &every_kind(names("", 1), 2));
    eventually(PATIENCE, "the sites agree", || {
        backup.export("").0 == far.export("").0
    });
    let (_, said) = backup.run(0, &format!("undo DIR --at {time} --all -y"));
    assert!(!said.contains("warning"), "{said}");
    eventually(PATIENCE, "the other site has gone back", || {
        far.export("").0 == before
    });
}

#[test]
#[ignore = "make test"]
fn keys_that_change_after_the_preview_stay_as_they_are() {
    let cluster = Cluster::start(3);
    let backup = FollowedBackup::of(&cluster);
    let typed = |all: &str| all.split('|').for_each(|words| drop(backup.run(0, words)));
    typed(
        "create gone 1|create written 1|create deleted 1|add counter 1|create quiet 1|backup monday",
    );
    typed(
        "delete gone|put written 2 -c latest|put deleted 2 -c latest|add counter 1|put quiet 2 -c latest|create new 2",
    );
    backup.refuses(1, "undo monday --all --at 1s", "taken without --follow");
    backup.refuses(1, "undo monday --prefix none", "try an earlier backup");
    let undo = undo_after(&backup, "Put 5 keys back, and delete 1 key? [y/N]", || {
        typed(
            "create gone 3|put written 3 -c latest|delete deleted|add counter 1|put new 3 -c latest",
        );
    });
    undo.ends(
        1,
        &[
            "1 key put back",
            "5 keys changed since the preview",
            "counter: changed",
        ],
    );
    for quiet in [1, 2] {
        let keys = backup.export("").0.into_iter();
        let keys = keys.map(|(key, line)| (key, line["value"][0].clone()));
        let wanted = json!({"gone": 3, "written": 3, "counter": 3, "new": 3, "quiet": quiet});
        assert_eq!(keys.collect::<Value>(), wanted);
        backup.run(0, "undo saved -y");
    }
}

#[test]
#[ignore = "make test"]
fn lifetimes_are_judged_at_the_time_of_the_undo() {
    let cluster = Cluster::start(1);
    let (backup, client) = (FollowedBackup::of(&cluster), Client::new());
    let is_gone = |key| client.get(&cluster.nodes[0].url(key)).status == 404;
    let _follower = backup.follow("");
    for words in ["create brief 1 --ttl 10", "create again 1 --ttl 10"] {
        backup.run(0, words);
    }
    let time = backup.caught_up();
    eventually(PATIENCE, "the values expire", || {
        is_gone("brief") && is_gone("again")
    });
    backup.run(0, "create again 2");
    let (keys, _) = backup.export(&format!("--backup DIR --at {time}"));
    assert_eq!(keys.keys().collect::<Vec<_>>(), ["again", "brief"]);
    let (preview, _) = backup.run(0, &format!("undo DIR --at {time} --all -y"));
    assert!(
        preview.contains("expired, and written again: again"),
        "{preview}"
    );
    assert!(backup.export("").0.is_empty());
}

#[test]
#[ignore = "make test-full, busy"]
fn a_record_beyond_one_request_goes_back_and_its_later_copies_are_announced_as_late() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let members: Vec<String> = (0..10).map(|n| n.to_string().repeat(900_000)).collect();
    set(
        &cluster,
        &backup,
        &[json!({"key": "large", "value": [members], "type": "set"})],
    );
    let _follower = backup.follow("");
    let (time, (before, _)) = (backup.caught_up(), backup.export("--timeout 60"));
    backup.run(0, "renew large --ttl 1h --timeout 60");
    backup.caught_up();
    set(
        &cluster,
        &backup,
        &[json!({"key": "large", "value": ["small"]})],
    );
    backup.caught_up();
    let (_, said) = backup.run(1, "export --backup DIR");
    assert!(
        said.contains("1 large key, such as large, may be up to a minute older"),
        "{said}"
    );
    backup.run(0, &format!("undo DIR --at {time} --all -y --timeout 60"));
    assert!(backup.export("--timeout 60").0 == before);
}

#[test]
#[ignore = "make test"]
fn following_needs_only_its_grant_and_an_undo_both_grants_for_its_whole_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    for (name, grants, file) in [
        ("backup", "--backup", "admins"),
        ("operator", "--operate", "admins"),
        ("both", "--read --write a/", "clients"),
        ("reader", "--read a/", "clients"),
        ("writer", "--write a/", "clients"),
        ("other", "--write b/", "clients"),
    ] {
        let words = format!("token new {name} {grants} --file {}", path(file));
        let token = Command::new(this_build()).args(words.split(' ')).output();
        std::fs::write(path(name), token.unwrap().stdout).unwrap();
    }
    let flags = [
        "--admin-token-file",
        &path("admins"),
        "--client-tokens-file",
        &path("clients"),
    ];
    let cluster = Cluster::start_with(1, &flags);
    let (backup, by) = (FollowedBackup::of(&cluster), |name| {
        format!("--token-file {}", path(name))
    });
    backup.refuses(
        5,
        &format!("backup DIR --follow {}", by("operator")),
        "backup",
    );
    let _follower = backup.follow(&by("backup"));
    let time = backup.caught_up();
    let changes = |prefix: &str, cursor: &Value| {
        let token = std::fs::read_to_string(path("reader")).unwrap();
        let request = ureq::post(cluster.nodes[0].url("?many=changes"));
        let request = request.header("authorization", format!("Bearer {}", token.trim()));
        let body = json!({"prefix": prefix, "cursor": cursor}).to_string();
        let answer = request.content_type("application/json").send(body);
        answer.map(|mut it| serde_json::from_reader::<_, Value>(it.body_mut().as_reader()).unwrap())
    };
    let start = changes("", &Value::Null).unwrap();
    backup.run(0, &format!("create a/1 1 {}", by("both")));
    backup.run(0, &format!("create b/1 1 {}", by("other")));
    assert_eq!(
        changes("", &start["cursor"]).unwrap()["keys"],
        json!(["a/1"])
    );
    assert!(matches!(
        changes("b/", &Value::Null),
        Err(ureq::Error::StatusCode(403))
    ));
    for (token, scope) in [
        ("reader", "--prefix a/"),
        ("writer", "--prefix a/"),
        ("both", "--prefix a"),
        ("both", "--all"),
    ] {
        backup.run(5, &format!("undo DIR --at {time} {scope} -y {}", by(token)));
    }
    let undo = format!("undo DIR --at {time} --prefix a/ -y {}", by("both"));
    backup.refuses(0, &undo, "1 key put back");
}
