//! What the Redis clients of a shard see while nodes, links, disks and clocks fail (P20, P22).

use std::fs;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::{RedisValue, write_command};
use quorate_lab::harness::simulator::MachineFault::PowerLoss;
use quorate_lab::harness::simulator::Simulator;
use quorate_lab::harness::treatment::Treatment;
use quorate_lab::harness::{Cluster, SIMULATED_LOG};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::{RedisTalk, start, talk, within};
use crate::scheduler::up_to;
use crate::seeds::{OUTPUT, directory, for_seeds, run_apart, run_if_chosen};
use crate::workloads::{ask, pipelines, words};
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// Long enough for a write, and far shorter than any timer of a queue.
const MOMENT: Duration = Duration::from_millis(200);

/// A cluster whose shard has served a request.
struct ShardStory {
    world: Rc<World>,
    cluster: Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum LeaderFault {
    Killed,
    Frozen,
    CutOff,
    WithoutPower,
    Stopped,
}

impl ShardStory {
    async fn with(world: Rc<World>, nodes: u16) -> Self {
        let cluster = start(&world, nodes, "--tombstone-grace 2 --quarantine 2").await;
        assert_eq!(talk(&cluster.all_nodes()[0], "GET a").await, "$-1|");
        Self { world, cluster }
    }

    /// The node that has begun to lead last.
    fn leader(&self) -> usize {
        let log = fs::read_to_string(self.world.dir.join(SIMULATED_LOG)).unwrap();
        let line = log.lines().rfind(|it| it.contains("this node leads"));
        let name = line.unwrap().split_whitespace().nth(1).unwrap();
        let nodes = self.cluster.all_nodes();
        nodes.iter().position(|it| it.name == name).unwrap()
    }

    fn others(&self, node: usize) -> Vec<usize> {
        let all = 0..self.cluster.all_nodes().len();
        all.filter(|it| *it != node).collect()
    }

    fn follower(&self) -> usize {
        self.others(self.leader())[0]
    }

    async fn client(&self, node: usize) -> RedisTalk {
        RedisTalk::to(&self.cluster.all_nodes()[node]).await
    }

    fn cut_off(&self, node: usize, from: &[usize]) {
        let links = from.iter().flat_map(|it| [(*it, node), (node, *it)]);
        self.cluster.treat(&Vec::from_iter(links), Treatment::Cut);
    }

    async fn begin(&mut self, fault: LeaderFault, node: usize) {
        assert!(match fault {
            LeaderFault::Killed => self.cluster.kill(node).unwrap(),
            LeaderFault::Frozen => self.cluster.process(node).signal(Signal::STOP).unwrap(),
            LeaderFault::WithoutPower => self.cluster.harm(node, PowerLoss, true),
            LeaderFault::Stopped => self.cluster.stop(node).await.unwrap(),
            LeaderFault::CutOff => return self.cut_off(node, &self.others(node)),
        });
    }

