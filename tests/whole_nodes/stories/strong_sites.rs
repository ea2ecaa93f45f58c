//! Strong keys that two sites share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join, join_all, join3};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::sites::{StorySite, two_sites};
use super::{RedisTalk, mark, numbered, within};
use crate::seeds::for_seeds;
use crate::workloads::ask;

const PREFIX: &str = "redis/0/id:";

fn home(site: Option<&str>) -> Value {
    json!({"prefix": PREFIX, "site": site})
}

impl StorySite {
    /// Sets or removes the rule, and waits until that is in force in this site.
    async fn make_strong(&self, is_strong: bool) {
        let (admin, path) = (self.cluster.admin(0), "/cluster/strong");
        let body = json!({"prefix": PREFIX, "remove": !is_strong});
        within(30, "the rule is accepted", async || {
            let answer = ask(&admin, "POST", path, Some(&body)).await;
            answer.is_some_and(|it| it.0 == 200)
        })
        .await;
        within(60, "the rule is in force", async || {
            let answer = ask(&admin, "GET", path, None).await;
            answer.is_some_and(|it| it.1["pending"] == false)
        })
        .await;
    }

    /// Checks that a change is refused, and that the message names this command.
    pub(super) async fn refuses(&self, path: &str, body: Value, command: &str) {
        let answer = ask(&self.cluster.admin(0), "POST", path, Some(&body)).await;
        let answer = answer.unwrap().1;
        assert_eq!(answer["code"], "change_refused", "{path}: {answer}");
        assert!(answer.to_string().contains(command), "{path}: {answer}");
    }

    /// The status and the values of a plain HTTP read.
    async fn get(&self, name: &str) -> (u16, Value) {
        let node = self.cluster.all_nodes()[0].client();
        let answer = ask(&node, "GET", &format!("/v1/redis%2F0%2Fid:{name}"), None).await;
        let (status, body) = answer.unwrap_or_default();
        (status, body["value"].clone())
    }

    /// Waits until a Redis read of the prefix gets an answer, which needs the open home.
    async fn until_served(&self) {
        within(60, "the home serves", async || {
            self.say("EXISTS id:none").await == ":0|"
        })
        .await;
    }
}

/// Gives the prefix the home eu, and makes it strong.
async fn make_strong_at_eu(sites: [&StorySite; 2]) {
    for site in sites {
        site.change("home", home(Some("eu"))).await;
        site.make_strong(true).await;
    }
    for site in sites {
        site.until_served().await;
    }
}

/// The ids that the clients of both sites have got.
#[derive(Default)]
struct TakenIds {
    all: RefCell<BTreeSet<u64>>,
    by_site: [Cell<usize>; 2],
    is_over: Cell<bool>,
}

