//! Watches the keys of each workload during the whole run, and compares the result with the final
//! reads.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use quorate_check::history::{ClientAction, HistoryLine, MirrorDifference, MirrorResult, RunPhase};
use quorate_check::workload::Workload;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::VerifyOptions;
use super::answer::{ANSWER_TIME, ObservedAnswer, ask};
use super::recorder::Recorder;
use super::session::key_prefix;
use crate::client::connection::segment;
use crate::client::differences::{Differences, KeyDifference};
use crate::client::events::{EventStream, StreamLost};
use crate::client::{Answer, Client, Credentials, Request};

/// The pause before a new connection, and between two comparisons.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the mirrors may take to catch up after the final reads.
const CATCH_UP_TIME: Duration = Duration::from_secs(30);

/// The mirrors of a run. They stop when this is dropped.
pub(super) struct Mirrors(Vec<(Rc<Mirror>, JoinHandle<()>)>);

struct Mirror {
    prefix: String,
    /// Selects the node.
    number: usize,
    endpoints: Rc<RefCell<Vec<String>>>,
    credentials: Credentials,
    /// The data of each key's last event.
    entries: RefCell<BTreeMap<String, String>>,
}

impl Mirrors {
    /// Starts a mirror for each workload, on different nodes.
    pub(super) fn start(options: &VerifyOptions, endpoints: &Rc<RefCell<Vec<String>>>) -> Self {
        let start = |(number, workload): (usize, &Workload)| {
            // A watcher's reads repair replicas. The other keys of W5 must converge without that.
            let part = if *workload == Workload::W5 { "1" } else { "" };
            let mirror = Rc::new(Mirror {
                prefix: format!("{}-{part}", key_prefix(options, *workload)),
                number,
                endpoints: endpoints.clone(),
                credentials: options.credentials.clone(),
                entries: RefCell::default(),
            });
            (mirror.clone(), spawn_local(mirror.keep()))
        };
        let watched = options.workloads.iter().filter(|_| options.watches);
        Self(watched.enumerate().map(start).collect())
    }

    /// Records how each mirror differs from the final reads.
    pub(super) async fn compare(self, recorder: &RefCell<Recorder>) {
        let deadline = Instant::now() + CATCH_UP_TIME;
        for (mirror, _) in &self.0 {
            let result = mirror.compare(recorder, deadline).await;
            recorder.borrow_mut().record(HistoryLine::Mirror(result));
        }
    }
}

impl Drop for Mirrors {
    fn drop(&mut self) {
        self.0.iter().for_each(|(_, task)| task.abort());
    }
}

impl Mirror {
    fn endpoint(&self) -> String {
        let endpoints = self.endpoints.borrow();
        let own = endpoints.iter().cycle().nth(self.number);
        own.cloned().unwrap_or_default()
    }

    async fn keep(self: Rc<Self>) {
        let mut differences = Differences::default();
        loop {
            let endpoint = self.endpoint();
            let Err(_lost) = self.follow(&endpoint, &mut differences).await;
            sleep(PAUSE).await;
        }
    }

    async fn follow(&self, at: &str, seen: &mut Differences) -> Result<Infallible, StreamLost> {
        let path = format!("/v1/?watch=true&prefix={}", segment(&self.prefix));
        let client = Client::new(at).with(&self.credentials);
        let mut events = EventStream::open(&client, &path, ANSWER_TIME).await?;
        // The keys of a run need no escapes in JSON.
        let name = |key: &str| key.trim_matches('"').to_owned();
        seen.restart();
        loop {
            for difference in seen.apply(events.next().await?)? {
                let mut entries = self.entries.borrow_mut();
                match difference {
                    KeyDifference::Put { key, entry } => entries.insert(name(&key), entry),
                    KeyDifference::Delete { key } => entries.remove(&name(&key)),
                    KeyDifference::Ready => None,
                };
            }
        }
    }

    /// A key that differs is read again until the deadline, since it may have expired or been
    /// repaired after its final read.
    async fn compare(&self, recorder: &RefCell<Recorder>, deadline: Instant) -> MirrorResult {
        let mut reads = self.final_reads(&recorder.borrow());
        let mut client = Client::new(self.endpoint()).with(&self.credentials);
        loop {
            let differing = self.differing(&reads, &recorder.borrow());
            if differing.is_empty() || Instant::now() >= deadline {
                return MirrorResult {
                    endpoint: client.endpoint,
                    prefix: self.prefix.clone(),
                    keys: reads.len(),
                    differing,
                };
            }
            for MirrorDifference { key, .. } in differing {
                let reply = ask(&mut client, &Request::get(format!("/v1/{}", segment(&key)))).await;
                let answer = ObservedAnswer::of(ClientAction::Get, reply);
                if let Some(names) = recorder.borrow().names(&answer) {
                    reads.insert(key, names.into_iter().collect());
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// The values that the last round of GETs has shown of each key.
    fn final_reads(&self, recorder: &Recorder) -> BTreeMap<String, BTreeSet<String>> {
        let all = recorder.history.operations.iter();
        let reads = all.filter(|o| o.phase == RunPhase::Final2 && !o.listed && !o.redis);
        let own = reads.filter(|o| o.is_read() && o.key.starts_with(&self.prefix));
        own.map(|o| (o.key.clone(), o.values.iter().flatten().cloned().collect()))
            .collect()
    }

    fn differing(
        &self,
        reads: &BTreeMap<String, BTreeSet<String>>,
        recorder: &Recorder,
    ) -> Vec<MirrorDifference> {
        let entries = self.entries.borrow();
        let keys: BTreeSet<&String> = reads.keys().chain(entries.keys()).collect();
        let names = |entry: &String| {
            let answer = Answer::of(200, entry.clone().into());
            recorder.names(&ObservedAnswer::of(ClientAction::Get, Ok(answer)))
        };
        let compared = keys.into_iter().map(|key| MirrorDifference {
            key: key.clone(),
            mirrored: entries
                .get(key)
                .and_then(names)
                .into_iter()
                .flatten()
                .collect(),
            read: reads.get(key).cloned().unwrap_or_default(),
        });
        compared.filter(|key| key.mirrored != key.read).collect()
    }
}
