//! The commands for sorted sets, and for single entries of a value.

use super::fake_node::{answering, response};
use crate::support::{Cluster, Node};

/// Each row has a command, its exit code, stdout, and a part of stderr.
fn check(node: &Node, endpoint: &str, rows: &[(&str, i32, &str, &str)]) {
    for &(line, code, printed, said) in rows {
        let mut words: Vec<&str> = line.split(' ').collect();
        let end = words.iter().position(|word| *word == "--");
        let flag = format!("--endpoints={endpoint}");
        words.insert(end.unwrap_or(words.len()), &flag);
        let got = node.command_line(&words);
        let result = (got.0, got.1.trim_end(), got.2.contains(said));
        assert_eq!(result, (code, printed, true), "{line}: {got:?}");
    }
}

#[test]
#[ignore = "make test"]
fn scores_are_changed_and_listed_in_order() {
    let cluster = Cluster::start(1);
    let ranking = "inf\t-x\n10\tb\n10\ta\n9\tc\\t\"\n-inf\tlow";
    let lowest = r#"{"member":"low","score":"-inf"}"#;
    let rows = [
        ("score list z", 3, "", "(not_found, 404)"),
        ("score set z a 1e1", 0, r#"{"a":10}"#, "type: sorted_set"),
        ("score add z b --ttl 1h", 0, r#"{"b":1}"#, "expires: 2"),
        ("score add z b -2.5", 0, r#"{"b":-1.5}"#, "entries: 2"),
        ("score set z b 10", 0, r#"{"b":10}"#, ""),
        ("score set z c\t\" 9", 0, r#"{"c\t\"":9}"#, ""),
        ("score set z low -inf", 0, r#"{"low":"-inf"}"#, ""),
        ("score set z -- -x +inf", 0, r#"{"-x":"inf"}"#, ""),
        ("score add z low inf", 1, "", "(overflow, 409)"),
        ("score set z a nan", 2, "", "must be a 64-bit float"),
        ("score set z a 1e400", 2, "", "must be a 64-bit float"),
        ("score set z a", 2, "", "<SCORE>"),
        ("score list z", 0, ranking, ""),
        (
            "score list z --lowest-first --limit 1 -o json",
            0,
            lowest,
            "",
        ),
        ("score remove z a low absent", 0, "{}", "entries: 3"),
        ("get z --entry=-x", 0, r#"{"-x":"inf"}"#, ""),
        ("field add m a", 0, r#"{"a":1}"#, ""),
        ("score list m", 1, "", "not a sorted set: its type is map"),
        ("score add m a", 1, "", "(wrong_type, 409)"),
    ];
    check(&cluster.nodes[0], &cluster.nodes[0].client, &rows);
}

#[test]
#[ignore = "make test"]
fn only_the_named_entries_are_printed() {
    let cluster = Cluster::start(1);
    let json = r#"{"value":[[]],"type":"set","entries":3}"#;
    let rows = [
        ("get s --entry a", 3, "", "(not_found, 404)"),
        ("insert s a +&=%,ä", 0, r#"["+&=%,ä","a"]"#, "clock: "),
        ("insert s b --minimal", 0, r#"["b"]"#, "entries: 3"),
        ("get s --entry +&=%,ä", 0, r#"["+&=%,ä"]"#, "entries: 3"),
        ("get s --entry a --entry x", 3, r#"["a"]"#, "no entry \"x\""),
        ("get s --entry x -o json", 3, json, ""),
        ("get s m --entry a", 2, "", "cannot be used with"),
        ("field set m a 1e400", 0, r#"{"a":1e400}"#, ""),
        ("field add m b --minimal", 0, r#"{"b":1}"#, "entries: 2"),
        ("get m --entry a", 0, r#"{"a":1e400}"#, "type: map"),
        ("add n", 0, "1", ""),
        ("get n --entry a", 1, "", "its type is counter"),
    ];
    check(&cluster.nodes[0], &cluster.nodes[0].client, &rows);
}

#[test]
fn an_old_node_and_another_server_are_reported() {
    let node = Node::new("n1", &std::env::temp_dir(), &[]);
    let unknown = r#"{"message":"No","code":"parameter_unknown","outcome":"not_applied"}"#;
    let whole = r#"{"value":[["a"]],"type":"set","clock":"c"}"#;
    for (status, body, row) in [
        (400, unknown, ("get s --entry a", 1, "", "upgrade it")),
        (
            200,
            whole,
            ("remove s b --minimal", 0, "[\"a\"]", "too old"),
        ),
        (200, "{}", ("score add z a", 1, "", "invalid response")),
    ] {
        check(&node, &answering(response(status, body)), &[row]);
    }
}
