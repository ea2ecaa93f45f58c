//! Exports of what is left: a backup, or the last node of a cluster.

use std::process::Command;

use serde_json::{Value, json};

use super::refusals::fails;
use super::{PATIENCE, command, hints, succeeds};
use crate::support::keys::store_these;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, Node, copy_tree, eventually};

/// The lines and the messages of an export that must succeed.
#[track_caller]
fn export(cluster: &Cluster, words: &str) -> (String, String) {
    let mut export = command(cluster, format!("export {words}").trim_end());
    export.env("QUORATE_ENDPOINTS", &cluster.nodes[0].client);
    let output = export.output().unwrap();
    assert!(output.status.success(), "{words}: {output:?}");
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr))
}

/// Writes a value of every kind, and deletes one.
fn store_every_kind(cluster: &Cluster) {
    let (client, url) = (Client::new(), |key| cluster.nodes[0].url(key));
    let answers = [
        client.post(&url("user%2F7"), &json!({"name": "Ada"})),
        client.post(&url("user%2F70"), &json!("Bob")),
        client.post(&url("cart%2F1?ttl=3600"), &json!(["milk"])),
        client.post(&url("%FF"), &json!({"type": "a/b", "base64": "AA=="})),
        client.put(&url("conflict"), &json!(2), "none"),
        client.put(&url("conflict"), &json!(1), "none"),
        client.patch(&url("counter?ttl=3600"), &json!({"add": 5})),
        client.patch(&url("set"), &json!({"insert": ["a", "b"]})),
        client.post(&url("deleted"), &json!(1)),
        client.delete(&url("deleted")),
    ];
    assert!(answers.iter().all(|one| one.status < 300), "{answers:?}");
}

#[test]
#[ignore = "make test"]
fn a_backup_exports_what_its_cluster_does_and_the_recipes_restore_it_into_one_node() {
    let mut cluster = Cluster::start(4);
    store_these(&cluster, 0..40);
    cluster.nodes[3].kill();
    store_every_kind(&cluster);
    let taken = succeeds(&cluster, "backup monday --without n4 --timeout 60");
    assert!(hints(&taken["nodes"]) > 0, "{taken}");
    let rows = [
        ("user/", 2),
        ("user/7 --exact", 1),
        ("user --exact", 0),
        ("", 47),
    ];
    let wanted = rows.map(|(range, lines)| {
        let (live, _) = export(&cluster, range);
        let (saved, said) = export(&cluster, &format!("--backup monday {range}"));
        assert_eq!((&saved, saved.lines().count()), (&live, lines), "{range}");
        assert!(said.contains("n4 is not in this backup"), "{said}");
        live
    });
    cluster.kill_all();
    let ([_, one_key, _, all], file) = (&wanted, cluster.dir.path().join("lines"));
    std::fs::write(&file, &all.as_bytes()[..all.len() / 2]).unwrap();
    export(&cluster, "--backup monday --file lines --resume");
    assert_eq!(&std::fs::read_to_string(file).unwrap(), all);

    let single = Cluster::start(1);
    let page = include_str!("../../../docs/backup.md").lines();
    let recipes = page.filter(|line| line.starts_with("quorate export --backup"));
    let restored = recipes.map(|recipe| {
        let script = format!("quorate() {{ \"$0\" \"$@\"; }}; set -o pipefail; {recipe}");
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).arg(this_build());
        shell.env("QUORATE_ENDPOINTS", &single.nodes[0].client);
        let output = shell.current_dir(&cluster.dir).output().unwrap();
        assert!(output.status.success(), "{recipe}: {output:?}");
        export(&single, "").0
    });
    let restored: Vec<String> = restored.collect();
    assert_eq!(
        restored.iter().collect::<Vec<_>>(),
        [one_key, &wanted[0], all]
    );
}

#[test]
#[ignore = "make test"]
fn a_backup_of_format_1_is_exported_unless_a_file_has_changed() {
    let cluster = Cluster::prepare(1, &[]);
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-v1");
    let copy = cluster.dir.path().join("golden");
    copy_tree(golden.as_ref(), &copy);
    let want = r#"{"key":"counter","value":[7],"type":"counter"}
{"key":"plain","value":[{"a":1}]}
{"key":"set","value":[["milk"]],"type":"set"}
{"key":{"encoded":"%FF"},"value":["bytes"]}
"#;
    assert_eq!(export(&cluster, "--backup golden").0, want);
    // Only the end of the file shows that its checksum is another one.
    let sums = std::fs::read_to_string(copy.join("SHA256SUMS")).unwrap();
    std::fs::write(copy.join("SHA256SUMS"), sums.replace("  n1", "0  n1")).unwrap();
    let words = "export --backup golden --file lines";
    fails(&cluster, words, &["n1.backup", "checksum"]);
    assert_eq!(
        std::fs::read(cluster.dir.path().join("lines")).unwrap(),
        b""
    );
}

