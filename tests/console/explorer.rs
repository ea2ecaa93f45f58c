//! The key explorer: one key's replicas and conflicts, and malicious names and pages.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{PATIENCE, figure, open};
use crate::support::browser::Browser;
use crate::support::http::escaped;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, eventually};

/// Creates two unmerged siblings of a key.
pub(crate) fn conflict(cluster: &Cluster, key: &str, values: [&Value; 2]) {
    let (client, nodes) = (Client::new(), &cluster.nodes);
    let clock = client.post(&nodes[0].url(key), &json!("first")).clock();
    for (node, value) in nodes.iter().zip(values) {
        assert_eq!(client.put(&node.url(key), value, &clock).status, 200);
    }
    let seen = client.get(&nodes[2].url(key)).values();
    assert_eq!(seen.len(), 2, "{seen:?}");
}

pub(crate) fn look_for(browser: &Browser, key: &str) {
    browser.eval("document.getElementById('key').value = ''");
    browser.click("#key");
    browser.write(key);
    browser.press("Enter");
}

/// Gives the page a file with this text to import.
pub(crate) fn choose_file(browser: &Browser, text: &str) {
    let file = json!(text);
    browser.eval(&format!(
        "{{ const chosen = new DataTransfer(), input = document.getElementById('import-file'); \
        chosen.items.add(new File([{file}], 'f')); input.files = chosen.files; \
        input.dispatchEvent(new Event('change')) }}"
    ));
}

const SIBLINGS: &str = "document.querySelectorAll('.sibling').length";

#[test]
#[ignore = "make test, busy"]
fn a_conflict_is_resolved_by_clicking_and_hostile_names_are_only_names() {
    let cluster = Cluster::start(3);
    let (tea, eggs) = (
        json!(["milk", "tea"]),
        json!(["milk", "eggs", 12_345_678_901_234_567_890_u64]),
    );
    conflict(&cluster, "cart", [&tea, &eggs]);
    let browser = Browser::start();
    open(&browser, &cluster, "");
    browser.wait("!document.getElementById('main').hidden");
    look_for(&browser, "cart");
    browser.wait(&format!("{SIBLINGS} === 2"));
    every_replica_shows_both(&browser);
    browser.wait(&format!(
        "/[1-9]/.test({})",
        figure("Reads in conflict, 1 min")
    ));
    // Escape changes nothing.
    let keep = ".sibling:nth-child(1) .keep";
    browser.click(keep);
    browser.wait("document.getElementById('sure').open");
    browser.press("Escape");
    browser.wait("!document.getElementById('sure').open");
    assert_eq!(
        Client::new()
            .get(&cluster.nodes[1].url("cart"))
            .values()
            .len(),
        2
    );
    let kept: Value = serde_json::from_str(&browser.text(".sibling:nth-child(1) pre")).unwrap();
    browser.click(keep);
    browser.wait("document.getElementById('sure').open");
    browser.click("#sure-yes");
    browser.wait(&format!("{SIBLINGS} === 1"));
    for node in &cluster.nodes {
        let left = Client::new().get(&node.url("cart")).values();
        assert_eq!(left, std::slice::from_ref(&kept));
    }
    conflict(&cluster, "list", [&json!(1), &json!(2)]);
    look_for(&browser, "list");
    browser.wait(&format!("{SIBLINGS} === 2"));
    by_keyboard(&browser);
    by_hand(&browser, &cluster);
    conflict(&cluster, "keys", [&json!("a"), &json!("b")]);
    resolved_by_keyboard(&browser, &cluster);
    hostile_names(&browser, &cluster);
    assert_eq!(browser.complaints(), Vec::<String>::new());
    a_foreign_page_gets_nothing(&cluster);
}

