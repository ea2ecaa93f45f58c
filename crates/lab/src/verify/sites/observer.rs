//! Watches the sites from outside: which writes have arrived, whether the sites are equal, and
//! whether they forget tombstones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_check::history::{
    ClientAction, ClientOutcome, HistoryLine, RecordedArrival, SiteRecord, SkippedCheck,
};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{OBSERVED, SHARED};
use crate::Error;
use crate::client::connection::segment;
use crate::client::{Client, Request, write_body};
use crate::harness::sites::{OperatedSite, SeenSites};
use crate::harness::{Cluster, Endpoints};
use crate::terminal::list;
use crate::verify::answer::{ObservedAnswer, ask, get_json};
use crate::verify::final_reads::until_equal;
use crate::verify::recorder::Recorder;

const ASK_EVERY: Duration = Duration::from_millis(250);

/// How long linked sites may take to exchange their writes. They compare digests every minute.
pub(super) const ARRIVED_WITHIN: Duration = Duration::from_secs(150);

/// How long undisturbed sites may take to forget a tombstone.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(90);

/// The clients pause if that takes longer: on a busy machine the nodes' clean-up gives way to them.
const REST_AFTER: Duration = Duration::from_secs(15);

/// The observer of all sites of a run.
pub(super) struct SiteObserver<'a> {
    sites: Vec<ObservedSite>,
    /// When the clients must pause for the clean-up that is awaited.
    rest_from: Cell<Option<Instant>>,
    recorder: &'a RefCell<Recorder>,
}

struct ObservedSite {
    admin: RefCell<OperatedSite>,
    endpoints: Endpoints,
    /// All writes that it acknowledged before this time are in all other sites.
    arrived: Cell<u64>,
}

impl<'a> SiteObserver<'a> {
    pub(super) fn new(clusters: &[Cluster], recorder: &'a RefCell<Recorder>) -> Self {
        let observed = |cluster: &Cluster| ObservedSite {
            admin: RefCell::new(OperatedSite::of(cluster.member_nodes())),
            endpoints: cluster.endpoints(),
            arrived: Cell::new(0),
        };
        let sites = clusters.iter().map(observed).collect();
        Self {
            sites,
            rest_from: Cell::new(None),
            recorder,
        }
    }

    /// Notes the members that a site has now.
    pub(super) fn follow(&self, place: usize, cluster: &Cluster) {
        if let Some(site) = self.sites.get(place) {
            site.admin.replace(OperatedSite::of(cluster.member_nodes()));
        }
    }

    pub(super) fn admins(&self) -> Vec<OperatedSite> {
        self.sites
            .iter()
            .map(|it| it.admin.borrow().clone())
            .collect()
    }

    pub(super) fn must_clients_rest(&self) -> bool {
        self.rest_from
            .get()
            .is_some_and(|from| from < Instant::now())
    }

    fn now(&self) -> u64 {
        self.recorder.borrow().now()
    }

    fn record(&self, record: SiteRecord) {
        self.recorder.borrow_mut().record(HistoryLine::Site(record));
    }

    /// Records each site's lag, until the future is dropped.
    pub(super) async fn record_arrivals(&self) {
        let watch = async |site: &ObservedSite| {
            loop {
                let (admin, asked) = (site.admin.borrow().clone(), self.now());
                if let Some(lag) = admin.status().await.ok().and_then(|seen| self.lag(&seen)) {
                    let before = asked.saturating_sub(lag.saturating_mul(1000));
                    site.arrived.set(before);
                    self.record(SiteRecord::Arrival(RecordedArrival {
                        site: admin.name.to_owned(),
                        before,
                        asked,
                        answered: self.now(),
                    }));
                }
                sleep(ASK_EVERY).await;
            }
        };
        join_all(self.sites.iter().map(watch)).await;
    }

    /// The longest lag in milliseconds, if a site knows that of all others.
    fn lag(&self, seen: &SeenSites) -> Option<u64> {
        let lags: Vec<u64> = seen.sites.iter().filter_map(|site| site.lag_ms).collect();
        let is_complete = lags.len() + 1 == self.sites.len();
        lags.into_iter().max().filter(|_| is_complete)
    }

    /// Waits until all writes so far have arrived everywhere. [`Self::record_arrivals`] must run.
    pub(super) async fn until_arrived(&self) -> Result<(), Error> {
        let (now, deadline) = (self.now(), Instant::now() + ARRIVED_WITHIN);
        while let Some(late) = self.sites.iter().find(|site| site.arrived.get() <= now) {
            if Instant::now() > deadline {
                let admin = late.admin.borrow().clone();
                let why = admin
                    .status()
                    .await
                    .map_or_else(|why| why, |seen| seen.describe());
                let (name, seconds) = (admin.name, ARRIVED_WITHIN.as_secs());
                return Err(Error::Site(format!(
                    "site {name} did not send its writes within {seconds} s: {why}"
                )));
            }
            sleep(ASK_EVERY / 5).await;
        }
        Ok(())
    }

    /// Waits until all sites show the same for these keys. Returns those that still differ.
    pub(super) async fn differing(
        &self,
        mut keys: BTreeSet<String>,
        limit: Duration,
    ) -> Vec<String> {
        keys.retain(|key| key.starts_with(SHARED));
        let connect = || self.sites.iter().map(ObservedSite::client).collect();
        let is_equal = async |key: &str, clients: &mut Vec<Client>| {
            let request = Request::get(format!("/v1/{}?quorum=3", segment(key)));
            let mut shown = BTreeSet::new();
            for client in clients {
                let answer = ObservedAnswer::of(ClientAction::Get, ask(client, &request).await);
                let names = self.recorder.borrow().names(&answer);
                shown.insert(BTreeSet::from_iter(
                    names.filter(|_| answer.result == ClientOutcome::Ok)?,
                ));
            }
            Some(shown.len() == 1)
        };
        until_equal(&keys, limit, connect, is_equal).await.differing
    }

