//! Upgrades from the program of release 0.7.0, with data that the archives in `tests/golden` lack.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;

use crate::redis::node::talk;
use crate::support::advice::typed;
use crate::support::redis::{RedisConnection, encode};
use crate::support::sites::{LINK_TIME, SITE_SECRET, TestSite};
use crate::support::tools::{release, this_build};
use crate::support::{Client, Cluster, eventually, free_address};

const PATIENCE: Duration = Duration::from_mins(3);
const SEVERAL_KEYS: &str = "EVAL \"return redis.call('INCR', KEYS[2])\" 2 a several";

fn start_with_0_7_0(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        node.program = release("0.7.0");
        node.spawn();
    }
    cluster.wait_ready();
    cluster.wait_in_contact();
}

/// Gives each node a listener for Redis clients, and returns their addresses.
fn listen(cluster: &mut Cluster) -> Vec<String> {
    let addresses = cluster.nodes.iter_mut().map(|node| {
        let address = free_address();
        node.extra.extend(["--redis".to_owned(), address.clone()]);
        address
    });
    addresses.collect()
}

pub(super) fn start_0_7_0(nodes: usize) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::prepare(nodes, &[]);
    let addresses = listen(&mut cluster);
    start_with_0_7_0(&mut cluster);
    (cluster, addresses)
}

pub(super) fn is_upgraded(cluster: &Cluster) -> bool {
    let rules = format!("http://{}/cluster/strong", cluster.nodes[0].admin);
    (Client::new().try_get(&rules)).is_some_and(|it| it.json()["pending"] == false)
}

/// Kills all nodes, and starts them with this build.
fn upgrade(cluster: &mut Cluster) {
    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.program = this_build();
        node.spawn();
    }
    cluster.wait_ready();
    eventually(PATIENCE, "the upgrade ends", || is_upgraded(cluster));
}

/// Sends commands that must succeed, and returns their replies.
fn say(redis: &mut RedisConnection, commands: &str) -> String {
    let reply = |command: &str| {
        let reply = redis.ask(&Vec::from_iter(command.split(' ')));
        assert!(!reply.is_error(), "{command:.60}: {}", reply.text());
        reply.text().replace("\r\n", "|")
    };
    commands.split('|').map(reply).collect()
}

#[test]
#[ignore = "make test-full, busy"]
fn p20_huge_keys_of_every_type_move_whole_although_an_owner_is_behind() {
    let (mut cluster, addresses) = start_0_7_0(3);
    typed(&cluster.nodes[0], "quorate strong set redis/0/");
    let redis = &mut RedisConnection::to(&addresses[1]);
    let (long, name) = ("x".repeat(64 << 10), "n".repeat(900));
    for step in 0..140 {
        if step == 135 {
            assert!(cluster.nodes[0].stop().success());
        }
        let members =
            |score: &str| String::from_iter((0..70).map(|n| format!("{score} {step}-{n}{name}")));
        let writes = format!(
            "HSET map {step} {long}|HINCRBY map sum 1|RPUSH list {step}{long}|XADD stream {step}-1 f {long}|\
            SADD set{}|ZADD ranks{}",
            members(""),
            members(&format!(" {step}"))
        );
        say(redis, &writes);
    }
    say(
        redis,
        "XGROUP CREATE stream g 0|XREADGROUP GROUP g ann COUNT 3 STREAMS stream >|EXPIRE map 9000|EXPIRE list 9000",
    );
    for key in ["map", "list", "stream", "set", "ranks"] {
        let refusal = redis.ask(&["COPY", key, "copy"]).text();
        assert!(refusal.contains("too large"), "{key}: {refusal}");
    }
    let reads = format!(
        "HLEN map|HGET map sum|HSTRLEN map 139|PEXPIRETIME map|LLEN list|LINDEX list 70|LINDEX list -1|PEXPIRETIME list|\
        XLEN stream|XPENDING stream g|XREVRANGE stream + - COUNT 1|SCARD set|SISMEMBER set 139-0{name}|PTTL set|\
        ZCARD ranks|ZRANGE ranks -1 -1 WITHSCORES|ZCOUNT ranks 5 6"
    );
    let before = say(redis, &reads);
    upgrade(&mut cluster);
    let redis = &mut RedisConnection::to(&addresses[0]);
    assert!(say(redis, &reads) == before);
    assert_eq!(say(redis, "XGROUP DELCONSUMER stream g ann"), ":3|");
    eventually(PATIENCE, "each key is stored once", || {
        cluster.running().all(|node| node.status()["keys"] == 5)
    });
}

