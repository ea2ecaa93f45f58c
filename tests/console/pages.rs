//! Rankings, and large values in pages.

use serde_json::{Map, Value, json};

use super::editing::{fill, lists, page_of, show_key, shows, write};
use crate::support::browser::Browser;
use crate::support::{Cluster, Node};

const CELLS: &str = ".entries :is(.rank, code)";
const FIRST_ROW: &str = ".entries li:first-child :is(.rank, code)";

/// Sets the `scores` or `fields` of a key.
fn set(node: &Node, key: &str, part: &str, entries: impl IntoIterator<Item = (String, Value)>) {
    let changes = entries.into_iter();
    let changes: Map<_, _> = changes
        .map(|(name, to)| (name, json!({"set": to})))
        .collect();
    write(node, &format!("PATCH /v1/{key}"), &json!({part: changes}));
}

#[test]
#[ignore = "make test-full, busy"]
fn a_sorted_set_is_a_ranking_and_large_values_have_pages() {
    let cluster = Cluster::start(1);
    let (node, browser) = (&cluster.nodes[0], page_of(&cluster));
    unusual_scores_and_members(&browser, node);
    writes_keep_the_page_and_the_filter(&browser, node);
    long_plain_values(&browser, node);
    a_map_near_its_size_limit(&browser, node);
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

fn unusual_scores_and_members(browser: &Browser, node: &Node) {
    let scores = json!({
        "a": "inf", "b": "inf", "<img src=x>": 1e300, "10": 2, "9": 2, "\u{fffd}ff415c00": -0.5, "z": "-inf",
    });
    set(node, "odd", "scores", scores.as_object().unwrap().clone());
    show_key(browser, "odd");
    let top = "1 b inf 1 a inf 3 <img src=x> 1e300 4 9 2 4 10 2";
    lists(
        browser,
        CELLS,
        &format!(r"{top} 6 \xffA\\\x00 -0.5 7 z -inf"),
    );
    browser.click(".entries li:has(.tag) .remove");
    lists(browser, CELLS, &format!("{top} 6 z -inf"));
}

fn writes_keep_the_page_and_the_filter(browser: &Browser, node: &Node) {
    let player = |n: u32| (format!("p{n}"), json!(n));
    set(node, "board", "scores", (1..=61).map(player));
    show_key(browser, "board");
    shows(browser, ".replicas", "sorted set · ");
    browser.click(".pager .last");
    lists(browser, CELLS, "61 p1 1");
    browser.click(".entries .remove");
    lists(browser, FIRST_ROW, "41 p21 21");
    fill(browser, ".pager .page", "2");
    lists(browser, FIRST_ROW, "21 p41 41");
    set(node, "board", "scores", [player(100)]);
    lists(browser, FIRST_ROW, "21 p42 42");
    fill(browser, ".filter", "p7");
    lists(browser, CELLS, "56 p7 7");
    set(node, "board", "scores", [player(70)]);
    lists(browser, CELLS, "2 p70 70 57 p7 7");
    browser.write("0");
    lists(browser, ".total", "1 of 62 members");
}

/// The text of each page of the open value.
fn all_pages(browser: &Browser) -> Vec<String> {
    let pages = browser.eval(
        "{ const text = () => document.querySelector('.sibling pre').textContent; \
         const [pages, next] = [[text()], document.querySelector('.pager .next')]; \
         while (next.ariaDisabled !== 'true') { next.click(); pages.push(text()) } pages }",
    );
    serde_json::from_value(pages).unwrap()
}

fn long_plain_values(browser: &Browser, node: &Node) {
    let text = format!("<b>\n\n{}end", "x🔑".repeat(3000));
    let document = json!(vec![json!({"n": u64::MAX, "s": "<i>,]\"", "e": [{}]}); 100]);
    let indented = format!("{document:#}");
    let rows = [
        ("text", json!(text), &text),
        ("string", json!(document.to_string()), &indented),
        ("json", document, &indented),
    ];
    for (key, value, shown) in rows {
        write(node, &format!("PUT /kv/{key}"), &value);
        show_key(browser, key);
        let pages = all_pages(browser);
        assert!(pages.len() > 1 && pages.concat() == *shown, "{pages:?}");
        assert!(browser.text(".replicas").chars().count() < 200);
    }
}

fn a_map_near_its_size_limit(browser: &Browser, node: &Node) {
    for n in 0..7 {
        let value = json!(format!("{}end of {n}", "x".repeat(1_000_000)));
        set(node, "map", "fields", [(n.to_string(), value)]);
    }
    show_key(browser, "map");
    lists(browser, ".entries .name", "0 1 2 3 4 5 6");
    browser.click(".entries li:last-child summary");
    shows(browser, ".entries .pager", "of 501");
    browser.click(".entries .pager .last");
    lists(browser, ".entries pre", "end of 6");
    browser.screen(390, 844, "light");
    browser.wait("document.documentElement.scrollWidth === 390");
}