    /// A shared key that no client uses.
    pub(super) fn new_key(&self) -> String {
        format!("{OBSERVED}{}", self.now())
    }

    /// Writes a key, and returns whether all sites have acknowledged it.
    pub(super) async fn write_everywhere(&self, key: &str) -> bool {
        let Some(site) = self.sites.first() else {
            return false;
        };
        let [put, _] = put_and_delete(key, self.sites.len());
        succeeds(&mut site.client(), &put).await
    }

    /// Records each site that shows the witness key, or that the check was impossible. `unfit` says
    /// why the key would prove nothing.
    pub(super) async fn check_witness(&self, key: &str, unfit: Option<&str>) {
        let skip = |why| self.recorder.borrow_mut().skip(SkippedCheck::WITNESS, why);
        if let Some(why) = unfit {
            return skip(why.to_owned());
        }
        let request = Request::get(format!("/kv/{}?quorum=3", segment(key)));
        let mut silent = Vec::new();
        for site in &self.sites {
            let name = site.admin.borrow().name;
            match ask(&mut site.client(), &request).await {
                Ok(answer) if answer.status == 404 => {}
                Ok(answer) if answer.is_success() => self.record(SiteRecord::Returned {
                    site: name.to_owned(),
                    key: key.to_owned(),
                }),
                Ok(_) | Err(_) => silent.push(name),
            }
        }
        if !silent.is_empty() {
            skip(format!("its read failed in {}", silent.join(" and ")));
        }
    }

    /// Writes and deletes a key in these sites, and waits until none of their nodes has its
    /// tombstone. Records that, and returns whether it happened in time.
    pub(super) async fn until_cleaned_up(&self, key: &str, clusters: &[&Cluster]) -> bool {
        self.rest_from.set(Some(Instant::now() + REST_AFTER));
        let is_done = timeout(FORGOTTEN_WITHIN, self.clean_up(key, clusters))
            .await
            .is_ok();
        self.rest_from.set(None);
        is_done
    }

    async fn clean_up(&self, key: &str, clusters: &[&Cluster]) {
        let admins: Vec<_> = clusters.iter().flat_map(|it| it.admins()).collect();
        let mut client = Client::new(admins.first().map_or("", |(_, admin)| admin));
        let [put, delete] = put_and_delete(key, clusters.len());
        let mut is_deleted = false;
        loop {
            is_deleted = is_deleted
                || succeeds(&mut client, &put).await && succeeds(&mut client, &delete).await;
            if is_deleted && is_forgotten(&segment(key), &admins).await {
                return self.record(SiteRecord::CleanUp { at: self.now() });
            }
            sleep(ASK_EVERY).await;
        }
    }
}

impl ObservedSite {
    fn client(&self) -> Client {
        Client::new(self.endpoints.borrow().first().cloned().unwrap_or_default())
    }
}

/// Both wait for this many sites.
fn put_and_delete(key: &str, sites: usize) -> [Request; 2] {
    let query = (sites > 1).then(|| format!("?sites={sites}"));
    let path = format!("/v1/{}{}", segment(key), query.unwrap_or_default());
    let delete = Request::json("DELETE", &path, None);
    let put = Request {
        method: "PUT",
        body: write_body(Some("1"), Some("latest")),
        ..delete.clone()
    };
    [put, delete]
}

async fn succeeds(client: &mut Client, request: &Request) -> bool {
    ask(client, request).await.is_ok_and(|it| it.is_success())
}

async fn is_forgotten(key: &str, admins: &[(String, String)]) -> bool {
    for (_, admin) in admins {
        let held: Option<Value> = get_json(admin, &format!("/replica/{key}")).await;
        if held.is_none_or(|held| !list(&held, "siblings").is_empty()) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::rc::Rc;

    use super::*;

    /// A site that answers one request with this status.
    fn site(status: u16) -> ObservedSite {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            let answer = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(answer.as_bytes()).unwrap();
        });
        let admin = OperatedSite {
            name: "us",
            admins: Vec::new(),
            addresses: Vec::new(),
        };
        ObservedSite {
            admin: RefCell::new(admin),
            endpoints: Rc::new(RefCell::new(vec![address])),
            arrived: Cell::new(0),
        }
    }

    #[tokio::test]
    async fn only_a_404_shows_that_the_witness_key_stays_deleted() {
        let rows = [
            (404, None, 0, ""),
            (200, None, 1, ""),
            (503, None, 0, "its read failed in us"),
            (200, Some("its write failed"), 0, "its write failed"),
        ];
        for (status, unfit, returned, skipped) in rows {
            let dir = tempfile::tempdir().unwrap();
            let recorder = RefCell::new(Recorder::create(&dir.path().join("history")).unwrap());
            let observer = SiteObserver {
                sites: vec![site(status)],
                rest_from: Cell::new(None),
                recorder: &recorder,
            };
            observer.check_witness("w", unfit).await;
            let history = &recorder.borrow().history;
            let why: String = history.skipped.iter().map(|it| it.why.as_str()).collect();
            assert_eq!((history.sites.len(), why.as_str()), (returned, skipped));
        }
    }
}
