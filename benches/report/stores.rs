//! The stores that are compared, and how their nodes are started.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::node::NodeProcess;
use tokio::time::{Instant, sleep};

use super::clients::{Op, StoreClient};
use super::place::Place;
use super::{LOOPBACK, Outcome, output};

/// The directory in which [`INSTALL`] puts the other stores. It is searched before `PATH`.
const TOOLS: &str = "target/tools/bin";
const INSTALL: &str = "benches/install.sh";

const READY_WITHIN: Duration = Duration::from_mins(1);
const ASK_EVERY: Duration = Duration::from_millis(200);
const ZONES: usize = 3;
/// The prefix of the keys that the Redis operations use.
const REDIS_PREFIX: &str = "redis/0/";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum StoreKind {
    /// Quorate with its defaults, so its Redis keys are strong
    Quorate,
    /// Another cluster of Quorate, whose Redis keys are ordinary
    Ordinary,
    Etcd,
    /// Another cluster of etcd, with etcd's own Go client
    EtcdGo,
    Valkey,
    Redis,
}

/// A store whose program is installed.
#[derive(Debug, Clone)]
pub(crate) struct StoreProgram {
    pub(crate) kind: StoreKind,
    /// Its name in the tables.
    pub(crate) name: String,
    path: PathBuf,
    version: String,
}

/// The running nodes of a store. Dropping it kills them.
pub(crate) struct RunningStore {
    pub(crate) program: StoreProgram,
    pub(crate) cluster: Cluster,
    /// The number of keys that its clients use.
    pub(crate) keys: usize,
}

/// The path of a program that [`INSTALL`] provides.
pub(crate) fn installed(name: &str) -> PathBuf {
    let tool = Path::new(TOOLS).join(name);
    if tool.exists() { tool } else { name.into() }
}

impl StoreKind {
    pub(crate) fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::EtcdGo)
    }

    fn is_quorate(self) -> bool {
        matches!(self, Self::Quorate | Self::Ordinary)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::Ordinary => "ordinary keys",
            Self::Etcd => "etcd",
            Self::EtcdGo => "etcd, Go client",
            Self::Valkey => "Valkey",
            Self::Redis => "Redis",
        }
    }

    pub(crate) fn offers(self, op: Op) -> bool {
        match self {
            Self::Quorate => true,
            Self::Etcd | Self::EtcdGo => matches!(op, Op::Set | Op::Get),
            Self::Ordinary | Self::Valkey | Self::Redis => !op.is_http(),
        }
    }

    fn setup(self) -> &'static str {
        match self {
            Self::Quorate => {
                "Redis keys are on the shard, and HTTP keys have N = 3 and R = W = 2. A write is synced on two nodes. Clients use all nodes"
            }
            Self::Ordinary => "Another such cluster, with its Redis keys under an exception",
            Self::Etcd => {
                "Three members. `Put` and linearizable `Range` over gRPC. Clients use all members"
            }
            Self::EtcdGo => {
                "Another such cluster. All clients share one `clientv3.Client`, with a connection to each member"
            }
            Self::Valkey => {
                "A primary and two replicas with `appendfsync always`. `WAITAOF 1 1 0` follows \
                 each write or pipeline. A read asks only the primary"
            }
            Self::Redis => "One node with `appendfsync always`. Nothing is replicated",
        }
    }
}

impl StoreProgram {
    /// Finds the program of a store. For Quorate, it uses the path `quorate`.
    pub(crate) fn find(kind: StoreKind, quorate: &Path) -> Outcome<Self> {
        let (path, advice) = match kind {
            StoreKind::Quorate | StoreKind::Ordinary => {
                (quorate.to_owned(), "cargo build --release")
            }
            StoreKind::Etcd | StoreKind::EtcdGo => (installed("etcd"), INSTALL),
            StoreKind::Valkey => (installed("valkey-server"), INSTALL),
            StoreKind::Redis => (installed("redis-server"), INSTALL),
        };
        let said = output(Command::new(&path).arg("--version"))
            .map_err(|why| format!("{why}; run `{advice}` in the project's directory"))?;
        let mut words = said.split(['=', ' ', '\n']);
        let version = words.find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
        Ok(Self {
            kind,
            name: kind.name().to_owned(),
            path,
            version: version.unwrap_or("unknown").to_owned(),
        })
    }

