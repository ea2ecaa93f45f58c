//! The load balancer of `docker/lb`, started the same way as in its container.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::certificates::NAME;
use super::consul::Consul;
use super::http::Client;
use super::process::{children, wait_until_gone};
use super::tools::tool;
use super::{eventually, free_address};

const START_TIME: Duration = Duration::from_secs(20);
const RELOAD_TIME: Duration = Duration::from_secs(20);

/// A standalone nginx that uses the `nginx.conf` in a given directory.
pub struct Nginx(Child);

impl Nginx {
    pub fn start(version: &str, dir: &Path) -> Self {
        let log = File::create(dir.join("log")).expect("a log file");
        let mut command = Command::new(tool(version));
        command.args(["-p", ".", "-c", "nginx.conf", "-g", "daemon off;"]);
        command.current_dir(dir).stdin(Stdio::null());
        command
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        Self(command.spawn().expect("nginx"))
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("a signal");
    }
}

/// Lets nginx stop its own workers. They would keep running if nginx were killed.
impl Drop for Nginx {
    fn drop(&mut self) {
        if kill_process(Pid::from_child(&self.0), Signal::TERM).is_ok() {
            wait_until_gone(self.0.id(), 10);
        }
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// nginx, run by consul-template unless nginx uses Consul's DNS.
pub struct Balancer {
    pub address: String,
    /// Where it listens for Redis clients, if it was started for them.
    pub redis: String,
    pub dir: PathBuf,
    command: Command,
    child: Child,
    _home: TempDir,
}

impl Balancer {
    /// Starts this version of nginx under consul-template.
    pub fn start(nginx: &str, consul: &Consul) -> Self {
        Self::start_as(nginx, "consul-template", consul, "")
    }

    /// Starts the balancer with TLS to clients and nodes, using the certificates in a directory.
    pub fn start_secured(nginx: &str, consul: &Consul, certificates: &Path) -> Self {
        let files = [
            ("LB_TLS_CERT", "cert.pem"),
            ("LB_TLS_KEY", "key.pem"),
            ("LB_NODES_CA", "ca.pem"),
        ];
        Self::prepare(nginx, "consul-template", consul, "", |command, redis| {
            for (variable, file) in files {
                command.env(variable, certificates.join(file));
            }
            command.env("LB_NODES_NAME", NAME);
            admit_redis_clients(command, redis);
        })
    }

    /// Starts the balancer for Redis clients too. DNS does not tell the nodes' port for them.
    pub fn start_for_redis(nginx: &str, discovery: &str, consul: &Consul, port: &str) -> Self {
        let balancer = Self::prepare(nginx, discovery, consul, "", |command, redis| {
            admit_redis_clients(command.env("LB_REDIS_NODES_PORT", port), redis);
        });
        balancer.await_start();
        balancer
    }

    /// Starts the balancer with `LB_LOG_KEYS=yes`.
    pub fn start_logging_keys(nginx: &str, consul: &Consul) -> Self {
        let balancer = Self::prepare(nginx, "consul-template", consul, "", |command, _| {
            command.env("LB_LOG_KEYS", "yes");
        });
        balancer.await_start();
        balancer
    }

    /// Starts the balancer with a Consul token for consul-template.
    pub fn start_with_token(nginx: &str, consul: &Consul, token: &str) -> Self {
        Self::start_as(nginx, "consul-template", consul, token)
    }

    /// Starts an nginx that looks up the nodes in Consul's DNS.
    pub fn start_srv(nginx: &str, consul: &Consul) -> Self {
        Self::start_as(nginx, "srv", consul, "")
    }

    fn start_as(nginx: &str, discovery: &str, consul: &Consul, token: &str) -> Self {
        let balancer = Self::prepare(nginx, discovery, consul, token, |_, _| {});
        balancer.await_start();
        balancer
    }

    fn prepare(
        nginx: &str,
        discovery: &str,
        consul: &Consul,
        token: &str,
        more: impl FnOnce(&mut Command, &str),
    ) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory");
        let (dir, programs) = (home.path().join("lb"), home.path().join("bin"));
        std::fs::create_dir(&programs).expect("a directory");
        symlink(tool(nginx), programs.join("nginx")).expect("a link");
        symlink(tool("consul-template"), programs.join("consul-template")).expect("a link");
        let path = std::env::var("PATH").expect("a PATH");
        let log = File::options()
            .create(true)
            .append(true)
            .open(home.path().join("log"));
        let log = log.expect("a log file");
        let start = Path::new(env!("CARGO_MANIFEST_DIR")).join("docker/lb/start");
        let (address, redis) = (free_address(), free_address());
        let mut command = Command::new("sh");
        command
            .arg(start)
            .env("PATH", format!("{}:{path}", programs.display()));
        command.env("LB_DIR", &dir).env("LB_LISTEN", &address);
        command
            .env("LB_DISCOVERY", discovery)
            .env("CONSUL_DNS", &consul.dns);
        command
            .env("CONSUL_HTTP_ADDR", &consul.address)
            .env("CONSUL_HTTP_TOKEN", token);
        command
            .stdin(Stdio::null())
            .stderr(log.try_clone().expect("a second handle"));
        more(&mut command, &redis);
        let child = command.stdout(log).spawn().expect("the balancer's process");
        Self {
            address,
            redis,
            dir,
            command,
            child,
            _home: home,
        }
    }

    fn await_start(&self) {
        let health = self.url("/lb/health");
        eventually(START_TIME, "the balancer answers", || {
            Client::new()
                .try_get(&health)
                .is_some_and(|a| a.status == 200)
        });
    }

    /// Stops the balancer gracefully and starts it again in the same directory.
    pub fn restart(&mut self) {
        self.terminate();
        self.child.wait().expect("its end");
        self.child = self.command.spawn().expect("the balancer's process");
        self.await_start();
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// The addresses that nginx sends requests to.
    pub fn rotation(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.dir.join("upstream.conf")).unwrap_or_default();
        let nodes = text.lines().filter(|line| line.contains("max_fails"));
        let nodes = nodes.filter_map(|line| line.split_whitespace().nth(1).map(str::to_owned));
        let mut nodes: Vec<String> = nodes.collect();
        nodes.sort();
        nodes
    }

    pub fn log_text(&self) -> String {
        let log = self.dir.with_file_name("log");
        std::fs::read_to_string(log).unwrap_or_default()
    }

    /// Makes nginx reload its configuration.
    pub fn reload(&self) {
        let master = self.master().expect("nginx runs");
        kill_process(master, Signal::HUP).expect("a signal");
    }

    /// Reloads the configuration. Returns once new workers serve while an old worker is still
    /// finishing a request.
    pub fn reload_meanwhile(&self) {
        let before = self.workers();
        self.reload();
        eventually(RELOAD_TIME, "only new workers take requests", || {
            let now = self.workers();
            let is_ending = |pid: &u32| now[pid].contains("shutting down");
            let (old, new): (Vec<u32>, Vec<u32>) =
                now.keys().partition(|pid| before.contains_key(pid));
            old.iter().all(is_ending) && !old.is_empty() && !new.iter().all(is_ending)
        });
    }

    /// The process ids and titles of nginx's workers.
    fn workers(&self) -> BTreeMap<u32, String> {
        let master = self.master().expect("nginx runs");
        let workers = children(master.as_raw_nonzero().get().unsigned_abs());
        workers.expect("processes")
    }

    /// The time at which the node list for nginx was last rendered.
    pub fn rendered(&self) -> Option<SystemTime> {
        let rendered = std::fs::metadata(self.dir.join("rendered.conf")).ok()?;
        rendered.modified().ok()
    }

    /// Stops the balancer gracefully, as Docker does: sends SIGTERM to the process that `start`
    /// runs as.
    pub fn terminate(&self) {
        let own = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(own.expect("a process id"), Signal::TERM).expect("a signal");
    }

    /// The node that answered each of the last requests in nginx's log, oldest first.
    pub fn answered(&self, last: usize) -> Vec<String> {
        let text = self.log_text();
        let lines = text.lines().rev().filter_map(|line| {
            let line: Value = serde_json::from_str(line).ok()?;
            Some(line["quorate.upstream.address"].as_str()?.to_owned())
        });
        let mut nodes: Vec<String> = lines.take(last).collect();
        nodes.reverse();
        nodes
    }

    fn master(&self) -> Option<Pid> {
        let text = std::fs::read_to_string(self.dir.join("nginx.pid")).ok()?;
        Pid::from_raw(text.trim().parse().ok()?)
    }
}

fn admit_redis_clients(command: &mut Command, address: &str) {
    command.env("LB_REDIS_LISTEN", address);
    command.env("LB_STREAM_MODULE", tool("nginx-stream"));
    command.env("LB_STOP_TIME", "1");
}

/// Stops nginx, then consul-template if it runs. Kills any process that does not exit.
impl Drop for Balancer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let text = self.log_text();
            let lines: Vec<&str> = text.lines().collect();
            let last = lines.len().saturating_sub(20);
            eprintln!("--- the balancer's log:\n{}", lines[last..].join("\n"));
        }
        let own = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        for pid in self.master().into_iter().chain(own) {
            match kill_process(pid, Signal::TERM) {
                // Wait for nginx to stop its workers. They would keep running if it were killed
                // first.
                Ok(()) => wait_until_gone(pid.as_raw_nonzero().get().unsigned_abs(), 10),
                Err(gone) => eprintln!("the balancer's process {pid:?}: {gone}"),
            }
        }
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
