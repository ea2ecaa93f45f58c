//! Tokens and grants.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::node::{RedisNode, SOON, talk, until_closed};
use crate::support::eventually;

const NO_AUTH: &str = "-NOAUTH Authentication required.\r\n";

/// A line of a token file.
struct Caller {
    name: &'static str,
    token: &'static str,
    grants: &'static str,
}

fn caller(name: &'static str, token: &'static str, grants: &'static str) -> Caller {
    Caller {
        name,
        token,
        grants,
    }
}

fn write_tokens(file: &Path, callers: &[Caller]) {
    let mut text = String::new();
    for Caller {
        name,
        token,
        grants,
    } in callers
    {
        write!(text, "{name} sha256:").unwrap();
        Sha256::digest(token)
            .iter()
            .for_each(|byte| write!(text, "{byte:02x}").unwrap());
        writeln!(text, " {grants}").unwrap();
    }
    std::fs::write(file, text).unwrap();
}

/// Starts a node with these callers, and returns it with their file.
fn with_tokens(callers: &[Caller]) -> (RedisNode, PathBuf) {
    let mut node = RedisNode::prepare(&["--sentinel-name", "m"]);
    let file = node.cluster.dir.path().join("tokens");
    write_tokens(&file, callers);
    let flag = [
        "--client-tokens-file".to_owned(),
        file.display().to_string(),
    ];
    node.process().extra.extend(flag);
    node.process().spawn();
    node.cluster.wait_ready();
    (node, file)
}

/// The first word of each line.
fn codes(answers: &str) -> String {
    let words = answers
        .split_terminator('|')
        .filter_map(|line| line.split(' ').next());
    words.collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "make test"]
fn a_token_is_accepted_with_or_without_its_name_and_reaches_only_what_it_grants() {
    let (node, _) = with_tokens(&[
        caller("shop", "s", "read,write redis/0/cart:"),
        caller("viewer", "v", "read *"),
    ]);
    let rows = [
        ("auth viewer s|set cart:1 a", "-WRONGPASS -NOAUTH"),
        (
            "auth shop s|set cart:1 a|set other a|get other",
            "+OK +OK -NOPERM -NOPERM",
        ),
        ("auth s|select 1|get cart:1", "+OK +OK -NOPERM"),
        (
            "auth v|get cart:1|del cart:1|mset a b",
            "+OK $1 a -NOPERM -NOPERM",
        ),
        (
            "auth s|spublish cart:1 a|spublish other a|ssubscribe other|pubsub shardnumsub other",
            "+OK :0 -NOPERM -NOPERM -NOPERM",
        ),
        (
            "auth v|spublish c a|ssubscribe c",
            "+OK -NOPERM *3 $10 ssubscribe $1 c :1",
        ),
        (
            "sentinel masters|subscribe +switch-master",
            "-NOAUTH -NOAUTH",
        ),
        (
            "auth s|sentinel replicas m|subscribe +other|subscribe +switch-master",
            "+OK *0 -NOPERM *3 $9 subscribe $14 +switch-master :1",
        ),
        // These wait for one key together, each with the grants of its own caller.
        (
            "auth s|incr cart:2|incr cart:2|auth v|incr cart:2|auth s|incr cart:2",
            "+OK :1 :2 +OK -NOPERM +OK :3",
        ),
        (
            "auth s|multi|del cart:1|del other|exec|exists cart:1",
            "+OK +OK +QUEUED -NOPERM -EXECABORT :1",
        ),
        (
            "auth s|select 1|multi|select 0|exists cart:1|exec",
            "+OK +OK +OK +QUEUED +QUEUED *2 +OK :1",
        ),
    ];
    for (lines, want) in rows {
        assert_eq!(codes(&talk(&node.address, lines)), want, "{lines}");
    }
}

#[test]
#[ignore = "make test"]
fn changed_grants_and_a_revocation_apply_to_open_connections() {
    let (node, file) = with_tokens(&[caller("app", "t", "read,write *")]);
    let (mut client, mut in_transaction) = (node.connect(), node.connect());
    for command in [&["AUTH", "t"][..], &["MULTI"], &["SET", "queued", "1"]] {
        assert!(!in_transaction.ask(command).is_error());
    }
    client.ask(&["AUTH", "t"]);
    assert_eq!(client.ask(&["SET", "k", "1"]).text(), "+OK\r\n");
    write_tokens(&file, &[caller("app", "t", "read *")]);
    eventually(SOON, "the grant is gone", || {
        client.ask(&["SET", "k", "1"]).text().starts_with("-NOPERM")
    });
    assert_eq!(client.ask(&["EXISTS", "k"]).integer(), Some(1));
    write_tokens(&file, &[caller("app", "new", "read,write *")]);
    eventually(SOON, "the token is refused", || {
        client.ask(&["GET", "k"]).text() == NO_AUTH
    });
    assert!(
        in_transaction
            .ask(&["EXEC"])
            .text()
            .starts_with("-EXECABORT")
    );
    client.ask(&["AUTH", "new"]);
    assert_eq!(client.ask(&["EXISTS", "queued"]).integer(), Some(0));
}

