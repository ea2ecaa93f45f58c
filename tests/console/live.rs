//! The list of keys, the open key and an `EventSource` follow what other clients write.

use serde_json::json;

use super::editing::{confirm, fill, lists, page_of, show_key, shows, write};
use super::open;
use crate::support::browser::Browser;
use crate::support::http::escaped;
use crate::support::{Client, Cluster};

const ROWS: &str = "[...document.querySelectorAll('.names li')].map(e => \
    (e.querySelector('.size') ? e.firstChild : e).textContent).join('|')";

/// The timer of `POLL_MS` in `live.js` never fires, so only a watch can update the list.
const WITHOUT_POLLING: &str = "{ const real = setTimeout; window.polls = false; \
    window.setTimeout = (go, ms) => (ms !== 3000 || polls ? real(go, ms) : 0) }";

/// Each watch gets more keys than the page accepts, and then nothing.
const WITH_A_LARGE_PREFIX: &str = "{ const real = fetch; polls = true; \
    const keys = 'event: put\\ndata: {}\\n\\n'.repeat(10001); \
    window.fetch = async (path, init) => { \
        if (!path.includes('watch=true')) return real(path, init); \
        return new Response(new ReadableStream({ start(body) { \
            body.enqueue(new TextEncoder().encode(keys)); \
            init.signal.onabort = () => body.error(init.signal.reason) } })) } }";

#[test]
#[ignore = "make test-full, busy"]
fn the_list_of_keys_follows_writes_and_keeps_the_focus() {
    let cluster = Cluster::start(3);
    let (client, other) = (Client::new(), &cluster.nodes[1]);
    let write = |key: &str, value| {
        let answer = client.put(&other.url(&escaped(key)), &json!(value), "latest");
        assert_eq!(answer.status, 200, "{answer:?}");
    };
    let browser = Browser::start();
    let listed = |rows: &str| browser.wait(&format!("{ROWS} === {}", json!(rows)));
    write("m", 1);
    open(&browser, &cluster, "");
    browser.wait("!document.getElementById('main').hidden");
    browser.eval(WITHOUT_POLLING);
    browser.click("#browse");
    listed("m1 B");
    browser.wait("document.activeElement.textContent === 'All keys'");
    browser.eval("document.querySelector('.names button').focus()");

    write("<img src=x>", 1);
    write("folder/a", 1);
    write("m", 100);
    listed("folder/|<img src=x>1 B|m3 B");
    for key in ["<img src=x>", "folder/a"] {
        assert_eq!(client.delete(&other.url(&escaped(key))).status, 200);
    }
    listed("m3 B");
    assert_eq!(browser.eval("document.activeElement.textContent"), "m");

    browser.click("#browse");
    browser.eval(WITH_A_LARGE_PREFIX);
    browser.click("#browse");
    listed("m3 B");
    write("z", 1);
    listed("m3 B|z1 B");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "make test-full, busy"]
fn the_open_key_follows_writes_unless_it_is_being_edited() {
    let cluster = Cluster::start(1);
    let (node, browser) = (&cluster.nodes[0], page_of(&cluster));
    browser.eval(WITHOUT_POLLING);
    show_key(&browser, "ä/k");
    let put = |value| write(node, "PUT /kv/%C3%A4/k", &json!(value));
    put("one");
    shows(&browser, ".sibling pre", "one");
    browser.click("#lifetime");
    put("two");
    shows(&browser, ".sibling pre", "two");
    assert_eq!(browser.eval("document.activeElement.id"), "lifetime");

    browser.click(".merge summary");
    fill(&browser, "#merged", "mine");
    put("theirs");
    shows(&browser, "#outdated", "This key has changed");
    assert_eq!(browser.eval("document.activeElement.value"), "mine");
    // The edit replaces only the value that it began with.
    confirm(&browser, ".merge button");
    shows(&browser, "#found h3", "2 values in conflict");

    fill(&browser, "#lifetime", "60");
    put("three");
    shows(&browser, "#outdated", "This key has changed");
    browser.click("#reload");
    lists(&browser, ".sibling pre", "\"three\"");
    assert_eq!(Client::new().delete(&node.url("%C3%A4%2Fk")).status, 200);
    shows(&browser, "#found h3", "no value");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

/// Notes the events of a watch in `seen`.
const EVENT_SOURCE: &str = "{ window.seen = []; \
    const source = new EventSource('/v1/?watch=true'); \
    for (const name of ['put', 'delete', 'ready', 'reset']) \
        source.addEventListener(name, (e) => seen.push(JSON.parse(e.data).key ?? name)) }";

#[test]
#[ignore = "make test-full, busy"]
fn an_event_source_that_reconnects_gets_a_reset() {
    let mut cluster = Cluster::start(1);
    let browser = page_of(&cluster);
    write(&cluster.nodes[0], "PUT /kv/a", &json!(1));
    browser.eval(EVENT_SOURCE);
    browser.wait("seen.join() === 'a,ready'");
    // The page stands still, so that it does not reconnect before the key is deleted.
    browser.command("Debugger.enable", json!({}));
    browser.command("Debugger.pause", json!({}));
    cluster.nodes[0].kill();
    cluster.nodes[0].spawn();
    cluster.wait_ready();
    assert_eq!(Client::new().delete(&cluster.nodes[0].url("a")).status, 200);
    browser.command("Debugger.disable", json!({}));
    browser.wait("seen.join() === 'a,ready,reset,ready'");

    // The events of the node go on after the last one that an `EventSource` has.
    let repeats_the_first = "fetch('/events?after=0', { headers: { 'last-event-id': '1' } }) \
        .then((answer) => answer.body.getReader().read()) \
        .then(({ value }) => new TextDecoder().decode(value).includes('id: 1\\n'))";
    browser.wait("document.getElementById('events').innerText.split('started').length > 1");
    assert_eq!(browser.eval(repeats_the_first), false);
}
