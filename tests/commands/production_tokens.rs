//! An operator who has followed `docs/production.md` can run each advised command as it is printed.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::wire::findings::FindingKind;
use serde_json::Value;

use crate::support::Cluster;
use crate::support::advice::typed;
use crate::support::connection::Connection;
use crate::support::following::FollowedBackup;
use crate::support::tools::quorate;

const PAGE: &str = include_str!("../../docs/production.md");
const SOON: Duration = Duration::from_mins(1);

/// With so many requests, a key misses the sample of hot keys less than once in a billion runs.
const REQUESTS: usize = 400;

/// The first line of the page that begins with these words.
fn page_line(start: &str) -> &'static str {
    PAGE.lines().find(|it| it.starts_with(start)).expect(start)
}

/// One node with the page's tokens on both listeners, and the shell of its operator.
struct Production {
    cluster: Cluster,
}

impl Production {
    fn start() -> Self {
        let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
        let dir = cluster.dir.path().display().to_string();
        let node = &mut cluster.nodes[0];
        for line in PAGE.lines() {
            if line.starts_with("quorate token new") {
                typed(node, &format!("cd {dir} && mkdir -p shared && {line}"));
            }
        }
        node.extra.extend([
            format!("--admin-token-file={dir}/shared/admin-tokens"),
            format!("--client-tokens-file={dir}/shared/client-tokens"),
        ]);
        node.spawn();
        node.wait_ready(SOON);
        Self { cluster }
    }

    /// Runs a command with the page's variables for tokens. The addresses are those of the test's node, without TLS.
    fn typed(&self, command: &str) -> String {
        let exports = PAGE.lines().filter_map(|it| it.strip_prefix("export "));
        let variables = exports.flat_map(str::split_whitespace);
        let tokens: Vec<&str> = variables.filter(|it| it.contains("TOKEN_FILE=")).collect();
        let dir = self.cluster.dir.path().display();
        let script = format!("cd {dir} && export {} && {command}", tokens.join(" "));
        typed(&self.cluster.nodes[0], &script)
    }

    /// The status of a request that carries the token in this file.
    fn status_of(&self, address: &str, request: &str, token_file: &str) -> u16 {
        let token = std::fs::read_to_string(self.cluster.dir.path().join(token_file)).unwrap();
        let header = format!("authorization: Bearer {}\r\n", token.trim());
        let answer = Connection::to(address).call(request, &header, "");
        answer.unwrap().status
    }
}

#[test]
#[ignore = "make test"]
fn the_command_of_every_finding_runs_with_the_tokens_of_the_production_page() {
    let production = Production::start();
    let rows = include_str!("../../docs/findings.md").lines();
    let rows = rows.skip_while(|line| *line != "## Kinds");
    let commands =
        rows.filter_map(|row| Some(row.strip_suffix("` |")?.rsplit_once("| `quorate ")?.1));
    let commands: Vec<&str> = commands.collect();
    assert_eq!(commands.len(), FindingKind::ALL.len());
    for command in BTreeSet::from_iter(commands) {
        production.typed(&format!("quorate {}", command.replace("NAME", "n1")));
    }
}

#[test]
#[ignore = "make test"]
fn the_doctor_checks_the_cluster_only_with_the_token_of_the_operator() {
    let production = Production::start();
    let token = production.cluster.dir.path().join("operator.token");
    let doctor = |more: &[&str]| {
        let mut doctor = quorate();
        doctor.args(["doctor", "-o", "table"]).args(more);
        doctor.args(production.cluster.nodes[0].command().get_args().skip(1));
        String::from_utf8(doctor.output().unwrap().stdout).unwrap()
    };
    let shown = doctor(&[]);
    let unchecked = "the health of the cluster was not checked";
    assert!(shown.contains(unchecked), "{shown}");
    let shown = doctor(&["--token-file", token.to_str().unwrap()]);
    assert!(shown.contains("1 of 1 nodes ready"), "{shown}");
}

#[test]
#[ignore = "make test"]
fn the_operator_sees_the_usage_a_hot_key_by_name_and_the_keys_of_the_console() {
    let production = Production::start();
    let node = &production.cluster.nodes[0];
    production.typed("quorate put redis/0/visits 1");
    let read = "GET /v1/redis%2F0%2Fvisits";
    for _ in 0..REQUESTS {
        assert_eq!(production.status_of(&node.client, read, "shop.token"), 200);
    }
    let json =
        |start: &str| serde_json::from_str::<Value>(&production.typed(page_line(start))).unwrap();
    assert_eq!(json("quorate usage")["total"]["keys"], 1);
    assert_eq!(json("quorate top")["keys"][0]["key"], "redis/0/visits");
    production.typed(page_line("quorate events"));
    production.typed(page_line("quorate get --written"));

    // The console sends these requests to browse the keys, to look at one, and to delete it.
    for request in [
        "GET /v1/?prefix=",
        "GET /usage?prefix=",
        "GET /explore?key=redis%2F0%2Fvisits",
        "DELETE /v1/redis%2F0%2Fvisits",
    ] {
        let status = production.status_of(&node.admin, request, "operator.token");
        assert!((200..300).contains(&status), "{request}: {status}");
    }
}

#[test]
#[ignore = "make test"]
fn a_restore_and_an_undo_run_with_the_tokens_of_the_production_page() {
    let mut production = Production::start();
    production.typed("quorate put before 1");
    production.typed(&format!("backup=daily && {}", page_line("quorate backup")));
    let mut backup = FollowedBackup::of(&production.cluster);
    backup.dir.set_file_name("quorate-backup");
    let follower = backup.follow("--token-file backup.token");
    production.typed("quorate put after 2");
    let time = backup.caught_up();
    drop(follower);

    production.cluster.kill_all();
    production.typed(page_line("quorate restore quorate-backup"));
    let restored = production.cluster.dir.path().join("restored/n1");
    let node = &mut production.cluster.nodes[0];
    node.data = restored;
    node.spawn();
    node.wait_ready(SOON);
    assert!(production.typed("quorate get after").starts_with('2'));
    production.typed("quorate delete before");

    // The flag answers the question that the command would ask on a terminal.
    production.typed(&format!(
        "quorate undo quorate-backup --all --at {time} --yes"
    ));
    assert!(production.typed("quorate get before").starts_with('1'));
}

#[test]
#[ignore = "make test"]
fn the_tokens_of_programs_backups_and_prometheus_allow_only_their_own_work() {
    let production = Production::start();
    let node = &production.cluster.nodes[0];
    let rows = [
        ("shop.token", &node.client, "GET /v1/redis%2F0%2Fa", 404),
        ("shop.token", &node.client, "GET /v1/other", 403),
        ("shop.token", &node.admin, "GET /status", 401),
        ("backup.token", &node.admin, "GET /status", 403),
        ("backup.token", &node.admin, "DELETE /v1/other", 403),
        ("backup.token", &node.client, "GET /v1/other", 401),
        ("prometheus.token", &node.admin, "GET /metrics", 200),
        ("prometheus.token", &node.admin, "GET /top", 403),
        ("prometheus.token", &node.admin, "GET /usage", 403),
        ("prometheus.token", &node.client, "GET /v1/other", 401),
    ];
    for (token, address, request, want) in rows {
        let status = production.status_of(address, request, token);
        assert_eq!(status, want, "{token}: {request}");
    }
}