/// Each owner is listed by name with both values. One owner may get the second value slightly
/// later.
fn every_replica_shows_both(browser: &Browser) {
    let rows = "[...document.querySelectorAll('.replicas tbody tr')]";
    let names = format!("{rows}.map(r => r.querySelector('th').textContent).sort().join(' ')");
    assert_eq!(browser.eval(&names), "n1 n2 n3");
    let both = format!(
        "{rows}.every(r => r.cells[1].textContent === 'owner' \
         && ['tea', 'eggs'].every(v => r.cells[2].textContent.includes(v)))"
    );
    eventually(PATIENCE, "every replica has both values", || {
        look_for(browser, "cart");
        browser.wait(&format!("{SIBLINGS} === 2"));
        browser.eval(&both) == true
    });
}

/// Presses Tab until the expression `place` is true.
fn tab_to(browser: &Browser, place: &str) {
    for _ in 0..80 {
        browser.press("Tab");
        if browser.eval(&format!("document.activeElement.{place}")) == true {
            return;
        }
    }
    panic!("Tab does not lead to {place}");
}

/// Resolves the conflict to one value with the keyboard only, starting at the top of the page.
fn resolved_by_keyboard(browser: &Browser, cluster: &Cluster) {
    open(browser, cluster, "");
    browser.wait("!document.getElementById('main').hidden");
    tab_to(browser, "id === 'key'");
    browser.write("keys");
    browser.press("Enter");
    browser.wait(&format!("{SIBLINGS} === 2"));
    let kept: Value = serde_json::from_str(&browser.text(".sibling:nth-child(1) pre")).unwrap();
    tab_to(browser, "className === 'keep'");
    browser.press("Enter");
    browser.wait("document.getElementById('sure').open");
    tab_to(browser, "id === 'sure-yes'");
    browser.press("Enter");
    browser.wait(&format!("{SIBLINGS} === 1"));
    let left = Client::new().get(&cluster.nodes[1].url("keys")).values();
    assert_eq!(left, [kept]);
}

/// The operator types a merged value, with a number too large for JavaScript to represent exactly.
fn by_hand(browser: &Browser, cluster: &Cluster) {
    browser.eval("document.getElementById('merged').value = ''");
    browser.click("#merged");
    browser.write("[1, 2");
    browser.click(".merge .strong");
    browser.wait("document.getElementById('refused').innerText.includes('not JSON')");
    browser.click("#merged");
    browser.eval("document.getElementById('merged').value = ''");
    browser.write("[1, 2, 18446744073709551617]");
    browser.click(".merge .strong");
    browser.wait("document.getElementById('sure').open");
    browser.click("#sure-yes");
    browser.wait(&format!("{SIBLINGS} === 1"));
    let body = Client::new().get(&cluster.nodes[2].url("list")).body;
    assert!(body.contains("[[1, 2, 18446744073709551617]]"), "{body}");
}

/// Tab reaches every control, and the arrow keys move through the ring.
fn by_keyboard(browser: &Browser) {
    browser.eval("document.querySelector('.skip').focus()");
    let mut left = vec!["ring", "TR", "events", "key", "encoded", "merged"];
    for _ in 0..60 {
        browser.press("Tab");
        let place = browser.eval("document.activeElement.id || document.activeElement.tagName");
        left.retain(|wanted| place != *wanted);
        if place == "ring" {
            browser.press("ArrowRight");
            browser.press("ArrowRight");
            let note = browser.text("#ring-note");
            assert!(note.starts_with("Partition 1: n"), "{note}");
        }
        // The focus may go round the page more than once.
        if place == "SUMMARY" && browser.eval("document.activeElement.parentNode.open") == false {
            browser.press("Enter");
        }
    }
    assert_eq!(left, Vec::<&str>::new());
}

