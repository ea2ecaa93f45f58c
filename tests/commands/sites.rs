//! `quorate site` and `--sites`, as the users of two sites type them.

use serde_json::{Value, json};

use crate::support::advice::{advised, obey, typed};
use crate::support::sites::{LINK_TIME, TestSite, two_sites};
use crate::support::{Client, Node, eventually};

/// Runs a command, checks its exit code, and returns all that it has printed.
fn run(node: &Node, line: &str, code: i32) -> String {
    let words: Vec<&str> = line.split(' ').chain(["-o", "table"]).collect();
    let (got, out, err) = node.command_line(&words);
    assert_eq!(got, code, "{line}\n{out}{err}");
    out + &err
}

fn says(node: &Node, line: &str, code: i32, want: &str) {
    let said = run(node, line, code);
    assert!(said.contains(want), "{line}\n{said}");
}

fn put(node: &Node, key: &str, value: u64) -> u16 {
    let url = node.url(key);
    Client::new().put(&url, &json!(value), "latest").status
}

fn values(node: &Node, key: &str) -> Option<Value> {
    let answer = Client::new().get(&node.url(key)).json();
    answer.get("value").cloned()
}

#[test]
#[ignore = "make test"]
fn an_operator_links_two_sites_loses_one_and_brings_it_back() {
    let dir = tempfile::tempdir().unwrap();
    let [eu, mut us] = ["eu", "us"].map(|name| TestSite::start(name, 1, &[]));
    let (at_eu, at_us) = (&eu.addresses[0], &us.addresses[0]);
    let (eu, us) = (eu.node(), &mut us.cluster.nodes[0]);
    for key in ["a1", "a2", "b1", "own"] {
        assert_eq!(put(eu, key, 1), 200);
    }

    let no_site = run(eu, "site status", 0);
    let first = [("NAME", "eu"), ("PREFIX", "b --share a -o table")];
    let created = obey(eu, &no_site, "quorate site create", &first);
    says(
        eu,
        &format!("site join us {at_eu}"),
        1,
        "run the command in us",
    );
    says(eu, &format!("site add us {at_eu}"), 1, "name a node of us");
    let added = obey(
        eu,
        &created,
        "quorate site add",
        &[("NAME", "us"), ("HOST:PORT", at_us)],
    );
    obey(us, &added, "quorate site join", &[("HOST:PORT", at_eu)]);
    assert_eq!(
        (values(us, "b1"), values(us, "own")),
        (Some(json!([1])), None)
    );
    assert_eq!(put(eu, "a1", 2), 200);
    says(eu, "site wait us", 0, "have arrived in us");
    assert_eq!(values(us, "a1"), Some(json!([2])));
    says(eu, "site rejoin --yes", 1, "its writes still count");
    says(eu, "site wait ap", 1, "no other site ap");
    says(eu, "status", 0, "site eu: us is linked, lag ");

    us.kill();
    assert_eq!(Client::new().delete(&eu.url("a2")).status, 200);
    says(eu, "site wait us --within 0.5", 1, "have not all arrived");
    eventually(LINK_TIME, "the status names the lost site", || {
        let said = run(eu, "status", 0);
        said.starts_with("Not all well") && said.contains("quorate site forget us")
    });
    says(eu, "site forget us", 2, "add --yes");
    let status = run(eu, "status", 0);
    let forgotten = typed(
        eu,
        &format!("{} --yes", advised(&status, "quorate site forget")[0]),
    );
    says(eu, "site status", 0, "All well");

    us.spawn();
    us.wait_ready(LINK_TIME);
    let file = dir.path().join("unsent");
    let rejoin = advised(&forgotten, "site rejoin")[0].replace("FILE", file.to_str().unwrap());
    says(us, &format!("{rejoin} --yes"), 1, "quorate site add us");
    obey(eu, &forgotten, "quorate site add", &[("HOST:PORT", at_us)]);
    says(us, &rejoin, 2, "add --yes");
    // Neither refusal has closed the site.
    assert_eq!(put(us, "b2", 3), 200);
    says(us, &format!("{rejoin} --yes"), 0, "keeps 2 records");
    assert_eq!((values(us, "a2"), values(us, "b2")), (None, None));
    says(us, &format!("{rejoin} --yes"), 1, "the file exists");
    let kept = "{\"key\":\"a2\",\"value\":[1]}\n{\"key\":\"b2\",\"value\":[3]}\n";
    assert_eq!(std::fs::read_to_string(&file).unwrap(), kept);

    // An interrupted run has left a full export and its marker. The repeat only compares.
    let full = format!("{{\"key\":\"a1\",\"value\":[2]}}\n{kept}");
    std::fs::write(&file, full).unwrap();
    std::fs::write(dir.path().join("unsent.part"), "").unwrap();
    let saved = run(us, &rejoin, 0);
    assert!(saved.contains("continuing"), "{saved}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), kept);
    obey(us, &saved, "quorate import", &[]);
    assert_eq!(values(us, "b2"), Some(json!([3])));

    a_prefix_gets_a_home_and_loses_it(eu);
}

fn a_prefix_gets_a_home_and_loses_it(eu: &Node) {
    says(eu, "site home a eu", 0, "run the same command in us");
    says(eu, "site status", 0, "the home of \"a\" is eu");
    says(eu, "site home a --remove", 0, "has no home");
}

#[test]
#[ignore = "make test"]
fn a_write_waits_for_the_other_site() {
    let [eu, us] = two_sites(1, &[], &["a"]);
    let node = eu.node();
    let at = format!("--endpoints {0},{0} --timeout 60", node.client);
    for (line, key, want) in [
        ("create a1 1", "a1", Some(json!([1]))),
        ("put a2 2", "a2", Some(json!([2]))),
        ("score set a3 ada 3", "a3", Some(json!([{"ada": 3}]))),
        ("delete a1", "a1", None),
        ("delete a2 a3", "a3", None),
    ] {
        says(
            node,
            &format!("{line} --sites 3 {at}"),
            1,
            "parameter_invalid",
        );
        run(node, &format!("{line} --sites 2 {at}"), 0);
        assert_eq!(values(us.node(), key), want, "{line}");
    }
    us.cut();
    eu.cut();
    says(
        node,
        &format!("add a4 --sites 2 {at}"),
        1,
        "This site has the write",
    );
    assert_eq!(values(node, "a4"), Some(json!([1])));
}