    async fn end(&mut self, fault: LeaderFault, node: usize) {
        match fault {
            LeaderFault::Frozen => drop(self.cluster.process(node).signal(Signal::CONT)),
            LeaderFault::CutOff => self.cut_off(node, &[]),
            LeaderFault::Killed | LeaderFault::Stopped | LeaderFault::WithoutPower => {
                self.cluster.harm(node, PowerLoss, false);
                self.cluster.resume(node).await.unwrap();
            }
        }
        sleep(3 * SECOND).await;
    }
}

/// Sends commands in one piece, without waiting for their replies.
async fn send(client: &mut RedisTalk, commands: &str) {
    let mut bytes = Vec::new();
    for command in commands.split('|') {
        write_command(&mut bytes, &words(command));
    }
    client.0.send(&bytes).await.unwrap();
}

/// Counts in a key of its own, with a lifetime. Each reply must be the next number. Returns the longest wait.
async fn count_for(time: Duration, mut client: RedisTalk) -> Duration {
    let (key, until) = (fastrand::u64(..), Instant::now() + time);
    let mut longest = Duration::ZERO;
    for count in (1..).take_while(|_| Instant::now() < until) {
        let began = Instant::now();
        let commands = format!("INCR {key}|EXPIRE {key} 60");
        assert_eq!(client.say(&commands).await, format!(":{count}|:1|"));
        longest = longest.max(began.elapsed());
        sleep(up_to(MOMENT / 10)).await;
    }
    longest
}

/// The same over HTTP, with a read after each write.
async fn count_over_http(time: Duration, at: String) -> Duration {
    let path = format!("/v1/redis/0/{}", fastrand::u64(..));
    let until = Instant::now() + time;
    let mut longest = Duration::ZERO;
    for count in (1..).take_while(|_| Instant::now() < until) {
        for (method, body) in [("PATCH", Some(json!({"add": 1}))), ("GET", None)] {
            let began = Instant::now();
            let (_, answer) = ask(&at, method, &path, body.as_ref()).await.unwrap();
            assert_eq!(answer["value"], json!([count]), "{method}: {answer}");
            longest = longest.max(began.elapsed());
            sleep(up_to(MOMENT / 10)).await;
        }
    }
    longest
}

/// An odd seed has a fourth node, which is no voter.
async fn leaders_fail_under_load(world: Rc<World>) {
    use LeaderFault::{CutOff, Frozen, Killed, Stopped, WithoutPower};
    let nodes = 3 + u16::from(world.seed % 2 == 1);
    let mut story = ShardStory::with(world, nodes).await;
    for fault in [Killed, Frozen, CutOff, WithoutPower, Stopped] {
        let (leader, follower) = (story.leader(), story.follower());
        let clients = join_all(story.others(leader).into_iter().map(|it| story.client(it))).await;
        let others = story.others(leader).into_iter();
        let endpoints = Vec::from_iter(others.map(|it| story.cluster.all_nodes()[it].client()));
        let mut worker = story.client(follower).await;
        send(&mut worker, "BLPOP jobs 0").await;
        let failing = async {
            sleep(MOMENT + up_to(MOMENT)).await;
            story.begin(fault, leader).await;
        };
        let time = SECOND * if fault == Stopped { 8 } else { 3 };
        let counting = join_all(clients.into_iter().map(|it| count_for(time, it)));
        let asking = join_all(endpoints.into_iter().map(|at| count_over_http(time, at)));
        let ((), of_redis, of_http) = tokio::join!(failing, counting, asking);
        let longest = of_redis.into_iter().chain(of_http).max().unwrap();
        println!("{fault:?}: the longest wait is {longest:.3?}");
        assert!(longest <= Duration::from_millis(if fault == Stopped { 100 } else { 2000 }));
        assert_ne!(story.leader(), leader);
        let mut producer = story.client(follower).await;
        assert_eq!(producer.say("RPUSH jobs a|LLEN jobs").await, ":1|:0|");
        assert!(worker.0.receive().await.unwrap().raw.ends_with(b"a\r\n"));
        story.end(fault, leader).await;
    }
}

#[test]
fn p20_the_failure_of_a_leader_costs_the_clients_of_other_nodes_a_short_wait_and_no_error() {
    for_seeds(1..=1, leaders_fail_under_load);
}

#[test]
#[ignore = "make test-full"]
fn p20_the_failure_of_a_leader_costs_no_more_with_further_seeds() {
    for_seeds(2..=12, leaders_fail_under_load);
}

#[test]
#[ignore = "make test-full"]
fn the_clients_of_a_shard_see_the_same_again_with_the_same_seed() {
    run_if_chosen(leaders_fail_under_load);
    let [first, again] = [2, 2].map(|seed| {
        run_apart(seed).unwrap_or_else(|failure| panic!("{failure}"));
        [SIMULATED_LOG, OUTPUT].map(|name| fs::read_to_string(directory(seed).join(name)).unwrap())
    });
    assert!(first[1].contains("fingerprint") && first == again);
    fs::remove_dir_all(directory(2)).unwrap();
}

#[test]
fn p20_a_node_that_reaches_a_majority_but_not_the_leader_serves_its_clients() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let client = story.client(story.follower()).await;
        story.cut_off(story.follower(), &[story.leader()]);
        let longest = count_for(5 * SECOND, client).await;
        println!("the longest wait is {longest:.3?}");
        assert!(longest <= 2 * SECOND);
    });
}