    /// Its row in the table of stores.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut version = self.version.clone();
        if self.kind.is_quorate() {
            version = format!("{version}, `{}`", self.path.display());
        }
        vec![self.name.clone(), version, self.kind.setup().to_owned()]
    }

    /// Starts the store, and waits until it accepts writes. `nodes` applies only to Quorate.
    pub(crate) async fn start(
        &self,
        place: &Place,
        nodes: u16,
        keys: usize,
    ) -> Outcome<RunningStore> {
        let mut cluster = place.reserve(match self.kind {
            StoreKind::Quorate | StoreKind::Ordinary => nodes,
            StoreKind::Etcd | StoreKind::EtcdGo | StoreKind::Valkey => 3,
            StoreKind::Redis => 1,
        })?;
        for index in cluster.members() {
            let mut command = place.command(&self.path);
            match self.kind {
                StoreKind::Quorate | StoreKind::Ordinary => {
                    cluster.process(index).program = place.launch(&self.path);
                    let zone = format!("z{}", index % ZONES);
                    cluster.start_node_with(index, &["--zone", &zone], &[])?;
                    continue;
                }
                StoreKind::Etcd | StoreKind::EtcdGo => etcd(&mut command, &mut cluster, index),
                StoreKind::Valkey | StoreKind::Redis => redis(&mut command, &mut cluster, index)?,
            }
            cluster.process(index).spawn(&mut command)?;
        }
        let mut store = RunningStore {
            program: self.clone(),
            cluster,
            keys,
        };
        store.ready().await?;
        Ok(store)
    }
}

fn etcd(command: &mut Command, cluster: &mut Cluster, index: usize) {
    let url = |port| format!("http://{LOOPBACK}:{port}");
    let member = |node: &NodeProcess| format!("{}={}", node.name, url(node.seen_port()));
    let members: Vec<String> = cluster.member_nodes().map(member).collect();
    let node = cluster.process(index);
    let client = format!("http://{}", node.client());
    command
        .args(["--name", &node.name])
        .args(["--initial-cluster", &members.join(",")])
        .args(["--listen-peer-urls", &url(node.peer_port())])
        .args(["--initial-advertise-peer-urls", &url(node.seen_port())])
        .args(["--listen-client-urls", &client])
        .args(["--advertise-client-urls", &client])
        .arg("--data-dir")
        .arg(&node.dir);
}

/// Adds the arguments of a Redis or Valkey node. The first node is the primary. It serves both clients
/// and replicas on its peer port.
fn redis(command: &mut Command, cluster: &mut Cluster, index: usize) -> Outcome<()> {
    if index > 0 {
        let primary = cluster.process(0).seen_port().to_string();
        command.args(["--replicaof", LOOPBACK, &primary]);
    }
    let node = cluster.process(index);
    std::fs::create_dir_all(&node.dir)?;
    command
        .args(["--bind", LOOPBACK, "--port", &node.peer_port().to_string()])
        .args(["--appendonly", "yes", "--appendfsync", "always"])
        .args(["--save", "", "--repl-diskless-sync-delay", "0", "--dir"])
        .arg(&node.dir);
    Ok(())
}

impl RunningStore {
    /// The addresses at which clients ask for this operation.
    pub(crate) fn addresses(&self, op: Op) -> Vec<String> {
        let nodes = self.cluster.member_nodes();
        match self.program.kind {
            StoreKind::Quorate | StoreKind::Ordinary if !op.is_http() => {
                nodes.filter_map(NodeProcess::redis).collect()
            }
            StoreKind::Quorate | StoreKind::Ordinary | StoreKind::Etcd | StoreKind::EtcdGo => {
                nodes.map(NodeProcess::client).collect()
            }
            StoreKind::Valkey | StoreKind::Redis => {
                let address = |node: &NodeProcess| format!("{LOOPBACK}:{}", node.peer_port());
                nodes.take(1).map(address).collect()
            }
        }
    }

    async fn ready(&mut self) -> Outcome<()> {
        if self.program.kind.is_quorate() {
            self.cluster.ready().await?;
        }
        let deadline = Instant::now() + READY_WITHIN;
        for address in self.addresses(Op::Set) {
            let mut client = StoreClient::new(self, address);
            while let Err(why) = client.check_ready().await {
                self.cluster.check()?;
                if Instant::now() > deadline {
                    return Err(format!("not ready after {READY_WITHIN:?}: {why}").into());
                }
                sleep(ASK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Sets the exception of the store with ordinary keys, and waits until it is in force. The cluster must have raised its
    /// feature level.
    pub(crate) fn set_rule(&self) -> Outcome<()> {
        if self.program.kind == StoreKind::Ordinary {
            let mut command = Command::new(&self.program.path);
            command.args(["strong", "remove", REDIS_PREFIX, "--yes"]);
            output(command.args(["--admin", &self.cluster.admin(0)]))?;
        }
        Ok(())
    }

    /// The CPU time of all its nodes so far, in user space and in the kernel.
    pub(crate) fn cpu_time(&self) -> Outcome<Duration> {
        let mut ticks = 0;
        for node in self.cluster.member_nodes() {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid()))?;
            let (_, after_name) = stat.rsplit_once(')').ok_or("invalid /proc/PID/stat")?;
            // The 14th and 15th of all fields; the name is the second.
            for field in after_name.split_whitespace().skip(11).take(2) {
                ticks += field.parse::<u64>()?;
            }
        }
        // Linux reports 100 ticks a second.
        Ok(Duration::from_millis(10 * ticks))
    }
}
