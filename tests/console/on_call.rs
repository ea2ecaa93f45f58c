//! The verdict, the filters of the key browser, and the marks on a key's copies.

use serde_json::json;

use super::editing::{lists, page_of, show_key, shows, write};
use super::explorer::{conflict, look_for};
use super::redis::browse;
use super::row;
use crate::support::redis::{RedisConnection, start_cluster};

#[test]
#[ignore = "make test, busy"]
fn the_header_has_the_verdict_and_the_browser_filters_and_marks() {
    let (mut cluster, redis) = start_cluster(3, &[]);
    conflict(&cluster, "cart", [&json!(1), &json!(2)]);
    write(&cluster.nodes[0], "PUT /kv/care", &json!(1));
    let mut client = RedisConnection::to(&redis[0]);
    client.ask(&[
        "MSET",
        "user:1:cart",
        "a",
        "user:1:name",
        "b",
        "user:2:cart",
        "c",
    ]);
    client.ask(&["EXPIRE", "user:2:cart", "7200"]);
    let browser = page_of(&cluster);
    lists(
        &browser,
        "#live-text, #problems li",
        "All well: 3 of 3 nodes ready",
    );
    browser.wait(&format!(
        "/B · .*iB$/.test({}.lastChild.textContent)",
        row("n2")
    ));

    look_for(&browser, "user:*:cart");
    lists(&browser, ".names button", "1:cart 2:cart");
    lists(&browser, ".names span", "3 B 3 B · 2 h left");
    browser.screen(1440, 900, "light");
    browser.click(".names button");
    lists(&browser, ".sibling pre", "\"a\"");
    let edge = |id: &str, side: &str| {
        format!("document.getElementById('{id}').getBoundingClientRect().{side}")
    };
    browser.wait(&format!(
        "{} >= {}",
        edge("found", "left"),
        edge("keys", "right")
    ));
    browse(&browser, "car");
    lists(&browser, ".names button", "care cart");
    browser.click("#conflicts");
    lists(&browser, ".names button", "cart");

    cluster.nodes[2].kill();
    shows(&browser, "#live.bad", "Not all well");
    shows(&browser, "#problems", "n3 does not answer n1");
    show_key(&browser, "cart");
    lists(
        &browser,
        ".replicas .silent th, .replicas .differs th",
        "n3",
    );
    // One replica's copy is made older on its way to the page.
    browser.eval(
        "{ const real = fetch; window.fetch = async (path, init) => { const answer = await real(path, init); \
         if (!path.startsWith('/explore')) return answer; const found = await answer.json(); \
         found.replicas.find((it) => it.node === 'n2').siblings.pop(); return Response.json(found) } }",
    );
    show_key(&browser, "cart");
    lists(&browser, ".replicas .differs th", "n2");
    client.ask(&["FLUSHALL"]);
    shows(&browser, "#events", "FLUSHALL from 127.0.0.1");
    browser.screen(390, 844, "dark");
    browser.wait("document.documentElement.scrollWidth === 390");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}