#[test]
fn p20_a_leader_that_is_cut_off_answers_no_read() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let leader = story.leader();
        let mut reader = story.client(leader).await;
        let mut writer = story.client(story.follower()).await;
        assert_eq!(reader.say("SET a 1").await, "+OK|");
        story.cut_off(leader, &story.others(leader));
        let write = async {
            assert_eq!(writer.say("SET a 2").await, "+OK|");
            story.cut_off(leader, &[]);
        };
        assert_eq!(tokio::join!(reader.say("GET a"), write).0, "$1|2|");
    });
}

/// The first push is sent into the cut, and the others are never sent. Later the node would close idle connections.
#[test]
fn p20_without_a_leader_an_unknown_outcome_closes_the_connection_and_others_get_loading() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let own = story.follower();
        let (mut early, mut late) = (story.client(own).await, story.client(own).await);
        assert_eq!(early.say("LLEN q").await, ":0|");
        story.cut_off(own, &story.others(own));
        send(&mut early, "RPUSH q unknown").await;
        sleep(2 * SECOND).await;
        send(&mut early, "RPUSH q behind").await;
        let began = Instant::now();
        assert!(late.say("RPUSH q refused").await.starts_with("-LOADING"));
        assert_eq!(began.elapsed().as_secs(), 10);
        story.cut_off(own, &[]);
        assert!(early.0.receive().await.is_err());
        sleep(3 * SECOND).await;
        let pushed = story.client(own).await.strings("LRANGE q 0 -1").await;
        assert!(pushed.is_empty() || pushed == ["unknown"], "{pushed:?}");
    });
}

/// The write has reached the leader, and is being synced when the links are cut.
#[test]
fn p20_an_http_write_whose_answer_is_lost_has_an_unknown_outcome() {
    for_seeds(1..=1, |world| async move {
        world.hosts.sync_time.set(MOMENT / 2);
        let story = ShardStory::with(world, 3).await;
        let own = story.follower();
        let at = story.cluster.all_nodes()[own].client();
        let add = async || ask(&at, "PATCH", "/v1/redis/0/n", Some(&json!({"add": 1}))).await;
        add().await;
        let cut = async {
            sleep(MOMENT / 4).await;
            story.cut_off(own, &story.others(own));
        };
        let (_, answer) = tokio::join!(add(), cut).0.unwrap();
        assert_eq!(answer["outcome"], "unknown", "{answer}");
        assert_eq!(story.client(story.leader()).await.number("GET n").await, 2);
    });
}

/// Only its log has the key when a follower loses power, between the end of a full disk and its next checkpoint.
#[test]
fn p20_a_log_is_not_cut_while_its_checkpoint_finds_no_space() {
    for_seeds(1..=3, |world| async move {
        let mut story = ShardStory::with(world, 3).await;
        let own = story.follower();
        assert_eq!(story.client(own).await.say("SET a 1").await, "+OK|");
        sleep(SECOND).await;
        let name = &story.cluster.all_nodes()[own].name;
        let disk = story.world.hosts.of(name).disk.clone();
        disk.state().left = Some(0);
        sleep(12 * SECOND + SECOND / 3 * story.world.seed as u32).await;
        disk.state().left = None;
        sleep(2 * MOMENT).await;
        story.begin(LeaderFault::WithoutPower, own).await;
        story.end(LeaderFault::WithoutPower, own).await;
        story.cluster.check().unwrap();
    });
}

/// The leader hands over because its log takes no write.
#[test]
fn an_election_closes_the_subscribers_although_no_link_has_failed() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let leader = story.leader();
        let mut subscriber = story.client(story.follower()).await;
        let mut client = story.client(story.follower()).await;
        subscriber.say("SUBSCRIBE news").await;
        assert_eq!(client.say("SET a 1").await, "+OK|");
        let name = &story.cluster.all_nodes()[leader].name;
        story.world.hosts.of(name).disk.state().left = Some(0);
        assert_eq!(client.say("DEL a").await, ":1|");
        assert_ne!(story.leader(), leader);
        let end = timeout(SECOND, subscriber.0.receive()).await;
        assert!(end.unwrap().is_err());
    });
}

