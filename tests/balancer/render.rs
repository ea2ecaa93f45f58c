//! `quorate lb render --watch --exec`, for operators who run nginx without consul-template.

use std::fs::{File, read_to_string};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::edges::register;
use crate::support::balancer::Nginx;
use crate::support::consul::Consul;
use crate::support::tools::{this_build, tool};
use crate::support::{Client, Cluster, eventually, free_address};

const SOON: Duration = Duration::from_secs(30);

/// nginx with the balancer's configuration, and the program that renders its node list.
struct Rendered {
    address: String,
    dir: TempDir,
    program: Option<Child>,
    nginx: Option<Nginx>,
}

impl Rendered {
    fn start(consul: &Consul) -> Self {
        let mut rendered = Self {
            address: free_address(),
            dir: tempfile::tempdir().unwrap(),
            program: None,
            nginx: None,
        };
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("docker/lb/nginx.conf");
        let conf = read_to_string(shipped).unwrap();
        let conf = conf
            .replace("@LISTEN@", &rendered.address)
            .replace("@SCHEME@", "http");
        std::fs::write(rendered.dir.path().join("nginx.conf"), conf).unwrap();
        rendered.watch(consul);
        eventually(SOON, "no node is written", || {
            rendered.upstream().contains("down")
        });
        rendered.nginx = Some(Nginx::start("nginx-1.22", rendered.dir.path()));
        eventually(SOON, "nginx answers", || rendered.status() == Some(503));
        rendered
    }

    /// Starts the program. At each run, its command records how many nodes the file lists.
    fn watch(&mut self, consul: &Consul) {
        let nginx = tool("nginx-1.22").display().to_string();
        let command = format!(
            "grep -c max_fails upstream.conf >>runs; \
             [ ! -e nginx.pid ] || exec {nginx} -p . -c nginx.conf -s reload"
        );
        let log = File::create(self.dir.path().join("told")).unwrap();
        let mut program = Command::new(this_build());
        program.args(["lb", "render", "--watch", "--out", "upstream.conf"]);
        program.args(["--consul", &consul.address, "--exec", &command]);
        program.current_dir(self.dir.path()).stdin(Stdio::null());
        self.program = Some(program.stderr(log).spawn().unwrap());
    }

    fn end_program(&mut self) {
        let mut program = self.program.take().unwrap();
        program.kill().unwrap();
        program.wait().unwrap();
    }

    fn upstream(&self) -> String {
        self.read("upstream.conf")
    }

    /// The number of nodes at each run of the command.
    fn runs(&self) -> Vec<usize> {
        let runs = self.read("runs");
        runs.lines().map(|line| line.parse().unwrap()).collect()
    }

    fn read(&self, file: &str) -> String {
        read_to_string(self.dir.path().join(file)).unwrap_or_default()
    }

    /// The status of a read of a missing key.
    fn status(&self) -> Option<u16> {
        let url = format!("http://{}/v1/key", self.address);
        Client::new().try_get(&url).map(|answer| answer.status)
    }

    fn await_runs(&self, runs: &[usize]) {
        eventually(SOON, &format!("the command has run for {runs:?}"), || {
            let now = self.runs();
            assert!(runs.starts_with(&now), "it has run for {now:?}");
            now == runs
        });
    }
}

impl Drop for Rendered {
    fn drop(&mut self) {
        drop(self.nginx.take());
        if let Some(mut program) = self.program.take() {
            drop(program.kill());
            drop(program.wait());
        }
        if std::thread::panicking() {
            eprintln!("--- it told:\n{}", self.read("told"));
        }
    }
}

#[test]
#[ignore = "make test-full, alone"]
fn lb_render_runs_its_command_once_a_change_and_keeps_the_last_nodes_without_consul() {
    let mut consul = Consul::start();
    let mut rendered = Rendered::start(&consul);
    rendered.await_runs(&[0]);
    let cluster = Cluster::start_in(&consul, 1);
    rendered.await_runs(&[0, 1]);
    eventually(SOON, "the node is used", || rendered.status() == Some(404));
    let leave = |id: &str| {
        let path = format!("/v1/agent/service/deregister/{id}");
        consul.put(&path, &Value::Null);
    };
    register(&consul, "other", "127.0.0.1:1");
    rendered.await_runs(&[0, 1, 2]);
    leave("other");
    rendered.await_runs(&[0, 1, 2, 1]);
    register(&consul, "third", "127.0.0.1:2");
    rendered.await_runs(&[0, 1, 2, 1, 2]);

    let last = rendered.upstream();
    consul.kill();
    eventually(SOON, "it tells that Consul is away", || {
        rendered.read("told").contains("keeping the previous list")
    });
    assert_eq!(rendered.upstream(), last);
    assert_eq!(rendered.status(), Some(404), "the node is still used");
    // Consul restarts empty, which is ignored. Then only the real node registers again.
    consul.spawn();
    rendered.await_runs(&[0, 1, 2, 1, 2, 1]);
    assert!(rendered.upstream().contains(&cluster.nodes[0].client));

    let last = rendered.upstream();
    drop(cluster);
    rendered.end_program();
    eventually(SOON, "no node passes", || consul.passing().is_empty());
    rendered.watch(&consul);
    eventually(SOON, "it finds no node", || {
        rendered.read("told").contains("no node is READY")
    });
    assert_eq!(rendered.upstream(), last);
    register(&consul, "fourth", "127.0.0.1:3");
    rendered.await_runs(&[0, 1, 2, 1, 2, 1, 1]);
    assert_ne!(rendered.upstream(), last);
}
