//! `verify --sites`: linked clusters, with clients in each, under faults of nodes, links and sites.

mod clients;
mod faults;
mod observer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_check::history::{Convergence, HistoryLine, RecordedSites, Rest, SiteRecord, micros};
use quorate_check::random::Random;
use serde_json::json;
use tokio::time::Instant;

use self::faults::{FaultedSite, SiteFaults};
use self::observer::SiteObserver;
use super::operator::until_all_up;
use super::recorder::Recorder;
use super::{FaultKind, VerifyOptions, final_reads, read_finally};
use crate::Error;
use crate::harness::Cluster;
use crate::harness::link::SiteRelay;
use crate::harness::node::Wiring;
use crate::harness::sites::{OperatedSite, SeenSites, link, prepare_secret, until_linked};
use crate::harness::treatment::SITE_DELAY;
use crate::terminal::Streams;

/// The prefixes of the clients' keys: shared, shared with a home, and not shared.
const SHARED: &str = "verify/shared/";
const HOMED: &str = "verify/shared/homed/";
const UNSHARED: &str = "verify/unshared/";

/// The sites also share this database, for the simulation's clients. It has the same home.
pub const SHARD_PREFIX: &str = "redis/12/";

/// The prefix of the shared keys with which the run observes the clean-up.
const OBSERVED: &str = "verify-clean-up/";

/// The flag that lets the sites forget tombstones during a run, and its seconds.
const GRACE: [&str; 2] = ["--tombstone-grace", "2"];

/// Refuses faults and numbers that do not suit the number of sites.
pub(super) fn check_options(options: &VerifyOptions) -> Result<(), Error> {
    let has = |is_such: fn(FaultKind) -> bool| options.faults.iter().copied().any(is_such);
    let why = match options.sites {
        None if has(FaultKind::needs_sites) => "cut, cut-pair, restore and rejoin require --sites",
        Some(2) if has(|kind| kind == FaultKind::CutPair) => "cut-pair requires --sites 3",
        Some(_) if has(FaultKind::needs_relay) && options.simulator.is_none() => {
            "with --sites, only the network between sites has faults: use cut or cut-pair"
        }
        Some(count) if (options.sessions as usize) < count * clients::ROLES.len() => {
            "--sessions must be at least five times --sites"
        }
        None | Some(_) => return Ok(()),
    };
    Err(Error::Usage(why))
}

/// Runs the sites, which end with the run, and records their history.
pub(super) async fn run(
    count: usize,
    options: &VerifyOptions,
    dir: &Path,
    recorder: &RefCell<Recorder>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let place = dir.display();
    writeln!(streams.stderr, "starting {count} sites in {place}")?;
    let clusters = start(count, options, dir).await?;
    let relay = SiteRelay::start(clusters.iter().flat_map(Cluster::all_nodes), SITE_DELAY).await?;
    let mut random = Random::new(options.seed);
    let home = random.below(count);
    let layout = link_with_home(&clusters, home).await?;
    recorder
        .borrow_mut()
        .record(HistoryLine::Site(SiteRecord::Layout(layout)));
    let observer = &SiteObserver::new(&clusters, recorder);
    let endpoints: Vec<_> = clusters.iter().map(Cluster::endpoints).collect();
    let mut sites: Vec<_> = clusters
        .into_iter()
        .map(|it| FaultedSite::new(it, options))
        .collect();
    let over = Cell::new(false);
    let failing = async {
        let faults = SiteFaults {
            options,
            dir,
            sites: &mut sites,
            relay: &relay,
            home,
            observer,
            recorder,
            streams,
            random,
            begin: Instant::now(),
            steady_since: None,
        };
        let result = faults.run().await;
        over.set(true);
        result
    };
    let working = async {
        let must_rest = || observer.must_clients_rest();
        let clients = clients::run(options, &endpoints, &over, must_rest, recorder);
        let both = async { tokio::join!(failing, clients).0 };
        // No fault resets the home, so the keys of further clients are safe there.
        let of_home = endpoints.get(home).cloned().unwrap_or_default();
        options
            .with_further_clients(&of_home, Box::pin(both))
            .await?;
        observer.until_arrived().await
    };
    let result = tokio::select! {
        result = working => result,
        () = observer.record_arrivals() => Ok(()),
    };
    // What the clients have seen is checked even if the sites are stuck.
    if let Err(Error::Site(why)) = result {
        record_stuck(&mut recorder.borrow_mut(), why);
        return Ok(());
    }
    result?;
    if !options.converge.is_zero() {
        writeln!(streams.stderr, "comparing the replicas and the sites")?;
        let converged = converge(&sites, observer, recorder, options.converge).await;
        recorder
            .borrow_mut()
            .record(HistoryLine::Convergence(converged));
    }
    let endpoints: Vec<String> = endpoints
        .iter()
        .flat_map(|it| it.borrow().clone())
        .collect();
    read_finally(options, &endpoints, None, recorder, streams).await?;
    sites.iter_mut().try_for_each(|site| site.cluster.check())
}