/// Repeats a transfer until one fails, and returns the number of the others. Each also adds to a list, and creates a key.
fn transfer(address: &str, client: usize) -> i64 {
    let script = "redis.call('DECR', KEYS[1]) redis.call('RPUSH', KEYS[3], 1) redis.call('SET', KEYS[4], 1) \
        return redis.call('INCR', KEYS[2])";
    let mut redis = RedisConnection::to(address);
    let is_acknowledged = |next: &i64| {
        let keys = format!("from{client} to{client} log{client} new{client}-{next}");
        let command = ["EVAL", script, "4"].into_iter().chain(keys.split(' '));
        let command = encode(&Vec::from_iter(command));
        redis.0.get_mut().write_all(&command).is_ok()
            && redis
                .try_receive()
                .is_ok_and(|it| it.integer() == Some(*next))
    };
    (1..i64::MAX)
        .take_while(is_acknowledged)
        .last()
        .unwrap_or(0)
}

/// The list of the first client is huge.
#[test]
#[ignore = "make test-full, busy"]
fn p21_p22_transactions_on_new_and_huge_keys_end_whole_and_the_only_element_of_a_list_returns() {
    const CLIENTS: usize = 6;
    let (mut cluster, addresses) = start_0_7_0(3);
    typed(&cluster.nodes[0], "quorate strong set redis/0/");
    let redis = &mut RedisConnection::to(&addresses[0]);
    let push = "RPUSH log0".to_owned() + &format!(" {}", "x".repeat(64 << 10)).repeat(10);
    (0..14).for_each(|_| drop(say(redis, &push)));
    say(
        redis,
        "RPUSH only job|SELECT 1|SET plain 1 EX 9000|SELECT 0",
    );
    let heard: [i64; CLIENTS] = thread::scope(|scope| {
        let addresses = &addresses;
        let clients =
            std::array::from_fn(|it| scope.spawn(move || transfer(&addresses[it % 3], it)));
        let fifth = String::from_iter((0..CLIENTS).map(|it| format!(" new{it}-5")));
        eventually(PATIENCE, "each client has made transfers", || {
            talk(&addresses[0], &format!("EXISTS{fifth}")) == format!(":{CLIENTS}|")
        });
        // The pop is not confirmed before the kill.
        let popped = redis.ask(&["LPOP", "only"]);
        cluster.kill_all();
        assert_eq!(popped.string(), Some(&b"job"[..]));
        clients.map(|it| it.join().unwrap())
    });
    upgrade(&mut cluster);
    let redis = &mut RedisConnection::to(&addresses[1]);
    for (client, heard) in heard.into_iter().enumerate() {
        let to = redis
            .ask(&["INCRBY", &format!("to{client}"), "0"])
            .integer()
            .unwrap();
        assert!((heard..=heard + 1).contains(&to), "{to} after {heard}");
        let reads = format!(
            "INCRBY from{client} 0|LLEN log{client}|EXISTS new{client}-{to}|EXISTS new{client}-{}",
            to + 1
        );
        let logged = to + if client == 0 { 140 } else { 0 };
        assert_eq!(say(redis, &reads), format!(":-{to}|:{logged}|:1|:0|"));
    }
    let replies = say(redis, "LRANGE only 0 -1|SELECT 1|PERSIST plain");
    assert_eq!(replies, "*1|$3|job|+OK|:1|");
}

/// The partitions of the lost member get new owners while they have former strong keys.
#[test]
#[ignore = "make test-full"]
fn a_lost_member_of_four_is_forgotten_during_the_upgrade_of_strong_keys() {
    let mut cluster = Cluster::prepare(4, &[]);
    let addresses = listen(&mut cluster);
    start_with_0_7_0(&mut cluster);
    typed(&cluster.nodes[0], "quorate strong set redis/0/");
    let pairs = String::from_iter((0..30).map(|n| format!(" k{n} {n}")));
    assert_eq!(talk(&addresses[0], &format!("MSET{pairs}")), "+OK|");
    cluster.kill_all();
    for node in &mut cluster.nodes[..3] {
        node.program = this_build();
        node.spawn();
    }
    cluster.wait_ready();
    typed(
        &cluster.nodes[0],
        "quorate cluster forget n4 --accept-data-loss && quorate cluster commit --wait",
    );
    eventually(PATIENCE, "the upgrade ends", || is_upgraded(&cluster));
    assert_eq!(talk(&addresses[0], "DBSIZE|GET k7"), ":30|$1|7|");
}

/// A file system in memory, which is unmounted when it is dropped.
struct MemoryDisk(TempDir);

impl MemoryDisk {
    fn mount(&self, options: &str) {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]);
        let done = mount.arg(self.0.path()).output().unwrap();
        assert!(done.status.success(), "this test must be root: {done:?}");
    }
}

impl Drop for MemoryDisk {
    fn drop(&mut self) {
        // The test is over, so an error here cannot be reported.
        drop(
            Command::new("umount")
                .arg("--lazy")
                .arg(self.0.path())
                .output(),
        );
    }
}

fn used_bytes(path: &Path) -> u64 {
    let disk = rustix::fs::statvfs(path).unwrap();
    (disk.f_blocks - disk.f_bfree) * disk.f_frsize
}

