//! `quorate import --follow` and `quorate export --to`, with Debian's `redis-server`.

mod huge;
mod losses;
mod streams;

use std::time::Duration;

use rustix::process::Signal;

use super::import::{assert_equal, run};
use crate::redis::node::KeyEngine;
use crate::support::certificates::Authority;
use crate::support::redis::{RedisConnection, RedisServer, start_cluster};
use crate::support::running::{Running, SAFE};
use crate::support::{Client, Cluster, eventually, free_address};

pub(super) const PATIENCE: Duration = Duration::from_mins(1);
const KEYS: &str = "MSET a 1 b 2 c 3 d 4 e 5 f 6|EXPIRE c 900|HSET h a 1 b 2|SADD s a b|ZADD z 1 a inf b|RPUSH l a b a|RPUSH emptied a";
const CHANGES: &str = "INCR a|DEL b|PERSIST c|EXPIRE d 900|RENAME e moved|DEL f|SADD f x|HDEL h a|EXPIRE s 900|\
    ZINCRBY z 0.5 a|LPOP l|LPUSH l c|RPOP emptied|SELECT 15|SET a other|SELECT 0";

impl Running {
    pub(super) fn moving(cluster: &Cluster, args: &str) -> Self {
        Self::start(&format!(
            "{args} --timeout 60 --endpoints {}",
            cluster.nodes[0].client
        ))
    }

    #[track_caller]
    fn has_compared(&mut self, times: usize) {
        self.has_said("all keys are compared", times);
    }

    /// Lets it learn of these commands only together with the signal to finish.
    fn finish_after(&self, connection: &mut RedisConnection, commands: &str) {
        self.signal(Signal::STOP);
        run(connection, commands);
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
    }
}

/// A Redis and a node, with a client of each.
struct BothStores {
    server: RedisServer,
    cluster: Cluster,
    listener: String,
    redis: RedisConnection,
    node: RedisConnection,
}

impl BothStores {
    fn start(redis_flags: &[&str]) -> Self {
        Self::start_with(redis_flags, &[])
    }

    fn start_with(redis_flags: &[&str], node_flags: &[&str]) -> Self {
        let server = RedisServer::start(redis_flags);
        let (cluster, mut nodes) = start_cluster(1, node_flags);
        let (redis, node) = (
            RedisConnection::to(&server.address),
            RedisConnection::to(&nodes[0]),
        );
        Self {
            server,
            cluster,
            listener: nodes.remove(0),
            redis,
            node,
        }
    }

    fn start_ordinary(redis_flags: &[&str]) -> Self {
        let both = Self::start(redis_flags);
        KeyEngine::Ring.choose(&both.cluster);
        both
    }

    fn command(&self, args: &str) -> Running {
        Running::moving(&self.cluster, &args.replace("HOST", &self.server.address))
    }

    fn following(&self, args: &str) -> Running {
        let mut command = self.command(&format!("{args} --follow"));
        command.has_compared(1);
        command
    }

    fn assert_equal(&self) {
        assert_equal(&self.server.address, &self.listener);
    }
}

#[test]
#[ignore = "make test"]
fn an_import_follows_every_change_up_to_its_end_with_rights_to_read_only() {
    let mut both = BothStores::start(&[]);
    run(
        &mut both.redis,
        &format!("{KEYS}|ACL SETUSER ada on >x ~* +@read +select +info"),
    );
    let args = "import --from redis://ada:x@HOST --follow";
    both.command(args).ends(1, &["+ping +client|tracking"]);
    both.redis
        .ask(&["ACL", "SETUSER", "ada", "+ping", "+client|tracking"]);
    run(&mut both.node, "SET stale 1");
    both.command(args)
        .ends(1, &["Quorate already has 1 key", "--overwrite"]);
    let import = both.command(&format!("{args} --overwrite"));
    let mut n = 0;
    eventually(PATIENCE, "the import catches up with a writer", || {
        n += 1;
        run(
            &mut both.redis,
            &format!("INCR n|SET k{n} v|DEL k{}", n / 2),
        );
        import.said().contains("the lag is")
    });
    import.finish_after(&mut both.redis, CHANGES);
    import.ends(0, &[SAFE]);
    both.assert_equal();
}

