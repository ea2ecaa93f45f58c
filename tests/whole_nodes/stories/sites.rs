//! Two sites, of which one cannot call the other.

use std::rc::Rc;

use quorate_lab::harness::Cluster;
use quorate_lab::harness::node::Wiring;
use quorate_lab::harness::sites::{OperatedSite, link, prepare_secret};
use serde_json::{Value, json};

use super::{RedisTalk, in_parallel, set_rule, start_wired, status, talk, within};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::ask;
use crate::world::World;

pub(super) struct StorySite {
    world: Rc<World>,
    pub(super) cluster: Cluster,
    pub(super) operated: OperatedSite,
}

/// The first of the sites eu, us and ap, as clusters that do not know each other.
pub(super) async fn unlinked_sites<const SITES: usize>(
    world: &Rc<World>,
    nodes: u16,
    flags: &str,
) -> [StorySite; SITES] {
    let mut sites = Vec::new();
    for place in 0..SITES {
        sites.push(StorySite::start(world, (place, SITES), nodes, flags).await);
    }
    sites.try_into().ok().unwrap()
}

/// The sites eu and us, which share database 0. Its keys are ordinary.
pub(super) async fn two_sites(world: &Rc<World>, nodes: u16) -> [StorySite; 2] {
    let sites = unlinked_sites(world, nodes, "--tombstone-grace 1").await;
    let operated = sites.each_ref().map(|it| it.operated.clone());
    link(&operated, &["redis/0/".to_owned()], &[])
        .await
        .unwrap();
    sites
}

impl StorySite {
    pub(super) async fn start(
        world: &Rc<World>,
        (place, of): (usize, usize),
        nodes: u16,
        flags: &str,
    ) -> Self {
        prepare_secret(&world.dir).unwrap();
        let cluster = start_wired(world, nodes, flags, Wiring::Site { place, of }).await;
        Self {
            world: world.clone(),
            operated: OperatedSite::of(cluster.member_nodes()),
            cluster,
        }
    }

    pub(super) async fn say(&self, commands: &str) -> String {
        talk(&self.cluster.all_nodes()[0], commands).await
    }

    pub(super) async fn change(&self, verb: &str, body: Value) {
        self.operated.change(verb, &body).await.unwrap();
    }

    /// Checks that a change is refused, and that the message has this text.
    pub(super) async fn refuses(&self, path: &str, body: Value, text: &str) {
        let answer = ask(&self.cluster.admin(0), "POST", path, Some(&body)).await;
        let answer = answer.unwrap().1;
        assert_eq!(answer["code"], "change_refused", "{path}: {answer}");
        assert!(answer.to_string().contains(text), "{path}: {answer}");
    }

    /// Refuses the calls of the other site, or takes them again. Its own calls still leave.
    pub(super) fn refuse_calls(&self, refuses: bool) {
        for node in self.cluster.member_nodes() {
            let host = self.world.hosts.id(&node.name);
            network(|it| it.refuse_sites(host, refuses));
        }
    }

    /// The keys or the tombstones on all its nodes.
    pub(super) async fn stored(&self, what: &str) -> u64 {
        let mut sum = 0;
        for node in self.cluster.member_nodes() {
            sum += status(node).await[what].as_u64().unwrap();
        }
        sum
    }
}

#[test]
fn p17_a_wait_counts_a_write_that_its_home_has_decided_only_when_two_sites_hold_it() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = two_sites(&world, 1).await;
        for site in [&eu, &us] {
            site.change("home", json!({"prefix": "redis/0/lock:", "site": "eu"}))
                .await;
        }
        within(10, "the home opens", async || {
            us.say("INCRBY lock:id 0").await == ":0|"
        })
        .await;
        assert_eq!(us.say("SET own 0|WAIT 1 0").await, "+OK|:1|");
        us.refuse_calls(true);
        let mut client = RedisTalk::to(&us.cluster.all_nodes()[0]).await;
        assert_eq!(client.say("INCR lock:id|WAIT 1 2000").await, ":1|:0|");
        assert_eq!(us.say("SET own 1|WAIT 1 0").await, "+OK|:1|");
        us.refuse_calls(false);
        assert_eq!(client.number("WAIT 1 0").await, 1);
        eu.cluster.kill(0).unwrap();
        us.change("forget", json!({"name": "eu"})).await;
        us.change("home", json!({"prefix": "redis/0/lock:", "site": null}))
            .await;
        assert_eq!(us.say("INCR lock:id").await, ":2|");
    });
}

