//! A shard whose replicas meet damage, a failed sync, or a loss at the worst moment (P11, P20).

use quorate_lab::harness::simulator::MachineFault::PowerLoss;
use quorate_lab::harness::simulator::Simulator;
use tokio::time::sleep;

use super::{MemberStory, SECOND, name};
use crate::disk::{ShardDamage, SimulatedDisk};
use crate::seeds::for_seeds;
use crate::stories::shard::lines_with;
use crate::stories::{RedisTalk, within};

impl MemberStory {
    fn disk(&self, node: usize) -> SimulatedDisk {
        self.world.hosts.of(&name(node)).disk.clone()
    }

    /// The leader of three voters, and the two others.
    async fn roles(&self) -> [usize; 3] {
        let leader = self.leader(0).await;
        [0, 1, 2].map(|step| (leader + step) % 3)
    }

    fn count(&self, text: &str) -> usize {
        lines_with(&self.world, text).len()
    }

    /// Waits until a node ends by itself, and starts it as a supervisor does.
    async fn start_after_exit(&mut self, node: usize) {
        let has_ended = async || !self.world.runs(&name(node));
        within(10, "the node ends", has_ended).await;
        self.cluster.kill(node).unwrap();
        self.cluster.resume(node).await.unwrap();
    }
}

/// The seeds damage the log, the row that each start reads, and the rows of the keys.
#[test]
fn p11_a_damaged_replica_is_rebuilt_without_an_operator() {
    for_seeds(0..=2, |world| async move {
        let all = [
            ShardDamage::Log,
            ShardDamage::Rows(b'm'),
            ShardDamage::Rows(b'k'),
        ];
        let damage = all[world.seed as usize % all.len()];
        let mut story = MemberStory::with(world, 3, 0).await;
        let [leader, node, _] = story.roles().await;
        story.fill(leader, 1).await;
        let damaging = async |story: &mut MemberStory| {
            story.cluster.kill(node).unwrap();
            story.disk(node).state().shard_damage = Some(damage);
            if damage == ShardDamage::Rows(b'k') {
                story.cluster.start_node(node).unwrap();
                story.talk(leader, "RPUSH list last|RPOP list").await;
                story.start_after_exit(node).await;
            } else {
                story.cluster.resume(node).await.unwrap();
            }
            assert_eq!(story.count("replica-damaged"), 1);
            let is_rebuilt = async || story.count("replicas have changed") == 3;
            within(30, "the replica has a new id", is_rebuilt).await;
            story.settle(node, &[0, 1, 2]).await;
        };
        story.under_load(leader, damaging).await;
        story.make_leader(node, [0, 1, 2]).await;
        story.has_round(node, 1).await;
    });
}

#[test]
fn p20_a_leader_whose_sync_fails_ends_and_each_increment_counts_once() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        let [leader, other, _] = story.roles().await;
        let mut client = RedisTalk::to(&story.cluster.all_nodes()[other]).await;
        story.disk(leader).state().fails_log_sync = true;
        for count in 1..=10 {
            assert_eq!(client.number("INCR count").await, count);
        }
        story.start_after_exit(leader).await;
        story.settle(leader, &[0, 1, 2]).await;
        story.make_leader(leader, [0, 1, 2]).await;
        assert_eq!(story.talk(leader, "GET count").await, "$2|10|");
    });
}

/// Only the dead leader has the last write. With the second seed, the node has lost just its replica, and knows the roster.
#[test]
fn p20_an_empty_replica_and_one_that_is_behind_wait_for_their_dead_leader() {
    for_seeds(1..=2, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        let [leader, emptied, behind] = story.roles().await;
        assert_eq!(story.talk(leader, "SET key 1").await, "+OK|");
        story.cluster.kill(behind).unwrap();
        assert_eq!(story.talk(leader, "SET key 2").await, "+OK|");
        story.cluster.kill(emptied).unwrap();
        story.cluster.kill(leader).unwrap();
        if story.world.seed % 2 == 1 {
            story.cluster.process(emptied).wipe().unwrap();
        } else {
            story.disk(emptied).state().shard_damage = Some(ShardDamage::Log);
        }
        story.cluster.start_node(emptied).unwrap();
        story.cluster.start_node(behind).unwrap();
        sleep(30 * SECOND).await;
        let refused = story.talk(behind, "GET key").await;
        assert!(refused.starts_with("-LOADING"), "{refused}");
        story.cluster.resume(leader).await.unwrap();
        story.settle(leader, &[0, 1, 2]).await;
        story.make_leader(emptied, [0, 1, 2]).await;
        assert_eq!(story.talk(emptied, "GET key").await, "$1|2|");
    });
}

/// Each attempt lasts half a sync longer than the one before, until one has outlasted the copy.
#[test]
fn p20_a_copy_of_the_rows_survives_a_loss_of_power_at_each_step() {
    for_seeds(1..=1, |world| async move {
        let mut story = MemberStory::with(world, 3, 0).await;
        story.shorten_logs();
        let [leader, node, _] = story.roles().await;
        story.fill(leader, 1).await;
        story.cluster.kill(node).unwrap();
        story.fill(leader, 2).await;
        let (sync, mut steps) = (SECOND / 20, 0);
        story.disk(node).state().sync_time = sync;
        while story.count("has copied all rows") == 0 {
            let before = story.count("copies the rows");
            story.cluster.start_node(node).unwrap();
            let has_begun = async || story.count("copies the rows") > before;
            within(15, "a copy begins", has_begun).await;
            sleep(steps * sync / 2).await;
            story.cluster.harm(node, PowerLoss, true);
            story.cluster.kill(node).unwrap();
            story.cluster.harm(node, PowerLoss, false);
            steps += 1;
        }
        assert!(steps > 8, "{steps}");
        story.disk(node).state().sync_time = SECOND / 1000;
        story.cluster.resume(node).await.unwrap();
        story.settle(leader, &[0, 1, 2]).await;
        assert_eq!(story.count("replicas have changed"), 0);
        story.make_leader(node, [0, 1, 2]).await;
        story.has_round(node, 2).await;
    });
}
