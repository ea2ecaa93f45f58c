//! The faults of a run with sites: each kind once, and then at random until the time is up.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use quorate_check::history::{
    AllUp, Convergence, HistoryLine, RecordedFault, RecordedReset, SiteRecord, micros,
};
use quorate_check::random::Random;
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::observer::{ARRIVED_WITHIN, SiteObserver};
use crate::Error;
use crate::harness::Cluster;
use crate::harness::link::{SitePair, SiteRelay};
use crate::harness::node::SITES;
use crate::harness::sites::{OperatedSite, until_linked};
use crate::terminal::Streams;
use crate::verify::VerifyOptions;
use crate::verify::fault_kind::FaultKind;
use crate::verify::faults::Faults;
use crate::verify::members::Members;
use crate::verify::operator::until_all_up;
use crate::verify::recorder::Recorder;
use crate::verify::schedule::{self, CALM_MS, FAULT_MS, ScheduledFault};

/// How long a cut lasts, in milliseconds. A site would by then remove a session whose renewals it
/// has missed: after its lifetime, five seconds of delay, and the pause between two sweeps.
const CUT_MS: (usize, usize) = (10_500, 14_000);

/// How long a site runs before and after it is restored or forgotten, in milliseconds.
const ALONE_MS: (usize, usize) = (1_000, 3_000);

/// Faults keep tombstones on disk, so after this many the run waits for a clean-up.
const FAULTS_PER_CLEAN_UP: usize = 3;

/// A site, and what the choice of its next fault depends on.
pub(super) struct FaultedSite {
    pub(super) cluster: Cluster,
    members: Members,
    disks_lost_by: Vec<FaultKind>,
}

impl FaultedSite {
    pub(super) fn new(cluster: Cluster, options: &VerifyOptions) -> Self {
        let spares = schedule::spares(&options.faults);
        Self {
            cluster,
            members: Members::new(options.nodes.into(), spares.into()),
            disks_lost_by: Vec::new(),
        }
    }
}

/// The fault injector of a run with sites. A site is identified by its index.
pub(super) struct SiteFaults<'a, 'b> {
    pub(super) options: &'a VerifyOptions,
    pub(super) dir: &'a Path,
    pub(super) sites: &'a mut [FaultedSite],
    pub(super) relay: &'a SiteRelay,
    /// The site that is the home of a prefix. It is never reset.
    pub(super) home: usize,
    pub(super) observer: &'a SiteObserver<'a>,
    pub(super) recorder: &'a RefCell<Recorder>,
    pub(super) streams: &'a mut Streams<'b>,
    pub(super) random: Random,
    pub(super) begin: Instant,
    /// Since when no node of the home has had a fault.
    pub(super) steady_since: Option<u64>,
}

