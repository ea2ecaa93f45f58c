//! Authentication and authorization: nodes that share a secret, and clients with tokens over HTTPS.

mod distance;
mod revocation;

use std::fs::write;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::thread::spawn;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::certificates::Authority;
use crate::support::load::Load;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, Node, eventually, free_address};

const OLD: &str = "the-old-secret-of-this-cluster";
const NEW: &str = "the-new-secret-of-this-cluster";
const SOON: Duration = Duration::from_secs(20);

/// Prepares nodes that each have their own secrets file.
fn prepared(nodes: usize, secret: &str) -> Cluster {
    let mut cluster = Cluster::prepare(nodes, &[]);
    for node in &mut cluster.nodes {
        let file = secret_file(node);
        write(&file, secret).unwrap();
        let file = file.to_str().unwrap().to_owned();
        node.extra
            .extend(["--cluster-secret-file".to_owned(), file]);
    }
    cluster
}

fn secret_file(node: &Node) -> PathBuf {
    node.data.with_extension("secret")
}

fn logged(node: &Node, what: &str) -> usize {
    node.log_text().matches(what).count()
}

fn started(mut cluster: Cluster) -> Cluster {
    cluster.spawn_all();
    cluster.wait_ready();
    for node in &cluster.nodes {
        eventually(SOON, "only TLS is spoken", || {
            logged(node, "\"sealed\"") == 1
        });
    }
    cluster
}

#[test]
#[ignore = "make test"]
fn a_secret_is_changed_in_three_steps_under_load_and_nobody_notices() {
    let cluster = started(prepared(3, OLD));
    let client = Client::new();
    let key = cluster.nodes[0].url("from-before");
    let clock = client.post(&key, &json!(0)).clock();
    let load = Load::across(cluster.nodes.iter().map(|n| n.client.clone()).collect());
    let clocks = load.during(4, || {
        let steps = [
            format!("{OLD}\n{NEW}\n"),
            format!("{NEW}\r\n{OLD}"),
            NEW.to_owned(),
        ];
        steps.map(|secrets| {
            for node in &cluster.nodes {
                let before = logged(node, "\"reloaded\"");
                write(secret_file(node), &secrets).unwrap();
                eventually(SOON, "the file is read", || {
                    logged(node, "\"reloaded\"") > before
                });
            }
            load.after_requests(101);
            let (_, wrong) = load.tally();
            assert!(wrong.is_empty(), "{wrong:?}");
            client.put(&key, &json!(1), &clock).status
        })
    });
    assert_eq!(
        clocks,
        [200, 200, 400],
        "the clock of the old secret ends with it"
    );
    load.check(&cluster.nodes[0].client);
}

/// The bytes that one caller has sent.
type Captured = Arc<Mutex<Vec<u8>>>;

/// The bytes that all callers of one node have sent.
#[derive(Clone, Default)]
struct Recording(Arc<Mutex<Vec<Captured>>>);

impl Recording {
    /// Listens on `here` and forwards all traffic to a node.
    fn between(&self, here: &str, node: String) {
        let (listener, recording) = (TcpListener::bind(here).unwrap(), self.clone());
        spawn(move || {
            for caller in listener.incoming() {
                let (caller, captured) = (caller.unwrap(), Captured::default());
                recording.0.lock().unwrap().push(captured.clone());
                let Ok(target) = TcpStream::connect(&node) else {
                    continue;
                };
                let back = (target.try_clone().unwrap(), caller.try_clone().unwrap());
                spawn(move || pass_on(caller, target, Some(&captured)));
                spawn(move || pass_on(back.0, back.1, None));
            }
        });
    }

    fn all(&self) -> Vec<Vec<u8>> {
        let all = self.0.lock().unwrap();
        all.iter()
            .map(|captured| captured.lock().unwrap().clone())
            .collect()
    }
}

fn pass_on(mut from: TcpStream, mut to: TcpStream, captured: Option<&Mutex<Vec<u8>>>) {
    let mut bytes = [0; 16 * 1024];
    while let Ok(n @ 1..) = from.read(&mut bytes) {
        if let Some(captured) = captured {
            captured.lock().unwrap().extend_from_slice(&bytes[..n]);
        }
        if to.write_all(&bytes[..n]).is_err() {
            break;
        }
    }
    // Either side may have ended it first.
    drop(to.shutdown(std::net::Shutdown::Both));
}

