//! Refusals and the status of sites advise commands. These tests run them exactly as printed.

use serde_json::json;

use crate::support::advice::{
    advised, obey, obey_rejoin, printed_with, refusal, shown_by, try_typed, typed,
};
use crate::support::sites::{LINK_TIME, TestSite, two_sites};
use crate::support::{Client, eventually};

const STATUS: &str = "quorate site status";
const ADD: &str = "quorate site add";
const JOIN: &str = "quorate site join";
const REJOIN: &str = "quorate site rejoin";

/// Waits until the site's status contains `text`, and returns the status from that text to its end.
fn problem(site: &TestSite, text: &str) -> String {
    let status = printed_with(site.node(), "quorate site status -o table", text);
    status[status.find(text).unwrap()..].to_owned()
}

/// Checks that a new value gets from one site to the other.
fn assert_linked(from: &TestSite, to: &TestSite, value: &str) {
    let url = |site: &TestSite| site.node().url("key");
    from.wait_stage("linked");
    to.wait_stage("linked");
    let written = Client::new().put(&url(from), &json!(value), "latest");
    assert_eq!(written.status, 200, "{written:?}");
    eventually(LINK_TIME, value, || {
        Client::new().get(&url(to)).values() == [value]
    });
}

#[test]
#[ignore = "make test"]
fn a_wrong_address_and_a_name_in_use_are_corrected_as_advised() {
    let [eu, mut us, other] = ["eu", "us", "us"].map(|name| TestSite::start(name, 1, &[]));
    let [at_eu, at_us, at_other] = [&eu, &us, &other].map(|site| site.addresses[0].clone());
    eu.create(&["key", "lock"]);
    let joining = [("NAME", "us"), ("HOST:PORT", &*at_eu)];
    let join = format!("{JOIN} us {at_eu}");

    let unlisted = printed_with(us.node(), &join, "is not among the sites");
    obey(eu.node(), &unlisted, ADD, &[("ADDRESS", &at_other)]);
    let no_site = refusal(other.node(), "quorate site home key eu");
    let creating = [("NAME", "ap"), ("PREFIX", "key")];
    obey(other.node(), &no_site, "quorate site create", &creating);
    let misdirected = problem(&eu, "its address belongs to site ap");
    let correct = [("NAME", "us"), ("HOST:PORT", &*at_us)];
    obey(eu.node(), &misdirected, ADD, &correct);
    let absent = problem(&eu, "it has not joined yet");
    let joined = obey(us.node(), &absent, JOIN, &joining);
    assert!(shown_by(us.node(), &joined, STATUS).contains("site us"));
    assert_linked(&eu, &us, "first");
    for mistyped in ["forget su --yes", "home lock su", "wait su"] {
        let (_, unknown) = try_typed(eu.node(), &format!("quorate site {mistyped} -o table"));
        assert!(shown_by(eu.node(), &unknown, STATUS).contains("\nus "));
    }

    let home = "quorate site home lock us -o table";
    typed(eu.node(), home);
    let differing = problem(&us, "another list of sites, homes or strong prefixes");
    let has_home = |site: &TestSite| {
        shown_by(site.node(), &differing, STATUS).contains("the home of \"lock\" is us")
    };
    assert_eq!([&eu, &us].map(has_home), [true, false]);
    let repeated = typed(us.node(), home);
    assert!(shown_by(us.node(), &repeated, STATUS).contains("the home of \"lock\" is us"));
    assert_linked(&eu, &us, "second");

    let taken = printed_with(other.node(), &join, "another cluster is site us");
    us.cluster.kill_all();
    let forget = advised(&taken, "quorate site forget")[0];
    typed(eu.node(), &format!("{forget} --yes"));
    let homeless = problem(&eu, "the home of \"lock\" was site us");
    let home = [("PREFIX", "lock"), ("NAME", "eu")];
    obey(eu.node(), &homeless, "quorate site home", &home);
    obey(eu.node(), &taken, ADD, &[("HOST:PORT", &at_other)]);
    typed(other.node(), &format!("{join} --wait"));
    assert_linked(&eu, &other, "third");
    problem(&eu, "All well");
    typed(eu.node(), "quorate create lock 1");
}

