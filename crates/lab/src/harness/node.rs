//! One node's process, with its ports and files.

use std::cell::Cell;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::rc::Rc;
use std::thread::available_parallelism;

use quorate_system::limits::{MIN_MEMORY, MemoryLimits};
use rustix::process::{Pid, Signal, kill_process};

use super::simulator::Simulator;
use crate::Error;

/// How much of a dead node's log is shown.
const TAIL_LINES: usize = 20;

/// How far a node's port for Redis clients lies above that for other clients.
const REDIS_OFFSET: u16 = 3;

/// How far the relay in front of a node lies above it, and the node's listener for other sites.
const RELAY_OFFSET: u16 = 4;
const SITE_OFFSET: u16 = 5;

/// The names of the sites, in the order in which they are linked.
pub(crate) const SITES: [&str; 3] = ["eu", "us", "ap"];

/// The file with the secret of the sites, beside the nodes' logs.
pub(super) const SITE_SECRET: &str = "site-secret";

/// The last of a node's ten ports. A run that listens there has reserved the other nine.
const CLAIM_OFFSET: u16 = 9;

/// Variables that nodes must not inherit, since they would override the layout.
const NOT_INHERITED: [&str; 9] = [
    "QUORATE_CONFIG",
    "QUORATE_BOOTSTRAP_EXPECT",
    "QUORATE_ADVERTISE_CLIENT",
    "QUORATE_ADVERTISE_ADMIN",
    "QUORATE_ADVERTISE_PEER",
    "QUORATE_ADVERTISE_SITE",
    "QUORATE_SITE_LISTEN",
    "QUORATE_DATA_DIR",
    "QUORATE_REDIS",
];

/// Which traffic of a cluster passes through this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wiring {
    Direct,
    /// The traffic between its nodes.
    Relayed,
    /// The traffic from other sites. `place` is an index into [`SITES`], of which `of` run.
    Site {
        place: usize,
        of: usize,
    },
}

impl Wiring {
    pub(crate) fn relayed_if(is_relayed: bool) -> Self {
        if is_relayed {
            Self::Relayed
        } else {
            Self::Direct
        }
    }

    /// The wiring of each of so many sites.
    pub(crate) fn sites(of: usize) -> impl Iterator<Item = Self> {
        (0..of).map(move |place| Self::Site { place, of })
    }

    /// The name of the site.
    pub(crate) fn site(self) -> Option<&'static str> {
        match self {
            Self::Direct | Self::Relayed => None,
            Self::Site { place, .. } => SITES.get(place).copied(),
        }
    }

    /// How far a node's last port lies above its first, apart from that for Redis clients.
    fn last_offset(self) -> u16 {
        match self {
            Self::Direct => 2,
            Self::Relayed => RELAY_OFFSET,
            Self::Site { .. } => SITE_OFFSET,
        }
    }

    /// The number of clusters that share the machine.
    fn clusters(self) -> usize {
        match self {
            Self::Direct | Self::Relayed => 1,
            Self::Site { of, .. } => of,
        }
    }
}

/// A node's process. It exits when this value is dropped or its standard input closes. If it is
/// paused then, the kernel resumes its orphaned process group.
#[derive(Debug)]
pub struct NodeProcess {
    pub name: String,
    /// Clients are served here, operators on the next port, nodes on the one after.
    port: u16,
    /// The port after those, unless Redis clients are not served.
    pub redis_port: Option<u16>,
    pub wiring: Wiring,
    pub dir: PathBuf,
    pub log: PathBuf,
    /// The words that precede `server` in the node's command line. If there are none, the node runs the current
    /// program.
    pub program: Vec<OsString>,
    /// Where the lines of its last start begin.
    log_start: usize,
    process: Option<Child>,
    /// The id of its last process, or 0. The link between sites recognises callers by it.
    pub(super) pid: Rc<Cell<u32>>,
    /// What runs the node in place of a process.
    pub(super) simulator: Option<Rc<dyn Simulator>>,
}