#[test]
fn p20_pipelines_keep_their_acknowledged_pushes_when_all_nodes_lose_power() {
    for_seeds(1..=1, |world| async move {
        world.hosts.sync_time.set(MOMENT / 20);
        let ShardStory { world, mut cluster } = ShardStory::with(world, 3).await;
        world.workloads.replace(vec![pipelines::WORKLOAD]);
        world.clients_begin(cluster.endpoints());
        // The second run is long enough for a checkpoint.
        for seconds in [2, 11, 2] {
            sleep(seconds * SECOND + up_to(SECOND)).await;
            for node in 0..3 {
                cluster.harm(node, PowerLoss, true);
                cluster.harm(node, PowerLoss, false);
                cluster.start_node(node).unwrap();
            }
            cluster.ready().await.unwrap();
        }
        world.clients_end();
        let endpoints = cluster.endpoints().borrow().clone();
        world.conclude(endpoints).await;
        assert_eq!(world.complaints.take(), [""; 0]);
    });
}

#[test]
fn p22_a_worker_that_reads_its_pops_after_18_s_shares_no_job() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let mut other = story.client(story.leader()).await;
        for job in 0..70 {
            let padding = ".".repeat(100_000);
            other.number(&format!("RPUSH q {job:02}{padding}")).await;
        }
        let mut slow = story.client(story.follower()).await;
        send(&mut slow, &["LPOP q"; 70].join("|")).await;
        sleep(18 * SECOND).await;
        let mut jobs = Vec::new();
        for is_slow in [false, true] {
            for _ in 0..70 {
                let reply = if is_slow {
                    slow.0.receive().await
                } else {
                    other.0.call(&["LPOP", "q"]).await
                };
                if let RedisValue::Bulk(job) = reply.unwrap().value {
                    jobs.push(String::from_utf8_lossy(&job[..2]).parse::<u8>().unwrap());
                }
            }
        }
        jobs.sort_unstable();
        assert_eq!(jobs, Vec::from_iter(0..70));
        sleep(2 * SECOND).await;
        assert_eq!(other.say("LLEN q").await, ":0|");
    });
}

/// The next pop confirms the first one. The last two were sent together, so they confirm nothing.
#[test]
fn p22_the_unconfirmed_pops_of_a_killed_node_return_after_15_s() {
    for_seeds(1..=2, |world| async move {
        let mut story = ShardStory::with(world, 3).await;
        let own = [story.leader(), story.follower()][story.world.seed as usize % 2];
        let mut worker = story.client(own).await;
        let mut other = story.client(story.others(own)[0]).await;
        assert_eq!(worker.say("RPUSH q a b c d|LPOP q").await, ":4|$1|a|");
        assert_eq!(worker.say("LPOP q|LPOP q").await, "$1|b|$1|c|");
        sleep(MOMENT).await;
        story.cluster.kill(own).unwrap();
        sleep(14 * SECOND).await;
        assert_eq!(other.strings("LRANGE q 0 -1").await, ["d"]);
        sleep(3 * SECOND).await;
        assert_eq!(other.strings("LRANGE q 0 -1").await, ["b", "c", "d"]);
    });
}

/// The script reads a key that it does not declare, so the executor itself waits for the disk, and sends no keep-alive.
#[test]
fn p22_a_worker_keeps_its_place_in_the_line_while_the_executor_is_busy_for_seconds() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let leader = story.leader();
        let mut first = story.client(story.follower()).await;
        let mut second = story.client(leader).await;
        for worker in [&mut first, &mut second] {
            send(worker, "BLPOP q 30").await;
            sleep(MOMENT).await;
        }
        let name = &story.cluster.all_nodes()[leader].name;
        let set_read_time = |time| story.world.hosts.of(name).disk.state().shard_read_time = time;
        set_read_time(3 * SECOND);
        let mut other = story.client(leader).await;
        let script = "EVAL return(redis.call('exists','cold')) 0";
        assert_eq!(other.say(script).await, ":0|");
        set_read_time(Duration::ZERO);
        sleep(SECOND).await;
        assert_eq!(other.say("RPUSH q a b").await, ":2|");
        assert_eq!(second.say("PING").await, "*2|$1|q|$1|b|");
    });
}

