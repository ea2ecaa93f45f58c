//! Creating, changing and deleting keys of each type in the explorer.

use serde_json::{Value, json};

use super::explorer::{choose_file, look_for};
use super::{PATIENCE, open, tile};
use crate::support::browser::Browser;
use crate::support::connection::Connection;
use crate::support::{Answer, Cluster, Node, eventually};

pub(crate) fn page_of(cluster: &Cluster) -> Browser {
    let browser = Browser::start();
    open(&browser, cluster, "");
    browser.wait("!document.getElementById('main').hidden");
    browser
}

fn call(node: &Node, head: &str, media: &str, body: &str) -> Answer {
    let media = format!("content-type: {media}\r\n");
    let answer = Connection::to(&node.client).call(head, &media, body);
    answer.unwrap()
}

pub(crate) fn write(node: &Node, head: &str, body: &Value) {
    let answer = call(node, head, "application/json", &body.to_string());
    assert_eq!(answer.status, 200, "{answer:?}");
}

fn read(node: &Node, path: &str) -> Answer {
    call(node, &format!("GET {path}"), "application/json", "")
}

/// Replaces the text of a field.
pub(crate) fn fill(browser: &Browser, field: &str, text: &str) {
    browser.click(field);
    browser.eval("document.activeElement.select()");
    browser.write(text);
}

pub(crate) fn shows(browser: &Browser, selector: &str, text: &str) {
    let (selector, text) = (json!(selector), json!(text));
    browser.wait(&format!(
        "document.querySelector({selector})?.innerText.includes({text}) === true"
    ));
}

/// Waits until the elements have exactly these texts, separated by spaces.
pub(crate) fn lists(browser: &Browser, selector: &str, texts: &str) {
    let (selector, texts) = (json!(selector), json!(texts));
    browser.wait(&format!(
        "[...document.querySelectorAll({selector})].map(e => e.innerText).join(' ') === {texts}"
    ));
}

pub(crate) fn show_key(browser: &Browser, key: &str) {
    browser.eval("document.getElementById('found').replaceChildren()");
    look_for(browser, key);
    shows(browser, "#found .key", key);
}

pub(crate) fn confirm(browser: &Browser, button: &str) {
    browser.click(button);
    browser.wait("document.getElementById('sure').open");
    browser.click("#sure-yes");
}

pub(crate) fn create(browser: &Browser, key: &str, kind: &str, text: &str) {
    show_key(browser, key);
    browser.eval(&format!("document.getElementById('kind').value = '{kind}'"));
    fill(browser, "#first-value", text);
    browser.click("#create");
}

#[test]
#[ignore = "make test-full, busy"]
fn text_is_created_edited_as_text_found_by_a_typed_prefix_and_deleted() {
    let cluster = Cluster::start(1);
    let (node, browser) = (&cluster.nodes[0], page_of(&cluster));
    create(&browser, "notes/new", "text", "Grüße\n<b>");
    shows(&browser, ".sibling pre", "Grüße\n<b>");
    assert_eq!(read(node, "/kv/notes/new").body, "Grüße\n<b>");
    // Columns: media type, stored body, text in the box, and the body after "ä\nb" is typed.
    let rows = [
        (
            "application/x-www-form-urlencoded",
            "world",
            "world",
            "ä\nb",
        ),
        ("text/csv", "1\r\n2", "1\n2", "ä\r\nb"),
        (
            "application/json",
            r#""say \"hi\"""#,
            "say \"hi\"",
            r#""ä\nb""#,
        ),
    ];
    for (media, stored, in_box, edited) in rows {
        assert_eq!(call(node, "PUT /kv/notes/old", media, stored).status, 200);
        show_key(&browser, "notes/old");
        browser.click(".merge summary");
        assert_eq!(
            browser.eval("document.getElementById('merged').value"),
            in_box
        );
        fill(&browser, "#merged", "ä\nb");
        confirm(&browser, ".merge button");
        shows(&browser, ".sibling pre", "ä");
        let now = read(node, "/kv/notes/old");
        assert_eq!((now.header("content-type"), &now.body[..]), (media, edited));
    }
    create(&browser, "other", "JSON", "[18446744073709551617]");
    shows(&browser, ".sibling pre", "[18446744073709551617]");
    for (prefix, names) in [("no", "notes/"), ("notes/o", "old"), ("notes/", "new old")] {
        fill(&browser, "#key", prefix);
        browser.click("#browse");
        lists(&browser, ".names button", names);
    }
    browser.click(".names button");
    shows(&browser, "#found .key", "notes/new");
    // The key that is shown is deleted, whatever has been typed since.
    fill(&browser, "#key", "other");
    confirm(&browser, "#delete");
    shows(&browser, "#found h3", "notes/new no value");
    lists(&browser, ".names button", "old");
    assert_eq!(read(node, "/kv/other").status, 200);
    assert_eq!(browser.complaints(), Vec::<String>::new());
    fill(&browser, "#first-value", "second");
    write(node, "PUT /kv/notes/new", &json!("first"));
    browser.click("#create");
    shows(&browser, "#refused", "Not written");
    assert_eq!(read(node, "/kv/notes/new").body, "\"first\"");
}