impl NodeProcess {
    /// Node i has the ports from base + 10·i on, and its files in the directory.
    pub(crate) fn layout(
        nodes: u16,
        base: u16,
        wiring: Wiring,
        dir: &Path,
    ) -> Result<Vec<Self>, Error> {
        let last = u32::from(base) + 10 * u32::from(nodes) - 10 + u32::from(wiring.last_offset());
        if last > u32::from(u16::MAX) {
            return Err(Error::Usage(
                "--base-port: the last node's ports would be above 65535",
            ));
        }
        let node = |i: u16| {
            let name = format!("{}{}", wiring.site().unwrap_or("n"), i + 1);
            Self {
                port: base + 10 * i,
                redis_port: (base + 10 * i).checked_add(REDIS_OFFSET),
                wiring,
                dir: dir.join(&name),
                log: dir.join(format!("{name}.log")),
                program: Vec::new(),
                log_start: 0,
                process: None,
                pid: Rc::default(),
                simulator: None,
                name,
            }
        };
        Ok((0..nodes).map(node).collect())
    }

    pub fn client(&self) -> String {
        address(self.port)
    }

    pub fn admin(&self) -> String {
        address(self.port + 1)
    }

    /// Where Redis clients are served.
    pub fn redis(&self) -> Option<String> {
        self.redis_port.map(address)
    }

    pub fn peer_port(&self) -> u16 {
        self.port + 2
    }

    /// Where the other nodes find it.
    pub fn seen_port(&self) -> u16 {
        match self.wiring {
            Wiring::Relayed => self.relay_port(),
            Wiring::Direct | Wiring::Site { .. } => self.peer_port(),
        }
    }

    pub(super) fn relay_port(&self) -> u16 {
        self.port + RELAY_OFFSET
    }

    pub(super) fn site_port(&self) -> u16 {
        self.port + SITE_OFFSET
    }

    /// Where the other sites find it.
    pub(super) fn site_address(&self) -> String {
        address(self.relay_port())
    }

    /// Checks the ports first, so that a taken port gets its own error.
    pub(crate) fn check_ports(&self) -> Result<(), Error> {
        let wired = (RELAY_OFFSET..=self.wiring.last_offset()).map(|offset| self.port + offset);
        let others = self.redis_port.into_iter().chain(wired);
        for port in (self.port..=self.peer_port()).chain(others) {
            self.bind(port)?;
        }
        Ok(())
    }

    /// Checks the ports, and reserves them against other runs while the result lives.
    pub(super) fn claim_ports(&self) -> Result<TcpListener, Error> {
        let claim = self.bind(self.port.saturating_add(CLAIM_OFFSET))?;
        self.check_ports().map(|()| claim)
    }

    fn bind(&self, port: u16) -> Result<TcpListener, Error> {
        TcpListener::bind(("127.0.0.1", port)).map_err(|source| Error::Port {
            port,
            name: self.name.clone(),
            source,
        })
    }

    /// Starts the process with these seed ports.
    pub(crate) fn start(
        &mut self,
        seeds: &[u16],
        flags: &[String],
        variables: &[(&str, String)],
    ) -> Result<(), Error> {
        if let Some(simulator) = &self.simulator {
            let arguments = [self.arguments(seeds), flags.to_vec()].concat();
            return Ok(simulator.start(&self.name, &arguments)?);
        }
        let mut command = match self.program.first() {
            Some(program) => Command::new(program),
            None => Command::new(std::env::current_exe()?),
        };
        command
            .args(self.program.iter().skip(1))
            .args(self.arguments(seeds))
            .arg("--data-dir")
            .arg(&self.dir)
            .args(flags);
        for name in NOT_INHERITED {
            command.env_remove(name);
        }
        for (name, value) in defaults(seeds.len() * self.wiring.clusters()) {
            if std::env::var_os(name).is_none_or(|value| value.is_empty()) {
                command.env(name, value);
            }
        }
        command.envs(variables.iter().map(|(name, value)| (name, value)));
        self.spawn(&mut command)
    }

