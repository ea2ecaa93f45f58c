//! A shard whose members change, lose their disks, or fall behind its log (P9, P19, P20).

mod disks;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_lab::harness::Cluster;
use quorate_lab::harness::node::Wiring;
use quorate_lab::harness::simulator::MachineFault::PowerLoss;
use quorate_lab::harness::simulator::Simulator;
use quorate_lab::harness::treatment::Treatment;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::shard::lines_with;
use super::{RedisTalk, mark, numbered, talk, within};
use crate::commands::quorate;
use crate::scheduler::up_to;
use crate::seeds::for_seeds;
use crate::workloads::ask;
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// The keys of [`MemberStory::fill`]. Their rows take four pieces of a copy.
const KEYS: usize = 400;

struct MemberStory {
    world: Rc<World>,
    cluster: Cluster,
}

fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

fn value_of(key: usize, round: usize) -> String {
    format!("{key:04}-{round:04}.").repeat(800)
}

impl MemberStory {
    async fn with(world: Rc<World>, founders: u16, spares: u16) -> Self {
        let simulator: Rc<dyn Simulator> = world.clone();
        let nodes = (founders, spares);
        let cluster = Cluster::start(nodes, Wiring::Direct, &world.dir, &[], Some(&simulator));
        let cluster = cluster.await.unwrap();
        let story = Self { world, cluster };
        story
            .settle(0, &Vec::from_iter(0..usize::from(founders.min(3))))
            .await;
        story
    }

    async fn call(
        &self,
        node: usize,
        method: &'static str,
        path: &str,
        body: Option<Value>,
    ) -> (u16, Value) {
        let answer = ask(&self.cluster.admin(node), method, path, body.as_ref()).await;
        answer.unwrap_or_default()
    }

    async fn shard(&self, node: usize) -> Value {
        let (_, shown) = self.call(node, "GET", "/shards", None).await;
        shown["shards"][0].clone()
    }

    async fn leader(&self, asked: usize) -> usize {
        let leader = self.shard(asked).await["leader"].clone();
        (0..9).find(|node| leader == name(*node)).unwrap()
    }

    /// Waits until exactly these nodes vote, and all are current.
    async fn settle(&self, asked: usize, voters: &[usize]) {
        let voters = json!(Vec::from_iter(voters.iter().copied().map(name)));
        within(60, &format!("{voters} vote"), async || {
            let shard = self.shard(asked).await;
            shard["voters"] == voters && shard["settled"] == true
        })
        .await;
    }

    async fn talk(&self, node: usize, commands: &str) -> String {
        talk(&self.cluster.all_nodes()[node], commands).await
    }

    /// Each round gives all keys other values, and deletes another one. The logs can be cut afterwards.
    async fn fill(&self, node: usize, round: usize) {
        let mut client = RedisTalk::to(&self.cluster.all_nodes()[node]).await;
        for key in 0..KEYS {
            assert_eq!(
                client
                    .say(&format!("SET k{key} {}", value_of(key, round)))
                    .await,
                "+OK|"
            );
        }
        let list = numbered(5000, |it| format!("{round}-{it}"));
        client
            .say(&format!("DEL k{round} list|RPUSH list {list}"))
            .await;
        sleep(12 * SECOND).await;
    }

    async fn has_round(&self, node: usize, round: usize) {
        let mut client = RedisTalk::to(&self.cluster.all_nodes()[node]).await;
        for key in 0..KEYS {
            let expected = if key == round {
                "$-1|".to_owned()
            } else {
                format!("$8000|{}|", value_of(key, round))
            };
            assert!(
                client.say(&format!("GET k{key}")).await == expected,
                "k{key}"
            );
        }
        assert_eq!(client.strings("KEYS k*").await.len(), KEYS - 1);
        assert_eq!(
            client.strings("LRANGE list 0 -1").await.join(" "),
            numbered(5000, |it| format!("{round}-{it}"))
        );
    }

    /// Makes one of three voters the leader, so that reads show its replica.
    async fn make_leader(&mut self, node: usize, voters: [usize; 3]) {
        let leader = self.leader(node).await;
        if leader == node {
            return;
        }
        let third = voters.iter().sum::<usize>() - node - leader;
        // Only a replica with the longest log can be elected.
        self.cluster.kill(third).unwrap();
        assert_eq!(self.talk(node, "SET longest log").await, "+OK|");
        self.cluster.kill(leader).unwrap();
        self.cluster.start_node(third).unwrap();
        assert_eq!(self.talk(node, "DEL longest").await, ":1|");
        self.cluster.resume(leader).await.unwrap();
        self.settle(node, &voters).await;
        assert_eq!(self.leader(node).await, node);
    }

