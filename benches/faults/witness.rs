//! A slow writer that runs beside the load. It remembers its acknowledged writes, and checks at the
//! end that none is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use serde_json::{Value, json};

use super::Outcome;

/// Twenty writes a second, at most.
const WRITE_EVERY: Duration = Duration::from_millis(50);

/// A key and its value.
type Written = (String, Value);

/// A running writer.
pub(crate) struct Witness {
    writer: JoinHandle<Vec<Written>>,
    stop: Arc<AtomicBool>,
}

/// The result of the check.
pub(crate) struct WitnessReport {
    /// How many writes were acknowledged.
    pub(crate) acknowledged: usize,
    /// Each read that missed its value, with the answer.
    pub(crate) lost: Vec<String>,
}

impl Witness {
    /// Begins to create keys through these nodes in turn.
    pub(crate) fn start(endpoints: Vec<String>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let writer = spawn(move || {
            let mut written = Vec::new();
            for (number, node) in endpoints.iter().cycle().enumerate() {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                let (key, value) = (format!("witness-{number}"), json!(format!("v{number}")));
                if create(node, &key, &value) {
                    written.push((key, value));
                }
                sleep(WRITE_EVERY);
            }
            written
        });
        Self { writer, stop }
    }

    /// Stops the writer, and reads each acknowledged write through each of these nodes.
    pub(crate) fn finish(self, endpoints: &[String]) -> Outcome<WitnessReport> {
        self.stop.store(true, Ordering::Relaxed);
        let written = self.writer.join().map_err(|_panic| "the writer failed")?;
        let mut lost = Vec::new();
        for node in endpoints {
            for (key, value) in &written {
                let found = read(node, key);
                if !found.as_ref().is_ok_and(|found| *found == json!([value])) {
                    lost.push(format!("{key} through {node}: {found:?}"));
                }
            }
        }
        Ok(WitnessReport {
            acknowledged: written.len(),
            lost,
        })
    }
}

/// Returns whether the write was acknowledged. An unacknowledged write may still exist.
fn create(node: &str, key: &str, value: &Value) -> bool {
    let body = json!({ "value": value }).to_string();
    let request = ureq::post(format!("http://{node}/v1/{key}"));
    let answer = request
        .header("content-type", "application/json")
        .send(body);
    answer.is_ok_and(|answer| answer.status() == 201)
}

fn read(node: &str, key: &str) -> Outcome<Value> {
    let mut answer = ureq::get(format!("http://{node}/v1/{key}")).call()?;
    let mut shown: Value = serde_json::from_reader(answer.body_mut().as_reader())?;
    Ok(shown["value"].take())
}