impl TakenIds {
    async fn take(&self, site: &StorySite, place: usize) {
        let mut client = RedisTalk::to(&site.cluster.all_nodes()[1]).await;
        while !self.is_over.get() {
            let highest = self.all.borrow().last().copied();
            let reply = client.say("INCR id:next").await;
            if let Some(id) = reply.strip_prefix(':') {
                let id: u64 = id.trim_end_matches('|').parse().unwrap();
                assert!(Some(id) > highest, "{id} follows {highest:?}");
                assert!(self.all.borrow_mut().insert(id), "{id} is given twice");
                self.by_site[place].update(|count| count + 1);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn until_more_in(&self, places: &[usize]) {
        for place in places {
            let wanted = self.by_site[*place].get() + 5;
            let has_more = async || self.by_site[*place].get() >= wanted;
            within(60, "a site gets more ids", has_more).await;
        }
    }
}

#[test]
fn p20_ids_of_two_sites_stay_unique_through_a_cut_and_a_move_of_the_home() {
    for_seeds(1..=2, |world| async move {
        let [eu, us] = &two_sites(&world, 3).await;
        // The second home has a lower epoch than the first one.
        for how in ["down", "up"].repeat(8) {
            mark(&eu.cluster, &eu.cluster.all_nodes()[2].name, how).await;
        }
        let members = numbered(400, |n| format!("member{n}"));
        assert_eq!(us.say(&format!("SADD id:set {members}")).await, ":400|");
        make_strong_at_eu([eu, us]).await;
        assert_eq!(us.say("SREM id:set member0").await, ":1|");
        let ids = TakenIds::default();
        let steps = async {
            ids.until_more_in(&[0, 1]).await;
            eu.refuse_calls(true);
            us.refuse_calls(true);
            ids.until_more_in(&[0]).await;
            assert_eq!(eu.say("SADD id:set cut").await, ":1|");
            within(30, "us does not serve its copy", async || {
                us.get("next").await.0 == 503
            })
            .await;
            // The new home lacks the latest ids when it is named.
            us.change("home", home(Some("us"))).await;
            ids.until_more_in(&[0]).await;
            eu.change("home", home(Some("us"))).await;
            eu.refuse_calls(false);
            us.refuse_calls(false);
            ids.until_more_in(&[1, 0]).await;
            ids.is_over.set(true);
        };
        join3(ids.take(eu, 0), ids.take(us, 1), steps).await;
        assert_eq!(us.say("SADD id:set cut moved").await, ":1|");
        let last = us.get("next").await;
        assert_eq!(last.0, 200);

        // Without the rule, a plain read shows the site's own copy.
        for site in [eu, us] {
            site.make_strong(false).await;
        }
        for site in [us, eu] {
            site.until_served().await;
            assert_eq!(site.get("next").await, last);
        }
        let set = eu.get("set").await;
        assert_eq!(set.1[0].as_array().map(Vec::len), Some(401));
        assert_eq!(us.get("set").await, set);
    });
}

/// Each change of the ring meets transactions between their commit and their last write.
#[test]
fn p21_transactions_stay_whole_when_the_home_of_some_of_their_keys_moves_and_when_the_rule_ends() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &two_sites(&world, 3).await;
        make_strong_at_eu([eu, us]).await;
        let both = "EVAL \"redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])\" 2";
        let (commits, is_over) = (Cell::new(0), Cell::new(false));
        let count = async |pair: usize| {
            let mut client = RedisTalk::to(&eu.cluster.all_nodes()[pair % 3]).await;
            // The anchor is in the one home for some pairs, and in the other for the rest.
            let script = format!("{both} id:{}{pair} id:m{pair}", ["a", "z"][pair % 2]);
            while !is_over.get() {
                if client.say(&script).await.starts_with(':') {
                    commits.update(|it| it + 1);
                } else {
                    sleep(Duration::from_millis(200)).await;
                }
            }
        };
        let until_more = async || {
            let wanted = commits.get() + 24;
            within(60, "transactions commit", async || commits.get() >= wanted).await;
        };
        let compare = async || {
            for pair in 0..12 {
                let reads = format!("GET id:{}{pair}|GET id:m{pair}", ["a", "z"][pair % 2]);
                within(60, "both homes serve", async || {
                    !us.say(&reads).await.contains('-')
                })
                .await;
                let found = us.say(&reads).await;
                let (first, second) = found.split_at(found.len() / 2);
                assert_eq!(first, second, "pair {pair}");
            }
        };
        let steps = async {
            until_more().await;
            for site in [eu, us] {
                site.change("home", json!({"prefix": "redis/0/id:m", "site": "us"}))
                    .await;
            }
            compare().await;
            for site in [us, eu] {
                site.change("home", json!({"prefix": "redis/0/id:m", "site": "eu"}))
                    .await;
            }
            until_more().await;
            eu.make_strong(false).await;
            is_over.set(true);
            us.make_strong(false).await;
        };
        join(join_all((0..12).map(count)), steps).await;
        compare().await;
    });
}

#[test]
fn p20_a_new_home_goes_on_from_what_the_lost_one_has_sent() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = two_sites(&world, 1).await;
        make_strong_at_eu([&eu, &us]).await;
        assert_eq!(eu.say("INCRBY id:next 7|WAIT 1 0").await, ":7|:1|");
        eu.cluster.kill(0).unwrap();
        let forget = json!({"name": "eu"});
        (us.refuses("/sites/forget", forget.clone(), "quorate site home")).await;
        us.change("home", home(Some("us"))).await;
        assert!(us.say("INCR id:next").await.starts_with("-TRYAGAIN"));
        us.change("forget", forget).await;
        us.until_served().await;
        assert_eq!(us.say("INCR id:next").await, ":8|");
    });
}

