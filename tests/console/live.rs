//! The list of keys follows what other clients write.

use serde_json::json;

use crate::open;
use crate::support::browser::Browser;
use crate::support::http::escaped;
use crate::support::{Client, Cluster};

const ROWS: &str = "[...document.querySelectorAll('.names li')].map(e => e.textContent).join('|')";

/// Long timers never fire, so only a watch can update the list.
const WITHOUT_POLLING: &str = "{ const real = setTimeout; window.polls = false; \
    window.setTimeout = (go, ms) => (ms < 2000 || polls ? real(go, ms) : 0) }";

/// Each watch gets more keys than the page accepts, and then nothing.
const WITH_A_LARGE_PREFIX: &str = "{ const real = fetch; polls = true; \
    const keys = 'event: put\\ndata: {}\\n\\n'.repeat(10001); \
    window.fetch = async (path, init) => { \
        if (!path.includes('watch=true')) return real(path, init); \
        return new Response(new ReadableStream({ start(body) { \
            body.enqueue(new TextEncoder().encode(keys)); \
            init.signal.onabort = () => body.error(init.signal.reason) } })) } }";

#[test]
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
