//! The commands that errors and hints about keys and files advise, typed as they are printed.

use serde_json::json;

use crate::support::advice::{obey, status_with, try_typed, typed};
use crate::support::{Client, Cluster};

#[test]
#[ignore = "make test"]
fn the_commands_that_hints_about_keys_and_files_advise_do_what_they_promise() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let values = |key: &str| Client::new().get(&node.url(key)).values();
    let refusal = |command: &str| {
        let (is_done, printed) = try_typed(node, command);
        assert!(!is_done, "{command}: {printed}");
        printed
    };
    let status = status_with(node, "fewer members than replicas");
    assert!(obey(node, &status, "quorate cluster join", &[]).contains("--seeds"));

    for value in [1, 2] {
        assert_eq!(
            Client::new()
                .put(&node.url("k"), &json!(value), "none")
                .status,
            200
        );
    }
    let conflict = typed(node, "quorate get k");
    assert!(refusal("quorate get k --one").contains("run quorate get without --one"));
    let clock = conflict
        .lines()
        .find_map(|line| line.strip_prefix("clock: "));
    let merged = [("KEY", "k"), ("VALUE", "3"), ("CLOCK", clock.unwrap())];
    obey(node, &conflict, "quorate put", &merged);
    assert_eq!(values("k"), [json!(3)]);

    let wrong_type = refusal("quorate score list k");
    let whole = obey(node, &wrong_type, "quorate get", &[("KEY", "k")]);
    assert!(whole.starts_with("3\n"), "{whole}");

    let file = cluster.dir.path().join("file").display().to_string();
    let rows = [
        (r#"echo '{"key":"a","value":[1]}' | gzip"#, "gunzip", "a"),
        (r#"echo '{"key":"b","value":[1]}' | zstd"#, "zstd -dc", "b"),
        (r#"echo '[{"key":"c","value":[1]}]'"#, "jq -c", "c"),
    ];
    for (content, advice, key) in rows {
        let refused = refusal(&format!("{content} > {file} && quorate import {file}"));
        obey(node, &refused, advice, &[("FILE", &file)]);
        assert_eq!(values(key), [json!(1)], "{advice}");
    }
}
