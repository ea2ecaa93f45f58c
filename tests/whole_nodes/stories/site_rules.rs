//! Shared keys that change their engine: when sites are linked, and under a strong rule afterwards (P17, P20).

use std::cell::Cell;
use std::time::Duration;

use quorate_lab::harness::sites::until_linked;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::shard_sites::{cut, with_home};
use super::sites::{StorySite, unlinked_sites};
use super::{ask_for_rule, rules, set_rule, until_in_force, within};
use crate::commands::quorate;
use crate::seeds::for_seeds;
use crate::workloads::ask;

const SECOND: Duration = Duration::from_secs(1);

/// The prefix of the HTTP keys that the sites share.
const IDS: &str = "ids/";

impl StorySite {
    async fn put(&self, name: &str, value: &str) {
        let line = format!(r#"PUT /v1/{IDS}{name}?clock=latest {{"value":"{value}"}}"#);
        within(30, "the home takes a write", async || {
            self.http("", &line).await["status"].as_u64() < Some(300)
        })
        .await;
    }

    /// The values of a key in the first answer that a read with this query gets.
    async fn values(&self, name: &str, query: &str) -> Value {
        let mut answer = Value::Null;
        within(30, "the home answers a read", async || {
            answer = self.http("", &format!("GET /v1/{IDS}{name}{query}")).await;
            answer["status"] == 200 || answer["status"] == 404
        })
        .await;
        answer.get("value").cloned().unwrap_or(json!([]))
    }
}

/// What the clients of both sites know of the counter that they share.
#[derive(Default)]
struct SharedCounter {
    highest: Cell<u64>,
    acknowledged: [Cell<u64>; 2],
    unknown: Cell<u64>,
    is_over: Cell<bool>,
}

impl SharedCounter {
    /// Adds and reads in turn. No answer may show less than an earlier one of any site.
    async fn count(&self, site: &StorySite, place: usize) {
        let at = site.cluster.all_nodes()[1].client();
        let (path, addition) = (format!("/v1/{IDS}next?mode=strict"), json!({"add": 1}));
        for adds in [true, false]
            .into_iter()
            .cycle()
            .take_while(|_| !self.is_over.get())
        {
            let least = self.highest.get() + u64::from(adds);
            let method = if adds { "PATCH" } else { "GET" };
            let answer = ask(&at, method, &path, adds.then_some(&addition)).await;
            let (status, answer) = answer.unwrap_or_default();
            if status == 200 || status == 404 {
                let sum = answer["value"][0].as_u64().unwrap_or(0);
                assert!(
                    sum >= least,
                    "{method} at {at} shows less than {least}: {answer}"
                );
                self.highest.update(|it| it.max(sum));
                self.acknowledged[place].update(|it| it + u64::from(adds));
            } else if adds && answer["outcome"] != "not_applied" {
                self.unknown.update(|it| it + 1);
            }
            sleep(SECOND / 25).await;
        }
    }

    async fn until_more_in_both(&self) {
        for count in &self.acknowledged {
            let wanted = count.get() + 5;
            within(60, "a site counts on", async || count.get() >= wanted).await;
        }
    }

    fn check(&self, values: &Value) {
        let least: u64 = self.acknowledged.iter().map(Cell::get).sum();
        let allowed = least..=least + self.unknown.get();
        assert!(
            allowed.contains(&values[0].as_u64().unwrap()),
            "{values} is not in {allowed:?}"
        );
    }
}

#[test]
fn p17_shared_redis_keys_without_a_home_become_ordinary_on_request_and_a_joining_site_follows() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &unlinked_sites(&world, 3, "").await;
        assert_eq!(
            eu.say("INCR likes|SELECT 1|INCRBY id 7").await,
            ":1|+OK|:7|"
        );
        eu.change(
            "create",
            json!({"name": "eu", "share": ["redis/0/", "redis/1/"]}),
        )
        .await;
        eu.name_home("redis/1/", "eu").await;
        let strong = rules(&eu.cluster).await["rules"].take();
        let other = json!({"name": "us", "addresses": us.operated.addresses});
        let answer = ask(&eu.cluster.admin(0), "POST", "/sites/add", Some(&other)).await;
        let (status, answer) = answer.unwrap();
        assert_eq!((status, &answer["code"]), (409, &json!("still_strong")));
        assert_eq!(rules(&eu.cluster).await["rules"], strong);
        assert_eq!(eu.shown().await["sites"], json!([]));

        let (address, admin) = (&us.operated.addresses[0], eu.cluster.admin(0));
        quorate(&format!("site add us {address} --yes --admin {admin}"))
            .await
            .unwrap();
        us.change(
            "join",
            json!({"name": "us", "addresses": eu.operated.addresses}),
        )
        .await;
        until_linked(&[eu.operated.clone(), us.operated.clone()])
            .await
            .unwrap();
        let wanted = [("redis/", "strong"), ("redis/0/", "ordinary")];
        let wanted = json!(wanted.map(|it| json!({"prefix": it.0, "state": it.1, "caches": []})));
        for site in [eu, us] {
            assert_eq!(rules(&site.cluster).await["rules"], wanted);
        }
        assert_eq!(us.say("GET likes").await, "$1|1|");
        us.until_reply("SELECT 1|INCR id", "+OK|:8|").await;

