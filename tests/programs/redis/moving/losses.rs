//! Moves that must end early, or say what they lack, because they would otherwise lose data.

use rustix::process::Signal;

use super::{BothStores, KEYS, PATIENCE, Running, SAFE};
use crate::programs::redis::import::{replicated, run};
use crate::support::redis::{RedisConnection, RedisServer};
use crate::support::{Cluster, eventually};

const RESTARTED: &str = "Redis has restarted or was replaced";

impl BothStores {
    /// Kills and restarts Redis while `command` is suspended, so that the command never sees the server down.
    fn crash_redis(&mut self, command: &Running) {
        command.signal(Signal::STOP);
        self.server.crash();
        self.redis = RedisConnection::to(&self.server.address);
        eventually(PATIENCE, "Redis has loaded its data", || {
            !self.redis.ask(&["DBSIZE"]).is_error()
        });
        command.signal(Signal::CONT);
    }

    /// Starts the node again without its data.
    fn wipe_node(&mut self, command: &Running) {
        command.signal(Signal::STOP);
        self.cluster.kill_all();
        std::fs::remove_dir_all(&self.cluster.nodes[0].data).unwrap();
        self.cluster.spawn_all();
        self.cluster.wait_ready();
        command.signal(Signal::CONT);
    }
}

fn keys(connection: &mut RedisConnection) -> i64 {
    connection.ask(&["DBSIZE"]).integer().unwrap()
}

#[test]
#[ignore = "make test"]
fn an_export_does_not_delete_the_key_of_another_program_after_a_broken_connection() {
    let mut both = BothStores::start(&[]);
    run(&mut both.node, KEYS);
    let mut export = both.following("export --to redis://HOST");
    run(&mut both.redis, "CLIENT KILL TYPE normal");
    export.has_compared(2);
    export.finish_after(&mut both.redis, "SET theirs 1|CLIENT KILL TYPE normal");
    export.ends(
        1,
        &["a program has written key \"theirs\" in database 0 to Redis"],
    );
    assert_eq!(keys(&mut both.redis), 12);

    let advised = both.following("export --to redis://HOST --overwrite");
    advised.signal(Signal::TERM);
    advised.ends(0, &[SAFE]);
    both.assert_equal();
}

#[test]
#[ignore = "make test"]
fn an_import_keeps_its_copy_when_redis_comes_back_empty() {
    let mut both = BothStores::start(&[]);
    run(&mut both.redis, KEYS);
    let import = both.following("import --from redis://HOST");
    both.crash_redis(&import);
    import.signal(Signal::TERM);
    import.ends(1, &[RESTARTED, "run the import again with --overwrite"]);
    assert_eq!(keys(&mut both.node), 11);

    let advised = both.following("import --from redis://HOST --overwrite");
    advised.signal(Signal::TERM);
    advised.ends(0, &[SAFE]);
    assert_eq!(keys(&mut both.node), 0);
}

#[test]
#[ignore = "make test"]
fn an_import_follows_a_restart_only_if_redis_has_lost_nothing() {
    let mut both = BothStores::start(&[]);
    run(&mut both.redis, &format!("{KEYS}|SAVE"));
    let mut import = both.following("import --from redis://HOST");
    both.crash_redis(&import);
    import.has_compared(2);
    run(&mut both.redis, "SET a newer");
    eventually(PATIENCE, "the change is copied", || {
        both.node.ask(&["GET", "a"]).string() == Some(&b"newer"[..])
    });
    both.crash_redis(&import);
    import.signal(Signal::TERM);
    import.ends(1, &[RESTARTED, "key \"a\""]);
    assert_eq!(both.node.ask(&["GET", "a"]).string(), Some(&b"newer"[..]));
}

#[test]
#[ignore = "make test"]
fn an_import_keeps_its_copy_when_its_replica_follows_an_empty_primary() {
    let (cluster, (mut primary, replica)) = (Cluster::start(1), replicated());
    let args = format!("import --from redis://{} --follow", replica.address);
    let mut import = Running::moving(&cluster, &args);
    import.has_compared(1);
    primary.crash();
    import.ends(1, &[RESTARTED]);
    Running::moving(&cluster, "get redis/0/a").ends(0, &[]);
}