#[test]
fn p20_lists_and_watches_of_another_site_ask_the_home_and_show_its_errors() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = two_sites(&world, 3).await;
        make_strong_at_eu([&eu, &us]).await;
        let node = us.cluster.all_nodes()[0].client();
        let watched = ask(&node, "GET", "/v1/redis%2F0%2Fid:next?wait=4", None);
        let written = async {
            sleep(Duration::from_millis(500)).await;
            eu.say("SET id:next first|WAIT 1 0").await
        };
        let (watched, written) = join(watched, written).await;
        assert_eq!((watched.unwrap().0, written.as_str()), (200, "+OK|:1|"));

        // The copy in us stays behind, while the requests of us still reach the home.
        us.refuse_calls(true);
        assert_eq!(eu.say("SET id:next second").await, "+OK|");
        let path = "/v1/?prefix=redis%2F0%2Fid:&values=true";
        let listed = ask(&node, "GET", path, None).await.unwrap().1;
        assert_eq!(listed["keys"][0]["value"], json!(["second"]), "{listed}");

        eu.cluster.kill(1).and(eu.cluster.kill(2)).unwrap();
        within(30, "the error of the home arrives", async || {
            us.say("GET id:next").await.contains("the key is strong")
        })
        .await;
    });
}

#[test]
fn a_shared_strong_key_expires_in_its_home_and_its_tombstone_leaves_both_sites() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &two_sites(&world, 1).await;
        for site in [eu, us] {
            // The site that leads the removal of shared values is not their home.
            site.change("home", home(Some("us"))).await;
            site.make_strong(true).await;
        }
        eu.until_served().await;
        assert_eq!(us.say("SET id:lock 1 EX 20|WAIT 1 0").await, "+OK|:1|");
        within(5, "eu has a copy", async || eu.stored("keys").await == 1).await;
        let has_none = async |what| eu.stored(what).await + us.stored(what).await == 0;
        within(60, "the lock expires", async || has_none("keys").await).await;
        let are_gone = async || has_none("tombstones").await;
        within(600, "the tombstones are forgotten", are_gone).await;
    });
}

#[test]
fn no_command_leaves_a_shared_strong_key_without_a_home() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = two_sites(&world, 1).await;
        let rule = json!({"prefix": PREFIX});
        (us.refuses("/cluster/strong", rule, "quorate site home")).await;
        make_strong_at_eu([&eu, &us]).await;
        (eu.refuses("/sites/home", home(None), "quorate strong remove")).await;

        eu.cluster.kill(0).unwrap();
        us.change("home", home(Some("us"))).await;
        us.change("forget", json!({"name": "eu"})).await;
        let own = json!({"prefix": "redis/1/"});
        within(30, "a prefix that is not shared is strong", async || {
            let answer = ask(&us.cluster.admin(0), "POST", "/cluster/strong", Some(&own)).await;
            answer.is_some_and(|it| it.0 == 200)
        })
        .await;
        let wider = json!({"name": "us", "share": ["redis/"]});
        (us.refuses("/sites/create", wider, "quorate strong remove")).await;
    });
}

#[test]
fn p20_a_site_cannot_remove_a_home_while_another_one_may_have_the_rule() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &two_sites(&world, 1).await;
        make_strong_at_eu([eu, us]).await;
        assert_eq!(us.say("INCR id:next").await, ":1|");
        us.make_strong(false).await;
        (us.refuses("/sites/home", home(None), "quorate strong remove")).await;
        eu.refuse_calls(true);
        (us.refuses("/sites/home", home(None), "quorate site forget eu")).await;
        assert!(us.say("INCR id:next").await.starts_with("-TRYAGAIN"));
        eu.refuse_calls(false);

        eu.make_strong(false).await;
        us.change("home", home(None)).await;
        assert!(us.say("SET id:own 1").await.starts_with("+OK"));
        make_strong_at_eu([eu, us]).await;
        assert_eq!(eu.say("GET id:own|INCR id:next").await, "$1|1|:2|");
    });
}