#[test]
#[ignore = "make test-full"]
fn a_forgotten_or_closed_site_and_a_field_that_both_have_set_are_mended_as_advised() {
    let [eu, us] = two_sites(1, &[], &["key"]);
    a_field_gets_the_chosen_value(&eu, &us);
    typed(us.node(), "quorate expiry set key-session/ --default 1h");
    let differing = problem(&eu, "other expiry rules");
    let rules = [&eu, &us].map(|site| obey(site.node(), &differing, "quorate expiry", &[]));
    assert_eq!(rules.map(|it| it.contains("key-session/")), [false, true]);

    eu.change("forget", &json!({"name": "us"}));
    let unlisted = problem(&us, "it does not list this site");
    let adding = [("NAME", "us"), ("HOST:PORT", &*us.addresses[0])];
    obey(eu.node(), &unlisted, ADD, &adding);
    let here = problem(&us, "it has forgotten this site");
    let there = problem(&eu, "it was forgotten");
    obey_rejoin(us.node(), &[&unlisted, &here, &there]);
    assert_linked(&eu, &us, "after a forget");

    for (site, other) in [(&eu, &us), (&us, &eu)] {
        site.change("forget", &json!({"name": other.name}));
    }
    eu.add(&us);
    us.add(&eu);
    obey_rejoin(us.node(), &[&problem(&us, "have forgotten each other")]);
    assert_linked(&eu, &us, "after two");

    // An interrupted rejoin leaves the site closed.
    us.change("close", &json!({}));
    let here = problem(&us, "takes no writes of shared keys");
    obey_rejoin(us.node(), &[&here]);
    assert_linked(&us, &eu, "after a close");
    us.change("close", &json!({}));
    let refused = printed_with(us.node(), "quorate put key 1", "takes no writes");
    typed(
        us.node(),
        &format!("{} --yes", advised(&refused, REJOIN)[0]),
    );
    assert_linked(&us, &eu, "after a refused write");

    for (site, other) in [(&eu, &us), (&us, &eu)] {
        site.change("forget", &json!({"name": other.name}));
    }
    eu.add(&us);
    let join = format!("{JOIN} us {}", eu.addresses[0]);
    let filled = printed_with(us.node(), &join, "has keys under the shared prefixes");
    let confirmed = format!("{} --yes", eu.addresses[0]);
    obey(us.node(), &filled, REJOIN, &[("HOST:PORT", &confirmed)]);
    assert_linked(&eu, &us, "as a former site");

    eu.change("forget", &json!({"name": "us"}));
    eu.add(&us);
    let refusals = [
        printed_with(us.node(), &join, "is site us already"),
        printed_with(eu.node(), "quorate site rejoin --yes", "has forgotten us"),
    ];
    let [here, there] = (refusals.each_ref()).map(|text| advised(text, REJOIN)[0]);
    assert_eq!(here, there);
    typed(us.node(), &format!("{here} --yes"));
    assert_linked(&eu, &us, "after a refused join");
}

fn a_field_gets_the_chosen_value(eu: &TestSite, us: &TestSite) {
    eu.cut();
    us.cut();
    typed(eu.node(), "quorate field set key-map name Ada");
    typed(us.node(), "quorate field set key-map name Bob");
    eu.heal();
    us.heal();
    us.wait_for(eu);
    let conflict = typed(eu.node(), "quorate get key-map");
    let chosen = [("KEY", "key-map"), ("NAME", "name"), ("VALUE", "Ada")];
    obey(eu.node(), &conflict, "quorate field set", &chosen);
    let map = Client::new().get(&eu.node().url("key-map")).json();
    assert_eq!(map["value"], json!([{"name": "Ada"}]));
    assert_eq!(map.get("conflicts"), None);
}

