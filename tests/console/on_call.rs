//! The findings, the graphs, the filters of the key browser, and the marks on a key's copies.

use serde_json::json;

use super::editing::{lists, show_key, shows, write};
use super::explorer::{conflict, look_for};
use super::redis::browse;
use super::{open, operator, row};
use crate::support::Cluster;
use crate::support::advice::typed;
use crate::support::browser::Browser;
use crate::support::redis::{RedisConnection, start_cluster};

/// Gives the answer of `/history` a whole hour of reads, with one early peak.
const WITH_AN_HOUR: &str = "{ const real = fetch; window.fetch = async (path, init) => { \
    const answer = await real(path, init); if (path !== '/history') return answer; \
    const history = await answer.json(); \
    history.rates.get = Array.from({ length: 3600000 / history.step_ms }, (_, at) => at === 30 ? 7777 : 1); \
    return Response.json(history) } }";

/// Puts markup into every text of every finding.
const WITH_MARKUP: &str = "{ const real = fetch; window.fetch = async (path, init) => { \
    const answer = await real(path, init); if (path !== '/figures') return answer; \
    const marked = (name, it) => ['cause', 'advice', 'command'].includes(name) ? it + '<img src=x>' : it; \
    return Response.json(JSON.parse(await answer.text(), marked)) } }";

/// A JavaScript expression for the position of one side of an element.
fn edge(id: &str, side: &str) -> String {
    format!("document.getElementById('{id}').getBoundingClientRect().{side}")
}

#[test]
#[ignore = "make test-full, busy"]
fn the_findings_come_first_and_the_browser_filters_and_marks() {
    let (mut cluster, redis) = start_cluster(3, &["--zone", "eu-central-1a"]);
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
    let browser = a_healthy_page_with_the_last_hour(&cluster);

    look_for(&browser, "user:*:cart");
    lists(&browser, ".names button", "1:cart 2:cart");
    lists(&browser, ".names span", "3 B 3 B · 2 h left");
    browser.screen(1440, 900, "light");
    browser.click(".names button");
    lists(&browser, ".sibling pre", "\"a\"");
    browser.wait(&format!(
        "{} >= {}",
        edge("found", "left"),
        edge("keys", "right")
    ));
    browse(&browser, "car");
    lists(&browser, ".names button", "care cart");
    browser.click("#conflicts");
    lists(&browser, ".names button", "cart");

    a_member_is_marked_down_and_falls_behind(&browser, &cluster);
    cluster.nodes[2].kill();
    shows(
        &browser,
        "#findings [data-kind=unreachable]",
        "n3 does not answer n1",
    );
    shows(&browser, "[data-member=n3] .own", "n3 does not answer n1");
    show_key(&browser, "cart");
    browser.wait(
        "Math.abs(Date.parse(document.querySelector('.sibling .written time').innerText) - Date.now()) < 600000",
    );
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
    shows(&browser, ".replicas .differs .written", "written 2");
    client.ask(&["FLUSHALL"]);
    shows(&browser, "#events", "FLUSHALL from 127.0.0.1");
    browser.eval(WITH_MARKUP);
    for place in ["#findings .cause", "#findings .command", ".own"] {
        shows(&browser, place, "<img src=x>");
    }
    browser.screen(390, 844, "dark");
    browser.wait("document.documentElement.scrollWidth === 390");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

fn a_healthy_page_with_the_last_hour(cluster: &Cluster) -> Browser {
    let browser = Browser::start();
    let script = json!({"source": WITH_AN_HOUR});
    browser.command("Page.addScriptToEvaluateOnNewDocument", script);
    open(&browser, cluster, "");
    lists(
        &browser,
        "#live-text, #findings .problem",
        "All well: 3 of 3 nodes ready",
    );
    shows(&browser, ".tile .span", "last 60 min · peak 7777/s");
    browser.wait("document.querySelector('.spark polyline').points.length > 350");
    browser.wait(&format!(
        "/B · .*iB$/.test({}.lastChild.textContent)",
        row("n2")
    ));
    browser
}

fn a_member_is_marked_down_and_falls_behind(browser: &Browser, cluster: &Cluster) {
    operator(cluster, 0, &["down", "n3"]);
    let finding = |part: &str| format!("#findings > [data-kind=marked_down] {part}");
    shows(browser, &finding(".cause"), "n3 is marked down");
    write(&cluster.nodes[0], "PUT /kv/missed", &json!(1));
    shows(browser, &finding("[data-kind=behind]"), " behind");
    shows(browser, &finding(".since"), " ago)");
    for own in ["DOWN", "n3 is marked down", " behind"] {
        shows(browser, "[data-member=n3]", own);
    }
    lists(browser, "#live.bad", "Not all well: 2 of 3 nodes ready");
    browser.wait("document.querySelector('#ring .big').textContent === '2/3'");
    browser.wait(
        "['#findings', '#members', '#ring-note'].every(it => \
         !/not answer|AWAY/.test(document.querySelector(it).innerText))",
    );
    browser.wait(&format!(
        "{} <= {}",
        edge("findings", "bottom"),
        edge("strip", "top")
    ));
    browser.wait("[...document.querySelectorAll('.members-panel')].every(e => e.scrollWidth === e.clientWidth)");

    // A selected command stays selected while the age of its finding changes.
    browser.click(&finding(".command"));
    let since = json!(browser.text(&finding(".since")));
    browser.wait(&format!(
        "document.querySelector('{}').innerText !== {since}",
        finding(".since")
    ));
    let command = browser.eval("getSelection().toString()");
    assert_eq!(command, "quorate cluster up n3");
    typed(&cluster.nodes[0], command.as_str().unwrap());
    lists(browser, &finding(""), "");
}