#[test]
#[ignore = "make test"]
fn an_import_notices_a_swap_of_databases_just_before_its_end() {
    let mut both = BothStores::start(&[]);
    run(&mut both.redis, KEYS);
    let import = both.following("import --from redis://HOST");
    import.finish_after(&mut both.redis, "SWAPDB 0 15");
    import.ends(0, &["comparing all keys again", SAFE]);
    both.assert_equal();
}

#[test]
#[ignore = "make test-full"]
fn an_import_compares_again_when_it_may_have_missed_changes() {
    let mut both = BothStores::start(&[]);
    run(&mut both.redis, KEYS);
    let mut import = both.following("import --from redis://HOST");
    let unseen = format!("CLIENT KILL TYPE normal|{CHANGES}");
    for (times, commands) in (2..).zip([
        &unseen,
        "SWAPDB 0 15|CONFIG RESETSTAT",
        "FLUSHALL|SET new 1",
    ]) {
        run(&mut both.redis, &format!("MULTI|{commands}|EXEC"));
        import.has_compared(times);
        both.assert_equal();
    }
    drop(both.server);
    import.signal(Signal::TERM);
    import.signal(Signal::INT);
    import.ends(1, &["do not switch"]);
}

#[test]
#[ignore = "make test-full"]
fn an_import_names_every_key_that_is_skipped_or_differs() {
    let mut both = BothStores::start_ordinary(&["--databases", "20"]);
    Running::start(&format!(
        "expiry set redis/0/short --max 1h --admin {}",
        both.cluster.nodes[0].admin
    ))
    .ends(0, &[]);
    let long = "x".repeat(1_100_000);
    run(
        &mut both.redis,
        &format!("MSET a 1 short 1 q {long} done {long}|SET far 1 PXAT 9000000000000000"),
    );
    let import = both.following("import --from redis://HOST");
    import.finish_after(
        &mut both.redis,
        &format!("DEL done|SET a {long}|SELECT 17|SET high 1"),
    );
    import.ends(
        1,
        &[
            "key \"a\" in database 0: skipped: strings over 1 MiB",
            "key \"q\" in database 0: skipped: strings over 1 MiB",
            "key \"short\" in database 0: differs: the copy has another lifetime",
            "key \"high\" in database 17: skipped",
            "4 keys skipped or different",
        ],
    );
    assert_eq!(both.node.ask(&["EXISTS", "a"]).integer(), Some(0));
}

#[test]
#[ignore = "make test"]
fn an_export_overwrites_only_when_told_to_and_follows_every_change() {
    let mut both = BothStores::start(&[]);
    run(&mut both.node, KEYS);
    run(&mut both.redis, "MSET h old stale 1|RPUSH queue job");
    both.command("export --to redis://HOST")
        .ends(1, &["Redis already has 3 keys"]);
    assert_eq!(both.redis.ask(&["DBSIZE"]).integer(), Some(3));
    run(
        &mut both.redis,
        "ACL SETUSER ada on >x ~* +@read +select +info +@write +@transaction",
    );
    let mut export = both.following("export --to redis://ada:x@HOST --overwrite");
    assert_eq!(both.redis.ask(&["DEL", "queue"]).integer(), Some(1));
    both.assert_equal();
    run(&mut both.redis, "FLUSHALL");
    export.has_compared(2);
    export.finish_after(&mut both.node, CHANGES);
    export.ends(0, &[SAFE]);
    both.assert_equal();
}