/// A move needs twice the size of the keys, which is more than the space that is left.
#[test]
#[ignore = "make test-full, busy"]
fn keys_that_do_not_fit_stay_ordinary_and_a_finding_says_so() {
    let disk = MemoryDisk(TempDir::new().unwrap());
    disk.mount("size=900m");
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    cluster.nodes[0].data = disk.0.path().join("data");
    let address = listen(&mut cluster).remove(0);
    start_with_0_7_0(&mut cluster);
    let (redis, value) = (&mut RedisConnection::to(&address), "x".repeat(1_000_000));
    (0..50).for_each(|n| drop(say(redis, &format!("SET k{n} {value}"))));
    assert!(cluster.nodes[0].stop().success());
    disk.mount(&format!(
        "remount,size={}",
        used_bytes(disk.0.path()) + 70_000_000
    ));
    upgrade(&mut cluster);
    let has_finding = || {
        let figures = Client::new().get(&format!("http://{}/figures", cluster.nodes[0].admin));
        figures
            .body
            .contains("has left Redis keys and caches ordinary")
    };
    eventually(PATIENCE, "the finding shows", has_finding);
    let replies = talk(&address, &format!("STRLEN k7|{SEVERAL_KEYS}"));
    assert!(replies.starts_with(":1000000|-UNSUPPORTED"), "{replies}");

    disk.mount("remount,size=900m");
    typed(&cluster.nodes[0], "quorate strong set redis/ --wait 180");
    assert_eq!(talk(&address, &format!("DBSIZE|{SEVERAL_KEYS}")), ":50|:1|");
    eventually(PATIENCE, "the finding ends", || !has_finding());
}

/// Two sites of one node each, which will share database 0. `eu` is the home of the keys that begin with `id:`.
fn sites_of_0_7_0() -> [TestSite; 2] {
    let [eu, us] = ["eu", "us"].map(|name| {
        let mut site = TestSite::prepare(name, 1, &[], SITE_SECRET);
        start_with_0_7_0(&mut site.cluster);
        site
    });
    eu.create(&["redis/0/"]);
    typed(eu.node(), "quorate site home redis/0/id: eu");
    [eu, us]
}

/// Links them with the requests that the release knows.
fn link([eu, us]: &[TestSite; 2]) {
    eu.change("add", &json!({"name": "us", "addresses": us.addresses}));
    us.change("join", &json!({"name": "us", "addresses": eu.addresses}));
    us.wait_stage("linked");
    eu.wait_for(us);
    us.wait_for(eu);
}

/// Both sites add to a shared counter, and get the sum.
fn both_count(sites: &[TestSite; 2], sum: usize) {
    for site in sites {
        say(&mut site.redis(0), "INCR likes");
    }
    for site in sites {
        eventually(LINK_TIME, "both additions arrive", || {
            say(&mut site.redis(0), "GET likes") == format!("$1|{sum}|")
        });
    }
}

fn next_id(site: &TestSite) -> i64 {
    let mut redis = site.redis(0);
    eventually(LINK_TIME, "the home answers", || {
        !redis.ask(&["GET", "id:next"]).is_error()
    });
    redis.ask(&["INCR", "id:next"]).integer().unwrap()
}

#[test]
#[ignore = "make test-full"]
fn p17_shared_ordinary_keys_keep_their_home_and_travel_while_one_site_is_upgraded() {
    let mut sites = sites_of_0_7_0();
    link(&sites);
    for (upgraded, id) in [(0, 1), (1, 2)] {
        upgrade(&mut sites[upgraded].cluster);
        both_count(&sites, 2 * upgraded + 2);
        assert_eq!(next_id(&sites[1]), id);
    }
    let redis = &mut sites[0].redis(0);
    let script = ["EVAL", "return redis.call('INCR', KEYS[2])", "2", "a", "b"];
    assert!(redis.ask(&script).text().starts_with("-UNSUPPORTED"));
    say(redis, "SELECT 1");
    assert_eq!(redis.ask(&script).integer(), Some(1));
}

#[test]
#[ignore = "make test-full"]
fn p17_p20_shared_strong_keys_are_served_in_their_home_until_every_site_is_upgraded() {
    for first in [0, 1] {
        let mut sites = sites_of_0_7_0();
        typed(sites[0].node(), "quorate strong set redis/0/id:");
        link(&sites);
        assert_eq!(next_id(&sites[1]), 1);
        upgrade(&mut sites[first].cluster);
        assert_eq!(next_id(&sites[0]), 2);
        for site in &sites {
            say(&mut site.redis(0), "INCR likes");
        }
        upgrade(&mut sites[1 - first].cluster);
        assert_eq!([next_id(&sites[1]), next_id(&sites[0])], [3, 4]);
        both_count(&sites, 4);
    }
}
