//! `verify --cache`: clients write far more than their caches may hold, beside keys that must stay.
//!
//! Each key has one client, which uses strict requests. That client therefore knows what a read may show, and
//! [`model`] judges each answer at once.

mod model;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_check::check::{MISSING_READS, Verdict};
use quorate_check::random::Random;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::model::{CachedKey, CachedKind};
use super::answer::{ask, get_json};
use super::faults::Faults;
use super::operator::{send, until_all_up};
use super::recorder::Recorder;
use super::{VerifyOptions, start_for_faults};
use crate::Error;
use crate::client::connection::segment;
use crate::client::{Client, Request};
use crate::harness::Endpoints;
use crate::harness::node::admin_beside;
use crate::terminal::{Format, Streams, flag, line, list, number};

/// The size of both caches.
const SIZE: u64 = 32 * 1024;
/// The cache whose size is checked at the end.
const CACHE: &str = "cache/";

/// The groups of keys. Each has a prefix, the number of keys per client, the query parameter that sets their lifetime,
/// and whether they may be evicted.
const GROUPS: [(&str, usize, &str, bool); 6] = [
    (CACHE, 48, "", true),
    ("cache/brief-", 3, "&ttl=1", true),
    ("cache/kept/", 3, "", false),
    ("mixed/permanent-", 3, "", false),
    ("mixed/expiring-", 6, "&ttl=3600", true),
    ("session/", 3, "", false),
];

/// The pause after a failed request, and between two questions to the cluster.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the cluster may take to accept a rule, to move the caches, or to answer a final read.
const PATIENCE: Duration = Duration::from_mins(1);
/// The maximum number of violations that the report lists.
const SHOWN_VIOLATIONS: usize = 20;

/// The result of a run.
#[derive(Debug, Default, Serialize)]
struct CacheReport {
    acknowledged_writes: u64,
    reads: u64,
    failed_requests: u64,
    /// The number of reads that were the first to find a key under a cache rule missing.
    evictions_seen: u64,
    /// The reads of keys that must stay.
    kept_reads: u64,
    /// The bytes under the rule at the end.
    cache_bytes: u64,
    cache_size: u64,
    violations: Vec<String>,
    /// Why the run proves nothing.
    void: Option<&'static str>,
}

/// The clients of the caches.
pub struct CacheClients {
    all: Vec<CacheClient>,
    root: &'static str,
    endpoints: Endpoints,
    report: Rc<RefCell<CacheReport>>,
}

/// One client, and its keys.
struct CacheClient {
    keys: Vec<CachedKey>,
    random: Random,
    endpoints: Endpoints,
    connections: BTreeMap<String, Client>,
    report: Rc<RefCell<CacheReport>>,
}

/// Runs a cluster of its own in the directory, and shows the result.
pub(super) async fn run(
    options: &VerifyOptions,
    dir: &Path,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let (mut cluster, steps) = start_for_faults(options, dir, streams).await?;
    until_all_up(&cluster).await;
    let recorder = RefCell::new(Recorder::create(&dir.join("faults.jsonl"))?);
    let endpoints = cluster.endpoints();
    let mut clients = CacheClients::prepare(&endpoints, "", options.sessions, options.seed).await?;
    until_moved(&endpoints).await?;
    let (end, are_over) = (Instant::now() + options.time, Cell::new(false));
    let failing = async {
        let faults = Faults {
            cluster: &mut cluster,
            recorder: &recorder,
            streams,
            disks_lost_by: &mut Vec::new(),
            are_planned: options.faults.iter().all(|kind| kind.is_planned()),
        };
        let stuck = faults.run(&steps, Instant::now()).await;
        are_over.set(true);
        stuck
    };
    let working = clients.work(Duration::ZERO, || are_over.get() && Instant::now() >= end);
    let ((), stuck) = tokio::join!(working, failing);
    recorder.borrow_mut().finish()?;
    (clients.report.borrow_mut().violations).extend(stuck?.map(|why| format!("STUCK {why}")));
    cluster.ready().await?;
    writeln!(
        streams.stderr,
        "waiting for the cache to fit its size, and reading every key"
    )?;
    let mut report = clients.finish(options.converge).await;
    cluster.check()?;
    let faults = &recorder.borrow().history.faults;
    if faults.iter().any(|it| !it.had_effect) {
        report.void = Some("a fault had no effect");
    }
    report.conclude(format, streams)
}