    /// Starts any command as this node's process, with its output in the node's log.
    pub fn spawn(&mut self, command: &mut Command) -> Result<(), Error> {
        if let Some(beside) = self.log.parent() {
            fs::create_dir_all(beside).map_err(Error::file(beside))?;
        }
        let open = || {
            let log = OpenOptions::new()
                .create(true)
                .append(true)
                .open(&self.log)?;
            Ok((log.metadata()?.len(), log.try_clone()?, log))
        };
        let (log_start, log, again) = open().map_err(Error::file(&self.log))?;
        self.log_start = usize::try_from(log_start).unwrap_or(usize::MAX);
        command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(log)
            .stderr(again);
        self.pid.set(self.process.insert(command.spawn()?).id());
        Ok(())
    }

    /// Identical for every start, so that a restart resumes the same node.
    fn arguments(&self, seeds: &[u16]) -> Vec<String> {
        let seeds: Vec<String> = seeds.iter().map(|port| address(*port)).collect();
        let secret = self.log.with_file_name(SITE_SECRET);
        let wired = match self.wiring {
            Wiring::Direct => Vec::new(),
            Wiring::Relayed => vec![("--advertise-peer", address(self.seen_port()))],
            Wiring::Site { .. } => vec![
                ("--site-listen", address(self.site_port())),
                ("--advertise-site", self.site_address()),
                ("--site-secret-file", secret.display().to_string()),
            ],
        };
        let named = [
            ("--name", self.name.clone()),
            ("--client", self.client()),
            ("--admin", self.admin()),
            ("--peer", address(self.peer_port())),
            ("--seeds", seeds.join(",")),
        ];
        let redis = self.redis().map(|address| ("--redis", address));
        let named = named.into_iter().chain(wired).chain(redis);
        let named = named.flat_map(|(flag, value)| [flag.to_owned(), value]);
        let first = ["server", "--exit-with-stdin"].map(str::to_owned);
        first.into_iter().chain(named).collect()
    }

    /// Its process id, or 0 if it was never started.
    pub fn pid(&self) -> u32 {
        self.pid.get()
    }

    /// How its process ended, if it has.
    pub(crate) fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        if let Some(simulator) = &self.simulator {
            return Ok(simulator.ended(&self.name));
        }
        let ended = self.process.as_mut().map(Child::try_wait).transpose()?;
        Ok(ended.flatten())
    }

    /// Whether the process is running.
    pub(crate) fn runs(&mut self) -> io::Result<bool> {
        if let Some(simulator) = &self.simulator {
            return Ok(simulator.runs(&self.name));
        }
        Ok(self.process.is_some() && self.ended()?.is_none())
    }

    /// Sends its process a signal; `false` if there is none.
    pub fn signal(&mut self, signal: Signal) -> io::Result<bool> {
        let runs = self.runs()?;
        if let Some(process) = self.process.as_ref().filter(|_| runs) {
            kill_process(Pid::from_child(process), signal)?;
        } else if let Some(simulator) = self.simulator.as_ref().filter(|_| runs) {
            simulator.signal(&self.name, signal);
        }
        Ok(runs)
    }

    /// Kills the process; `false` if there was none.
    pub(crate) fn kill(&mut self) -> io::Result<bool> {
        let runs = self.signal(Signal::KILL)?;
        if let Some(process) = self.process.as_mut().filter(|_| runs) {
            process.wait()?;
        }
        remove_faketime_memory(self.pid())?;
        Ok(runs)
    }

    /// Removes the data directory; `false` if there was none.
    pub fn wipe(&self) -> Result<bool, Error> {
        if let Some(simulator) = &self.simulator {
            simulator.wipe(&self.name);
            return Ok(true);
        }
        let existed = self.dir.exists();
        fs::remove_dir_all(&self.dir).map_err(Error::file(&self.dir))?;
        Ok(existed)
    }

    /// The error for an unexpected exit, with the end of the node's log.
    pub(crate) fn died(&self, status: ExitStatus) -> Error {
        match fs::read(&self.log) {
            Ok(bytes) => Error::NodeDied {
                name: self.name.clone(),
                status,
                log: self.log.clone(),
                tail: tail(bytes.get(self.log_start..).unwrap_or_default()),
            },
            Err(source) => Error::file(&self.log)(source),
        }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // A failure can be ignored: the process also exits when its standard input closes.
        drop(self.kill());
    }
}

/// Where the node with this client address serves Redis clients.
pub fn redis_beside(client: &str) -> Option<String> {
    beside(client, REDIS_OFFSET)
}