/// A sync takes longer than the first client waits.
#[test]
fn p22_a_client_that_has_left_takes_no_job_and_no_place_in_the_line() {
    for_seeds(1..=1, |world| async move {
        world.hosts.sync_time.set(MOMENT / 4);
        let story = ShardStory::with(world, 3).await;
        let mut other = story.client(story.leader()).await;
        assert_eq!(other.say("RPUSH q a").await, ":1|");
        for pop in ["LPOP q", "BLMOVE later held LEFT LEFT 0"] {
            let mut worker = story.client(story.follower()).await;
            timeout(MOMENT / 8, worker.say(pop)).await.unwrap_err();
        }
        sleep(2 * SECOND).await;
        let replies = other.say("RPUSH later b|LLEN later|LPOP q").await;
        assert_eq!(replies, ":1|:1|$1|a|");
    });
}

#[test]
fn p12_a_clock_that_is_a_day_ahead_does_not_move_the_ids_of_a_stream() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let mut client = story.client(story.follower()).await;
        let millis = |reply: &str| reply.split(['|', '-']).nth(1)?.parse::<u128>().ok();
        let first = millis(&client.say("XADD s * a 1").await).unwrap();
        let began = Instant::now();
        for node in [story.follower(), story.leader()] {
            let name = &story.cluster.all_nodes()[node].name;
            for (error, turns) in [(86_400, 50), (0, 30)] {
                story.world.hosts.of(name).set_clock_error(error);
                for _ in 0..turns {
                    let reply = client.say("XADD s * a 1").await;
                    let now = first + began.elapsed().as_millis();
                    let is_right = millis(&reply).is_some_and(|it| it.abs_diff(now) < 1000);
                    assert!(is_right, "{name} is {error} s ahead: {reply}");
                    sleep(SECOND / 10).await;
                }
            }
        }
    });
}

#[test]
fn p22_queues_that_have_filled_the_disks_can_be_drained() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 3).await;
        let mut client = story.client(story.follower()).await;
        let leave = |left| {
            for node in story.cluster.all_nodes() {
                story.world.hosts.of(&node.name).disk.state().left = left;
            }
        };
        let fill = "RPUSH q a b c|XADD s 1-1 a 1|XGROUP CREATE s g 0";
        assert_eq!(client.say(fill).await, ":3|$3|1-1|+OK|");
        leave(Some(24 << 20));
        let is_refused = async || client.say("RPUSH more a").await.starts_with("-OOM");
        within(10, "a push is refused", is_refused).await;
        let pops = "LPOP q|BLPOP q 0|LMOVE q held LEFT LEFT|LREM held 1 c";
        assert_eq!(client.say(pops).await, "$1|a|*2|$1|q|$1|b|$1|c|:1|");
        let read = client.strings("XREADGROUP GROUP g c STREAMS s >").await;
        assert_eq!(read, ["s", "1-1", "a", "1"]);
        let ends = "XACK s g 1-1|XTRIM s MAXLEN 0|EXISTS q held";
        assert_eq!(client.say(ends).await, ":1|:1|:0|");
        leave(None);
        let is_taken = async || client.say("RPUSH q a").await == ":1|";
        within(10, "a push is taken", is_taken).await;
    });
}

#[test]
fn only_the_full_disk_of_a_voter_stops_the_writes_of_a_shard() {
    for_seeds(1..=1, |world| async move {
        let story = ShardStory::with(world, 4).await;
        let mut client = story.client(story.leader()).await;
        let mut refusals = 0;
        for node in story.cluster.all_nodes() {
            let disk = story.world.hosts.of(&node.name).disk.clone();
            disk.state().left = Some(24 << 20);
            sleep(3 * SECOND).await;
            let reply = client.say("RPUSH q a").await;
            refusals +=
                usize::from(reply.starts_with("-OOM a node that stores the shard has a full disk"));
            disk.state().left = None;
            let is_taken = async || client.say("RPUSH q a").await.starts_with(':');
            within(10, "a push is taken", is_taken).await;
        }
        assert_eq!(refusals, 3);
    });
}