fn hostile_names(browser: &Browser, cluster: &Cluster) {
    let attack = "<img src=x onerror=\"window.owned=1\">";
    let names = [
        attack,
        "\"'><script>window.owned=1</script>",
        "\u{202e}evil\u{2066}",
        "a/b?c#d%41 &",
        "..",
        "ключ-鍵-🔑",
    ];
    for name in names {
        let value = json!({ "html": attack, "name": name });
        let answer = Client::new().post(&cluster.nodes[0].url(&escaped(name)), &value);
        assert_eq!(answer.status, 201, "{name}");
        look_for(browser, name);
        browser
            .wait("document.querySelector('.sibling :is(pre, .tree)')?.innerText.includes('onerror') === true");
        let shown = browser.text("#found .key");
        assert!(!shown.contains('\u{202e}'), "{shown:?}");
        browser.eval("document.getElementById('found').replaceChildren()");
    }
    // Bytes that no text box can hold.
    assert_eq!(
        Client::new()
            .post(&cluster.nodes[0].url("%00%FF"), &json!("bytes"))
            .status,
        201
    );
    browser.click("#encoded");
    look_for(browser, "%00%FF");
    browser.wait("document.querySelector('.sibling pre')?.innerText === '\"bytes\"'");
    browser.click("#encoded");
    assert_eq!(
        browser.eval("document.querySelectorAll('img[src=x]').length"),
        0
    );
    assert_eq!(browser.eval("typeof window.owned"), "undefined");
}

/// One request with headers that no library would send, and the status of its answer.
fn raw(address: &str, head: &str) -> u16 {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("{head}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

fn a_foreign_page_gets_nothing(cluster: &Cluster) {
    let admin = &cluster.nodes[0].admin;
    let page = Client::new().get(&format!("http://{admin}/"));
    let policy = page.header("content-security-policy");
    for part in [
        "default-src 'none'",
        "script-src 'self'",
        "frame-ancestors 'none'",
    ] {
        assert!(policy.split("; ").any(|is| is == part), "{policy}");
    }
    let delete = "DELETE /v1/cart HTTP/1.1\r\nhost: 127.0.0.1:1";
    let rows = [
        (
            "GET /status HTTP/1.1\r\nhost: rebound.example.org".to_owned(),
            403,
        ),
        (
            "GET /explore?key=cart HTTP/1.1\r\nhost: rebound.example.org".to_owned(),
            403,
        ),
        (format!("{delete}\r\norigin: http://evil.example.org"), 403),
        (format!("{delete}\r\norigin: null"), 403),
        (format!("{delete}\r\norigin: http://127.0.0.1:2"), 403),
        (
            "PUT /background HTTP/1.1\r\nhost: 127.0.0.1:1\r\norigin: http://evil.example.org"
                .to_owned(),
            403,
        ),
        ("GET /status HTTP/1.1\r\nhost: localhost".to_owned(), 200),
        (format!("{delete}\r\norigin: http://127.0.0.1:1"), 200),
    ];
    for (head, status) in rows {
        assert_eq!(raw(admin, &head), status, "{head}");
    }
}

/// An image of one red pixel.
const POINT: &str =
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVR4nGP4z8AAAAMBAQDJ/pLvAAAAAElFTkSuQmCC";

#[test]
#[ignore = "make test-full, busy"]
fn keys_are_found_by_their_prefixes_and_values_are_shown_and_edited() {
    let cluster = Cluster::start(3);
    let client = Client::new();
    let picture = json!({"type": "image/png", "base64": POINT});
    let long =
        json!({"user": "ada", "roles": ["reader", "writer"], "of": {"team": "analytical engines"}});
    let all = [
        ("cart%2F1", &json!(7)),
        ("cart%2Fnew%2F2", &long),
        ("photos%2F1", &picture),
    ];
    for (key, value) in all {
        let url = format!("{}?ttl=3600", cluster.nodes[1].url(key));
        assert_eq!(client.post(&url, value).status, 201);
    }
    let browser = Browser::start();
    open(&browser, &cluster, "");
    browser.wait("!document.getElementById('main').hidden");
    let listed = |names: &str| {
        browser.wait(&format!(
            "[...document.querySelectorAll('.names button')].map(e => e.innerText).join(' ') === '{names}'"
        ));
    };
    browser.click("#browse");
    listed("cart/ photos/");
    browser.click(".names li:nth-child(2) button");
    listed("1");
    browser.click(".names button");
    browser.wait("document.querySelector('.sibling img')?.naturalWidth === 1");
    browser.click("#keys nav button");
    listed("cart/ photos/");
    browser.click(".names li:nth-child(1) button");
    listed("new/ 1");
    browser.click(".names li:nth-child(1) button");
    listed("2");
    browser.click(".names button");
    browser.wait("document.querySelectorAll('.tree details[open]').length === 3");
    let shown = browser.text(".tree");
    assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), long);
    browser.click(".tree details details summary");
    browser.wait("!document.querySelector('.tree').innerText.includes('analytical')");
    assert!(browser.text(".tree").contains("reader"));
    browser.click(".merge summary");
    browser.click("#merged");
    browser.eval("document.getElementById('merged').select()");
    browser.write("\"edited\"");
    browser.click(".merge button");
    browser.wait("document.getElementById('sure').open");
    browser.click("#sure-yes");
    browser.wait("document.querySelector('.sibling pre')?.innerText === '\"edited\"'");
    let edited = client.get(&cluster.nodes[2].url("cart%2Fnew%2F2"));
    assert_eq!(edited.values(), [json!("edited")]);
    assert!(edited.json()["expires"][0].is_string(), "{edited:?}");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "make test-full, busy"]