        cut(&world, &[eu, us]);
        sleep(10 * SECOND).await;
        for site in [eu, us] {
            assert_eq!(site.say("INCR likes").await, ":2|");
        }
        assert!(us.say("SELECT 1|GET id").await.starts_with("+OK|-TRYAGAIN"));
        cut(&world, &[]);
        for site in [eu, us] {
            site.until_reply("GET likes", "$1|3|").await;
        }
    });
}

/// The home moves its keys first with the first seed, and last with the second. The other site moves outdated copies.
#[test]
fn p20_shared_http_keys_become_strong_under_load_site_by_site_although_a_copy_lags() {
    for_seeds(1..=2, |world| async move {
        let [eu, us] = &with_home(&world, 3, IDS, true).await;
        for name in ["kept", "changed", "deleted"] {
            eu.put(name, "old").await;
        }
        let has_copy = async || us.values("deleted", "").await == json!(["old"]);
        within(10, "us has a copy", has_copy).await;
        let check_keys = async || {
            for site in [us, eu] {
                let mut shown = Vec::new();
                for name in ["kept", "changed", "deleted", "created"] {
                    shown.push(site.values(name, "").await);
                }
                let name = site.operated.name;
                assert_eq!(
                    json!(shown),
                    json!([["old"], ["new"], [], ["new"]]),
                    "{name}"
                );
            }
        };
        let counter = SharedCounter::default();
        let steps = async {
            counter.until_more_in_both().await;
            us.refuse_calls(true);
            eu.put("changed", "new").await;
            eu.put("created", "new").await;
            assert_eq!(eu.http("", "DELETE /v1/ids/deleted").await["status"], 200);
            let [first, second] = if world.seed == 1 { [eu, us] } else { [us, eu] };
            assert_eq!(us.values("changed", "").await, json!(["old"]));
            set_rule(&first.cluster, IDS, true).await;
            // The first site deletes the keys from its ring, and those tombstones must not reach the second.
            us.refuse_calls(false);
            sleep(15 * SECOND).await;
            assert_ne!(eu.shown().await["list"], us.shown().await["list"]);
            assert_eq!(eu.values("kept", "?mode=strict").await, json!(["old"]));
            set_rule(&second.cluster, IDS, true).await;
            check_keys().await;
            counter.until_more_in_both().await;
            for site in [us, eu] {
                site.name_home(IDS, "us").await;
            }
            check_keys().await;
            counter.until_more_in_both().await;
            counter.is_over.set(true);
        };
        tokio::join!(counter.count(eu, 0), counter.count(us, 1), steps);
        cut(&world, &[eu, us]);
        counter.check(&us.values("next", "?mode=strong").await);
    });
}

#[test]
fn p20_a_new_home_moves_its_keys_to_the_shard_only_with_the_last_writes_of_the_former_one() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &with_home(&world, 1, IDS, true).await;
        us.put("key", "old").await;
        us.refuse_calls(true);
        eu.put("key", "new").await;
        for site in [eu, us] {
            site.name_home(IDS, "us").await;
        }
        ask_for_rule(&us.cluster, IDS, true).await;
        sleep(10 * SECOND).await;
        let shown = rules(&us.cluster).await;
        assert!(
            shown["waiting_for"].to_string().contains("the home of"),
            "{shown}"
        );
        us.refuse_calls(false);
        until_in_force(&us.cluster).await;
        set_rule(&eu.cluster, IDS, true).await;
        for site in [us, eu] {
            assert_eq!(site.values("key", "?mode=strong").await, json!(["new"]));
        }
    });
}

#[test]
fn no_command_leaves_a_shared_strong_key_without_a_home() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = with_home(&world, 1, "redis/0/", true).await;
        let no_home = json!({"prefix": "redis/0/", "site": null});
        for site in [&eu, &us] {
            (site.refuses("/sites/home", no_home.clone(), "need a home")).await;
        }
        eu.cluster.kill(0).unwrap();
        let forget = json!({"name": "eu"});
        (us.refuses("/sites/forget", forget.clone(), "quorate site home")).await;
        us.name_home("redis/0/", "us").await;
        us.change("forget", forget).await;
    });
}

/// Without a home, that site would take writes by itself, which the home's keys later replace.
#[test]
fn p20_a_site_cannot_remove_a_home_whose_keys_another_site_has_made_strong() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &with_home(&world, 1, IDS, true).await;
        us.put("key", "old").await;
        set_rule(&eu.cluster, IDS, true).await;
        let no_home = json!({"prefix": IDS, "site": null});
        us.refuses("/sites/home", no_home, "strong").await;
    });
}

#[test]
fn a_shared_strong_key_expires_in_its_home_and_leaves_both_sites() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &with_home(&world, 1, "redis/0/", true).await;
        us.until_reply("SET lock 1 EX 20|WAIT 1 0", "+OK|:1|").await;
        within(5, "us has a copy", async || us.stored("keys").await == 1).await;
        let is_gone = async || eu.stored("keys").await + us.stored("keys").await == 0;
        within(60, "the lock expires", is_gone).await;
    });
}
