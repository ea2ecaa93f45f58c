//! Everyday uses of a store: listing, copying, conditional writes, storing a picture.

use std::fmt::Write as _;
use std::fs::{read_to_string, write};
use std::io::{Read, Write as _};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::clock::monotonic;
use quorate::dynamo::key::fmix64;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::http::escaped;
use crate::support::load::Load;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, Node, eventually};

/// Runs a command against one node and asserts that it succeeds.
fn quorate(node: &Node, words: &[&str]) -> (String, String) {
    let at = ["--endpoints", &node.client];
    let (code, out, err) = node.command_line(&[words, &at].concat());
    assert_eq!(code, 0, "{words:?}: {out}{err}");
    (out, err)
}

/// Lines of an export: keys with this many digits, and a value each.
fn lines(prefix: &str, keys: std::ops::Range<usize>) -> String {
    keys.fold(String::new(), |mut lines, key| {
        writeln!(lines, "{{\"key\":\"{prefix}{key:04}\",\"value\":[{key}]}}").unwrap();
        lines
    })
}

#[test]
#[ignore = "make test"]
fn a_list_is_whole_and_true_while_a_node_is_lost_and_others_write() {
    let mut cluster = Cluster::start(5);
    let (client, file) = (Client::new(), cluster.dir.path().join("carts"));
    write(&file, lines("cart/", 0..1500)).unwrap();
    let file = file.to_str().unwrap();
    let (_, told) = quorate(&cluster.nodes[0], &["import", file]);
    assert!(told.contains("1500 created, 0 unchanged"), "{told}");
    for key in (0..1500).step_by(3) {
        let deleted = client.delete(&cluster.nodes[1].url(&format!("cart%2F{key:04}")));
        assert_eq!(deleted.status, 200, "{deleted:?}");
    }
    let left = (0..1500).filter(|key| key % 3 != 0);
    let left: Vec<String> = left.map(|key| format!("cart/{key:04}")).collect();
    let load = Load::across(
        cluster.nodes[..4]
            .iter()
            .map(|n| n.client.clone())
            .collect(),
    );
    load.during(4, || {
        cluster.nodes[4].kill();
        while load.done() < 400 {
            for node in &cluster.nodes[..4] {
                let (listed, _) = quorate(node, &["keys", "cart/"]);
                assert!(listed.lines().eq(&left), "{}: {listed}", node.name);
            }
        }
    });
    let folded = client
        .get(&cluster.nodes[0].url("?delimiter=/&prefix=c"))
        .json();
    assert_eq!(folded["prefixes"], json!(["cart/"]));
    let page = client
        .get(&cluster.nodes[0].url("?prefix=cart/1&limit=1&values=true"))
        .json();
    assert_eq!(
        (&page["keys"][0]["value"], &page["next"]),
        (&json!([1000]), &json!("cart/1000"))
    );
    let page = client.get(&cluster.nodes[0].url("?prefix=cart/&limit=1&estimate=true"));
    assert!(
        page.json()["estimate"].as_u64().unwrap().abs_diff(1000) < 150,
        "{page:?}"
    );
    load.check(&cluster.nodes[0].client);
}

#[test]
#[ignore = "make test"]
fn an_export_is_the_same_in_another_cluster_however_often_it_is_imported() {
    let (from, to) = (Cluster::start(3), Cluster::start(1));
    let (from, to, client) = (&from.nodes[0], &to.nodes[0], Client::new());
    let path = |name: &str| to.data.with_extension(name).to_str().unwrap().to_owned();
    let (made, file, again) = (path("made"), path("file"), path("again"));
    // A file as a Windows editor saves it, with a conflict, a binary key and an invalid line.
    let special =
        "{\"key\":{\"encoded\":\"%FF\"},\"value\":[1,{ \"a\" : 1e400 }]}\r\n\r\nno record\r\n";
    write(&made, format!("\u{feff}{}{special}", lines("k", 0..300))).unwrap();
    let (code, _, told) = from.command_line(&["import", &made, "--endpoints", &from.client]);
    assert!(
        code == 1 && told.contains("line 303: invalid record"),
        "{told}"
    );
    assert!(told.contains("301 created"), "{told}");

    quorate(from, &["export", "--file", &file]);
    let whole = read_to_string(&file).unwrap();
    assert_eq!(whole.lines().count(), 301);
    assert!(whole.contains("{ \"a\" : 1e400 }"), "{whole}");
    // An export that was interrupted in the middle of a line.
    write(&file, &whole[..whole.len() / 2]).unwrap();
    quorate(from, &["export", "--file", &file, "--resume"]);
    assert_eq!(read_to_string(&file).unwrap(), whole);

    for told in ["301 created, 0 unchanged", "0 created, 301 unchanged"] {
        let (_, said) = quorate(to, &["import", &file]);
        assert!(said.contains(told), "{said}");
    }
    assert_eq!(quorate(to, &["export"]).0, whole);

    // A newer value in the target is kept, merged or replaced.
    let newer = |value: &str| {
        let changed = client.put(&to.url("k0007?clock=latest"), &json!(value), "");
        assert_eq!(changed.status, 200, "{changed:?}");
    };
    newer("newer");
    let rows = [
        ("keep", "1 kept", vec![json!("newer")]),
        ("merge", "1 merged", vec![json!("newer"), json!(7)]),
        ("replace", "1 replaced", vec![json!(7)]),
    ];
    for (existing, told, left) in rows {
        let (_, said) = quorate(to, &["import", &file, "--existing", existing]);
        assert!(
            said.contains(told) && said.contains("300 unchanged"),
            "{said}"
        );
        assert_eq!(client.get(&to.url("k0007")).values(), left, "{existing}");
    }
    quorate(to, &["export", "--file", &again]);
    assert_eq!(read_to_string(&again).unwrap(), whole);

    // Two exports in one file.
    write(&file, lines("twice", 0..100).repeat(2)).unwrap();
    let (_, said) = quorate(from, &["import", &file]);
    assert!(said.contains("100 created, 100 unchanged"), "{said}");
}

