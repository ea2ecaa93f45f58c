//! etcd and Redis under the same load as a cluster, where they are installed.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::try_join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::Outcome;
use super::cells::{Cell, Load, Plan};
use super::machine::MachineTime;
use super::process::{Processes, cpu_seconds};
use super::systems::{System, connects, free_addresses, until};

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// Another store.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Other {
    /// Three members, through their JSON gateway. Clients that speak gRPC are faster.
    Etcd,
    /// One node that syncs every write.
    Redis,
}

impl Other {
    /// Starts it; nothing if it is not installed.
    pub(crate) fn start(self, processes: &Processes, dir: &Path) -> Outcome<Option<System>> {
        let (program, nodes) = match self {
            Self::Etcd => ("etcd", 3),
            Self::Redis => ("redis-server", 1),
        };
        if Command::new(program).arg("--version").output().is_err() {
            return Ok(None);
        }
        let (endpoints, peers) = (free_addresses(nodes)?, free_addresses(nodes)?);
        let all = (0..).zip(&peers).map(|(n, at)| format!("e{n}=http://{at}"));
        let (all, mut ids) = (all.collect::<Vec<_>>().join(","), Vec::new());
        for (n, (client, peer)) in endpoints.iter().zip(&peers).enumerate() {
            let flags = match self {
                Self::Etcd => format!(
                    "--name e{n} --initial-cluster {all} --listen-peer-urls http://{peer} \
                    --initial-advertise-peer-urls http://{peer} --listen-client-urls http://{client} \
                    --advertise-client-urls http://{client}"
                ),
                Self::Redis => {
                    let address = client.replace(':', " --port ");
                    format!("--bind {address} --appendonly yes --appendfsync always")
                }
            };
            let mut command = Command::new(program);
            command.args(flags.split(' ')).current_dir(dir);
            ids.push(processes.start(command.stdout(Stdio::null()).stderr(Stdio::null()))?);
        }
        let is_healthy = |at: &str| ureq::get(format!("http://{at}/health")).call().is_ok();
        match self {
            Self::Etcd => until(processes, &endpoints, is_healthy)?,
            Self::Redis => until(processes, &endpoints, connects)?,
        }
        Ok(Some(System { endpoints, ids }))
    }

    /// Writes every key once, and then measures.
    pub(crate) fn cell(self, plan: &Plan, system: &System, load: Load) -> Outcome<Cell> {
        let runtime = actix_rt::Runtime::new()?;
        let run = |load: Load, time: Option<Duration>| {
            let places = (0..load.connections).zip(system.endpoints.iter().cycle());
            let clients = places.map(|(place, at)| self.client(at, place, load, time));
            runtime.block_on(try_join_all(clients))
        };
        run(Load { op: "put", ..load }, None)?;
        let (machine, cpu) = (MachineTime::now()?, cpu_seconds(&system.ids)?);
        let mut took = run(load, Some(Duration::from_secs(plan.seconds.into())))?.concat();
        took.sort_unstable();
        let done = f64::from(u32::try_from(took.len())?);
        let ms = |percent: usize| {
            let took = took.get(took.len() * percent / 100);
            took.map_or(f64::NAN, |took| took.as_secs_f64() * 1000.0)
        };
        Ok(Cell {
            per_second: done / f64::from(plan.seconds),
            p50_ms: ms(50),
            p99_ms: ms(99),
            cpu_per_1000: 1000.0 * (cpu_seconds(&system.ids)? - cpu) / done,
            disk_kb: f64::NAN,
            failed: 0.0,
            stolen: MachineTime::now()?.stolen_since(machine),
        })
    }

    /// Goes through its own keys, once or for a time, and gives the latencies. A refusal ends the run.
    async fn client(
        self,
        address: &str,
        place: usize,
        load: Load,
        time: Option<Duration>,
    ) -> Outcome<Vec<Duration>> {
        let keys = (place..load.keys).step_by(load.connections);
        let requests: Vec<String> = keys.map(|key| self.request(key, load)).collect();
        let (good, end, least): (&[u8], &[u8], _) = match (self, load.op) {
            (Self::Etcd, _) => (b"HTTP/1.1 200", b"}", 0),
            (Self::Redis, "put") => (b"+OK", b"\r\n", 0),
            (Self::Redis, _) => (b"$", b"\r\n", load.value_bytes),
        };
        let mut stream = TcpStream::connect(address).await?;
        let (began, mut took, mut answer) = (Instant::now(), Vec::new(), Vec::with_capacity(4096));
        for request in requests.iter().cycle() {
            let sent = Instant::now();
            if time.map_or(took.len() == requests.len(), |time| sent >= began + time) {
                break;
            }
            stream.write_all(request.as_bytes()).await?;
            answer.clear();
            while answer.len() < least || !answer.ends_with(end) {
                let read = timeout(PATIENCE, stream.read_buf(&mut answer)).await??;
                if read == 0 || !answer.starts_with(good) {
                    return Err(format!("{self:?} answers: {}", answer.escape_ascii()).into());
                }
            }
            took.push(sent.elapsed());
        }
        Ok(took)
    }

    fn request(self, key: usize, load: Load) -> String {
        let (key, value) = (format!("bench-{key:08}"), "v".repeat(load.value_bytes));
        let post = |call: &str, more: String| {
            let body = format!("{{\"key\":\"{}\"{more}}}", STANDARD.encode(&key));
            let length = body.len();
            format!(
                "POST /v3/kv/{call} HTTP/1.1\r\nhost: e\r\ncontent-length: {length}\r\n\r\n{body}"
            )
        };
        match (self, load.op) {
            (Self::Etcd, "put") => {
                post("put", format!(",\"value\":\"{}\"", STANDARD.encode(value)))
            }
            (Self::Etcd, _) => post("range", String::new()),
            (Self::Redis, "put") => format!("SET {key} {value}\r\n"),
            (Self::Redis, _) => format!("GET {key}\r\n"),
        }
    }
}
