//! The commands that the console advises, typed as it shows them.

use serde_json::json;

use super::editing::page_of;
use super::explorer::choose_file;
use crate::support::advice::{advised, obey, typed};
use crate::support::browser::Browser;
use crate::support::{Client, Cluster};

/// Waits until the page contains `text`, and returns the whole text of the page.
fn page_with(browser: &Browser, text: &str) -> String {
    browser.wait(&format!("document.body.innerText.includes('{text}')"));
    browser.text("body")
}

#[test]
#[ignore = "make test-full"]
fn a_file_that_is_too_large_for_the_page_is_imported_and_exported_as_advised() {
    let cluster = Cluster::start(1);
    let (node, browser) = (&cluster.nodes[0], page_of(&cluster));
    let path = cluster.dir.path().join("lines");
    let file = path.to_str().unwrap();
    let values = |key: &str| Client::new().get(&node.url(key)).values();
    browser.click("#browse");

    // The page rejects an oversized file by its `size` alone, so a faked size is enough.
    browser.eval("Object.defineProperty(File.prototype, 'size', { value: 2 ** 30 }) && true");
    let line = json!({"key": "large", "value": [1]}).to_string();
    std::fs::write(file, &line).unwrap();
    choose_file(&browser, &line);
    let page = page_with(&browser, "the file exceeds");
    obey(node, &page, "quorate import FILE", &[("FILE", file)]);
    assert_eq!(values("large"), [1]);

    // The export checks its size by adding up the lengths of its pages, so a faked length is enough.
    browser.eval(
        "(text => Response.prototype.text = function () { \
           return this.url.includes('values=true') ? { length: 2 ** 30 } : text.call(this) \
         })(Response.prototype.text) && true",
    );
    browser.click("#export");
    let page = page_with(&browser, "the export exceeds");
    let exported = obey(node, &page, "quorate export", &[]);
    assert!(exported.contains(r#"{"key":"large""#));
}

#[test]
#[ignore = "make test-full, busy"]
fn the_command_that_a_blocked_plan_advises_shows_the_way_out() {
    let mut cluster = Cluster::start(5);
    cluster.nodes[2].kill();
    cluster.nodes[3].kill();
    for old in ["n3", "n4"] {
        let new = cluster.add_staged();
        let replace = format!("quorate cluster replace {old} {new}");
        typed(&cluster.nodes[0], &replace);
    }
    let page = page_with(&page_of(&cluster), "For the way out");
    let plan = advised(&page, "quorate cluster plan")[0];
    let plan = typed(&cluster.nodes[0], &format!("{plan} -o table"));
    assert_eq!(advised(&plan, "quorate cluster forget").len(), 2, "{plan}");
}