#[test]
#[ignore = "make test"]
fn an_export_lists_again_only_when_a_node_fails() {
    let (server, (mut cluster, nodes)) = (RedisServer::start(&[]), start_cluster(3, &[]));
    KeyEngine::Ring.choose(&cluster);
    cluster.wait_in_contact();
    let (mut redis, mut node) = (
        RedisConnection::to(&server.address),
        RedisConnection::to(&nodes[0]),
    );
    run(&mut node, "MSET a 1 b 2 c 3");
    let mut export = Running::moving(
        &cluster,
        &format!("export --to redis://{} --follow", server.address),
    );
    export.has_compared(1);
    let lists = |cluster: &Cluster| {
        let page = Client::new().get(&format!("http://{}/metrics", cluster.nodes[0].admin));
        let counts = page.body.lines().filter(|it| {
            it.starts_with("quorate_coordinator_operations_total") && it.contains("\"list\"")
        });
        counts
            .map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum::<u64>()
    };
    let mut arrives = |value: &str| {
        eventually(PATIENCE, "the write", || {
            !node.ask(&["SET", "a", value]).is_error()
        });
        eventually(PATIENCE, "the copy", || {
            redis.ask(&["GET", "a"]).string() == Some(value.as_bytes())
        });
    };
    let first = lists(&cluster);
    ["x", "y"].into_iter().for_each(&mut arrives);
    assert!(first > 0 && lists(&cluster) == first);
    cluster.nodes[2].kill();
    ["z", "u"].into_iter().for_each(&mut arrives);
    let second = lists(&cluster);
    ["v", "w"].into_iter().for_each(&mut arrives);
    assert!(second > first && lists(&cluster) == second);
    export.finish_after(&mut node, "DEL b|INCR c");
    export.ends(0, &[SAFE]);
    assert_equal(&server.address, &nodes[0]);
}

#[test]
#[ignore = "make test-full"]
fn an_export_fails_if_redis_does_not_get_every_key() {
    let mut both = BothStores::start_ordinary(&["--databases", "4"]);
    run(
        &mut both.node,
        "SET two 1|SELECT 1|SET a 1|SELECT 9|SET a 1",
    );
    both.command("put redis/0/two 2 --clock none").ends(0, &[]);
    both.command("export --to redis://HOST/0").ends(
        1,
        &["key \"two\" in database 0: skipped: it has concurrent values"],
    );
    both.command("export --to redis://HOST")
        .ends(1, &["too few databases"]);
    run(&mut both.redis, "FLUSHALL|CONFIG SET maxmemory 1");
    both.command("export --to redis://HOST/1")
        .ends(1, &["OOM", "do not switch"]);
    for args in [
        "export --follow",
        "export cart/ --to redis://HOST",
        "import file --follow",
        "import --from redis://HOST --follow --dry-run",
        "import --from redis://HOST --overwrite",
    ] {
        both.command(args).ends(2, &[]);
    }
}

#[test]
#[ignore = "make test-full"]
fn a_forgotten_import_does_not_pass_a_flush_on_to_a_cluster_in_use() {
    let mut both = BothStores::start(&[]);
    run(&mut both.redis, "SET old 1");
    let import = both.following("import --from redis://HOST");
    run(&mut both.node, "SET new 1");
    run(&mut both.redis, "FLUSHALL");
    import.ends(1, &["a program has written key \"new\""]);
    assert_eq!(both.node.ask(&["DBSIZE"]).integer(), Some(2));
}

#[test]
#[ignore = "make test"]
fn the_import_that_is_advised_for_a_redis_without_tracking_works() {
    let mut both = BothStores::start(&["--rename-command", "CLIENT", ""]);
    run(&mut both.redis, KEYS);
    let import = "import --from redis://HOST";
    both.command(&format!("{import} --follow")).ends(
        1,
        &["stop the programs, and run the import without --follow"],
    );
    both.command(import).ends(0, &["11 created"]);
    both.assert_equal();
}

