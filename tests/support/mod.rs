//! The only place that starts nodes. They are real processes on free ports of 127.0.0.1, and are
//! stopped however the test ends.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use quorate_lab::harness::node::remove_faketime_memory;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;
use tempfile::TempDir;

pub mod advice;
pub mod balancer;
pub mod browser;
pub mod certificates;
pub mod connection;
pub mod consul;
pub mod distance;
pub mod following;
pub mod http;
pub mod keys;
pub mod lines;
pub mod load;
mod log_check;
pub mod manual;
pub mod membership;
pub mod netns;
pub mod ports;
pub mod process;
pub mod redis;
pub mod running;
mod shard;
pub mod sites;
pub mod terminal;
pub mod tools;
pub mod verify;
pub mod wait;
pub mod watch;

pub use http::{Answer, Client};
pub use ports::free_address;
pub use tools::copy_tree;
use tools::this_build;
pub use wait::eventually;
use wait::while_progressing;

/// How long a cluster may take to become READY on a busy machine.
const READY_TIME: Duration = Duration::from_mins(3);

/// Nodes and their data. Dropping the cluster stops the nodes and removes the data.
pub struct Cluster {
    // Dropped before the directory, so that a failed test can still show the nodes' logs.
    pub nodes: Vec<Node>,
    pub dir: TempDir,
    extra: Vec<String>,
}

/// One node: its start options, and its process while it runs.
pub struct Node {
    pub name: String,
    pub client: String,
    pub admin: String,
    pub peer: String,
    pub data: PathBuf,
    pub seeds: Vec<String>,
    pub extra: Vec<String>,
    /// The program to run; this build by default.
    pub program: PathBuf,
    /// The words that precede the program on its command line.
    pub before: Vec<String>,
    log: PathBuf,
    /// Whether its log has lines of an earlier release, whose fields may be gone.
    has_run_release: bool,
    child: Option<Child>,
}

impl Cluster {
    /// Starts this many nodes together and waits until all are READY.
    pub fn start(nodes: usize) -> Self {
        Self::start_with(nodes, &[])
    }

    /// Like `start`, with extra arguments for every node.
    pub fn start_with(nodes: usize, extra: &[&str]) -> Self {
        let mut cluster = Self::prepare(nodes, extra);
        for node in &mut cluster.nodes {
            node.spawn();
        }
        cluster.wait_ready();
        cluster
    }

    /// Chooses names, ports and directories, and starts nothing.
    pub fn prepare(nodes: usize, extra: &[&str]) -> Self {
        // Raises the limit, which all running tests share.
        quorate::limits::open_files();
        let dir = tempfile::tempdir().expect("a temporary directory");
        let extra: Vec<String> = extra.iter().map(ToString::to_string).collect();
        let mut cluster = Self {
            nodes: Vec::new(),
            dir,
            extra,
        };
        for i in 1..=nodes {
            let node = Node::new(&format!("n{i}"), cluster.dir.path(), &cluster.extra);
            cluster.nodes.push(node);
        }
        let seeds: Vec<String> = cluster.nodes.iter().map(|n| n.peer.clone()).collect();
        for node in &mut cluster.nodes {
            node.seeds.clone_from(&seeds);
        }
        cluster
    }

    /// Prepares this many nodes that find each other in this Consul. Starts nothing.
    pub fn prepare_in(consul: &consul::Consul, nodes: usize) -> Self {
        let extra = ["--discovery", "consul", "--consul", &consul.address];
        let mut cluster = Self::prepare(nodes, &extra);
        for node in &mut cluster.nodes {
            node.seeds.clear();
            node.extra
                .extend(["--bootstrap-expect".to_owned(), nodes.to_string()]);
        }
        cluster
    }

    /// Like `prepare_in`, but starts the nodes and waits until they are READY.
    pub fn start_in(consul: &consul::Consul, nodes: usize) -> Self {
        let mut cluster = Self::prepare_in(consul, nodes);
        cluster.spawn_all();
        cluster.wait_ready();
        cluster
    }

    /// Prepares one more node that finds the others in Consul. Starts nothing.
    pub fn add_in_consul(&mut self) -> &mut Node {
        let node = self.add();
        node.seeds.clear();
        node
    }

    /// Prepares one more node, with the first ones as its seeds, and starts nothing.
    pub fn add(&mut self) -> &mut Node {
        let name = format!("n{}", self.nodes.len() + 1);
        let mut node = Node::new(&name, self.dir.path(), &self.extra);
        node.seeds = self.nodes.iter().map(|n| n.peer.clone()).collect();
        self.nodes.push(node);
        self.nodes.last_mut().expect("just pushed")
    }

