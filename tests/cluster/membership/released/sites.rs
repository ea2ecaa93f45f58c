//! Two sites of a release link again. `tests/golden/sites.sh` has made their archives: they share
//! `cart/` and Redis database 0, and `eu` is the home of the Redis keys that begin with `id:`.

use std::collections::BTreeSet;

use serde_json::json;

use super::redis_keys::{self, replies};
use super::{start_with_hints, unpack};
use crate::support::keys::are_there;
use crate::support::sites::{LINK_TIME, SITE_SECRET, TestSite};
use crate::support::{Client, eventually};

#[test]
#[ignore = "make test, busy"]
fn killed_sites_of_release_0_4_0_exchange_their_unsent_writes_and_deletes() {
    killed_sites_link_again("0.4.0");
}

#[test]
#[ignore = "make test, busy"]
fn killed_sites_of_release_0_5_0_exchange_their_unsent_writes_and_deletes() {
    killed_sites_link_again("0.5.0");
}

#[test]
#[ignore = "make test, busy"]
fn killed_sites_of_release_0_6_0_exchange_their_unsent_writes_and_deletes() {
    killed_sites_link_again("0.6.0");
}

#[test]
#[ignore = "make test, busy"]
fn killed_sites_of_release_0_7_0_exchange_their_unsent_writes_and_deletes() {
    let [eu, _us] = &killed_sites_link_again("0.7.0");
    super::strong_keys::go_on(&mut eu.redis(2), "id:strong:table");
}

fn killed_sites_link_again(release: &str) -> [TestSite; 2] {
    let [eu, us] = ["eu", "us"].map(|name| {
        let mut site = TestSite::prepare(name, 3, &[], SITE_SECRET);
        unpack(&format!("site-{name}-{release}"), &site.cluster);
        start_with_hints(&mut site.cluster);
        site
    });
    let directions = [(&eu, &us), (&us, &eu)];
    for (site, other) in directions {
        lacks_the_unsent_writes(site, &other.name);
    }
    let refused = us.redis(0).ask(&["INCR", "id:next"]).text();
    assert!(refused.starts_with("-TRYAGAIN"), "no home: {refused}");

    // Adding a listed site changes its addresses.
    eu.add(&us);
    us.add(&eu);
    eu.wait_for(&us);
    us.wait_for(&eu);
    for (site, other) in directions {
        has_the_shared_keys(site, &other.name);
        has_only_its_own_private_keys(site, &other.name);
    }
    let redis = &mut us.redis(0);
    eventually(LINK_TIME, "the home answers", || {
        !redis.ask(&["GET", "id:next"]).is_error()
    });
    assert_eq!(redis.ask(&["INCR", "id:next"]).integer(), Some(42));
    assert_eq!(eu.redis(0).ask(&["INCR", "id:next"]).integer(), Some(43));

    redis_keys::take_changes(redis, "eu-both");
    us.wait_for(&eu);
    redis_keys::are_changed(&mut eu.redis(0), "eu-both");
    [eu, us]
}

/// Asserts that a key has exactly these values.
fn holds(site: &TestSite, key: &str, values: &[&str]) {
    let values: BTreeSet<String> = values.iter().map(|it| json!(it).to_string()).collect();
    are_there(&site.cluster, &[(key.to_owned(), values)]);
}

fn lacks_the_unsent_writes(site: &TestSite, other: &str) {
    let rows = [
        ("GET total", "12"),
        ("SMISMEMBER members @ removed-by-@", "0 1"),
        ("SCARD @-both-large-set", "500"),
        ("EXISTS @-both-deleted", "1"),
        ("EXISTS @-journal-large-hash", "0"),
    ];
    replies(&mut site.redis(0), other, &rows);
    holds(site, "cart%2Fconflict", &[site.name.as_str()]);
    holds(site, &format!("cart%2Fdeleted-by-{other}"), &["first"]);
}

fn has_the_shared_keys(site: &TestSite, other: &str) {
    let redis = &mut site.redis(2);
    for writer in [site.name.as_str(), other] {
        for place in ["table", "both", "journal"] {
            redis_keys::are_edited(redis, &format!("{writer}-{place}"));
        }
        let rows = [
            ("GET total", "22"),
            ("SCARD members", "502"),
            ("SMISMEMBER members @ removed-by-@", "1 0"),
        ];
        replies(redis, writer, &rows);
    }
    holds(site, "cart%2Fconflict", &["eu", "us"]);
    for name in ["deleted-by-eu", "deleted-by-us", "forgotten"] {
        let url = site.node().url(&format!("cart%2F{name}?mode=strict"));
        let read = Client::new().get(&url);
        assert_eq!(read.status, 404, "{name} in {}: {read:?}", site.name);
    }
}

fn has_only_its_own_private_keys(site: &TestSite, other: &str) {
    let (redis, name) = (&mut site.redis(2), site.name.as_str());
    let rows = [
        ("SELECT 1", "OK"),
        ("EXISTS @-database", "0"),
        ("SELECT 15", "OK"),
        ("EXISTS @-database", "0"),
    ];
    for place in ["table", "journal"] {
        holds(site, &format!("private-{place}"), &[name]);
        redis_keys::are_in_other_databases(redis, &format!("{name}-{place}"));
        replies(redis, &format!("{other}-{place}"), &rows);
    }
}