impl CacheClients {
    /// Sets the rules, and makes so many clients from a seed. All keys begin with `root`.
    pub async fn prepare(
        endpoints: &Endpoints,
        root: &'static str,
        sessions: u32,
        seed: u64,
    ) -> Result<Self, Error> {
        set_rules(endpoints, root).await?;
        let report = Rc::<RefCell<CacheReport>>::default();
        let client = |session| CacheClient {
            keys: keys_of(root, session),
            random: Random::new(seed ^ u64::from(session) << 32),
            endpoints: endpoints.clone(),
            connections: BTreeMap::new(),
            report: report.clone(),
        };
        Ok(Self {
            all: (0..sessions).map(client).collect(),
            root,
            endpoints: endpoints.clone(),
            report,
        })
    }

    /// Writes and reads, with this pause after each request, until `is_over`.
    pub async fn work(&mut self, pause: Duration, is_over: impl Fn() -> bool) {
        let working = self.all.iter_mut().map(async |client| {
            while !is_over() {
                client.take_turn().await;
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        });
        join_all(working).await;
    }

    /// Waits for the cache to fit its size, reads every key, and returns what was wrong in the whole run. That includes a run
    /// without an eviction.
    pub async fn violations(self, fits_within: Duration) -> Vec<String> {
        let mut report = self.finish(fits_within).await;
        report.violations.extend(report.void.map(str::to_owned));
        report.violations
    }

    async fn finish(mut self, fits_within: Duration) -> CacheReport {
        let bytes = until_it_fits(&self.endpoints, self.root, fits_within).await;
        let are_read = join_all(self.all.iter_mut().map(CacheClient::read_all)).await;
        let mut report = self.report.take();
        (report.cache_bytes, report.cache_size) = (bytes.unwrap_or(0), SIZE);
        if let Some(bytes) = bytes.filter(|bytes| *bytes > SIZE) {
            (report.violations).push(format!("OVERSIZE {CACHE} holds {bytes} bytes"));
        }
        if are_read.contains(&false) || bytes.is_none() {
            report.void = Some(MISSING_READS);
        } else if report.evictions_seen == 0 || report.kept_reads == 0 {
            report.void = Some("no eviction was seen beside the keys that must stay");
        }
        report
    }
}

fn first_admin(endpoints: &Endpoints) -> String {
    let admin = endpoints.borrow().first().and_then(|it| admin_beside(it));
    admin.unwrap_or_default()
}

fn keys_of(root: &str, session: u32) -> Vec<CachedKey> {
    let kinds = [CachedKind::Value, CachedKind::Counter, CachedKind::Set];
    let group = |(prefix, count, lifetime, is_evictable): (&'static str, _, _, _)| {
        let key = move |(number, kind)| {
            let name = format!("{root}{prefix}{session}-{number}");
            CachedKey::new((name, lifetime), kind, is_evictable)
        };
        (0..count).zip(kinds.into_iter().cycle()).map(key)
    };
    GROUPS.into_iter().flat_map(group).collect()
}

async fn set_rules(endpoints: &Endpoints, root: &str) -> Result<(), Error> {
    let until = Instant::now() + PATIENCE;
    for rule in [
        json!({"prefix": format!("{root}cache/kept/"), "exempt": true}),
        json!({"prefix": format!("{root}{CACHE}"), "size": SIZE}),
        json!({"prefix": format!("{root}mixed/"), "size": SIZE, "only_expiring": true}),
    ] {
        while !send(&first_admin(endpoints), "POST", "/cluster/cache", &rule).await {
            if Instant::now() > until {
                return Err(Error::Usage("the cluster does not accept cache rules"));
            }
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Waits until the caches are on the shard. A fault would delay that move, and with it the first eviction.
async fn until_moved(endpoints: &Endpoints) -> Result<(), Error> {
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        let rules: Option<Value> = get_json(&first_admin(endpoints), "/cluster/strong").await;
        if rules.is_some_and(|it| !flag(&it, "pending")) {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
    let why = "the caches have not moved to the shard";
    Err(Error::Rule(why.to_owned()))
}

/// The bytes under the rule, once they fit the cache's size or `limit` has passed. The figure comes from a usage scan,
/// and not from the evictor's own counts.
async fn until_it_fits(endpoints: &Endpoints, root: &str, limit: Duration) -> Option<u64> {
    let (until, path) = (
        Instant::now() + limit,
        format!("/usage?prefix={}", segment(&format!("{root}{CACHE}"))),
    );
    loop {
        let usage: Option<Value> = get_json(&first_admin(endpoints), &path).await;
        let bytes = usage.and_then(|usage| {
            let groups = list(&usage, "groups").iter();
            let kept = groups
                .filter(|it| it.get("prefix").is_some())
                .map(|it| number(it, "bytes"));
            number(usage.get("total")?, "bytes").checked_sub(kept.sum())
        });
        if bytes.is_some_and(|bytes| bytes <= SIZE) || Instant::now() >= until {
            return bytes;
        }
        sleep(PAUSE).await;
    }
}

impl CacheClient {
    async fn take_turn(&mut self) {
        let (place, writes) = (self.random.below(self.keys.len()), self.random.below(3) > 0);
        let is_answered = if writes {
            self.write(place).await
        } else {
            self.read(place).await
        };
        if is_answered.is_none() {
            self.report.borrow_mut().failed_requests += 1;
            sleep(PAUSE).await;
        }
    }

    /// The status and the body of the answer of a random node.
    async fn ask(&mut self, request: &Request) -> Option<(u16, Value)> {
        let count = self.endpoints.borrow().len();
        let endpoint = self
            .endpoints
            .borrow()
            .get(self.random.below(count))?
            .clone();
        let client = self
            .connections
            .entry(endpoint)
            .or_insert_with_key(|at| Client::new(at));
        let answer = ask(client, request).await.ok()?;
        Some((
            answer.status,
            serde_json::from_slice(&answer.body).unwrap_or_default(),
        ))
    }

    async fn write(&mut self, place: usize) -> Option<()> {
        let key = self.keys.get_mut(place)?;
        let (method, query, body) = key.next_write();
        let path = format!("/v1/{}?mode=strict{query}", segment(&key.name));
        let answer = self.ask(&Request::json(method, &path, Some(&body))).await;
        let is_acknowledged = answer.is_some_and(|(status, _)| status < 300);
        self.keys.get_mut(place)?.wrote(is_acknowledged);
        self.report.borrow_mut().acknowledged_writes += u64::from(is_acknowledged);
        is_acknowledged.then_some(())
    }

    async fn read(&mut self, place: usize) -> Option<()> {
        let path = format!("/v1/{}?mode=strict", segment(&self.keys.get(place)?.name));
        let (status, body) = self.ask(&Request::get(path)).await?;
        [200, 404].contains(&status).then_some(())?;
        let (key, mut report) = (self.keys.get_mut(place)?, self.report.borrow_mut());
        report.reads += 1;
        report.kept_reads += u64::from(!key.is_evictable);
        match key.judge(list(&body, "value")) {
            Ok(is_evicted) => report.evictions_seen += u64::from(is_evicted),
            Err(why) => report.violations.push(why),
        }
        Some(())
    }

    /// Returns whether every key was read.
    async fn read_all(&mut self) -> bool {
        let until = Instant::now() + PATIENCE;
        for place in 0..self.keys.len() {
            while self.read(place).await.is_none() {
                if Instant::now() > until {
                    return false;
                }
                sleep(PAUSE).await;
            }
        }
        true
    }
}

impl CacheReport {
    fn conclude(&self, format: Format, streams: &mut Streams<'_>) -> Result<(), Error> {
        let verdict = match (&self.violations[..], self.void) {
            ([_, ..], _) => Verdict::Violated,
            ([], Some(_)) => Verdict::Void,
            ([], None) => Verdict::Ok,
        };
        match format {
            Format::Json => {
                let judged = json!({"verdict": verdict, "counts": self});
                line(streams.data, &serde_json::to_vec(&judged)?)?;
            }
            Format::Table => self.text(streams.data)?,
        }
        streams.data.flush()?;
        super::result_of(&verdict, self.violations.len())
    }

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        for (name, count) in [
            ("acknowledged writes", self.acknowledged_writes),
            ("reads", self.reads),
            ("  that saw an eviction", self.evictions_seen),
            ("  of keys that must stay", self.kept_reads),
            ("failed requests", self.failed_requests),
            ("bytes in the cache", self.cache_bytes),
            ("size of the cache", self.cache_size),
        ] {
            writeln!(out, "{name:<25}{count:>9}")?;
        }
        for violation in self.violations.iter().take(SHOWN_VIOLATIONS) {
            writeln!(out, "{violation}")?;
        }
        match (self.violations.len(), self.void) {
            (0, None) => writeln!(
                out,
                "OK: only keys under a rule were evicted, and no older value came back"
            ),
            (0, Some(why)) => writeln!(out, "VOID: {why}"),
            (count, _) => writeln!(
                out,
                "VIOLATED: {}",
                quorate_core::text::counted(count, "violation")
            ),
        }
    }
}
