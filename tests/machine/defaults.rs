//! What other machines, other users and web pages get from a node that is given few settings.

use std::collections::BTreeSet;
use std::fs::write;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate::actors::peers::client::{LEVEL_HEADER, PROOF_HEADER};
use quorate::dynamo::key::KeyHash;
use quorate::dynamo::ring::Level;
use quorate::security::peers::{ClusterKeys, PeerIdentity};
use quorate::security::secret::Secret;
use quorate::security::watched::Watched;

use crate::support::connection::Connection;
use crate::support::lines::Line;
use crate::support::netns::Network;
use crate::support::tools::this_build;
use crate::support::{Answer, Client, Cluster, Node, eventually};

const SOON: Duration = Duration::from_secs(30);

/// Gives the node a token file with one token, and returns the header that shows the token.
fn add_token(node: &mut Node, flag: &str, grants: &[&str]) -> String {
    let file = node.data.with_extension("tokens").display().to_string();
    let new = [&["token", "new", "only", "--file", &file], grants].concat();
    let (_, token, _) = node.command_line(&new);
    node.extra.extend([flag.to_owned(), file]);
    format!("authorization: Bearer {}\r\n", token.trim())
}

/// The status of the answer to a browser's request under this host name.
fn browse(address: &str, target: &str, host: &str, headers: &str) -> String {
    let mut tcp = TcpStream::connect(address).unwrap();
    tcp.set_read_timeout(Some(SOON)).unwrap();
    let head = format!(
        "{target} HTTP/1.1\r\nhost: {host}\r\naccept-language: en\r\n{headers}content-length: 0\r\n\r\n"
    );
    tcp.write_all(head.as_bytes()).unwrap();
    let mut start = [0; 12];
    tcp.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).into_owned()
}

#[test]
#[ignore = "make test"]
fn a_client_listener_beyond_loopback_needs_tokens_or_the_flag_and_checks_the_host() {
    let network = Network::enter(1);
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let node = &mut cluster.nodes[0];
    node.before = network.inside(0);
    node.client = format!("{}:8080", Network::address(0));
    node.use_secret();
    node.spawn();
    assert_eq!(node.wait_exit(SOON).code(), Some(2));
    assert!(node.log_text().contains("--client-without-tokens"));
    let flags = ["--client-without-tokens", "--allowed-hosts=shop.example"];
    node.extra.extend(flags.map(str::to_owned));
    node.spawn();
    node.wait_ready(SOON);
    for (host, want) in [
        ("other.example:8080", "403"),
        ("shop.example", "200"),
        ("localhost:8080", "200"),
        (&node.client, "200"),
    ] {
        assert_eq!(browse(&node.client, "GET /v1/", host, ""), want, "{host}");
    }
}

#[test]
#[ignore = "make test"]
fn a_web_page_gets_nothing_from_the_peer_port_or_the_stop_probe() {
    let cluster = Cluster::start_with(1, &["--replicas", "1"]);
    let node = &cluster.nodes[0];
    let keys = Watched::fixed(ClusterKeys::plain(vec![Secret::development()]));
    let proof = PeerIdentity::new(keys).proof().unwrap();
    let level = Level::NEWEST.number();
    let headers = format!("{PROOF_HEADER}: {proof}\r\n{LEVEL_HEADER}: {level}\r\n");
    let ring = |host| browse(&node.peer, "POST /peer/v1/ring/get", host, &headers);
    assert_eq!([ring("localhost"), ring("other.example")], ["200", "403"]);
    let probe = |host| browse(&node.client, "GET /safe-to-stop", host, "") == "403";
    assert_eq!([probe("localhost"), probe("other.example")], [false, true]);
}

#[test]
#[ignore = "make test"]
fn client_tokens_cannot_be_bypassed_on_the_admin_port_or_the_peer_port() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let node = &mut cluster.nodes[0];
    let header = add_token(node, "--client-tokens-file", &["--read", "--write", "*"]);
    node.spawn();
    node.wait_ready(SOON);
    let written = Connection::to(&node.client).call("PUT /kv/ada", &header, "1");
    assert_eq!(written.unwrap().status, 200);
    let ask = |target| Connection::to(&node.admin).call(target, "", "").unwrap();
    for target in [
        "GET /v1/",
        "GET /kv/ada",
        "DELETE /v1/ada",
        "GET /replica/ada",
        "GET /explore?key=ada",
        "GET /usage",
        "POST /backup",
        "POST /cluster/commit",
        "PUT /log-level",
    ] {
        let Answer { status, body, .. } = ask(target);
        assert_eq!(status, 403, "{target}");
        assert!(body.contains("--admin-token-file"), "{target}: {body}");
    }
    for target in ["GET /status", "GET /metrics", "GET /top", "GET /timeline"] {
        let Answer { status, body, .. } = ask(target);
        assert_eq!((status, body.contains("\"ada\"")), (200, false), "{target}");
    }
    assert!(node.stop().success());
    node.extra
        .retain(|word| !word.starts_with("--cluster-secret-file"));
    let mut without_secret = node.command();
    // A node that starts all the same stops again, since its input is closed.
    let output = without_secret.arg("--exit-with-stdin").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("requires --cluster-secret-file"), "{said}");
}