/// Records why the run has ended early, unless the sites differ, which has a verdict of its own.
fn record_stuck(recorder: &mut Recorder, why: String) {
    if recorder.history.convergence.is_none() {
        recorder.record(HistoryLine::Rest(Rest {
            restless: vec![why],
            ..Rest::default()
        }));
    }
}

async fn start(count: usize, options: &VerifyOptions, dir: &Path) -> Result<Vec<Cluster>, Error> {
    prepare_secret(dir)?;
    let mut flags = options.flags.clone();
    if !flags.iter().any(|flag| flag.starts_with(GRACE[0])) {
        flags.extend(GRACE.map(str::to_owned));
    }
    let start = async |wiring| {
        let cluster = options.start_cluster(wiring, dir, &flags).await?;
        until_all_up(&cluster).await;
        Ok(cluster)
    };
    try_join_all(Wiring::sites(count).map(start)).await
}

/// Links the clusters, and makes one of them the home of a prefix.
async fn link_with_home(clusters: &[Cluster], home: usize) -> Result<RecordedSites, Error> {
    let admins: Vec<_> = clusters
        .iter()
        .map(|it| OperatedSite::of(it.member_nodes()))
        .collect();
    let on_shard = [SHARD_PREFIX.to_owned()];
    let shared = [&[SHARED, OBSERVED].map(str::to_owned)[..], &on_shard].concat();
    link(&admins, &shared, &on_shard).await?;
    let home = admins.get(home).map_or_default(|site| site.name);
    for prefix in on_shard.iter().map(String::as_str).chain([HOMED]) {
        for site in &admins {
            site.change("home", &json!({"prefix": prefix, "site": home}))
                .await?;
        }
    }
    for site in &admins {
        let is_open = |seen: &SeenSites| seen.homes.iter().all(|home| home.open);
        site.until("open the home", is_open).await?;
    }
    until_linked(&admins).await?;
    let mut endpoints = BTreeMap::new();
    for (cluster, site) in clusters.iter().zip(&admins) {
        let nodes = cluster.all_nodes().iter();
        endpoints.extend(nodes.map(|node| (node.client(), site.name.to_owned())));
    }
    Ok(RecordedSites {
        endpoints,
        shared: SHARED.to_owned(),
        homed: HOMED.to_owned(),
        home: home.to_owned(),
    })
}

/// Waits until the owners within each site agree, and then the sites.
async fn converge(
    sites: &[FaultedSite],
    observer: &SiteObserver<'_>,
    recorder: &RefCell<Recorder>,
    limit: Duration,
) -> Convergence {
    let (begin, keys) = (Instant::now(), recorder.borrow().keys.clone());
    let mut differing = Vec::new();
    for site in sites {
        let within = final_reads::converge(&keys, &site.cluster.admins(), limit).await;
        differing.extend(within.differing);
    }
    differing.extend(observer.differing(keys, limit).await);
    let after = micros(begin.elapsed());
    Convergence { after, differing }
}