#[test]
#[ignore = "make test-full, busy"]
fn a_counter_a_set_a_map_and_a_lifetime_are_shown_and_changed() {
    let mut cluster = Cluster::start(1);
    let (node, browser) = (&cluster.nodes[0], page_of(&cluster));
    a_set(&browser, node);
    a_map(&browser, node);
    create(&browser, "visits", "counter", "9007199254740993");
    lists(&browser, ".sum", "9007199254740993");
    fill(&browser, "#amount", "1.5");
    browser.press("Enter");
    shows(&browser, "#refused", "whole number");
    fill(&browser, "#amount", "-9007199254740990");
    // A double click adds once.
    browser.eval("{ const add = document.getElementById('add'); add.click(); add.click() }");
    lists(&browser, ".sum", "3");
    shows(&browser, ".replicas", "counter 3");
    fill(&browser, "#lifetime", "3600");
    browser.press("Enter");
    shows(&browser, ".sibling footer", "until 2");
    browser.click("#permanent");
    browser.wait("!document.querySelector('.sibling footer').innerText.includes('until')");
    let counter = read(node, "/v1/visits").json();
    assert_eq!(
        (&counter["value"], counter.get("expires")),
        (&json!([3]), None)
    );
    browser.eval("document.getElementById('key').value = ''");
    browser.click("#browse");
    shows(&browser, ".names", "counter · ");
    browser.wait(&format!("{}.includes('p99')", tile("change")));
    assert_eq!(browser.complaints(), Vec::<String>::new());
    cluster.nodes[0].kill();
    // The notice of the lost node moves the button, so a click at its place could miss it.
    browser.eval("document.getElementById('add').click()");
    shows(&browser, "#refused", "The outcome is unknown");
}

fn a_set(browser: &Browser, node: &Node) {
    create(browser, "tags", "set", "tea\n<img src=x>\n");
    lists(browser, ".entries code", "<img src=x> tea");
    fill(browser, "#member", "milk");
    browser.press("Enter");
    lists(browser, ".entries code", "<img src=x> milk tea");
    browser.wait("document.activeElement.id === 'member'");
    browser.click(".entries .remove");
    lists(browser, ".entries code", "milk tea");
    let many: Vec<String> = (0..300).map(|n| format!("a{n}")).collect();
    write(node, "PATCH /v1/tags", &json!({"insert": many}));
    show_key(browser, "tags");
    shows(browser, ".total", "302 members");
    fill(browser, ".filter", "te");
    lists(browser, ".entries code", "tea");
    confirm(browser, "#delete");
    shows(browser, "#found h3", "no value");
}

