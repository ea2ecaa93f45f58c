//! `quorate import` of files in other formats than an export, and its warnings.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::json;

use super::fake_node::{answering, response};
use super::many::quorate;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster};

#[test]
#[ignore = "make test"]
fn an_import_says_what_it_does_with_a_file() {
    let cluster = Cluster::start(1);
    let (node, file) = (&cluster.nodes[0], cluster.dir.path().join("file"));
    let import = |text: &str, flags: &str| {
        std::fs::write(&file, text).unwrap();
        let mut words = vec!["import", file.to_str().unwrap()];
        words.extend(flags.split_whitespace());
        quorate(node, &words)
    };
    let values = |key| Client::new().get(&node.url(key)).values();

    let table = "id;n\na;01\nb;2\na;3\n";
    for (flags, cause) in [("", "with --key"), ("--key id", "--existing")] {
        let (code, _, said) = import(table, flags);
        assert!(
            code == 1 && said.contains("read as CSV") && said.contains(cause),
            "{said}"
        );
        assert_eq!(said.lines().count(), 1, "{said}");
    }
    let (code, out, said) = import(table, "--key id --value n --existing keep --dry-run");
    assert!(code == 0 && said.contains("nothing was written"), "{said}");
    assert_eq!(out.lines().next(), Some(r#"{"key":"a","value":["01"]}"#));
    assert_eq!(quorate(node, &["keys"]).1, "");
    for (existing, want) in [
        ("keep", json!(["01"])),
        ("merge", json!(["01", "3"])),
        ("replace", json!(["3"])),
    ] {
        let (code, _, said) = import(table, &format!("--key id --value n --existing {existing}"));
        assert_eq!((code, json!(values("a"))), (0, want), "{said}");
    }

    // A dry run counts as the import does, for new keys and then for existing ones.
    let repeating = "key,value\na,1\na,1\na,2\na,2\nb,1\na,1\n";
    for existing in ["keep", "merge", "replace"].repeat(2) {
        let flags = format!("--prefix {existing}/ --existing {existing}");
        let (dry, real) = (
            import(repeating, &format!("{flags} --dry-run")).2,
            import(repeating, &flags).2,
        );
        let counts = real.lines().last().unwrap();
        assert!(
            counts.contains("created") && dry.trim().ends_with(counts),
            "{dry}{real}"
        );
    }

    let (code, _, said) = import(&json!({"k".repeat(1025): 1, "ok": 2}).to_string(), "");
    assert!(
        code == 1 && said.contains("key \"kkk") && said.contains("1 created"),
        "{said}"
    );

    let list = |key| format!("{{\"key\":\"{key}\",\"value\":[\"milk\",\"tea\"]}}\n");
    let (code, _, said) = import(&["c", "d", "c"].map(list).concat(), "");
    let warnings: Vec<&str> = said
        .lines()
        .filter(|line| line.starts_with("warning"))
        .collect();
    assert_eq!(
        (code, warnings.len(), values("c").len()),
        (0, 2, 2),
        "{said}"
    );
    assert!(
        warnings[0].contains("line 1") && warnings[0].contains("conflict"),
        "{said}"
    );
    assert!(
        warnings[1].contains("line 3") && warnings[1].contains("same key"),
        "{said}"
    );
}

#[test]
#[ignore = "make test"]
fn an_empty_pipe_fails_an_import_and_an_empty_or_expired_file_is_reported() {
    let cluster = Cluster::start(1);
    let expired = r#"{"key":"a","value":[1],"expires":["2001-01-01T00:00:00Z"]}"#;
    let rows = [
        ("false | \"$0\" import -", 1, "add --allow-empty"),
        ("echo | \"$0\" import - --key id", 1, "the input is empty"),
        ("\"$0\" import <(false)", 1, "the input is empty"),
        ("true | \"$0\" import - --allow-empty", 0, "0 created"),
        (": > file; \"$0\" import file", 0, "the input is empty"),
        (
            &format!("echo '{expired}' | \"$0\" import -"),
            0,
            "has expired",
        ),
    ];
    for (script, code, expected) in rows {
        let mut shell = Command::new("bash");
        shell.args(["-c", script]).arg(this_build());
        shell.env("QUORATE_ENDPOINTS", &cluster.nodes[0].client);
        let output = shell.current_dir(&cluster.dir).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        let is_right = output.status.code() == Some(code) && said.contains(expected);
        assert!(is_right, "{script}: {output:?}");
    }
}

#[test]
#[ignore = "make test"]
fn a_command_that_retries_says_why_before_it_gives_up() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"{"key":"a","value":[1]}"#).unwrap();
    let error = json!({"line": 1, "status": 503, "code": "quorum_not_met", "message": "Too few"});
    let report = json!({
        "created": 0, "unchanged": 0, "merged": 0, "replaced": 0, "kept": 0, "failed": [error],
    });
    let rows = [
        (vec!["import", file.path().to_str().unwrap()], 200, report),
        (
            vec!["get", "a", "b"],
            200,
            json!({"results": [error, error]}),
        ),
        (vec!["export"], 503, error),
    ];
    for (words, status, body) in rows {
        let address = answering(response(status, &body.to_string()));
        let mut command = Command::new(this_build());
        command.args(words).args(["--endpoints", &address]);
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let first = BufReader::new(child.stderr.take().unwrap()).lines().next();
        child.kill().unwrap();
        child.wait().unwrap();
        let said = first.unwrap().unwrap();
        assert!(
            said.starts_with("Too few (quorum_not_met") && said.ends_with("; retrying"),
            "{said}"
        );
    }
}

#[test]
#[ignore = "make test"]
fn an_export_has_all_values_of_a_field_and_its_import_fails_for_the_older_ones() {
    let map =
        |key| json!({"key": key, "value": [{"f": 2}], "type": "map", "conflicts": {"f": [1, 2]}});
    let address = answering(response(
        200,
        &json!({"keys": [map("a"), map("b")]}).to_string(),
    ));
    let mut command = Command::new(this_build());
    let output = command
        .args(["export", "--endpoints", &address])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let lines = String::from_utf8_lossy(&output.stdout);
    assert_eq!(
        lines.matches(r#","conflicts":{"f":[1,2]}}"#).count(),
        2,
        "{lines}"
    );
    assert!(
        said.starts_with("warning: a,") && said.matches("only the latest").count() == 1,
        "{said}"
    );

    let cluster = Cluster::start(1);
    let (node, file) = (&cluster.nodes[0], cluster.dir.path().join("file"));
    std::fs::write(&file, &output.stdout).unwrap();
    quorate(node, &["put", "a", "1"]);
    let (code, _, said) = quorate(
        node,
        &["import", file.to_str().unwrap(), "--existing", "keep"],
    );
    assert!(
        code == 1 && said.contains("line 2: the map") && !said.contains("line 1"),
        "{said}"
    );
    assert_eq!(
        Client::new().get(&node.url("b")).values(),
        [json!({"f": 2})]
    );
}