    /// Starts one more node, which waits for an operator to commit its join. Returns its name.
    pub fn add_staged(&mut self) -> String {
        let node = self.add();
        node.extra
            .extend(["--auto-commit", "false"].map(str::to_owned));
        node.spawn();
        let name = node.name.clone();
        eventually(READY_TIME, "the new node is staged", || {
            // Do not ask the new node, which has no ring yet.
            self.running().filter(|n| n.name != name).all(|old| {
                let (_, plan, _) = old.command_line(&["cluster", "plan", "-o", "json"]);
                plan.contains(&format!("join {name}"))
            })
        });
        name
    }

    /// Waits until all running nodes are READY and have the same ring, with no partition moving.
    pub fn wait_ready(&self) {
        for node in self.nodes.iter().filter(|n| n.child.is_some()) {
            node.wait_ready(READY_TIME);
        }
        let same = || {
            let rings: Vec<_> = self.running().map(|n| n.status()["ring"].clone()).collect();
            rings.windows(2).all(|pair| pair[0] == pair[1])
        };
        // A cluster on the data of an old release takes writes once its level has risen, which needs all members.
        if self.running().count() == self.nodes.len() {
            // A node with an admin token shows no level here.
            let has_risen = |node: &Node| {
                (node.status()["level"]["name"].as_str())
                    .is_none_or(|it| it == "strong" || it == "shard")
            };
            eventually(READY_TIME, "the level has risen", || {
                self.running().all(has_risen)
            });
        }
        eventually(READY_TIME, "all nodes have the same ring", same);
    }

    /// Waits until each of up to three running nodes is answered by all. A node with a new address is
    /// ready as soon as it reaches a quorum, but each peer refuses it until it has checked the old address.
    pub fn wait_in_contact(&self) {
        let nodes = self.running().count();
        let reaches_all = |node: &Node| {
            let all = format!("{}?mode=strict&quorum={nodes}", node.url("absent"));
            Client::new().try_get(&all).is_some_and(|a| a.status == 404)
        };
        eventually(Duration::from_secs(40), "each node reaches all", || {
            self.running().all(reaches_all)
        });
    }

    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|n| n.child.is_some())
    }

    pub fn kill_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
    }

    /// Starts every node that does not run.
    pub fn spawn_dead(&mut self) {
        let dead = self.nodes.iter_mut().filter(|n| n.child.is_none());
        dead.for_each(Node::spawn);
    }

    pub fn spawn_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::spawn);
    }
}

impl Node {
    pub fn new(name: &str, dir: &Path, extra: &[String]) -> Self {
        Self {
            name: name.to_owned(),
            client: free_address(),
            admin: free_address(),
            peer: free_address(),
            data: dir.join(name),
            seeds: Vec::new(),
            extra: extra.to_vec(),
            program: this_build(),
            before: Vec::new(),
            log: dir.join(format!("{name}.log")),
            has_run_release: false,
            child: None,
        }
    }