#[test]
#[ignore = "make test"]
fn a_recording_of_what_nodes_say_reveals_nothing_and_changes_nothing_when_replayed() {
    let mut cluster = prepared(3, OLD);
    let (recording, seen_at) = (Recording::default(), free_address());
    recording.between(&seen_at, cluster.nodes[1].peer.clone());
    let own = cluster.nodes[1].peer.clone();
    cluster.nodes[1]
        .extra
        .extend(["--advertise-peer".to_owned(), seen_at.clone()]);
    for node in &mut cluster.nodes {
        node.seeds
            .iter_mut()
            .filter(|seed| **seed == own)
            .for_each(|seed| seed.clone_from(&seen_at));
    }
    let cluster = started(cluster);
    let client = Client::new();
    let write_all = |value: &str| {
        for n in 0..50 {
            let url = format!("{}?quorum=3", cluster.nodes[0].url(&format!("k{n}")));
            let clock = client.get(&url).clock();
            assert_eq!(client.put(&url, &json!(value), &clock).status, 200);
        }
    };
    write_all("a value of the first round");
    let recorded = recording.all();
    write_all("of the second");
    let spoken: usize = recorded.iter().map(Vec::len).sum();
    assert!(spoken > 10_000, "only {spoken} bytes were recorded");
    for captured in &recorded {
        let text = String::from_utf8_lossy(captured);
        for word in ["a value of the first round", "x-quorate", "POST"] {
            assert!(!text.contains(word), "{word} can be read");
        }
        let mut again = TcpStream::connect(&own).unwrap();
        again.set_read_timeout(Some(SOON)).unwrap();
        // The node may end the connection at any time.
        drop(again.write_all(captured));
        drop(again.shutdown(std::net::Shutdown::Write));
        let mut answer = Vec::new();
        drop(again.read_to_end(&mut answer));
        assert!(
            answer.len() < 4096,
            "a handshake at most, not {} bytes",
            answer.len()
        );
    }
    for n in 0..50 {
        let read = client.get(&format!(
            "{}?quorum=3",
            cluster.nodes[1].url(&format!("k{n}"))
        ));
        assert_eq!(read.values(), [json!("of the second")]);
    }
}

#[test]
#[ignore = "make test"]
fn a_caller_without_the_secret_is_refused_before_it_says_anything_and_both_sides_say_so() {
    let mut cluster = started(prepared(1, OLD));
    for restarted in [false, true] {
        if restarted {
            assert!(cluster.nodes[0].stop().success());
            cluster.nodes[0].spawn();
            cluster.wait_ready();
        }
        let mut plain = TcpStream::connect(&cluster.nodes[0].peer).unwrap();
        plain.set_read_timeout(Some(SOON)).unwrap();
        let head = "POST /peer/v1/batch HTTP/1.1\r\nhost: a\r\ncontent-length: 90000000\r\n\r\n";
        plain.write_all(head.as_bytes()).unwrap();
        let mut answer = String::new();
        plain.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 426"), "{answer}");
    }
    let stranger = cluster.add();
    let file = secret_file(stranger);
    write(&file, NEW).unwrap();
    let file = file.to_str().unwrap().to_owned();
    stranger
        .extra
        .extend(["--cluster-secret-file".to_owned(), file]);
    stranger
        .extra
        .extend(["--bootstrap-expect", "2"].map(str::to_owned));
    stranger.spawn();
    let [node, stranger] = &cluster.nodes[..] else {
        panic!("two nodes")
    };
    let refusal = "caller without the cluster secret refused";
    eventually(SOON, "the node tells of the stranger", || {
        logged(node, refusal) == 1
    });
    eventually(SOON, "the stranger knows why it waits", || {
        let waiting = Client::new().get(&format!("http://{}/readyz", stranger.client));
        let waiting = waiting.json()["waiting_for"].to_string();
        waiting.contains("secret")
    });
    assert_eq!(logged(node, refusal), 1, "once");
}

#[test]
#[ignore = "make test"]
fn the_grant_to_operate_suffices_to_commit_a_join() {
    let dir = tempfile::tempdir().unwrap();
    let [tokens, token] = ["tokens", "token"].map(|name| dir.path().join(name));
    let [tokens, token] = [tokens.to_str().unwrap(), token.to_str().unwrap()];
    let made = quorate(&["token", "new", "ops", "--operate", "--file", tokens]);
    write(token, made.stdout).unwrap();
    let flags = ["--admin-token-file", tokens, "--auto-commit", "false"];
    let mut cluster = Cluster::prepare(1, &flags);
    cluster.spawn_all();
    cluster.nodes[0].wait_ready(SOON);
    cluster.add().spawn();
    eventually(SOON, "the join is committed", || {
        let commit = ["cluster", "commit", "--token-file", token];
        let (code, _, said) = cluster.nodes[0].command_line(&commit);
        assert_ne!(code, 5, "{said}");
        code == 0
    });
}

/// A node that requires HTTPS and tokens, and the files that it watches.
struct Secured {
    dir: TempDir,
    authority: Authority,
    cluster: Cluster,
}