#[test]
#[ignore = "make test"]
fn p12_the_last_node_exports_everything_although_it_does_not_know_the_time() {
    let mut cluster = Cluster::start(3);
    store_every_kind(&cluster);
    eventually(PATIENCE, "n1 has all records", || {
        let status = cluster.nodes[0].status();
        status["keys"] == 7 && status["tombstones"] == 1
    });
    let (before, said) = export(&cluster, "--quorum 3");
    assert!(
        before.contains("expires") && !said.contains("time"),
        "{said}"
    );
    cluster.nodes[0].stop();
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    cluster.nodes[0].spawn();
    let node = &cluster.nodes[0];
    eventually(PATIENCE, "n1 serves", || {
        let words = ["get", "set", "--quorum", "1", "--endpoints", &node.client];
        node.command_line(&words).0 == 0
    });
    succeeds(&cluster, "shards recover --yes --timeout 60");
    let (after, said) = export(&cluster, "--quorum 1");
    assert_eq!(after, before);
    assert!(said.contains("does not know the cluster time"), "{said}");
    // Other lists still show nothing that may have expired.
    let list = Client::new().get(&node.url("?quorum=1&values=true")).json();
    assert_eq!(list["reason"], "time_unknown", "{list}");
}

/// Imports these lines, and returns what the command has said.
fn import(cluster: &Cluster, lines: &str) -> String {
    std::fs::write(cluster.dir.path().join("lines"), lines).unwrap();
    let at = &cluster.nodes[0].client;
    let words = format!("import lines --timeout 60 --endpoints {at}");
    String::from_utf8(command(cluster, &words).output().unwrap().stderr).unwrap()
}

/// Imports the line of an export, and checks that the export of a backup has the same line.
#[track_caller]
fn assert_restored(cluster: &Cluster, key: &str, fields: &str) {
    let line = format!("{{\"key\":\"{key}\",{fields}}}\n");
    let said = import(cluster, &line);
    succeeds(cluster, &format!("backup {key} --timeout 60"));
    let (saved, _) = export(cluster, &format!("--backup {key} {key}"));
    assert!(
        saved == line,
        "{} of {} bytes: {said}",
        saved.len(),
        line.len()
    );
}

fn megabyte(digit: usize) -> String {
    digit.to_string().repeat(1_000_000)
}

#[test]
#[ignore = "make test, busy"]
fn p15_siblings_that_merges_took_beyond_the_limits_are_imported_whole() {
    let cluster = Cluster::start(1);
    let heavy: Value = (0..6).map(megabyte).collect();
    let many: Value = (100..250).collect();
    assert_restored(&cluster, "many", &format!(r#""value":{many}"#));
    assert_restored(&cluster, "heavy", &format!(r#""value":{heavy}"#));

    // Other writes have the usual limits.
    let added = Client::new().put(&cluster.nodes[0].url("many"), &json!(0), "none");
    assert_eq!(added.json()["code"], "too_many_siblings");
    let said = import(&cluster, r#"{"key":"many","value":[0]}"#);
    assert!(said.contains("too_many_siblings"), "{said}");
}

/// It runs alone, because each piece of the map must be written within the deadline of a request.
#[test]
#[ignore = "make test-full, alone"]
fn p15_a_map_that_merges_took_beyond_the_limit_is_imported_whole_beside_its_sibling() {
    let map: Value = (0..10).map(|n| (n.to_string(), megabyte(n))).collect();
    let fields = format!(r#""value":["plain",{map}],"types":[null,"map"]"#);
    assert_restored(&Cluster::start(1), "map", &fields);
}

#[test]
#[ignore = "make test"]
fn without_most_owners_of_some_keys_no_command_claims_to_have_all_keys() {
    let mut cluster = Cluster::start(5);
    store_these(&cluster, 0..40);
    let at = format!("--timeout 3 --endpoints {}", cluster.nodes[0].client);
    let ring = |key: &String| format!("http://{}/ring/{key}", cluster.nodes[0].admin);
    let ownerless = (0..1000).map(|number| format!("k{number}")).find(|key| {
        let owners = &Client::new().get(&ring(key)).json()["owners"];
        (owners.as_array().unwrap().iter()).all(|it| it != "n1" && it != "n2")
    });
    cluster.nodes[3..].iter_mut().for_each(Node::kill);
    let delete = format!("delete --all --yes {at}");
    assert_eq!(fails(&cluster, &delete, &["quorum_not_met"]), 4);
    succeeds(&cluster, "backup rest --without n4,n5 --timeout 60");
    for words in [
        "restore rest --check",
        "restore rest --to new",
        "export --backup rest",
    ] {
        assert_eq!(fails(&cluster, words, &["lacks most owners of"]), 1);
    }
    assert!(cluster.dir.path().join("new/n1").exists());

    cluster.nodes[2].kill();
    let put = command(&cluster, &format!("put {} 1 {at}", ownerless.unwrap())).output();
    assert!(put.as_ref().unwrap().status.success(), "{put:?}");
}