    /// The log of every node counts as too large to keep for a silent replica.
    fn shorten_logs(&self) {
        self.world.hosts.entry_bytes.set(1 << 20);
        for node in self.cluster.member_nodes() {
            self.world.hosts.of(&node.name).disk.state().entry_bytes = 1 << 20;
        }
    }

    /// Stages and commits changes of the members.
    async fn change(&self, at: usize, changes: &[Value]) {
        let mut epoch = Value::Null;
        for change in changes {
            within(20, &change.to_string(), async || {
                let (status, mut plan) = self
                    .call(at, "POST", "/cluster/stage", Some(change.clone()))
                    .await;
                epoch = plan["epoch"].take();
                status == 200
            })
            .await;
        }
        let (status, answer) = self
            .call(at, "POST", "/cluster/commit", Some(json!({"epoch": epoch})))
            .await;
        assert_eq!(status, 200, "{answer}");
    }

    async fn findings(&self, node: usize) -> String {
        self.call(node, "GET", "/figures", None).await.1.to_string()
    }

    /// Takes the steps while a client of a node counts. It must get no error, and never wait for an election.
    async fn under_load(&mut self, node: usize, steps: impl AsyncFnOnce(&mut Self)) {
        let mut client = RedisTalk::to(&self.cluster.all_nodes()[node]).await;
        let has_ended = Cell::new(false);
        let counting = async {
            let first = client.number("INCR count").await;
            for count in (first + 1..).take_while(|_| !has_ended.get()) {
                let began = Instant::now();
                assert_eq!(client.number("INCR count").await, count);
                assert_eq!(client.number("GET count").await, count);
                assert!(began.elapsed() < SECOND / 2, "{:?}", began.elapsed());
                sleep(up_to(SECOND / 20)).await;
            }
        };
        tokio::join!(counting, async {
            steps(self).await;
            has_ended.set(true);
        });
    }
}

#[test]
fn p19_a_shard_grows_from_one_node_to_three_voters_among_five() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 1, 4).await;
        story.fill(0, 1).await;
        let growing = async |story: &mut MemberStory| {
            for node in 1..5 {
                story.cluster.start_node(node).unwrap();
                story.settle(node, &[0, 1, 2][..=node.min(2)]).await;
                sleep(5 * SECOND).await;
            }
        };
        story.under_load(0, growing).await;
        let (_, home) = story.call(4, "GET", "/ring/redis%2F0%2Fk1", None).await;
        assert_eq!(home["owners"], json!(["n1", "n2", "n3"]));
        story.cluster.kill(0).unwrap();
        story.has_round(4, 1).await;
    });
}

#[test]
fn p9_a_shard_moves_before_all_its_voters_are_replaced() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 4, 3).await;
        story.fill(0, 1).await;
        let replacing = async |story: &mut MemberStory| {
            for new in 4..7 {
                (story
                    .cluster
                    .start_node_with(new, &["--auto-commit", "false"], &[]))
                .unwrap();
            }
            let replace =
                |old| json!({"change": "replace", "old": name(old), "new": name(old + 4)});
            story.change(3, &[0, 1, 2].map(replace)).await;
            let have_left = async || (0..3).all(|old| !story.world.runs(&name(old)));
            within(120, "the former voters have exited", have_left).await;
        };
        story.under_load(3, replacing).await;
        story.has_round(6, 1).await;
    });
}

/// The ring drops the joining node at once, and the shard still needs its vote to remove it. With the second seed, both
/// nodes restart meanwhile, so only the roster has that node's address.
#[test]
fn p9_a_shard_shrinks_again_when_a_join_is_cancelled() {
    for_seeds(1..=2, |world| async move {
        let restarts = world.seed % 2 == 0;
        let mut story = MemberStory::with(world, 1, 1).await;
        story.fill(0, 1).await;
        story.world.hosts.of("n1").disk.state().scan_time = 60 * SECOND;
        story.cluster.start_node(1).unwrap();
        story.settle(0, &[0, 1]).await;
        let (status, answer) = story
            .call(0, "POST", "/cluster/cancel", Some(json!({"force": true})))
            .await;
        assert_eq!(status, 200, "{answer}");
        if restarts {
            story.cluster.kill(0).unwrap();
            story.cluster.kill(1).unwrap();
            story.cluster.start_node(0).unwrap();
            story.cluster.start_node(1).unwrap();
            // The restarted node then joins anew.
            let has_shrunk = async || !lines_with(&story.world, "removed its replica").is_empty();
            within(10, "n2 is no voter", has_shrunk).await;
        } else {
            story.settle(0, &[0]).await;
            story.cluster.kill(1).unwrap();
        }
        story.has_round(0, 1).await;
    });
}