/// Ten concurrent clients read a number and write the next one, on condition that it is unchanged.
#[test]
#[ignore = "make test"]
fn a_counter_under_a_condition_loses_no_step_and_has_no_conflict() {
    let cluster = Cluster::start(3);
    let urls: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| node.url("counter"))
        .collect();
    assert_eq!(Client::new().post(&urls[0], &json!(0)).status, 201);
    std::thread::scope(|scope| {
        for user in 0..10 {
            let url = &urls[user % 3];
            scope.spawn(move || {
                let (client, mut steps) = (Client::new(), 0);
                while steps < 20 {
                    let seen = client.get(url);
                    let next = seen.json()["value"][0].as_u64().unwrap() + 1;
                    let condition = [("if-match", seen.header("etag"))];
                    let put = client.put_with(url, &json!(next), "", &condition);
                    assert!([200, 412].contains(&put.status), "{put:?}");
                    steps += usize::from(put.status == 200);
                }
            });
        }
    });
    assert_eq!(Client::new().get(&urls[1]).values(), [json!(200)]);
}

#[test]
fn a_plain_value_is_written_and_read_at_any_node() {
    let cluster = Cluster::start(3);
    let photo: Vec<u8> = (0..=255).cycle().take(700_000).collect();
    let at = |node: usize| format!("http://{}/kv/photos/1", cluster.nodes[node].client);
    let (mut status, agent) = (Value::Null, ureq::agent());
    for node in 0..3 {
        let sent = agent
            .put(&at(node))
            .content_type("image/png")
            .send(&photo[node..]);
        let answer = sent.unwrap().body_mut().read_to_vec().unwrap();
        status = serde_json::from_slice(&answer).unwrap();
    }
    assert_eq!(status["siblings"], 1);
    for node in 0..3 {
        let mut read = agent.get(&at(node)).call().unwrap();
        assert_eq!(read.headers()["content-type"], "image/png");
        assert!(read.body_mut().read_to_vec().unwrap() == photo[2..]);
    }
}