    pub fn command(&self) -> Command {
        let words = self.before.iter().map(String::as_str);
        let program = self.program.to_str().expect("a path");
        let mut words = words.chain([program, "server"]);
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words).args(["--name", &self.name]);
        command.args([
            "--client",
            &self.client,
            "--admin",
            &self.admin,
            "--peer",
            &self.peer,
        ]);
        command.arg("--data-dir").arg(&self.data);
        if !self.extra.iter().any(|word| word == "--workers") {
            command.args(["--workers", "1"]);
        }
        command.env("QUORATE_AUTO_COMMIT", "true");
        if !self.extra.iter().any(|word| word == "consul") {
            // There is no balancer to wait for.
            command.env("QUORATE_DRAIN_DELAY", "0");
        }
        if !self.seeds.is_empty() {
            command.args(["--seeds", &self.seeds.join(",")]);
        }
        command.args(&self.extra);
        command
    }

    /// Gives the node a secret that is the same in all tests, unless it has one.
    pub fn use_secret(&mut self) {
        if !self.has_flag(&["--cluster-secret-file"]) {
            let file = self.log.with_extension("shared-secret");
            std::fs::write(&file, "the-secret-that-the-nodes-of-a-test-share").expect("a file");
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).expect("a mode");
            self.extra
                .push(format!("--cluster-secret-file={}", file.display()));
        }
    }

    fn has_flag(&self, flags: &[&str]) -> bool {
        let is_one = |word: &String| flags.iter().any(|flag| word.starts_with(flag));
        self.extra.iter().any(is_one)
    }

    /// Starts the process. A node with tokens gets the secret that they require.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        if self.has_flag(&["--client-tokens-file", "--admin-token-file"]) {
            self.use_secret();
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .expect("a log file");
        // Otherwise the first line of this run would continue a line that a kill has cut off.
        let whole = u64::try_from(lines::whole(&self.log).len()).expect("a length");
        log.set_len(whole).expect("a log file");
        self.has_run_release |= self.program != this_build();
        let mut command = self.command();
        command.stdin(Stdio::null());
        command
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        self.child = Some(command.spawn().expect("the node's process"));
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("SIGKILL");
            child.wait().expect("the end of the process");
            remove_faketime_memory(child.id()).expect("a removal");
        }
    }

    /// After `STOP` it returns once all threads stand still, since one could otherwise still answer a call.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(self.child.as_ref().expect("a running process"));
        kill_process(pid, signal).expect("a signal");
        if signal == Signal::STOP {
            let stands = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), stands).expect("a child");
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("a running process").id()
    }

    /// A put with an `Idempotency-Key`.
    pub fn put_once(
        &self,
        client: &Client,
        key: &str,
        value: &Value,
        clock: &str,
        request: &str,
    ) -> Answer {
        client.put_with(
            &self.url(key),
            value,
            clock,
            &[("idempotency-key", request)],
        )
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_exit(Duration::from_secs(30))
    }

    /// Waits for the process to end by itself.
    pub fn wait_exit(&mut self, time: Duration) -> ExitStatus {
        let child = self.child.as_mut().expect("a running process");
        let (what, mut status) = (format!("{} exits", self.name), None);
        let moving = || moving_at(&self.admin);
        while_progressing(time, &what, moving, || {
            status = child.try_wait().expect("the state of the process");
            status.is_some()
        });
        self.child = None;
        let status = status.expect("an exit");
        if status.success() {
            lines::assert_whole(&self.log);
        }
        status
    }

    /// Whether the process is running. Reaps it if it has exited.
    pub fn is_running(&mut self) -> bool {
        let ended = self.child.as_mut().is_some_and(|child| {
            child
                .try_wait()
                .expect("the state of the process")
                .is_some()
        });
        if ended {
            self.child = None;
        }
        self.child.is_some()
    }

    /// Whether the process was started and no exit has been observed yet.
    pub fn runs(&self) -> bool {
        self.child.is_some()
    }

    /// Runs an operator command against this node. Returns its exit code, stdout and stderr.
    pub fn command_line(&self, args: &[&str]) -> (i32, String, String) {
        let mut command = Command::new(this_build());
        command
            .args(args)
            .env("QUORATE_ADMIN_ENDPOINTS", &self.admin);
        let output = command.stdin(Stdio::null()).output().expect("the program");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().unwrap_or(-1);
        (code, text(&output.stdout), text(&output.stderr))
    }

    /// Limits transfers on every node that this node knows: partitions at once, and bytes per
    /// second or `none`. With 1 and 1, a move stays in progress for a long time.
    pub fn limit_transfers(&self, at_once: &str, bytes_s: &str) {
        let limit = ["cluster", "limit", "transfers", at_once, bytes_s];
        let (code, out, err) = self.command_line(&limit);
        assert_eq!(code, 0, "{out}{err}");
    }

    /// The number of moving partitions, according to this node.
    pub fn moving(&self) -> u64 {
        self.status()["ring"]["moving"].as_u64().expect("a ring")
    }

    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&lines::whole(&self.log)).into_owned()
    }

    pub fn is_ready(&self) -> bool {
        Client::new()
            .try_get(&format!("http://{}/readyz", self.client))
            .is_some_and(|a| a.status == 200)
    }

    pub fn wait_ready(&self, time: Duration) {
        let ready = format!("{} is READY", self.name);
        self.during_move(time, &ready, || {
            let last_line = || self.log_text().lines().last().map(str::to_owned);
            assert!(!self.has_exited(), "it has exited: {:?}", last_line());
            self.is_ready()
        });
    }

    /// Whether its process has ended by itself. The exit status stays available.
    fn has_exited(&self) -> bool {
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = |child| waitid(WaitId::Pid(Pid::from_child(child)), peek);
        matches!(self.child.as_ref().map(status), Some(Ok(Some(_))))
    }

    /// Waits for a condition, for as long as this node sees partitions arrive.
    pub fn during_move(&self, patience: Duration, what: &str, is_true: impl FnMut() -> bool) {
        while_progressing(patience, what, || moving_at(&self.admin), is_true);
    }

    pub fn status(&self) -> Value {
        Client::new()
            .get(&format!("http://{}/status", self.admin))
            .json()
    }

    pub fn url(&self, key: &str) -> String {
        format!("http://{}/v1/{key}", self.client)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The test is over, so an error here cannot be reported.
            drop(child.kill());
            drop(child.wait());
            drop(remove_faketime_memory(child.id()));
        }
        if thread::panicking() {
            eprintln!("--- log of {}:\n{}", self.name, tail(&self.log_text()));
        }
    }
}

/// The number of moving partitions, if the node at this admin address tells it at once.
fn moving_at(admin: &str) -> Option<u64> {
    let request = ureq::get(format!("http://{admin}/status")).config();
    let request = request.timeout_global(Some(Duration::from_secs(1)));
    let body = request.build().call().ok()?.into_body().into_reader();
    serde_json::from_reader::<_, Value>(body).ok()?["ring"]["moving"].as_u64()
}

fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}