fn a_map(browser: &Browser, node: &Node) {
    let fields = r#"{"__proto__": [1e400, "},"], "name": "Ada", "tea": 1}"#;
    create(browser, "user", "map", fields);
    lists(browser, ".entries .name", "__proto__ name tea");
    browser.click("[aria-label='Edit name']");
    fill(browser, "#field-value", "Ada L.");
    browser.press("Enter");
    shows(browser, ".entries", "\"Ada L.\"");
    browser.click("[aria-label='Edit tea']");
    browser.click("#add");
    lists(browser, ".entries .content", r#"[1e400, "},"] "Ada L." 2"#);
    browser.click("[aria-label='Remove name']");
    lists(browser, ".entries .name", "__proto__ tea");
    let stored = read(node, "/kv/user").body;
    assert_eq!(stored, r#"{"__proto__":[1e400, "},"],"tea":2}"#);
}

/// Two nodes take changes, each while all others are down.
fn changed_apart(cluster: &mut Cluster, changes: [&[(&str, Value)]; 2]) {
    for (up, changes) in changes.into_iter().enumerate() {
        cluster.kill_all();
        let node = &mut cluster.nodes[up];
        node.spawn();
        for (key, change) in changes {
            let head = format!("PATCH /v1/{key}?quorum=1");
            eventually(PATIENCE, &head, || {
                let media = "content-type: application/json\r\n";
                let answer = Connection::to(&node.client).call(&head, media, &change.to_string());
                answer.is_ok_and(|answer| answer.status == 200)
            });
        }
    }
    cluster.spawn_dead();
    cluster.wait_ready();
}

/// The page saves the same lines as the command, and takes back the longest bytes.
fn exported_and_imported(browser: &Browser, cluster: &Cluster) {
    let (node, dir) = (&cluster.nodes[0], cluster.dir.path());
    let bytes = "x".repeat(1 << 20);
    assert_eq!(call(node, "PUT /kv/bytes", "a/b", &bytes).status, 200);
    let (_, lines, _) = node.command_line(&["export", "--endpoints", &node.client]);
    assert!(lines.contains(r#""conflicts":"#), "no field is in conflict");
    let downloads = json!({"behavior": "allow", "downloadPath": dir});
    browser.command("Page.setDownloadBehavior", downloads);
    browser.click("#browse");
    lists(browser, ".names button", "bytes first mixed user");
    browser.click("#export");
    eventually(PATIENCE, "the same lines are saved", || {
        std::fs::read_to_string(dir.join("quorate.ndjson")).is_ok_and(|saved| saved == lines)
    });
    choose_file(browser, &lines);
    shows(browser, "#copied", "0 created, 4 unchanged, 0 merged");
    browser.click("#browse");
}

#[test]
#[ignore = "make test-full, busy"]
fn conflicts_of_fields_and_of_types_are_shown_and_resolved() {
    let mut cluster = Cluster::start(3);
    write(&cluster.nodes[0], "PATCH /v1/first", &json!({"add": 1}));
    let name = |name: &str| ("user", json!({"fields": {"name": {"set": name}}}));
    let one = [name("Ada"), ("mixed", json!({"insert": ["a"]}))];
    let other = [name("Bob"), ("mixed", json!({"fields": {"b": {"set": 1}}}))];
    changed_apart(&mut cluster, [&one, &other]);
    let (node, browser) = (&cluster.nodes[0], page_of(&cluster));
    for key in ["user", "mixed"] {
        assert_eq!(read(node, &format!("/v1/{key}?quorum=3")).status, 200);
    }
    exported_and_imported(&browser, &cluster);
    show_key(&browser, "user");
    lists(&browser, ".concurrent code", "\"Ada\" \"Bob\"");
    browser.click(".concurrent .choose");
    lists(&browser, ".entries code", "name \"Ada\"");
    assert_eq!(read(node, "/v1/user").json().get("conflicts"), None);

    show_key(&browser, "mixed");
    shows(&browser, "#found h3", "2 values in conflict: set, map");
    lists(&browser, ".entries :is(code, button)", "a b 1");
    browser.click(".keep");
    browser.wait("document.getElementById('sure').open");
    write(
        node,
        "PATCH /v1/mixed?ttl=3600",
        &json!({"insert": ["unseen"]}),
    );
    browser.click("#sure-yes");
    shows(&browser, "#refused", "the key has changed");
    show_key(&browser, "mixed");
    confirm(&browser, ".keep");
    lists(&browser, ".entries code", "a unseen");
    let kept = read(node, "/v1/mixed").json();
    assert!(
        kept["type"] == "set" && kept["expires"][0].is_string(),
        "{kept}"
    );
    assert_eq!(browser.complaints(), Vec::<String>::new());
}
