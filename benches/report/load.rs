//! Puts one store under one load. Each client sends its next request when it has the last answer.

use std::ops::Range;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{Op, StoreClient, VALUE_BYTES};
use super::stores::{RunningStore, StoreKind, installed};
use super::{Outcome, output};

/// The number of clients that write the keys before the measurement.
const FILLERS: usize = 200;
/// How often the first write of a key is tried.
const ATTEMPTS: usize = 5;
/// A client's pause after a failure.
const AFTER_FAILURE: Duration = Duration::from_millis(100);

/// An operation, and the number of clients that repeat it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientLoad {
    pub(crate) op: Op,
    pub(crate) clients: usize,
}

/// The results of one store under one load, over all rounds.
#[derive(Debug, Default)]
pub(crate) struct Measurement {
    /// The latency of each request that was answered in the counted time.
    pub(crate) latencies: Vec<Duration>,
    /// The operations a second in each round.
    pub(crate) rates: Vec<f64>,
    /// The operations of all rounds.
    pub(crate) operations: f64,
    /// The CPU time of the store's nodes in the counted time.
    pub(crate) cpu: Duration,
    /// The reason of each failure, including those of the warm-up.
    pub(crate) failures: Vec<String>,
}

/// The results of one client in one round.
#[derive(Default)]
struct ClientResults {
    latencies: Vec<Duration>,
    /// The number of requests. Each one counts as the fraction of its latency that lies in the counted time. Stores
    /// answer in bursts, so counting only whole requests would make a short round imprecise.
    requests: f64,
    failures: Vec<String>,
}

/// The connections of one client. The clients are spread over the nodes. If they are fewer than the
/// nodes, each uses several nodes in turn, so that the choice of a node does not decide the result.
fn connections(store: &RunningStore, load: ClientLoad, client: usize) -> Vec<StoreClient> {
    let addresses = store.addresses(load.op);
    let count = load.clients.max(addresses.len());
    let all = addresses.into_iter().cycle().take(count);
    let own = all.skip(client).step_by(load.clients);
    own.map(|address| StoreClient::new(store, address))
        .collect()
}

/// Writes every key with this operation. Returns the reasons of the failures that a retry has overcome.
pub(crate) async fn fill(store: &RunningStore, op: Op) -> Outcome<Vec<String>> {
    let mut tasks = JoinSet::new();
    let addresses = store.addresses(op).into_iter().cycle();
    for (first, address) in addresses.take(FILLERS).enumerate() {
        let mut client = StoreClient::new(store, address);
        let keys = (first..store.keys).step_by(FILLERS);
        tasks.spawn(async move {
            let mut failures = Vec::new();
            for key in keys {
                for attempt in 1..=ATTEMPTS {
                    match client.perform(op, key).await {
                        Ok(()) => break,
                        Err(why) if attempt == ATTEMPTS => return Err(why),
                        Err(why) => failures.push(why.to_string()),
                    }
                    sleep(AFTER_FAILURE).await;
                }
            }
            Ok(failures)
        });
    }
    let mut failures = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        failures.extend(ended??);
    }
    Ok(failures)
}

impl Measurement {
    /// Runs the load for one round, and adds the results.
    pub(crate) async fn add_round(
        &mut self,
        store: &RunningStore,
        load: ClientLoad,
        warm_up: Duration,
        time: Duration,
    ) -> Outcome<()> {
        let begin = Instant::now() + warm_up;
        let mut tasks = JoinSet::new();
        if store.program.kind == StoreKind::EtcdGo {
            let mut command = go_client(store, load, warm_up, time)?;
            tasks.spawn_blocking(move || {
                results_of(&mut command).unwrap_or_else(|why| ClientResults {
                    failures: vec![why.to_string()],
                    ..ClientResults::default()
                })
            });
        } else {
            for client in 0..load.clients {
                tasks.spawn(repeat(
                    connections(store, load, client),
                    load.op,
                    begin..begin + time,
                ));
            }
        }
        sleep_until(begin).await;
        let before = store.cpu_time()?;
        sleep_until(begin + time).await;
        self.cpu += store.cpu_time()?.saturating_sub(before);
        let mut operations = 0.0;
        for results in tasks.join_all().await {
            operations += results.requests * f64::from(load.op.commands());
            self.latencies.extend(results.latencies);
            self.failures.extend(results.failures);
        }
        self.operations += operations;
        self.rates.push(operations / time.as_secs_f64());
        Ok(())
    }
}

/// The program in `benches/etcd_client`, which runs all clients of a round.
fn go_client(
    store: &RunningStore,
    load: ClientLoad,
    warm_up: Duration,
    time: Duration,
) -> Outcome<Command> {
    let (mut command, begin) = (
        Command::new(installed("etcd-client")),
        UNIX_EPOCH.elapsed()? + warm_up,
    );
    command
        .arg(store.addresses(load.op).join(","))
        .arg(if load.op.is_write() { "put" } else { "get" });
    command.args([load.clients, store.keys, VALUE_BYTES].map(|it| it.to_string()));
    command.args([begin, begin + time].map(|it| it.as_micros().to_string()));
    Ok(command)
}

fn results_of(go_client: &mut Command) -> Outcome<ClientResults> {
    let said = output(go_client)?;
    let mut lines = said.lines();
    Ok(ClientResults {
        requests: lines.next().unwrap_or_default().parse()?,
        latencies: lines
            .map(|it| it.parse().map(Duration::from_micros))
            .collect::<Result<_, _>>()?,
        failures: Vec::new(),
    })
}

/// The loop of one client.
async fn repeat(
    mut connections: Vec<StoreClient>,
    op: Op,
    counted: Range<Instant>,
) -> ClientResults {
    let mut results = ClientResults::default();
    let mut sent = Instant::now();
    while sent < counted.end
        && let Some(connection) = connections.first_mut()
    {
        let result = connection.perform_on_any(op).await;
        let answered = Instant::now();
        match result {
            Ok(()) => {
                let from = sent.max(counted.start);
                let inside = answered.min(counted.end).saturating_duration_since(from);
                results.requests += inside.div_duration_f64(answered - sent);
                if counted.contains(&answered) {
                    results.latencies.push(answered - sent);
                }
            }
            Err(why) => {
                results.failures.push(why.to_string());
                sleep(AFTER_FAILURE).await;
            }
        }
        connections.rotate_left(1);
        sent = Instant::now();
    }
    results
}