#[test]
fn a_spare_member_replaces_a_voter_that_is_marked_down_or_silent_for_five_minutes() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 4, 0).await;
        story.fill(0, 1).await;
        let marking = async |story: &mut MemberStory| {
            mark(&story.cluster, "n2", "down").await;
            story.settle(0, &[0, 2, 3]).await;
            mark(&story.cluster, "n2", "up").await;
        };
        story.under_load(0, marking).await;
        let is_empty = async || story.shard(0).await["members"][1]["replica"]["keys"] == 0;
        within(5, "n2 has removed its replica", is_empty).await;
        story.cluster.kill(2).unwrap();
        sleep(280 * SECOND).await;
        assert_eq!(story.shard(0).await["voters"], json!(["n1", "n3", "n4"]));
        story.settle(0, &[0, 1, 3]).await;
        story.cluster.resume(2).await.unwrap();
        story.make_leader(1, [0, 1, 3]).await;
        story.has_round(2, 1).await;
    });
}

/// With the second seed, the disk returns to an earlier moment of the same run, which the ring cannot recognise.
#[test]
fn p20_a_replica_whose_disk_is_lost_or_rolled_back_is_rebuilt_under_a_new_id() {
    for_seeds(1..=2, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        let leader = story.leader(0).await;
        let node = (leader + 1) % 3;
        let disk = story.world.hosts.of(&name(node)).disk.clone();
        story.fill(0, 1).await;
        let age = disk.state().age();
        story.fill(0, 2).await;
        let losing = async |story: &mut MemberStory| {
            story.cluster.kill(node).unwrap();
            if story.world.seed == 1 {
                story.cluster.process(node).wipe().unwrap();
            } else {
                disk.state().restore(age, true);
            }
            story.cluster.resume(node).await.unwrap();
            let is_rebuilt = async || lines_with(&story.world, "replicas have changed").len() == 3;
            within(
                30,
                "a learner is added and promoted, and a voter is removed",
                is_rebuilt,
            )
            .await;
            story.settle(node, &[0, 1, 2]).await;
        };
        story.under_load(leader, losing).await;
        story.make_leader(node, [0, 1, 2]).await;
        story.has_round(node, 2).await;
    });
}

#[test]
fn p20_a_replica_from_a_later_snapshot_than_the_majority_keeps_nothing_of_its_own_history() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        story.fill(0, 1).await;
        let disks = [0, 1].map(|node| story.world.hosts.of(&name(node)).disk.clone());
        let ages = disks.each_ref().map(|disk| disk.state().age());
        story.fill(0, 2).await;
        // Its rows get that round with the next checkpoint.
        sleep(25 * SECOND).await;
        for node in 0..3 {
            story.cluster.kill(node).unwrap();
        }
        for (node, (disk, age)) in disks.iter().zip(ages).enumerate() {
            disk.state().restore(age, true);
            story.cluster.start_node(node).unwrap();
        }
        sleep(10 * SECOND).await;
        story.fill(0, 3).await;
        story.cluster.start_node(2).unwrap();
        sleep(20 * SECOND).await;
        story.settle(2, &[0, 1, 2]).await;
        story.make_leader(2, [0, 1, 2]).await;
        story.has_round(2, 3).await;
    });
}

/// Each seed interrupts the copies at other moments: by a kill, by a loss of power, or at the source.
#[test]
fn p20_a_replica_behind_the_log_copies_the_rows_through_any_interruption() {
    for_seeds(1..=3, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        story.shorten_logs();
        let node = (story.leader(0).await + 1) % 3;
        let [first, second] = [1, 2].map(|step| (node + step) % 3);
        story.fill(first, 1).await;
        story.cluster.kill(node).unwrap();
        story.fill(first, 2).await;
        let disk = story.world.hosts.of(&name(node)).disk.clone();
        let copies = |story: &MemberStory| lines_with(&story.world, "copies the rows").len();
        for round in 0..3 {
            story.cluster.start_node(node).unwrap();
            disk.state().sync_time = SECOND / 20;
            let before = copies(&story);
            within(10, "a copy begins", async || copies(&story) > before).await;
            sleep(up_to(SECOND / 2)).await;
            if round == 2 {
                story.cluster.kill(first).unwrap();
                story.cluster.start_node(first).unwrap();
            } else {
                story.cluster.harm(node, PowerLoss, fastrand::bool());
                story.cluster.kill(node).unwrap();
                story.cluster.harm(node, PowerLoss, false);
            }
        }
        story.settle(second, &[0, 1, 2]).await;
        disk.state().sync_time = SECOND / 1000;
        assert_eq!(lines_with(&story.world, "replicas have changed"), []);
        story.make_leader(node, [0, 1, 2]).await;
        story.has_round(node, 2).await;
    });
}