#[test]
#[ignore = "make test"]
fn the_reports_that_a_copying_site_points_to_name_its_state_and_its_silent_member() {
    let mut eu = TestSite::start("eu", 3, &[]);
    let [us, ap] = ["us", "ap"].map(|name| TestSite::start(name, 1, &[]));
    eu.create(&["key"]);
    eu.add(&us);
    us.cut();
    let join = format!("{JOIN} us {} -o table", eu.addresses[0]);
    let joined = printed_with(us.node(), &join, "until the copy is complete");
    let file = us.cluster.dir.path().join("saved");
    let save = format!("{REJOIN} --yes --save {}", file.display());
    for text in [joined, refusal(us.node(), &save)] {
        assert!(shown_by(us.node(), &text, STATUS).contains("copying"));
    }
    let incomplete = us.try_change("close", &json!({})).body;
    let rejoin = advised(&incomplete, REJOIN)[0];
    typed(us.node(), &format!("{rejoin} --yes"));
    us.heal();
    assert_linked(&eu, &us, "copied");

    us.change("close", &json!({}));
    let join = format!("{JOIN} ap {}", us.addresses[0]);
    let refused = printed_with(ap.node(), &join, "suspended, closed or copying");
    assert!(shown_by(us.node(), &refused, STATUS).contains("takes no writes"));

    eu.cluster.nodes[2].kill();
    let silent = problem(&eu, "no answer from n3");
    eventually(LINK_TIME, "the status names n3", || {
        shown_by(eu.node(), &silent, "quorate status").contains("n3 does not answer")
    });
}

#[test]
#[ignore = "make test-full"]
fn a_site_that_is_a_minute_behind_points_to_the_status_of_the_other() {
    let [eu, us] = two_sites(1, &[], &["key"]);
    us.slow_down(2000);
    let value = json!("v".repeat(1000));
    for key in 0..300 {
        Client::new().put(&eu.node().url(&format!("key{key}")), &value, "latest");
    }
    let mut status = String::new();
    eventually(2 * LINK_TIME, "the lag is named", || {
        status = typed(eu.node(), "quorate site status -o table");
        status.contains("check the link's bandwidth")
    });
    assert!(shown_by(us.node(), &status, "quorate status").contains("1 of 1 nodes ready"));
}

#[test]
#[ignore = "make test"]
fn a_lost_home_saves_its_unsent_strong_writes_and_then_follows_the_new_home() {
    let [eu, us] = two_sites(1, &[], &["id"]);
    let ends_with = |site: &TestSite, value: u64| {
        eventually(LINK_TIME, "the home answers", || {
            Client::new().get(&site.node().url("id")).values() == [json!(value)]
        });
    };
    let put = |site: &TestSite, value: u64| {
        eventually(LINK_TIME, "the home takes the write", || {
            let url = site.node().url("id");
            Client::new().put(&url, &json!(value), "latest").status == 200
        });
    };
    for site in [&eu, &us] {
        typed(site.node(), "quorate site home id us");
    }
    put(&eu, 0);
    for site in [&eu, &us] {
        typed(site.node(), "quorate strong set id");
    }
    put(&eu, 1);
    us.wait_for(&eu);
    eu.cut();
    us.cut();
    put(&us, 2);
    typed(eu.node(), "quorate site home id eu");
    eu.change("forget", &json!({"name": "us"}));
    ends_with(&eu, 1);
    put(&eu, 3);

    eu.heal();
    us.heal();
    eu.add(&us);
    let file = us.cluster.dir.path().join("unsent.jsonl");
    problem(&us, "it has forgotten this site");
    typed(
        us.node(),
        &format!("{REJOIN} --yes --save {}", file.display()),
    );
    let saved = std::fs::read_to_string(file).unwrap();
    assert!(saved.contains("\"id\"") && saved.contains("[2]"), "{saved}");
    ends_with(&us, 3);
    put(&us, 4);
    ends_with(&eu, 4);
}

#[test]
#[ignore = "make test"]
fn shared_keys_become_strong_although_the_rule_was_set_before_their_home_had_opened() {
    let [eu, us] = two_sites(1, &[], &["key"]);
    eu.cut();
    us.cut();
    for site in [&eu, &us] {
        typed(site.node(), "quorate site home key us");
    }
    // This rule may stay pending during the cut.
    try_typed(eu.node(), "quorate strong set key --wait 5");
    eu.heal();
    us.heal();
    typed(us.node(), "quorate strong set key");
    eu.node().wait_for_rules();
    eventually(LINK_TIME, "the home serves the other site", || {
        Client::new().get(&eu.node().url("key?mode=strong")).status == 404
    });
    assert_linked(&eu, &us, "strong");
}