impl Secured {
    fn start() -> Self {
        let mut secured = Self {
            dir: tempfile::tempdir().unwrap(),
            authority: Authority::new(),
            cluster: Cluster::prepare(1, &[]),
        };
        secured.certify(2090);
        secured.add_token("bench", "bench-");
        let flags = [
            ("--client-tokens-file", "tokens"),
            ("--tls-cert", "cert.pem"),
            ("--tls-key", "key.pem"),
        ];
        let flags = flags.map(|(flag, name)| [flag.to_owned(), secured.file(name)]);
        secured.cluster.nodes[0]
            .extra
            .extend(flags.into_iter().flatten());
        secured.cluster.nodes[0].spawn();
        let (node, certificate) = (secured.node().client.clone(), secured.file("cert.pem"));
        let health = ["health", "--client", &node, "--tls-cert", &certificate];
        eventually(SOON, "the node is healthy", || {
            quorate(&health).status.success()
        });
        secured
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    fn certify(&self, until: i32) {
        self.authority.certify(self.dir.path(), until);
    }

    /// Adds a token and saves it in a file with the token's name.
    fn add_token(&self, name: &str, prefix: &str) {
        let words = ["token", "new", name, "--read", "--write", prefix, "--file"];
        let made = quorate(&[&words[..], &[&self.file("tokens")]].concat());
        assert!(made.status.success(), "{made:?}");
        write(self.file(name), made.stdout).unwrap();
    }

    /// Runs a client command with this token.
    fn at(&self, verb: &[&str], token: &str) -> Output {
        let endpoint = format!("https://{}", self.node().client);
        let (authority, token) = (self.file("ca.pem"), self.file(token));
        let how = ["--ca-file", &authority, "--token-file", &token];
        quorate(&[verb, &["--endpoints", &endpoint], &how].concat())
    }

    /// Changes files, and waits until the node logs another line with this text.
    fn is_told(&self, what: &str, change: impl FnOnce()) {
        let before = logged(self.node(), what);
        change();
        eventually(SOON, what, || logged(self.node(), what) > before);
    }
}

fn quorate(words: &[&str]) -> Output {
    let mut command = Command::new(this_build());
    command.args(words).output().unwrap()
}

#[test]
#[ignore = "make test"]
fn certificates_and_tokens_change_under_load_and_what_is_wrong_changes_nothing() {
    let secured = Secured::start();
    // On a busy machine, many handshakes at once may use up the time of the first requests.
    let load = "bench --seconds 8 --keys 64 --connections 8 --rate 500 -o json";
    let load: Vec<_> = load.split(' ').collect();
    std::thread::scope(|scope| {
        let load = scope.spawn(|| secured.at(&load, "bench"));
        secured.is_told("\"reloaded\"", || secured.certify(2091));
        secured.is_told("\"reloaded\"", || secured.add_token("later", "b"));
        secured.is_told("key.pem: no private key found", || {
            write(secured.file("key.pem"), "").unwrap();
        });
        secured.is_told("expired on", || secured.certify(2021));
        let tokens = std::fs::read_to_string(secured.file("tokens")).unwrap();
        secured.is_told("tokens: line 3: the name must be followed", || {
            write(secured.file("tokens"), format!("{tokens}x y z")).unwrap();
        });
        let bench = load.join().unwrap();
        assert!(bench.status.success(), "{bench:?}");
        let report: Value = serde_json::from_slice(&bench.stdout).unwrap();
        assert_eq!(report["errors"], json!({}), "{bench:?}");
    });
    // Each token is valid for its own keys. The node still uses the last valid certificate.
    let rows = [
        ("bench", "bench-00000001", 0),
        ("later", "bench-00000001", 0),
        ("bench", "b", 5),
        ("later", "b", 3),
    ];
    for (token, key, code) in rows {
        let read = secured.at(&["get", key], token);
        assert_eq!(read.status.code(), Some(code), "{token} {key}: {read:?}");
    }
    // An import needs the grant for each of its keys.
    let lines = "{\"key\":\"b\",\"value\":[1]}\n{\"key\":\"c\",\"value\":[1]}";
    write(secured.file("lines"), lines).unwrap();
    let told = secured.at(&["import", &secured.file("lines")], "later");
    let told = String::from_utf8(told.stderr).unwrap();
    let wanted = "line 2: The token does not permit this request (forbidden)\n1 created";
    assert!(told.contains(wanted), "{told}");
    let plain = format!("http://{}/v1/k", secured.node().client);
    let plain = Client::new().get(&plain);
    let seen = (plain.status, plain.json()["code"].clone());
    assert_eq!(seen, (400, json!("https_needed")));
}