#[test]
#[ignore = "make test"]
fn every_command_presents_a_client_certificate_and_takes_the_urls_of_valkey() {
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    Authority::new().certify(own.path(), 2090);
    Authority::new().certify(other.path(), 2090);
    let (own, other) = (own.path().display(), other.path().display());
    let encrypted = free_address();
    let port = encrypted.split_once(':').unwrap().1;
    let flags = format!(
        "--tls-port {port} --tls-cert-file {own}/cert.pem --tls-key-file {own}/key.pem \
         --tls-ca-cert-file {own}/ca.pem"
    );
    let mut both = BothStores::start(&flags.split(' ').collect::<Vec<_>>());
    run(&mut both.redis, "SET a 1");
    let check = |args: String, code, text| {
        let running = if args.starts_with("doctor") {
            Running::start(&args.replace("HOST", &both.server.address))
        } else {
            both.command(&args)
        };
        running.ends(code, &[text]);
    };
    let identity = |cert, key| format!("--redis-cert {cert}/cert.pem --redis-key {key}/key.pem");
    let (valid, foreign) = (identity(&own, &own), identity(&other, &other));
    let mismatched = identity(&own, &other);
    for verb in ["doctor --from", "import --from", "export --overwrite --to"] {
        check(format!("{verb} valkey://HOST"), 0, "");
        check(format!("{verb} valkey://HOST {valid}"), 2, "needs TLS");
        let tls = |scheme| format!("{verb} {scheme}://{encrypted} --ca-file {own}/ca.pem");
        check(tls("rediss"), 1, "add --redis-cert and --redis-key");
        check(format!("{} {valid}", tls("rediss")), 0, "");
        check(format!("{} {valid}", tls("valkeys")), 0, "");
        check(
            format!("{} {foreign}", tls("rediss")),
            1,
            "has signed --redis-cert",
        );
        check(
            format!("{} {mismatched}", tls("rediss")),
            2,
            "does not match",
        );
    }
    check("import valkeys://HOST".to_owned(), 2, "put --from before");
    let import = both.following(&format!(
        "import --overwrite --from valkeys://{encrypted} --ca-file {own}/ca.pem {valid}"
    ));
    import.finish_after(&mut both.redis, "SET b 2");
    import.ends(0, &[SAFE]);
    both.assert_equal();
}

#[test]
#[ignore = "make test"]
fn an_export_follows_a_stream_with_its_group() {
    let mut both = BothStores::start(&[]);
    run(
        &mut both.node,
        "XADD s 1 n 1|XADD s 2 n 2|XGROUP CREATE s g 0",
    );
    let export = both.following("export --to redis://HOST");
    export.finish_after(
        &mut both.node,
        "XADD s 3 n 3|XREADGROUP GROUP g c COUNT 2 STREAMS s >|XACK s g 1",
    );
    export.ends(0, &[SAFE]);
    for read in ["XRANGE s - +", "XPENDING s g", "XINFO GROUPS s"] {
        let words: Vec<_> = read.split(' ').collect();
        assert_eq!(both.redis.ask(&words).text(), both.node.ask(&words).text());
    }
}

#[test]
#[ignore = "make test"]
fn hyperloglogs_move_from_redis_and_back_with_the_elements_of_concurrent_writes() {
    let mut both = BothStores::start_ordinary(&[]);
    let many: Vec<_> = (0..5000).map(|it| it.to_string()).collect();
    run(
        &mut both.redis,
        &format!(
            "PFADD sparse a b|PFADD dense {}|PFCOUNT dense",
            many.join(" ")
        ),
    );
    both.command("import --from redis://HOST").ends(0, &[]);
    let count =
        |of: &mut RedisConnection, keys: &[&str]| of.ask(&[&["PFCOUNT"], keys].concat()).integer();
    run(&mut both.node, "PFADD sparse c");
    run(&mut both.redis, "PFADD sparse c");
    let wanted = count(&mut both.redis, &["sparse", "dense"]);
    assert_eq!(count(&mut both.node, &["sparse", "dense"]), wanted);

    // An imported line with two values leaves them side by side, as the two sides of a cut do.
    let url = format!("http://{}/v1/redis%2F0%2F", both.cluster.nodes[0].client);
    let values = ["sparse", "dense"]
        .map(|key| Client::new().get(&format!("{url}{key}")).json()["value"][0].clone());
    let file = both.cluster.dir.path().join("both.jsonl");
    std::fs::write(
        &file,
        serde_json::json!({"key": "redis/0/both", "value": values}).to_string(),
    )
    .unwrap();
    both.command(&format!("import {}", file.display()))
        .ends(0, &[]);
    assert_eq!(count(&mut both.node, &["both"]), wanted);
    both.command("export --to redis://HOST --overwrite")
        .ends(0, &[]);
    both.assert_equal();
    assert_eq!(count(&mut both.redis, &["both"]), wanted);
}