/// An expired value disappears on every node at once, and later from the disks too. A renewed value
/// stays. A node that was down when the others removed the expired value catches up, and keeps the
/// renewed values.
#[test]
#[ignore = "make test"]
fn a_session_ends_when_its_time_is_over_unless_it_was_renewed() {
    let mut cluster = Cluster::start(3);
    let client = Client::new();
    let urls = |key: &str| cluster.nodes.iter().map(|n| n.url(key)).collect::<Vec<_>>();
    let (ended, renewed, lasting) = (urls("ended"), urls("renewed"), urls("lasting"));
    let began = monotonic();
    for url in [&ended[0], &renewed[1], &lasting[2]] {
        let created = client.post(&format!("{url}?ttl=4"), &json!("session"));
        assert_eq!(created.status, 201, "{created:?}");
    }
    let seen = client.get(&renewed[0]);
    assert!(seen.json()["expires"][0].is_string(), "{seen:?}");
    client.put(
        &format!("{}?ttl=3600", renewed[2]),
        &json!("on"),
        &seen.clock(),
    );
    client.put(
        &lasting[0],
        &json!("for good"),
        &client.get(&lasting[0]).clock(),
    );
    let last = cluster.nodes[2].name.clone();
    assert!(client.get(&ended[2]).status == 200 || began.elapsed() >= Duration::from_secs(4));
    cluster.nodes[2].kill();

    eventually(Duration::from_secs(20), "the session is over", || {
        ended[..2].iter().all(|url| client.get(url).status == 404)
    });
    assert!(began.elapsed() >= Duration::from_secs(4));
    let (listed, _) = quorate(&cluster.nodes[0], &["keys"]);
    assert_eq!(listed, "lasting\nrenewed\n");
    let removed = |node: &Node| node.status()["tombstones"] == 1;
    eventually(Duration::from_secs(40), "it is removed", || {
        cluster.nodes[..2].iter().all(removed)
    });
    cluster.spawn_dead();
    cluster.wait_ready();
    eventually(
        Duration::from_secs(40),
        &format!("{last} hears of it"),
        || removed(&cluster.nodes[2]),
    );
    for url in &renewed {
        let answer = client.get(url);
        assert_eq!(answer.values(), [json!("on")]);
        assert!(answer.json()["expires"][0].is_string(), "{answer:?}");
    }
    for url in &lasting {
        let answer = client.get(url);
        assert_eq!(answer.values(), [json!("for good")]);
        assert_eq!(answer.json().get("expires"), None);
    }
    let again = client.post(&ended[1], &json!("a new one"));
    assert_eq!(again.status, 201, "{again:?}");
}

#[test]
#[ignore = "make test"]
fn a_rule_for_a_prefix_says_how_long_its_values_last_at_every_node() {
    let cluster = Cluster::start(3);
    let rule = |node: &Node, words: &[&str]| {
        let at = ["--admin", &node.admin];
        let (code, out, err) = node.command_line(&[&["expiry"], words, &at].concat());
        assert_eq!(code, 0, "{words:?}: {out}{err}");
        out
    };
    let [first, second, third] = &cluster.nodes[..] else {
        panic!("not three nodes");
    };
    rule(first, &["set", "s/", "--default", "2s", "--max", "1h"]);
    let said = rule(second, &["set", "s/long/", "--default=30m", "-o", "table"]);
    assert!(
        said.ends_with("\"s/long/\" was set: default 30m\n"),
        "{said}"
    );
    eventually(Duration::from_secs(10), "all know the rules", || {
        let knows = |node| {
            let shown: Value = serde_json::from_str(&rule(node, &["list"])).unwrap();
            shown["rules"].as_array().unwrap().len() == 2
        };
        cluster.nodes.iter().all(knows)
    });
    let client = Client::new();
    for key in ["s/1", "s/long/1", "other"] {
        let created = client.post(&third.url(&escaped(key)), &json!(key));
        assert_eq!(created.status, 201, "{created:?}");
    }
    let url = second.url(&escaped("s/1"));
    eventually(Duration::from_secs(10), "it is over", || {
        client.get(&url).status == 404
    });
    let expires = |key: &str| client.get(&first.url(&escaped(key))).json()["expires"].clone();
    assert!(expires("s/long/1")[0].is_string());
    assert_eq!(expires("other"), Value::Null);
    rule(third, &["unset", "s/"]);
    let again = client.post(&third.url(&escaped("s/1")), &json!("for good"));
    assert_eq!((again.status, expires("s/1")), (201, Value::Null));
}

#[test]
#[ignore = "make test-full"]
fn an_import_outlasts_a_killed_node_and_goes_on_where_it_was_interrupted() {
    // The limit is below the concurrency of the second import.
    let mut cluster = Cluster::start_with(3, &["--max-in-flight", "100"]);
    let endpoints: Vec<&str> = cluster.nodes.iter().map(|n| &*n.client).collect();
    let mut import = Command::new(this_build());
    import.args(["import", "-", "--endpoints", &endpoints.join(",")]);
    let import = import.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut import = import.spawn().unwrap();
    let mut pipe = import.stdin.take().unwrap();
    pipe.write_all(lines("k", 0..4000).as_bytes()).unwrap();
    cluster.nodes[1].kill();
    pipe.write_all(lines("k", 4000..6000).as_bytes()).unwrap();
    eventually(Duration::from_mins(1), "most lines are written", || {
        cluster.nodes[0].status()["keys"].as_u64() > Some(5500)
    });
    kill_process(Pid::from_child(&import), Signal::INT).unwrap();
    let ended = import.wait_with_output().unwrap();
    let told = String::from_utf8(ended.stderr).unwrap();
    let (_, next) = told.trim().split_once("--from-line ").unwrap();
    assert_eq!(ended.status.code(), Some(1));
    assert!(next.parse::<u32>().unwrap() > 4000, "{told}");
    cluster.spawn_dead();
    cluster.wait_ready();
    // The last one is a conflict that is too long for one request.
    let long = ["a", "b", "c"].map(|letter| letter.repeat(700_000));
    let long = json!({"key": "long", "value": long});
    let whole = format!("{}{long}\n", lines("k", 0..7000));
    let file = cluster.dir.path().join("whole");
    write(&file, &whole).unwrap();
    let file = file.to_str().unwrap();
    quorate(
        &cluster.nodes[0],
        &["import", file, "--from-line", next, "--at-once", "1280"],
    );
    assert!(quorate(&cluster.nodes[1], &["export", "--quorum", "3"]).0 == whole);
    let (_, told) = quorate(&cluster.nodes[2], &["import", file, "--from-line", "7001"]);
    assert!(told.contains("0 created, 1 unchanged"), "{told}");
}