/// The hash that the node logs for a read of the key.
fn logged_hash(node: &Node, key: &str) -> String {
    let hashes = || -> Vec<String> {
        let text = node.log_text();
        let lines = text.lines().filter_map(|line| Line::parse(line).ok());
        let reads = lines.filter(|line| line.is("event.action", "get"));
        let hash = |line: Line| line.text("quorate.key.hash").to_owned();
        reads.map(hash).collect()
    };
    let before = hashes().len();
    Client::new().get(&node.url(key));
    eventually(SOON, "the read is logged", || hashes().len() > before);
    hashes().pop().unwrap()
}

#[test]
#[ignore = "make test"]
fn the_hash_of_a_key_is_the_same_on_all_nodes_and_after_a_restart_but_not_in_another_cluster() {
    let mut seen = BTreeSet::from([format!("{:016x}", KeyHash::of(b"ada").as_u64())]);
    let secrets = ["the-secret-of-one-cluster", "the-secret-of-another"].map(Some);
    for secret in [[None; 2], secrets].concat() {
        let mut cluster = Cluster::prepare(2, &["--replicas", "2"]);
        let file = cluster.dir.path().join("secret");
        if let Some(secret) = secret {
            write(&file, secret).unwrap();
            for node in &mut cluster.nodes {
                node.extra
                    .push(format!("--cluster-secret-file={}", file.display()));
            }
        }
        cluster.spawn_all();
        cluster.wait_ready();
        let hash = logged_hash(&cluster.nodes[0], "ada");
        assert!(seen.insert(hash.clone()), "{hash} needs no secret");
        assert!(cluster.nodes[1].stop().success());
        cluster.spawn_dead();
        cluster.wait_ready();
        let node = &cluster.nodes[1];
        assert_eq!(logged_hash(node, "ada"), hash);
        for target in ["GET /ring/ada", "GET /explore?key=ada", "GET /top"] {
            let shown = Connection::to(&node.admin).call(target, "", "").unwrap();
            assert!(shown.body.contains(&hash), "{target}: {}", shown.body);
        }
    }
}

#[test]
#[ignore = "make test"]
fn only_a_token_that_may_read_a_key_gets_its_hash() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let grants = ["--status", "--read", "cart"];
    let header = add_token(&mut cluster.nodes[0], "--admin-token-file", &grants);
    cluster.spawn_all();
    let node = &cluster.nodes[0];
    node.wait_ready(SOON);
    let hash = |key: &str| {
        let answer = Connection::to(&node.admin).call(&format!("GET /ring/{key}"), &header, "");
        answer.unwrap().json()["hash"].clone()
    };
    assert_eq!(hash("cart"), logged_hash(node, "cart"));
    assert!(hash("guess").is_null());
}

/// The files and directories in `dir` to which other users have any access.
fn shared_in(dir: &Path) -> Vec<String> {
    let mut find = Command::new("find");
    find.arg(dir).args(["-mindepth", "1", "-perm", "/077"]);
    let found = String::from_utf8(find.output().unwrap().stdout).unwrap();
    found.lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "make test"]
fn files_with_data_are_private_under_any_umask_and_an_open_data_directory_becomes_private() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let dir = cluster.dir.path().join("files");
    let node = &mut cluster.nodes[0];
    let shell = |line: &str| {
        let line = format!("umask 0 && mkdir -p {0} && cd {0} && {line}", dir.display());
        let mut shell = Command::new("sh");
        shell.env("QUORATE", this_build()).args(["-c", &line]);
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    shell("mkdir data");
    node.data = dir.join("data");
    node.before = ["sh", "-c", "umask 0 && exec \"$@\"", "sh"]
        .map(str::to_owned)
        .into();
    node.extra.push(format!("--log-file={}/log", dir.display()));
    node.spawn();
    node.wait_ready(SOON);
    assert_eq!(Client::new().post(&node.url("k"), &1.into()).status, 201);
    let (client, admin) = (&node.client, &node.admin);
    shell(&format!(
        "$QUORATE export --file export --endpoints {client}"
    ));
    shell(&format!("$QUORATE backup backup --admin {admin}"));
    shell("$QUORATE restore backup --to restored");
    assert!(node.stop().success());
    assert_eq!(shared_in(&dir), Vec::<String>::new());

    // Earlier releases have left such modes, and the records may be on another disk.
    shell("mv data/records . && ln -s ../records data && chmod -R a+rX data records");
    node.spawn();
    node.wait_ready(SOON);
    for private in ["data", "records"] {
        let mode = dir.join(private).metadata().unwrap().mode();
        assert_eq!(mode & 0o777, 0o700, "{private}");
    }
    shell("$QUORATE manual pages && test $(stat -c %a pages/quorate.1) = 666");
}
