//! P10 for increments: one node of five fails while counters are incremented through the other four.
//! No increment is repeated, so one that is under way at the failing owner ends as `unknown`.
//!
//! `quorate bench` cannot produce this load: it increments only one counter, and does not report outcomes.

use std::ops::Range;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use serde_json::Value;
use ureq::Agent;

use super::availability::{BEGIN, DETECTION, END, Fault, inflict};
use super::stolen::MachineTime;
use super::testbed::Testbed;
use super::{Outcome, tell};

/// The load has the rate, the connections and the length of that for reads and writes.
const RATE: usize = 1000;
const CONNECTIONS: usize = 32;
const SECONDS: usize = 30;
/// A prime, so that each counter is incremented through every node.
const COUNTERS: usize = 499;
/// Longer than a node's own deadline, so that the node reports the outcome.
const ANSWER_TIME: Duration = Duration::from_secs(30);

/// How an increment has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Acknowledged,
    Unknown,
    NotApplied,
}

/// One increment that was sent.
struct Increment {
    /// Its place in the schedule, which gives its time and its counter.
    number: usize,
    ending: Ending,
    /// Counted from when it was due.
    latency: Duration,
}

/// Measures three faults. Returns whether every counter has a possible sum.
pub(crate) fn measure() -> Outcome<bool> {
    tell(
        "| fault | increments sent | unknown | not applied | p99 healthy, ms \
         | p99 in the fault's first 2 s, ms | p99 after, ms | acknowledged | final sum \
         | counters out of bounds | stolen % |",
    )?;
    tell("|---|---|---|---|---|---|---|---|---|---|---|")?;
    let faults = [
        ("stop (SIGTERM)", Fault::Terminated),
        ("kill (SIGKILL)", Fault::Killed),
        ("pause (SIGSTOP)", Fault::Stopped),
    ];
    let mut kept = true;
    for (name, fault) in faults {
        let mut cluster = Testbed::start(5)?;
        let machine = MachineTime::now()?;
        let sent = under_fault(fault, &mut cluster)?;
        let stolen = MachineTime::now()?.stolen_since(machine);
        cluster.wait_ready()?;
        let node = cluster.first().client();
        let sums = (0..COUNTERS).map(|counter| sum(&node, counter));
        kept &= row(name, &sent, &sums.collect::<Outcome<Vec<_>>>()?, stolen)?;
    }
    Ok(kept)
}

/// Runs the load with one fault in the middle.
fn under_fault(fault: Fault, cluster: &mut Testbed) -> Outcome<Vec<Increment>> {
    let (endpoints, began) = (cluster.endpoints(4), Instant::now());
    scope(|scope| {
        let nodes = endpoints.iter().cycle().take(CONNECTIONS).enumerate();
        let connections: Vec<_> = nodes
            .map(|(place, node)| scope.spawn(move || send_all(node, place, began)))
            .collect();
        inflict(fault, cluster, |due| {
            sleep(due.saturating_sub(began.elapsed()));
        })?;
        let mut sent = Vec::new();
        for connection in connections {
            sent.extend(connection.join().map_err(|_panic| "a connection failed")?);
        }
        Ok(sent)
    })
}

/// Sends the increments of one connection. Those that are overdue at the end are not sent.
fn send_all(node: &str, place: usize, began: Instant) -> Vec<Increment> {
    let due = |number: usize| Duration::from_micros((number * 1_000_000 / RATE) as u64);
    let (agent, count) = (agent(), RATE * SECONDS);
    let numbers = (place..count).step_by(CONNECTIONS);
    let in_time = numbers.take_while(|_| began.elapsed() < due(count));
    let send = |number| {
        sleep(due(number).saturating_sub(began.elapsed()));
        Increment {
            number,
            ending: increment(&agent, node, number % COUNTERS).unwrap_or(Ending::Unknown),
            latency: began.elapsed().saturating_sub(due(number)),
        }
    };
    in_time.map(send).collect()
}

fn agent() -> Agent {
    let config = Agent::config_builder().http_status_as_error(false);
    config.timeout_global(Some(ANSWER_TIME)).build().into()
}

fn increment(agent: &Agent, node: &str, counter: usize) -> Outcome<Ending> {
    let request = agent.patch(format!("http://{node}/v1/counter-{counter}"));
    let request = request.header("content-type", "application/json");
    let mut answer = request.send(r#"{"add":1}"#)?;
    let body: Value = serde_json::from_reader(answer.body_mut().as_reader())?;
    Ok(if answer.status().is_success() {
        Ending::Acknowledged
    } else if body["outcome"] == "not_applied" {
        Ending::NotApplied
    } else {
        Ending::Unknown
    })
}

/// Reads a counter from three replicas.
fn sum(node: &str, counter: usize) -> Outcome<usize> {
    let url = format!("http://{node}/v1/counter-{counter}?quorum=3");
    let mut answer = agent().get(url).call()?;
    let body: Value = serde_json::from_reader(answer.body_mut().as_reader())?;
    match body["value"][0].as_u64() {
        Some(sum) => Ok(usize::try_from(sum)?),
        None if answer.status() == 404 => Ok(0),
        None => Err(format!("counter-{counter} cannot be read: {body}").into()),
    }
}

/// The p99 in milliseconds of the increments that were due in these seconds, however they ended.
fn p99(sent: &[Increment], seconds: &Range<usize>) -> f64 {
    let due = sent
        .iter()
        .filter(|one| seconds.contains(&(one.number / RATE)));
    let mut latencies: Vec<Duration> = due.map(|one| one.latency).collect();
    latencies.sort();
    let late = latencies.get(latencies.len() * 99 / 100);
    late.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1000.0)
}

/// Prints a row. Returns whether each sum has all acknowledged increments, and no others but unknown ones.
fn row(name: &str, sent: &[Increment], sums: &[usize], stolen: f64) -> Outcome<bool> {
    let endings = [Ending::Acknowledged, Ending::Unknown, Ending::NotApplied];
    let by_counter = endings.map(|ending| {
        let mut counts = vec![0; COUNTERS];
        for one in sent.iter().filter(|one| one.ending == ending) {
            counts[one.number % COUNTERS] += 1;
        }
        counts
    });
    let [least, more, _] = &by_counter;
    let is_wrong = |at: &usize| !(least[*at]..=least[*at] + more[*at]).contains(&sums[*at]);
    let wrong = (0..COUNTERS).filter(is_wrong).count();
    let [acknowledged, unknown, not_applied] =
        by_counter.map(|counts| counts.iter().sum::<usize>());
    let [healthy, detection, after] = [1..BEGIN, BEGIN..BEGIN + DETECTION, BEGIN + DETECTION..END]
        .map(|seconds| p99(sent, &seconds));
    let (count, total) = (sent.len(), sums.iter().sum::<usize>());
    tell(&format!(
        "| {name} | {count} | {unknown} | {not_applied} | {healthy:.1} | {detection:.1} | {after:.1} \
         | {acknowledged} | {total} | {wrong} | {stolen:.0} |"
    ))?;
    Ok(wrong == 0 && acknowledged > 0)
}