#[test]
#[ignore = "make test-full"]
fn the_space_of_expired_values_comes_back_without_further_writes() {
    let mut cluster = Cluster::start_with(1, &["--tombstone-grace", "3600"]);
    let (node, file) = (&cluster.nodes[0], cluster.dir.path().join("sessions"));
    let rule = [
        "expiry",
        "set",
        "s/",
        "--default",
        "10s",
        "--admin",
        &node.admin,
    ];
    assert_eq!(node.command_line(&rule).0, 0);
    let noise = |n: u64| (0..200).map(|at| fmix64(200 * n + at)).collect::<Vec<_>>();
    let session = |n| json!({"key": format!("s/{n}"), "value": [noise(n)]}).to_string();
    let sessions: Vec<String> = (0..3000).map(session).collect();
    let lasting = lines("k", 0..100);
    write(&file, format!("{lasting}{}", sessions.join("\n"))).unwrap();
    quorate(node, &["import", file.to_str().unwrap()]);
    assert!(node.status()["bytes"].as_u64() > Some(12_000_000));
    eventually(Duration::from_mins(2), "the space is back", || {
        node.status()["bytes"].as_u64().unwrap() < 3_000_000
    });
    cluster.nodes[0].kill();
    cluster.spawn_dead();
    cluster.wait_ready();
    assert_eq!(quorate(&cluster.nodes[0], &["export"]).0, lasting);
}

#[test]
#[ignore = "make test"]
fn an_interrupted_count_goes_on_where_it_says() {
    let cluster = Cluster::start(1);
    let (node, file) = (&cluster.nodes[0], cluster.dir.path().join("keys"));
    write(&file, lines("a b&", 0..10)).unwrap();
    quorate(node, &["import", file.to_str().unwrap()]);
    // Stands in for the node: returns its first four keys, then stops answering.
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = relay.local_addr().unwrap().to_string();
    let mut count = Command::new(this_build());
    count.args(["keys", "--count", "--endpoints", &address]);
    let count = count
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut asked, mut head) = (relay.accept().unwrap().0, [0; 4096]);
    assert!(asked.read(&mut head).unwrap() > 0);
    let page = Client::new().get(&node.url("?limit=4")).json().to_string();
    write!(
        asked,
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{page}",
        page.len()
    )
    .unwrap();
    let length = asked.read(&mut head).unwrap();
    assert!(String::from_utf8_lossy(&head[..length]).contains("estimate=true"));
    kill_process(Pid::from_child(&count), Signal::INT).unwrap();
    let ended = count.wait_with_output().unwrap();
    assert_eq!((ended.status.code(), ended.stdout), (Some(1), Vec::new()));
    let told = String::from_utf8(ended.stderr).unwrap();
    let point = told.split_whitespace().find(|word| word.starts_with("4:"));
    let (count, _) = quorate(node, &["keys", "--count", "--resume", point.unwrap()]);
    assert_eq!(count, "10\n");
}

#[test]
#[ignore = "make test"]
fn an_export_fails_instead_of_leaving_out_the_keys_of_absent_owners() {
    let mut cluster = Cluster::prepare(2, &["--replicas=1"]);
    cluster.spawn_all();
    cluster.wait_ready();
    cluster.nodes[1].kill();
    let export = |flags: &[&str]| {
        let words = ["export", "--endpoints", &cluster.nodes[0].client];
        cluster.nodes[0].command_line(&[&words, flags].concat())
    };
    let (code, _, why) = export(&[]);
    assert_eq!(code, 4, "{why}");
    let (code, _, why) = export(&["--quorum=1"]);
    assert!(code == 4 && why.contains("--without"), "{code}: {why}");
}