#[test]
#[ignore = "make test"]
fn an_import_from_a_replica_ends_only_when_that_has_heard_from_its_primary() {
    let (cluster, (primary, replica)) = (Cluster::start(1), replicated());
    let mut writer = RedisConnection::to(&primary.address);
    run(&mut writer, "CONFIG SET repl-ping-replica-period 3600");
    let args = format!("import --from redis://{} --follow", replica.address);
    let mut import = Running::moving(&cluster, &args);
    import.has_compared(1);
    import.signal(Signal::TERM);
    import.has_said("waiting until the replica has heard", 1);
    // To the replica, a silent link looks like one that holds this write back.
    let mut observer = RedisConnection::to(&replica.address);
    let mut polls = || {
        let statistics = observer.ask(&["INFO", "commandstats"]).text();
        let calls = statistics.split_once("cmdstat_ping:calls=").unwrap().1;
        calls.split(',').next().unwrap().parse::<u64>().unwrap()
    };
    let enough = polls() + 20;
    eventually(PATIENCE, "the import goes on", || polls() > enough);
    run(
        &mut writer,
        "SET late 1|CONFIG SET repl-ping-replica-period 1",
    );
    import.ends(0, &[SAFE]);
    Running::moving(&cluster, "get redis/0/late").ends(0, &[]);
}

#[test]
#[ignore = "make test"]
fn a_move_ends_when_the_cluster_comes_back_without_its_data() {
    for args in ["export --to redis://HOST", "import --from redis://HOST"] {
        let mut both = BothStores::start(&[]);
        let is_export = args.starts_with("export");
        run(
            if is_export {
                &mut both.node
            } else {
                &mut both.redis
            },
            KEYS,
        );
        let command = both.following(args);
        both.wipe_node(&command);
        command.signal(Signal::TERM);
        command.ends(1, &["another Quorate cluster answers"]);
        assert_eq!(keys(&mut both.redis), 11);
    }
}

#[test]
#[ignore = "make test"]
fn a_command_names_the_prefixes_to_which_its_token_restricts_it() {
    let (mut cluster, redis) = (Cluster::prepare(1, &[]), RedisServer::start(&[]));
    let dir = cluster.dir.path().display().to_string();
    let (node, tokens) = (&mut cluster.nodes[0], format!("{dir}/tokens"));
    for (name, prefix) in [("all", "*"), ("shop", "redis/0/")] {
        let grants = ["--read", "--write", prefix];
        let new = [&["token", "new", name, "--file", &tokens][..], &grants].concat();
        std::fs::write(format!("{dir}/{name}"), node.command_line(&new).1).unwrap();
    }
    node.extra
        .extend(["--client-tokens-file".to_owned(), tokens]);
    cluster.spawn_all();
    cluster.wait_ready();
    let ends = |wanted: i32, token: &str, args: &str| {
        let at = &cluster.nodes[0].client;
        let line = format!("{args} --token-file {dir}/{token} --endpoints {at}");
        let (code, _, said) = cluster.nodes[0].command_line(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(code, wanted, "{args}: {said}");
        said
    };
    let said = |token: &str, args: &str| ends(0, token, args);
    said("all", "put redis/1/a 1");
    for (code, args) in [
        (1, "export"),
        (
            0,
            &format!("export --overwrite --to redis://{}", redis.address),
        ),
        (0, "keys --count"),
        (1, "delete --prefix redis/ --yes"),
        (0, "delete --all --yes"),
    ] {
        said("all", "put redis/0/a 1");
        let (part, whole) = (ends(code, "shop", args), said("all", args));
        assert!(
            part.contains("only the keys under \"redis/0/\""),
            "{args}: {part}"
        );
        assert!(!part.contains("all keys"), "{args}: {part}");
        assert!(!whole.contains("only the keys"), "{args}: {whole}");
    }
    assert!(!said("shop", "export redis/0/").contains("only the keys"));
}