#[test]
fn p17_nothing_is_cleaned_up_while_a_site_is_away_and_a_renewed_session_stays() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &two_sites(&world, 2).await;
        let heal = async || {
            eu.refuse_calls(false);
            us.refuse_calls(false);
            let are_gone =
                async || eu.stored("tombstones").await + us.stored("tombstones").await == 0;
            within(60, "the tombstones are forgotten", are_gone).await;
        };
        set_rule(&eu.cluster, "redis/1/", false).await;
        eu.say("SELECT 1|SET private 1").await;
        let written = eu
            .say("SET shared 1|SET renewed 1 EX 10|SET ended 1 EX 10|WAIT 1 0")
            .await;
        assert_eq!(written, "+OK|+OK|+OK|:1|");
        // The calls of eu still arrive, so it asks us, which must not confirm what it has renewed.
        eu.refuse_calls(true);
        assert_eq!(us.say("EXPIRE renewed 900").await, ":1|");
        let are_removed =
            async || [eu.stored("keys").await, us.stored("keys").await] == [2 * 3, 2 * 2];
        within(60, "the session that has ended is removed", are_removed).await;
        assert_eq!(
            [eu.say("GET renewed").await, us.say("GET renewed").await],
            ["$-1|", "$1|1|"]
        );
        heal().await;
        within(10, "the renewal arrives", async || {
            eu.say("GET renewed").await == "$1|1|"
        })
        .await;
        assert_eq!(us.say("GET renewed").await, "$1|1|");

        eu.refuse_calls(true);
        us.refuse_calls(true);
        assert_eq!(
            eu.say("DEL shared|SELECT 1|DEL private").await,
            ":1|+OK|:1|"
        );
        within(60, "only the shared tombstone stays", async || {
            eu.stored("tombstones").await == 2
        })
        .await;
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        assert_eq!(eu.stored("tombstones").await, 2);
        let blocked = async |node: usize| {
            status(&eu.cluster.all_nodes()[node]).await["reaping"]["blocked"].take()
        };
        let reasons = [blocked(0).await, blocked(1).await];
        assert!(
            reasons.iter().any(|it| it["site us does not confirm"] == 1),
            "{reasons:?}"
        );
        let sites = ask(&eu.cluster.admin(0), "GET", "/sites", None)
            .await
            .unwrap()
            .1;
        assert_eq!(sites["cleanup"]["blocked_by"], json!(["us"]));
        assert_eq!(us.say("GET shared").await, "$1|1|");
        heal().await;
        assert_eq!(
            [eu.say("GET shared").await, us.say("GET shared").await],
            ["$-1|"; 2]
        );
    });
}

#[test]
fn p18_a_script_on_one_key_runs_in_its_distant_home_and_a_multi_key_by_key() {
    const COUNT: &str =
        "EVAL \"return redis.call('set', KEYS[1], redis.call('get', KEYS[1]) + 1) and 1\" 1 far";
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &two_sites(&world, 1).await;
        for site in [eu, us] {
            site.name_home("redis/0/far", "eu").await;
        }
        us.until_reply("INCRBY far 0", ":0|").await;
        in_parallel(&us.cluster, async |_, mut client| {
            client.number(COUNT).await
        })
        .await;
        let replies = us.say("MULTI|INCR near|INCR far|EXEC").await;
        assert_eq!(replies, "+OK|+QUEUED|+QUEUED|*2|:1|:7|");
    });
}
