//! A request that fails is shown as an error, never as an empty result.

use serde_json::json;

use super::editing::{fill, lists, page_of, show_key, shows, write};
use super::explorer::look_for;
use super::open;
use super::redis::browse;
use crate::support::browser::Browser;
use crate::support::{Client, Cluster};

/// Answers the paths that match `failing` with 503.
const WITH_FAILURES: &str = r#"{ const real = fetch; window.failing = /prefix=redis|^.(events|top|cluster|history)/;
    window.fetch = async (path, init) => failing?.test(path)
        ? new Response('{"message":"too busy"}', { status: 503 }) : real(path, init) }"#;

#[test]
#[ignore = "make test-full, busy"]
fn each_panel_shows_its_failed_request() {
    let mut cluster = Cluster::start(1);
    write(&cluster.nodes[0], "PUT /kv/redis/0/user", &json!(1));
    write(&cluster.nodes[0], "PUT /kv/plain", &json!(2));
    let new = cluster.add();
    new.extra
        .extend(["--auto-commit", "false"].map(str::to_owned));
    new.spawn();
    let browser = Browser::start();
    let script = json!({"source": WITH_FAILURES});
    browser.command("Page.addScriptToEvaluateOnNewDocument", script);
    open(&browser, &cluster, "#key=user");
    for panel in [
        "#found",
        "#matches",
        "#top",
        ".events-panel",
        "#changes",
        "#strip",
    ] {
        shows(&browser, &format!("{panel} .bad-text"), "too busy");
    }
    browser.click("#matches button");
    lists(&browser, "#found h3", "user no value");
    browse(&browser, "us");
    shows(&browser, "#keys .bad-text", "too busy");
    look_for(&browser, "plain");
    lists(&browser, ".sibling pre", "2");

    browser.eval("failing = null");
    shows(&browser, "#plan", "join n2");
    shows(&browser, "#events", "n1 started");
    lists(&browser, "#events-failure, #changes-failure", " ");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "make test-full, busy"]
fn a_key_without_its_owners_is_neither_missing_nor_changed() {
    let one_copy = ["--replicas=1", "--read-quorum=1", "--write-quorum=1"];
    let mut cluster = Cluster::prepare(2, &one_copy);
    cluster.spawn_all();
    cluster.wait_ready();
    let is_on_n2 = |key: &String| {
        let url = format!("http://{}/ring/{key}", cluster.nodes[0].admin);
        Client::new().get(&url).json()["owners"] == json!(["n2"])
    };
    let key = (0..100).map(|n| format!("k{n}")).find(is_on_n2).unwrap();
    write(&cluster.nodes[1], &format!("PUT /kv/{key}"), &json!(1));
    let browser = page_of(&cluster);
    show_key(&browser, &key);
    fill(&browser, "#lifetime", "60");
    cluster.nodes[1].kill();
    shows(&browser, "#strip .totals", "n2");
    // A hidden tab ends its watch, and reads the key again when it returns.
    browser.eval("document.dispatchEvent(new Event('visibilitychange'))");
    shows(&browser, "#outdated .bad-text", "could not be read again");
    lists(&browser, ".sibling pre", "1");
    show_key(&browser, &key);
    shows(&browser, "#found h3 .bad-text", "could not be read");
    lists(&browser, "#create", "");
    browse(&browser, "k");
    shows(&browser, "#keys .bad-text", "cannot be listed");
}
