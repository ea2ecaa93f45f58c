//! What the console writes back is what it has read: large keys in a file, and lifetimes.

use serde_json::{Value, json};

use super::PATIENCE;
use super::editing::{confirm, fill, page_of, show_key, shows, write};
use super::explorer::choose_file;
use crate::support::advice::typed;
use crate::support::connection::Connection;
use crate::support::{Client, Cluster, Node, eventually};

fn change(node: &Node, key: &str, body: &Value) {
    let headers = "content-type: application/json\r\nprefer: return=minimal\r\n";
    let head = format!("PATCH /v1/{key}");
    let answer = Connection::to(&node.client).call(&head, headers, &body.to_string());
    assert_eq!(answer.unwrap().status, 200, "{key}");
}

fn export(node: &Node) -> String {
    let (code, lines, error) = node.command_line(&["export", "--endpoints", &node.client]);
    assert_eq!(code, 0, "{error}");
    lines
}

#[test]
#[ignore = "make test-full, busy"]
fn large_and_huge_keys_are_exported_whole_and_imported_again() {
    let cluster = Cluster::start(1);
    let (node, dir) = (&cluster.nodes[0], cluster.dir.path());
    typed(node, "quorate strong set huge");
    for n in 0..10 {
        let field = json!({n.to_string(): {"set": "x".repeat(1_000_000)}});
        change(node, "huge", &json!({"fields": field}));
        // Merges take this set beyond its limit, so that its line fits into no request.
        let (member, end) = (n.to_string().repeat(1_000_000), "2099-01-01T00:00:00Z");
        let line = json!({"key": "merged", "value": [[member]], "type": "set", "expires": [end]});
        write(node, "POST /v1/?import=merge&continued=true", &line);
    }
    for letter in ["a", "b"] {
        let sibling = json!(letter.repeat(800_000));
        write(node, "PUT /kv/siblings?clock=none", &sibling);
    }
    let lines = export(node);
    assert!(lines.contains(r#","from":0}"#) && lines.lines().any(|it| it.len() > 9 << 20));
    let browser = page_of(&cluster);
    let downloads = json!({"behavior": "allow", "downloadPath": dir});
    browser.command("Page.setDownloadBehavior", downloads);
    browser.click("#browse");
    shows(&browser, ".names", "siblings");
    browser.click("#export");
    shows(&browser, "#copied", "3 records exported");
    let file = dir.join("quorate.ndjson");
    eventually(PATIENCE, "the file is saved", || file.exists());
    let saved = std::fs::read_to_string(file).unwrap();
    assert_eq!(saved.len(), lines.len());

    for key in ["huge", "merged", "siblings"] {
        assert_eq!(Client::new().delete(&node.url(key)).status, 200);
    }
    choose_file(&browser, &saved);
    shows(&browser, "#copied", "created");
    assert_eq!(
        browser.text("#copied").split('.').next(),
        Some("3 created, 0 unchanged, 0 merged")
    );
    assert!(export(node) == lines, "the keys differ after the import");

    // A refused first part keeps the later ones away from the stored map.
    let part = |from: u32| json!({"key": "huge", "value": [{from.to_string(): 1}], "type": "map", "from": from});
    choose_file(&browser, &format!("{}\n{}\n", part(0), part(1)));
    shows(&browser, "#copied .bad-text", "1 failed: line 1");
    assert!(export(node) == lines, "a later part was written");

    let line = json!({"key": "m", "value": [{"f": 2}], "type": "map", "conflicts": {"f": [1, 2]}});
    choose_file(&browser, &format!("{line}\n"));
    shows(
        &browser,
        "#copied .bad-text",
        "line 1: only the latest value",
    );
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "make test-full, busy"]
fn a_kept_or_edited_value_keeps_its_expiry() {
    let cluster = Cluster::start(1);
    let (node, browser) = (&cluster.nodes[0], page_of(&cluster));
    let read = |key: &str| Client::new().get(&node.url(key)).json();
    // Columns: the parameters of the kept value, and those of the other one.
    let rows = [
        ("&ttl=600", ""),
        ("&ttl=600", "&ttl=9000"),
        ("", "&ttl=600"),
    ];
    for (key, (kept, other)) in ["a", "b", "c"].into_iter().zip(rows) {
        write(node, &format!("PUT /kv/{key}?clock=none{kept}"), &json!(1));
        write(node, &format!("PUT /kv/{key}?clock=none{other}"), &json!(2));
    }
    typed(node, "quorate expiry set c --default 7d");
    // The browser's clock is an hour ahead.
    browser.eval("(now => Date.now = () => now() + 3.6e6)(Date.now) && true");
    for key in ["a", "b", "c"] {
        let before = read(key);
        let at = usize::from(before["value"][0] != 1);
        let expires = &before["expires"][at];
        show_key(&browser, key);
        confirm(&browser, &format!(".sibling:nth-child({}) .keep", at + 1));
        shows(&browser, "#found h3", "one value");
        let kept = read(key);
        assert_eq!(
            (&kept["value"], &kept["expires"][0]),
            (&json!([1]), expires)
        );
        browser.click(".merge summary");
        fill(&browser, "#merged", "3");
        confirm(&browser, ".merge button");
        shows(&browser, ".sibling pre", "3");
        assert_eq!(&read(key)["expires"][0], expires, "{key}");
    }
    assert_eq!(browser.complaints(), Vec::<String>::new());
}
