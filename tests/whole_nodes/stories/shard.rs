//! The elections of a shard, over the links between whole nodes.

use std::fs;
use std::rc::Rc;
use std::time::Duration;

use quorate_lab::harness::SIMULATED_LOG;
use quorate_lab::harness::simulator::MachineFault::PowerLoss;
use quorate_lab::harness::treatment::Treatment;
use rustix::process::Signal;
use tokio::time::sleep;

use super::{start, within};
use crate::scheduler::now;
use crate::seeds::{assert_repeats, for_seeds};
use crate::world::World;

/// The time in which clients must be served again.
const FAILOVER: f64 = 2.0;

/// The time in seconds and the node's index of each line of the log with this text.
pub(super) fn lines_with(world: &World, text: &str) -> Vec<(f64, usize)> {
    let log = fs::read_to_string(world.dir.join(SIMULATED_LOG)).unwrap();
    let lines = log.lines().filter(|line| line.contains(text));
    let parse = |line: &str| {
        let words: Vec<_> = line.split_whitespace().take(2).collect();
        let number = words[1].trim_start_matches(|it: char| !it.is_ascii_digit());
        let number: usize = number.parse().unwrap();
        (words[0].parse().unwrap(), number - 1)
    };
    lines.map(parse).collect()
}

/// Follows the nodes that begin to lead.
struct Elections<'a>(&'a World, usize);

impl Elections<'_> {
    /// The one next leader, and its time in seconds.
    async fn next(&mut self) -> (f64, usize) {
        let all = || lines_with(self.0, "this node leads the shard");
        within(10, "a leader", async || all().len() > self.1).await;
        self.1 += 1;
        assert_eq!(all().len(), self.1);
        all()[self.1 - 1]
    }

    /// The next leader, which must be another node, and lead within so many seconds from now.
    async fn after(&mut self, fault: &str, former: usize, limit: f64) -> usize {
        let began = now().as_secs_f64();
        let (time, leader) = self.next().await;
        println!("{fault}: a leader after {:.3} s", time - began);
        assert!(leader != former && time - began <= limit, "{fault}");
        leader
    }
}

/// A returning node causes no election: [`Elections::next`] would find two.
async fn leaders_fail_in_turn(world: Rc<World>) {
    let mut cluster = start(&world, 4, "").await;
    let settle = || sleep(Duration::from_secs(3));
    let mut elections = Elections(&world, 0);
    let (_, first) = elections.next().await;
    settle().await;

    cluster.kill(first).unwrap();
    let second = elections.after("killed", first, FAILOVER).await;
    cluster.resume(first).await.unwrap();
    settle().await;

    cluster.process(second).signal(Signal::STOP).unwrap();
    let third = elections.after("frozen", second, FAILOVER).await;
    cluster.process(second).signal(Signal::CONT).unwrap();
    settle().await;

    let links: Vec<_> = (0..4).flat_map(|it| [(it, third), (third, it)]).collect();
    cluster.treat(&links, Treatment::Cut);
    let fourth = elections.after("cut off", third, FAILOVER).await;
    settle().await;
    let lost = lines_with(&world, "this node no longer leads the shard");
    assert_eq!(
        lost.iter().map(|it| it.1).collect::<Vec<_>>(),
        [second, third]
    );
    cluster.treat(&[], Treatment::Cut);
    settle().await;

    cluster.harm(fourth, PowerLoss, true);
    let fifth = elections.after("without power", fourth, FAILOVER).await;
    cluster.harm(fourth, PowerLoss, false);
    cluster.resume(fourth).await.unwrap();
    settle().await;

    assert!(cluster.stop(fifth).await.unwrap());
    let (time, sixth) = elections.next().await;
    let (since, _) = *lines_with(&world, "no longer leads").last().unwrap();
    println!("stopped: a leader after {:.3} s", time - since);
    assert!(sixth != fifth && (0.0..=0.1).contains(&(time - since)));
}

#[test]
fn a_shard_has_a_new_leader_in_time_after_each_fault() {
    for_seeds(1..=2, leaders_fail_in_turn);
}

#[test]
fn the_elections_of_a_shard_repeat_from_their_seed() {
    assert_repeats(3, leaders_fail_in_turn);
}