fn who_may_only_see_the_cluster_is_shown_no_record() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = dir.path().join("tokens");
    let mut made = std::process::Command::new(this_build());
    made.args(["token", "new", "watcher", "--status", "--file"]);
    let token = String::from_utf8(made.arg(&tokens).output().unwrap().stdout).unwrap();
    let mut cluster = Cluster::prepare(3, &["--admin-token-file", tokens.to_str().unwrap()]);
    cluster.spawn_all();
    cluster.wait_ready();
    let created = Client::new().post(&cluster.nodes[0].url("secret"), &json!("plan"));
    assert_eq!(created.status, 201);
    let browser = Browser::start();
    open(&browser, &cluster, "");
    browser.wait("document.activeElement.id === 'token'");
    browser.write(token.trim());
    browser.press("Enter");
    browser.wait("document.querySelectorAll('#members-body tr').length === 3");
    browser.click("#browse");
    browser.wait("document.getElementById('keys').innerText.includes('does not grant read')");
    look_for(&browser, "secret");
    browser.wait("document.getElementById('found').innerText.includes('does not grant read')");
    assert!(!browser.text("body").contains("plan"));
}

#[test]
#[ignore = "make test-full, busy"]
fn a_file_is_imported_and_exported_as_the_commands_do_it_and_a_value_is_given_an_end() {
    let cluster = Cluster::start(1);
    let plain = (0..1200).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":[{n}]}}\n"));
    let odd = r#"{"key":{"encoded":"%FF"},"value":[{"n":18446744073709551617,"clock":"]\"}"}]}"#;
    let lines = format!("{}{odd}\n", plain.collect::<Vec<_>>().concat());
    let (browser, dir) = (Browser::start(), cluster.dir.path());
    let downloads = json!({"behavior": "allow", "downloadPath": dir});
    browser.command("Page.setDownloadBehavior", downloads);
    open(&browser, &cluster, "");
    browser.wait("!document.getElementById('main').hidden");
    browser.click("#browse");
    browser.wait("document.getElementById('keys').innerText.includes('No keys')");
    choose_file(&browser, &format!("\u{feff}{lines}\r\nno record"));
    browser.wait("document.querySelectorAll('.names li').length === 100");
    browser.wait("document.getElementById('copied').innerText.includes('created')");
    let told = browser.text("#copied");
    let wanted = "1201 created, 0 unchanged, 0 merged, 1 failed: line 1203: invalid record";
    assert!(told.starts_with(wanted), "{told}");
    browser.click("#export");
    eventually(PATIENCE, "the same lines are saved", || {
        std::fs::read_to_string(dir.join("quorate.ndjson")).is_ok_and(|saved| saved == lines)
    });
    look_for(&browser, "k0007");
    browser.wait(&format!("{SIBLINGS} === 1"));
    browser.click(".merge summary");
    browser.click("#ttl");
    browser.write("3600");
    browser.click(".merge button");
    browser.wait("document.getElementById('sure').open");
    browser.click("#sure-yes");
    browser.wait("document.querySelector('.sibling').innerText.includes('until 2')");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}
