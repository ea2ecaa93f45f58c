//! Runs the Consul agents of the Compose files outside containers, with the configuration from `init.sh`.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::engine::succeeded;
use super::files::{FILES, config};
use super::images::CONSUL_ENTRY;
use crate::support::eventually;
use crate::support::netns::Network;
use crate::support::tools::tool;

const SOON: Duration = Duration::from_mins(1);
const HOSTS: usize = 3;

/// A host's agent; Docker starts it again when it ends by itself.
struct Agent {
    host: usize,
    inside: Vec<String>,
    token: PathBuf,
    process: Child,
}

fn program(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    std::fs::write(path, text).expect("a file");
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).expect("a mode");
}

/// Puts `init.sh` and the entry point of Consul's image into a host's directory, with their absolute
/// paths below it. All hosts share the secrets.
fn install(dir: &Path, host: usize) {
    let own = dir.join(host.to_string());
    let below = |text: &str| {
        text.replace("=/secrets", &format!("={}/secrets", dir.display()))
            .replace("=/node-config", &format!("={}/node-config", own.display()))
            .replace("=/consul", &format!("={}/consul", own.display()))
            .replace(" /consul", &format!(" {}/consul", own.display()))
    };
    let init = include_str!("../../docker/init.sh");
    program(&own.join("init.sh"), &below(init));
    program(&own.join("bin/docker-entrypoint.sh"), &below(CONSUL_ENTRY));
    for folder in ["../secrets", "consul-config", "node-config"] {
        std::fs::create_dir_all(own.join(folder)).expect("a directory");
    }
}

/// The command line of a host's `init.sh`, after the words that choose its network.
fn init(dir: &Path, host: usize, inside: &[String]) -> Command {
    let own = dir.join(host.to_string());
    let consul = tool("consul");
    let tools = consul.parent().expect("a directory").display();
    let path = std::env::var("PATH").unwrap_or_default();
    let all: Vec<String> = (0..HOSTS).map(Network::address).collect();
    let mut command = Command::new("env");
    command.args(inside).arg("sh").arg(own.join("init.sh"));
    command.env("PATH", format!("{}/bin:{tools}:{path}", own.display()));
    command.env("CONSUL_SERVERS", all.join(","));
    command.env("QUORATE_ADDRESS", Network::address(host));
    command.env("QUORATE_NAME", format!("host{host}"));
    command.stdin(Stdio::null());
    command
}

fn configure(dir: &Path, host: usize, args: &[&str]) {
    let output = init(dir, host, &[]).args(args).output();
    succeeded("init.sh", args, &output.expect("a shell"));
}

/// As in a container, all that the script has started ends with Consul.
fn started(dir: &Path, host: usize, inside: &[String]) -> Child {
    let contained = ["unshare", "--pid", "--kill-child"].map(str::to_owned);
    let mut command = init(dir, host, &[inside, &contained].concat());
    command.arg("consul").stdout(Stdio::null());
    command.spawn().expect("Consul's process")
}

impl Agent {
    fn start(dir: &Path, network: &Network, host: usize) -> Self {
        install(dir, host);
        configure(dir, host, &["host"]);
        let inside = network.inside(host);
        let process = started(dir, host, &inside);
        Self {
            host,
            inside,
            token: dir.join("secrets/consul.token"),
            process,
        }
    }

    fn consul(&self, args: &[&str]) -> Output {
        let mut command = Command::new(&self.inside[0]);
        command.args(&self.inside[1..]).arg(tool("consul"));
        command.env("CONSUL_HTTP_TOKEN_FILE", &self.token);
        command.args(args).output().expect("consul")
    }

    /// The number of voting servers, if there is a leader to report it.
    fn votes(&self) -> Option<usize> {
        let said = self.consul(&["operator", "raft", "list-peers"]);
        let text = String::from_utf8_lossy(&said.stdout);
        let votes = text.lines().filter(|line| line.contains(" true "));
        said.status.success().then(|| votes.count())
    }

    /// Removes the host with the commands in docker/README.md. The agent restarts before the last
    /// command, as it would while an operator types it.
    fn leaves_for_good(mut self, dir: &Path, other: &Self) {
        let votes = other.votes().expect("a leader");
        configure(dir, self.host, &["host", "leave"]);
        succeeded("consul", &["leave"], &self.consul(&["leave"]));
        self.process.wait().expect("its end");
        self.process = started(dir, self.host, &self.inside);
        let name = format!("host{}", self.host);
        eventually(SOON, "it is back as a client", || {
            let members = self.consul(&["members"]);
            let members = String::from_utf8_lossy(&members.stdout).into_owned();
            let mut own = members.lines().filter(|line| line.starts_with(&name));
            own.any(|line| line.contains(" alive ") && line.contains(" client "))
        });
        assert_eq!(other.votes(), Some(votes - 1));
        succeeded("consul", &["leave"], &self.consul(&["leave"]));
        self.process.wait().expect("its end");
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn consul_works_on_when_two_of_the_first_three_hosts_have_left_for_good() {
    let network = Network::enter(HOSTS);
    let home: TempDir = tempfile::tempdir().expect("a directory");
    let dir = home.path();
    let [first, second, last] = [0, 1, 2].map(|host| Agent::start(dir, &network, host));
    eventually(SOON, "all three vote", || last.votes() == Some(HOSTS));
    first.leaves_for_good(dir, &last);
    second.leaves_for_good(dir, &last);
    let put = ["kv", "put", "quorate/join", "x"];
    eventually(SOON, "the last one can be written to", || {
        last.consul(&put).status.success()
    });
}

/// Runs the command of the service `consul` on an old data directory, with all paths below a
/// temporary one. Docker repeats only this command after a reboot, and not the service `init`.
#[test]
#[ignore = "make test-full"]
fn consul_starts_with_its_data_after_eight_days() {
    for (file, environment) in FILES {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path();
        install(dir, 0);
        configure(dir, 0, &["host"]);
        for (name, text) in [
            ("bin/consul", "#!/bin/sh\necho started $1"),
            ("consul/data/server_metadata.json", "{\"last_seen_unix\":1}"),
            ("consul/data/raft/raft.db", ""),
        ] {
            program(&dir.join("0").join(name), text);
        }
        let service = &config(file, environment, &[])["services"]["consul"];
        let words = ["entrypoint", "command"].map(|part| service[part].as_array());
        let words = words.into_iter().flatten().flatten();
        let words: Vec<&str> = words.map(|word| word.as_str().expect("a word")).collect();
        let args = words.strip_prefix(&["/bin/sh", "/init.sh"]);
        let args = args.expect("init.sh starts Consul");
        let output = init(dir, 0, &[]).args(args).output();
        let said = succeeded(file, args, &output.expect("a shell"));
        assert!(said.ends_with("started agent"), "{file}: {said}");
        assert!(dir.join("0/consul/data/raft/raft.db").exists());
    }
}
