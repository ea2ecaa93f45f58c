//! What operators see of job queues.

use serde_json::{Value, json};

use crate::support::following::FollowedBackup;
use crate::support::membership::TIME;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::running::Running;
use crate::support::{Client, Node, eventually};

/// The reply to a command whose arguments are separated by spaces.
fn ask(client: &mut RedisConnection, command: &str) -> String {
    client.ask(&command.split(' ').collect::<Vec<_>>()).text()
}

fn report(commands: &FollowedBackup, words: &str) -> Value {
    serde_json::from_str(&commands.run(0, words).0).unwrap()
}

fn has_metric(node: &Node, line: &str) -> bool {
    let page = Client::new().get(&format!("http://{}/metrics", node.admin));
    page.body.lines().any(|it| it == line)
}

#[test]
#[ignore = "make test"]
fn lists_and_streams_are_read_watched_and_measured() {
    let (cluster, redis) = start_cluster(1, &[]);
    let (commands, mut client) = (FollowedBackup::of(&cluster), RedisConnection::to(&redis[0]));
    ask(&mut client, "RPUSH jobs a b");
    ask(&mut client, "XADD events 1-1 job mail");
    let (shown, said) = commands.run(0, "get redis/0/jobs -o table");
    assert_eq!(shown, "[\"a\",\"b\"]\n");
    assert!(said.contains("type: list"), "{said}");
    let stream = report(&commands, "get redis/0/events -o json");
    assert_eq!(stream["type"], "stream");
    assert_eq!(
        stream["value"][0]["entries"],
        json!([{"id": "1-1", "fields": ["job", "mail"]}])
    );
    commands.refuses(1, "get redis/0/jobs --entry 0", "its type is list");
    commands.refuses(1, "add redis/0/jobs", "list");
    assert_eq!(report(&commands, "usage redis/0/")["total"]["keys"], 2);

    let mut watch = Running::start(&format!(
        "watch redis/0/ --endpoints {}",
        cluster.nodes[0].client
    ));
    watch.has_said(r#"["a","b"]"#, 1);
    ask(&mut client, "LPOP jobs");
    watch.has_said(r#"["b"]"#, 1);
    ask(&mut client, "XADD events 2-1 job fax");
    watch.has_said(r#""last_id":"2-1""#, 1);
    ask(&mut client, "LPOP jobs");
    commands.run(3, "get redis/0/jobs");
}

#[test]
#[ignore = "make test"]
fn the_busiest_queues_have_their_length_their_age_and_their_waiting_clients() {
    let (cluster, redis) = start_cluster(3, &[]);
    let (commands, mut client) = (FollowedBackup::of(&cluster), RedisConnection::to(&redis[0]));
    for command in [
        "LPUSH jobs a",
        "LPUSH jobs b",
        "XADD events * a 1",
        "XADD chosen 1-1 a 1",
    ] {
        ask(&mut client, command);
    }
    // Only one command in 16 is counted.
    for command in ["LLEN jobs", "XLEN events", "XLEN chosen"] {
        client.send_raw(format!("{command}\r\n").repeat(400).as_bytes());
        assert!((0..400).all(|_| !client.receive().is_error()));
    }
    let _workers = [1, 1, 2].map(|node| {
        let mut worker = RedisConnection::to(&redis[node]);
        worker.send_raw(b"BRPOP idle 0\r\n");
        worker
    });
    let queue = |name: &str| {
        let all = report(&commands, "top")["queues"]
            .as_array()
            .unwrap()
            .clone();
        let found = all
            .into_iter()
            .find(|it| it["key"] == format!("redis/0/{name}"));
        found.unwrap_or_default()
    };
    eventually(TIME, "three clients wait", || {
        has_metric(&cluster.nodes[1], "quorate_redis_blocked_clients 2")
            && has_metric(&cluster.nodes[2], "quorate_redis_blocked_clients 1")
    });
    let facts = |name| {
        let it = queue(name);
        json!([
            it["length"],
            it["oldest_ms"].as_u64().map(|age| age < 60_000)
        ])
    };
    let expected = json!([[2, true], [1, true], [1, null], [0, null]]);
    assert_eq!(
        json!(["jobs", "events", "chosen", "idle"].map(facts)),
        expected
    );
    assert_eq!(queue("idle")["waiting"], 3);
    assert!((100..900).contains(&queue("jobs")["commands"].as_u64().unwrap()));
    let table = commands.run(0, "top -o table").0;
    let words = table.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("COMMANDS LENGTH OLDEST WAITING"), "{table}");
    commands.refuses(
        0,
        "strong remove redis/0/ --dry-run",
        "have used 4 queues under this rule",
    );
    commands.refuses(2, "strong remove redis/0/", "the rules were not changed");
}

#[test]
#[ignore = "make test"]
fn the_status_names_popped_lists_large_keys_and_refused_transactions() {
    let (cluster, redis) = start_cluster(1, &[]);
    let (commands, mut client) = (FollowedBackup::of(&cluster), RedisConnection::to(&redis[0]));
    cluster.nodes[0].make_ordinary("redis/0/");
    let status = || commands.run(0, "status -o table").0;
    ask(&mut client, &format!("RPUSH jobs{}", " x".repeat(50_001)));
    ask(&mut client, "LPOP jobs");
    let shown = status();
    for text in ["redis/0/jobs (1); a failure", "redis/0/jobs (50 %)"] {
        assert!(shown.contains(text), "{shown}");
    }
    assert!(has_metric(&cluster.nodes[0], "quorate_keys_near_limit 1"));

    ask(&mut client, "LPOP jobs");
    commands.run(0, "strong set redis/0/jobs");
    let mixed = "EVAL redis.call('del',KEYS[1])redis.call('set',KEYS[2],1) 2 jobs other";
    assert!(ask(&mut client, mixed).starts_with("-UNSUPPORTED this script cannot be atomic"));
    let shown = status();
    assert!(
        shown.contains("refused transactions that cannot be atomic"),
        "{shown}"
    );
    assert!(
        !shown.contains("unsupported") && !shown.contains("jobs ("),
        "{shown}"
    );
    assert!(has_metric(&cluster.nodes[0], "quorate_keys_near_limit 0"));
}

#[test]
#[ignore = "make test"]
fn the_list_of_clients_has_the_named_ones_of_all_nodes_that_answer() {
    let (cluster, redis) = start_cluster(3, &[]);
    let mut clients = [0, 1, 1, 2].map(|node| RedisConnection::to(&redis[node]));
    for (at, command) in [
        (1, "CLIENT SETNAME rq:1"),
        (2, "PING"),
        (3, "CLIENT SETNAME bull:2"),
        (3, "SUBSCRIBE news"),
    ] {
        ask(&mut clients[at], command);
    }
    let client = &mut clients[0];
    let listed = ask(client, "CLIENT LIST");
    assert_eq!(listed.matches(" laddr=").count(), 3, "{listed}");
    for (name, node) in [("name=rq:1 ", "node=n2"), ("name=bull:2 ", "node=n3")] {
        let is_it =
            |line: &str| line.starts_with("id=0 ") && line.contains(name) && line.ends_with(node);
        assert!(listed.lines().any(is_it), "{listed}");
    }
    let listed = ask(client, "CLIENT LIST TYPE pubsub");
    assert!(
        listed.contains("bull:2") && !listed.contains("rq:1"),
        "{listed}"
    );
    assert!(!ask(client, "CLIENT LIST ID 0 1 2").contains("node="));
    cluster.nodes[2].signal(rustix::process::Signal::STOP);
    let listed = ask(client, "CLIENT LIST");
    assert!(
        listed.contains("name=rq:1 ") && !listed.contains("bull:2"),
        "{listed}"
    );
}

#[test]
#[ignore = "make test"]
fn p22_a_queue_and_its_waiting_worker_outlast_the_kill_of_another_node() {
    let (cluster, redis) = start_cluster(3, &[]);
    let leader = cluster.wait_for_three_voters();
    let [mut lost, mut worker, mut other] =
        [0, 1, 2].map(|step| RedisConnection::to(&redis[(leader + step) % 3]));
    let keys = || (0..12).map(|number| format!("jobs:{number}"));
    for key in keys() {
        ask(&mut lost, &format!("RPUSH {key} a b"));
    }
    worker.send_raw(b"BLPOP done 0\r\n");
    cluster.nodes[leader].signal(rustix::process::Signal::KILL);
    for key in keys() {
        assert_eq!(ask(&mut other, &format!("LPOP {key}")), "$1\r\na\r\n");
        assert_eq!(
            ask(&mut other, &format!("LMOVE {key} done LEFT RIGHT")),
            "$1\r\nb\r\n"
        );
    }
    assert_eq!(worker.receive().bytes(), b"*2\r\n$4\r\ndone\r\n$1\r\nb\r\n");
}

/// Each order takes about 4.5 MiB, and together they may take 16.
#[test]
#[ignore = "make test"]
fn the_status_says_when_large_sorted_sets_displace_each_others_orders() {
    let (cluster, redis) = start_cluster(1, &["--memory", "256MiB"]);
    let (commands, mut client) = (FollowedBackup::of(&cluster), RedisConnection::to(&redis[0]));
    cluster.nodes[0].make_ordinary("redis/0/");
    for (set, first) in (0..5).flat_map(|set| (0..8).map(move |part| (set, 1000 * part))) {
        let members = (first..first + 1000).map(|n| format!("{n} {n:0500}"));
        let members = members.collect::<Vec<_>>().join(" ");
        assert_eq!(
            ask(&mut client, &format!("ZADD set{set} {members}")),
            ":1000\r\n"
        );
    }
    let mut names_cause_after_pops = |sets: usize| {
        for set in (0..sets).cycle().take(15) {
            assert!(ask(&mut client, &format!("ZPOPMIN set{set}")).starts_with("*2"));
        }
        let (shown, _) = commands.run(0, "status -o table");
        shown.contains("sorts large keys again and again") && shown.contains("Raise --memory")
    };
    assert!(!names_cause_after_pops(3));
    assert!(names_cause_after_pops(5));
}