#[test]
#[ignore = "make test"]
fn a_revocation_and_client_kill_end_what_a_connection_has_started() {
    let ops = || caller("ops", "o", "read,write *");
    let (node, file) = with_tokens(&[ops(), caller("app", "t", "read,write *")]);
    let start = |token, command: &[&str]| {
        let mut connection = node.connect();
        connection.ask(&["HELLO", "2", "AUTH", "default", token]);
        let id = connection.ask(&["CLIENT", "ID"]).integer().unwrap();
        connection.send(command);
        (connection, id)
    };
    let (mut killed, id) = start("o", &["BLPOP", "jobs", "0"]);
    let [mut quiet, mut kept] = ["t", "o"].map(|token| start(token, &["PSUBSCRIBE", "c*"]).0);
    let as_ops = |lines: &str| talk(&node.address, &format!("auth o|{lines}"));
    eventually(SOON, "the worker waits", || {
        as_ops("info clients").contains("blocked_clients:1")
    });
    assert!(!quiet.receive().is_error() && !kept.receive().is_error());

    assert_eq!(as_ops(&format!("client kill id {id}")), "+OK|:1|");
    assert_eq!(until_closed(&mut killed), "");
    write_tokens(&file, &[ops()]);
    assert_eq!(until_closed(&mut quiet), "");
    node.has_closed_one("revoked");
    assert_eq!(as_ops("publish c 1"), "+OK|:1|");
    assert_eq!(kept.receive().items[3].string(), Some(&b"1"[..]));
    assert_eq!(as_ops("rpush jobs 1|llen jobs"), "+OK|:1|:1|");
}

#[test]
#[ignore = "make test"]
fn a_shard_checks_the_undeclared_keys_of_a_script_and_ends_the_wait_of_a_revoked_token() {
    let ops = || caller("ops", "o", "read,write *");
    let app = caller("app", "t", "read,write redis/0/a");
    let (node, file) = with_tokens(&[ops(), app]);
    let mut worker = node.connect();
    worker.ask(&["AUTH", "t"]);
    let hash = worker.ask(&["SCRIPT", "LOAD", "return redis.pcall('incr', ARGV[1])"]);
    let hash = str::from_utf8(hash.string().unwrap()).unwrap();
    let [granted, other] = ["a1", "b"].map(|key| worker.ask(&["EVALSHA", hash, "0", key]).text());
    assert_eq!(granted, ":1\r\n");
    assert!(other.starts_with("-NOPERM"), "{other}");

    let as_ops = |lines: &str| talk(&node.address, &format!("auth o|{lines}"));
    worker.send(&["BLPOP", "a", "0"]);
    eventually(SOON, "the worker waits", || {
        as_ops("info clients").contains("blocked_clients:1")
    });
    write_tokens(&file, &[ops()]);
    assert!(worker.receive().is_error());
    assert_eq!(as_ops("rpush a 1|llen a|exists b"), "+OK|:1|:1|:0|");
}

#[test]
#[ignore = "make test"]
fn a_client_is_told_only_the_names_that_its_token_may_read() {
    let (node, _) = with_tokens(&[
        caller("all", "a", "read,write *"),
        caller("shop", "s", "read redis/0/shop"),
    ]);
    let [mut all, mut shop] = ["a", "s"].map(|token| {
        let mut connection = node.connect();
        assert!(
            !connection
                .ask(&["HELLO", "3", "AUTH", "default", token])
                .is_error()
        );
        connection
    });
    let told = |name: &str| format!(">2\r\n$10\r\ninvalidate\r\n{name}\r\n");
    shop.ask(&["CLIENT", "TRACKING", "ON", "BCAST"]);
    for key in ["secret", "shop"] {
        all.ask(&["SET", key, "1"]);
    }
    assert_eq!(shop.receive().text(), told("*1\r\n$4\r\nshop"));

    let target = shop.ask(&["CLIENT", "ID"]).integer().unwrap().to_string();
    all.ask(&["CLIENT", "TRACKING", "ON", "REDIRECT", &target]);
    all.ask(&["GET", "secret"]);
    all.ask(&["SET", "secret", "2"]);
    assert_eq!(shop.receive().text(), told("_"));
}

#[test]
#[ignore = "make test"]
fn a_client_that_has_lost_a_grant_is_told_the_name_of_a_key_that_it_has_read_itself() {
    let (node, _) = with_tokens(&[
        caller("all", "a", "read,write *"),
        caller("shop", "s", "read redis/0/shop"),
    ]);
    let mut client = node.connect();
    client.ask(&["HELLO", "3", "AUTH", "default", "a"]);
    client.ask(&["CLIENT", "TRACKING", "ON"]);
    client.ask(&["GET", "price"]);
    client.ask(&["AUTH", "s"]);
    assert_eq!(talk(&node.address, "auth a|set price 1"), "+OK|+OK|");
    assert_eq!(
        client.receive().text(),
        ">2\r\n$10\r\ninvalidate\r\n*1\r\n$5\r\nprice\r\n"
    );
}