#[expect(
    clippy::indexing_slicing,
    reason = "every index is below the number of sites"
)]
impl SiteFaults<'_, '_> {
    /// Fails with [`Error::Site`] if the sites do not recover from a fault.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let (kinds, end) = (&self.options.faults, self.begin + self.options.time);
        let (mut first, mut count) = (kinds.clone(), 0);
        self.set_home_steady(true);
        let mut has_cleaned_up = self.clean_up(&self.observer.new_key(), None).await?;
        while !first.is_empty() || !kinds.is_empty() && Instant::now() < end {
            let wanted = match first.len() {
                0 => kinds[self.random.below(kinds.len())],
                n => first.swap_remove(self.random.below(n)),
            };
            self.inject(wanted).await?;
            count += 1;
            if count % FAULTS_PER_CLEAN_UP == 0 {
                has_cleaned_up |= self.clean_up(&self.observer.new_key(), None).await?;
            }
            sleep(self.random.millis(CALM_MS)).await;
        }
        if !has_cleaned_up {
            self.clean_up(&self.observer.new_key(), None).await?;
        }
        sleep_until(end).await;
        self.set_home_steady(false);
        Ok(())
    }

    async fn inject(&mut self, kind: FaultKind) -> Result<(), Error> {
        self.sites
            .iter_mut()
            .try_for_each(|site| site.cluster.check())?;
        let count = self.sites.len();
        let site = self.random.below(count);
        if matches!(kind, FaultKind::Restore | FaultKind::Rejoin) {
            let site = (self.home + 1 + self.random.below(count - 1)) % count;
            return self.reset(kind, site).await;
        }
        // Every second fault of a node happens during a cut, while writes wait to be sent.
        let with_cut = self.random.below(2) == 0 && self.options.faults.contains(&FaultKind::Cut);
        if !kind.needs_sites() && !with_cut {
            return self.harm_nodes(kind, site).await;
        }
        let (mut links, disturbed) = (self.links_of(site), self.relay.disturbed());
        let mut record = if kind == FaultKind::CutPair {
            links.swap_remove(self.random.below(links.len()));
            self.begins(kind, &links.concat().join(" "))?
        } else {
            self.begins(FaultKind::Cut, SITES[site])?
        };
        self.relay.cut(links);
        if kind.needs_sites() {
            sleep(self.random.millis(CUT_MS)).await;
        } else {
            sleep(self.random.millis(ALONE_MS)).await;
            self.harm_nodes(kind, site).await?;
        }
        record.had_effect = self.relay.disturbed() > disturbed;
        self.relay.cut(Vec::new());
        self.recorder.borrow_mut().fault_ends(record);
        Ok(())
    }

    fn links_of(&self, site: usize) -> Vec<SitePair> {
        let others = (0..self.sites.len()).filter(|other| *other != site);
        others.map(|other| [SITES[site], SITES[other]]).collect()
    }

    fn begins(&mut self, kind: FaultKind, target: &str) -> Result<RecordedFault, Error> {
        let (from, kind) = (self.begin.elapsed().as_secs_f32(), kind.name());
        writeln!(self.streams.stderr, "{from:>6.1} s: {kind} {target}")?;
        Ok(self
            .recorder
            .borrow_mut()
            .fault_begins(kind, target.to_owned()))
    }

    fn set_home_steady(&mut self, is_steady: bool) {
        let mut recorder = self.recorder.borrow_mut();
        let until = recorder.now();
        if let Some(from) = std::mem::replace(&mut self.steady_since, is_steady.then_some(until)) {
            recorder.record(HistoryLine::Site(SiteRecord::SteadyHome(AllUp {
                from,
                until,
            })));
        }
    }

    /// Injects a fault into the nodes of one site, after any change of members that it requires.
    async fn harm_nodes(&mut self, wanted: FaultKind, place: usize) -> Result<(), Error> {
        if place == self.home {
            self.set_home_steady(false);
        }
        let (site, kinds) = (&mut self.sites[place], &self.options.faults);
        let are_up = loop {
            let random = &mut self.random;
            let (kind, fault) = schedule::next_fault(wanted, kinds, &mut site.members, random);
            let from = self.begin.elapsed();
            let until = from + random.millis(FAULT_MS);
            let faults = Faults {
                cluster: &mut site.cluster,
                recorder: self.recorder,
                streams: self.streams,
                disks_lost_by: &mut site.disks_lost_by,
                are_planned: false,
            };
            let steps = [ScheduledFault {
                from,
                until,
                kind,
                fault,
            }];
            if let Some(stuck) = faults.run(&steps, self.begin).await? {
                return Err(Error::Site(stuck));
            }
            self.recorder.borrow_mut().set_all_up(false);
            self.observer.follow(place, &site.cluster);
            site.cluster.ready().await?;
            if kind == wanted {
                break until_all_up(&site.cluster).await;
            }
        };
        if place == self.home {
            self.set_home_steady(are_up);
        }
        Ok(())
    }

    /// Deletes a key, and waits until the sites, except one that is forgotten, have cleaned up its
    /// tombstone. Returns whether they did so in time.
    async fn clean_up(&mut self, key: &str, without: Option<usize>) -> Result<bool, Error> {
        let places = (0..self.sites.len()).filter(|place| Some(*place) != without);
        let clusters: Vec<&Cluster> = places.map(|place| &self.sites[place].cluster).collect();
        let is_done = self.observer.until_cleaned_up(key, &clusters).await;
        let was = if is_done { "was" } else { "was not" };
        let at = self.begin.elapsed().as_secs_f32();
        writeln!(
            self.streams.stderr,
            "{at:>6.1} s: a tombstone {was} forgotten"
        )?;
        Ok(is_done)
    }

    /// Cuts a site off, restores or forgets it, and lets it rejoin. In both cases it returns with
    /// values whose tombstones the others have forgotten.
    async fn reset(&mut self, kind: FaultKind, place: usize) -> Result<(), Error> {
        let mut others = self.observer.admins();
        let (site, restored) = (others.remove(place), kind == FaultKind::Restore);
        let backup = self
            .dir
            .join(format!("backup-{}", self.recorder.borrow().now()));
        // The clients may delete nothing in time, so one such value is made here.
        let witness = self.observer.new_key();
        let is_written = self.observer.write_everywhere(&witness).await;
        let mut is_forgotten = false;
        if restored {
            back_up(&site, &backup).await?;
            is_forgotten = self.clean_up(&witness, None).await?;
        }
        let earlier = self.recorder.borrow().history.operations.len();
        self.observer.until_arrived().await?;
        let mut record = self.begins(kind, site.name)?;
        self.relay.cut(self.links_of(place));
        sleep(self.random.millis(ALONE_MS)).await;
        let from = self.recorder.borrow().now();
        let result = async {
            if restored {
                self.restore(place, &backup).await?;
                site.until("notice its restore", |seen| seen.is_in("suspended"))
                    .await?;
            } else {
                is_forgotten = self.forget(place, &site, &others, &witness).await?;
            }
            sleep(self.random.millis(ALONE_MS)).await;
            let addresses = others.first().map(|other| &other.addresses);
            site.change("close", &json!({})).await?;
            site.change("rejoin", &json!({"addresses": addresses}))
                .await?;
            until_linked(&self.observer.admins()).await
        };
        let result = result.await;
        let keys = {
            let mut recorder = self.recorder.borrow_mut();
            let until = if result.is_ok() {
                recorder.now()
            } else {
                u64::MAX
            };
            let site = site.name.to_owned();
            let reset = RecordedReset {
                site,
                from,
                until,
                restored,
            };
            recorder.record(HistoryLine::Site(SiteRecord::Reset(reset)));
            record.had_effect = result.is_ok();
            recorder.fault_ends(record);
            let since = recorder.history.operations.iter().skip(earlier);
            since
                .filter(|o| o.sites.is_some())
                .map(|o| o.key.clone())
                .collect()
        };
        result?;
        let unfit = match (is_written, is_forgotten) {
            (false, _) => Some("its write failed"),
            (true, false) => Some("its tombstone was not removed in time"),
            (true, true) => None,
        };
        self.observer.check_witness(&witness, unfit).await;
        self.until_spread(keys).await
    }

    /// Waits until the sites agree on these keys. After a rejoin, only one other site may have a write, and the write
    /// must spread before that site is reset too.
    async fn until_spread(&self, keys: BTreeSet<String>) -> Result<(), Error> {
        let differing = self.observer.differing(keys, ARRIVED_WITHIN).await;
        if differing.is_empty() {
            return Ok(());
        }
        let after = micros(ARRIVED_WITHIN);
        let line = HistoryLine::Convergence(Convergence { after, differing });
        self.recorder.borrow_mut().record(line);
        Err(Error::Site("the sites differ after a rejoin".to_owned()))
    }

    /// Kills all nodes of a site, and starts them from the backup with their links healed.
    async fn restore(&mut self, place: usize, backup: &Path) -> Result<(), Error> {
        let cluster = &mut self.sites[place].cluster;
        for node in cluster.members() {
            cluster.kill(node)?;
            cluster.process(node).wipe()?;
        }
        quorate(&[
            "restore".as_ref(),
            backup.as_ref(),
            "--to".as_ref(),
            self.dir.as_ref(),
        ])
        .await?;
        std::fs::remove_dir_all(backup).map_err(Error::file(backup))?;
        self.relay.cut(Vec::new());
        for node in cluster.members() {
            cluster.start_node(node)?;
        }
        cluster.ready().await
    }

    /// The others forget a site and clean up without it. Then its links heal, and they list it again.
    /// Returns whether they have deleted and forgotten the witness.
    async fn forget(
        &mut self,
        place: usize,
        site: &OperatedSite,
        others: &[OperatedSite],
        witness: &str,
    ) -> Result<bool, Error> {
        for other in others {
            other.change("forget", &json!({"name": site.name})).await?;
        }
        let is_forgotten = self.clean_up(witness, Some(place)).await?;
        self.relay.cut(Vec::new());
        sleep(self.random.millis(ALONE_MS)).await;
        for other in others {
            other.add(site).await?;
        }
        Ok(is_forgotten)
    }
}

async fn back_up(site: &OperatedSite, to: &Path) -> Result<(), Error> {
    let admin = site.admins.join(",");
    quorate(&[
        "backup".as_ref(),
        to.as_ref(),
        "--admin".as_ref(),
        admin.as_ref(),
    ])
    .await
}

/// Runs a command of this program.
async fn quorate(arguments: &[&OsStr]) -> Result<(), Error> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments);
    let output = spawn_blocking(move || command.output()).await;
    let output = output.map_err(std::io::Error::other)??;
    if output.status.success() {
        return Ok(());
    }
    let (line, why) = (
        arguments.join(" ".as_ref()),
        String::from_utf8_lossy(&output.stderr),
    );
    Err(Error::Site(format!(
        "`quorate {}` failed: {}",
        line.display(),
        why.trim()
    )))
}