/// Where the node with this client address serves operators.
pub fn admin_beside(client: &str) -> Option<String> {
    beside(client, 1)
}

fn beside(client: &str, offset: u16) -> Option<String> {
    let port: u16 = client.rsplit_once(':')?.1.parse().ok()?;
    port.checked_add(offset).map(address)
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Removes the shared memory that libfaketime leaves in a killed process. It would block a later one with the same id.
pub fn remove_faketime_memory(pid: u32) -> io::Result<()> {
    for shared in ["faketime_shm_", "sem.faketime_sem_"] {
        match fs::remove_file(format!("/dev/shm/{shared}{pid}")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Defaults for nodes that share a machine. The user's variables and flags override them.
fn defaults(nodes: usize) -> [(&'static str, String); 5] {
    let cores = available_parallelism().map_or(1, usize::from);
    let workers = (cores / nodes.max(1)).max(1);
    let memory = MemoryLimits::current().default_total() / nodes.max(1) as u64;
    [
        ("QUORATE_MEMORY", memory.max(MIN_MEMORY).to_string()),
        ("QUORATE_WORKERS", workers.to_string()),
        ("QUORATE_LOG_FORMAT", "text".to_owned()),
        // These logs are not rotated, and a benchmark would fill the disk.
        ("QUORATE_LOG_ACTIONS", "no".to_owned()),
        ("QUORATE_AUTO_COMMIT", "true".to_owned()),
    ]
}

fn tail(log: &[u8]) -> String {
    let text = String::from_utf8_lossy(log);
    let lines: Vec<String> = text.lines().map(|line| format!("  {line}")).collect();
    let skipped = lines.len().saturating_sub(TAIL_LINES);
    lines.get(skipped..).unwrap_or_default().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(nodes: u16, base: u16) -> Result<Vec<NodeProcess>, Error> {
        NodeProcess::layout(nodes, base, Wiring::Direct, Path::new("d"))
    }

    #[test]
    fn every_node_has_ports_and_files_of_its_own_and_is_told_of_all_nodes() {
        let nodes = layout(2, 9000).unwrap();
        let line = nodes[1].arguments(&[9002, 9012]).join(" ");
        for part in [
            "server --exit-with-stdin --name n2",
            "--client 127.0.0.1:9010 --admin 127.0.0.1:9011 --peer 127.0.0.1:9012",
            "--seeds 127.0.0.1:9002,127.0.0.1:9012",
            "--redis 127.0.0.1:9013",
        ] {
            assert!(line.contains(part), "{line}");
        }
        assert_eq!(nodes[1].dir, Path::new("d/n2"));
        assert_eq!(nodes[1].log, Path::new("d/n2.log"));
    }

    #[test]
    fn ports_beyond_the_last_are_refused() {
        for (nodes, base) in [(1, 65534), (3, 65515), (64, 64904)] {
            assert!(layout(nodes, base).is_err(), "{nodes} {base}");
        }
        for (base, wiring) in [
            (65532, Wiring::Relayed),
            (65531, Wiring::Site { place: 0, of: 2 }),
        ] {
            assert!(NodeProcess::layout(1, base, wiring, Path::new("d")).is_err());
            assert!(NodeProcess::layout(1, base - 1, wiring, Path::new("d")).is_ok());
        }
        assert!(layout(1, 65533).is_ok() && layout(64, 64903).is_ok());
    }

    #[test]
    fn a_port_that_is_taken_is_named_with_its_node() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let nodes = layout(1, port).unwrap();
        let text = nodes[0].check_ports().unwrap_err().to_string();
        assert!(text.contains(&format!("port {port} for n1")), "{text}");
        assert!(text.contains("--base-port"), "{text}");
    }

    #[test]
    fn the_end_of_a_log_is_its_last_lines() {
        let lines: Vec<String> = (0..30).map(|n| n.to_string()).collect();
        let shown = tail(lines.join("\n").as_bytes());
        assert_eq!(shown.lines().count(), TAIL_LINES);
        assert!(
            shown.starts_with("  10\n") && shown.ends_with("\n  29"),
            "{shown}"
        );
        assert_eq!(tail(b"\xff"), "  \u{fffd}");
    }
}