/// The replica that is behind must vote for the only other one, and then copies the rows from it.
#[test]
fn p20_a_replica_that_copies_rows_goes_on_voting_and_never_leads() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        story.shorten_logs();
        let leader = story.leader(0).await;
        let [behind, other] = [1, 2].map(|step| (leader + step) % 3);
        story.cluster.kill(behind).unwrap();
        story.fill(leader, 1).await;
        story
            .world
            .hosts
            .of(&name(other))
            .disk
            .state()
            .shard_read_time = 30 * SECOND;
        story.cluster.start_node(behind).unwrap();
        let is_shown = async || story.findings(leader).await.contains("shard_behind");
        within(15, "the verdict names the replica", is_shown).await;
        story.cluster.kill(leader).unwrap();
        story
            .world
            .hosts
            .of(&name(other))
            .disk
            .state()
            .shard_read_time = Duration::ZERO;
        let has_leader = async || story.shard(other).await["leader"] == name(other);
        within(60, "the whole replica leads", has_leader).await;
        story.has_round(behind, 1).await;
    });
}

#[test]
fn only_an_operator_continues_a_shard_that_has_lost_its_majority() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 5, 0).await;
        let recover = async |story: &MemberStory, wanted| {
            story.call(3, "POST", "/shards/recover", Some(wanted)).await
        };
        assert_eq!(recover(&story, json!({})).await.0, 409);
        story.fill(0, 1).await;
        let leader = story.leader(0).await;
        let [survivor, lost] = [1, 2].map(|step| (leader + step) % 3);
        let links = (0..5).flat_map(|it| [(it, survivor), (survivor, it)]);
        story.cluster.treat(&Vec::from_iter(links), Treatment::Cut);
        let mut client = RedisTalk::to(&story.cluster.all_nodes()[4]).await;
        assert_eq!(client.say("SET k2 lost|WATCH k2").await, "+OK|+OK|");
        story.cluster.kill(leader).unwrap();
        story.cluster.kill(lost).unwrap();
        story.cluster.treat(&[], Treatment::Cut);
        assert!(story.talk(3, "GET k1").await.starts_with("-LOADING"));
        let findings = story.findings(3).await;
        assert!(findings.contains("quorate shards recover"), "{findings}");

        let (_, plan) = recover(&story, json!({})).await;
        assert_eq!(plan["from"], name(survivor));
        assert_eq!(plan["ring_lacks_majority"], false);
        assert_eq!(recover(&story, json!({"from": "n4"})).await.0, 409);
        assert_eq!(
            recover(&story, json!({"from": name(survivor)})).await.1["has_leader"],
            true
        );
        story.settle(3, &[survivor, 3, 4]).await;
        story.has_round(4, 1).await;
        assert_eq!(client.say("MULTI|SET k2 x|EXEC").await, "+OK|+QUEUED|*-1|");
        story.cluster.start_node(leader).unwrap();
        story.cluster.resume(lost).await.unwrap();
        let have_gone = async || lines_with(&story.world, "has removed its replica").len() == 2;
        within(10, "the former voters remove their replicas", have_gone).await;
        story.has_round(leader, 1).await;
    });
}

#[test]
fn a_slow_recovery_is_reported_as_under_way() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        story.cluster.kill(1).unwrap();
        story.cluster.kill(2).unwrap();
        sleep(3 * SECOND).await;
        story.world.hosts.of("n1").disk.state().sync_time = 2 * SECOND;
        let admin = story.cluster.admin(0);
        let said = quorate(&format!("shards recover --yes -o table --admin {admin}")).await;
        assert!(said.unwrap().starts_with("n1 does not lead the shard yet"));
        story.world.hosts.of("n1").disk.state().sync_time = SECOND / 1000;
        within(60, "n1 leads", async || {
            story.shard(0).await["leader"] == "n1"
        })
        .await;
    });
}
