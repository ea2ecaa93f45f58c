//! An operator moves the home of the ledger, loses it, and brings the lost site back. Meanwhile each site suffers faults
//! of its own.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::terminal::Streams;
use quorate_lab::harness::node::{NodeProcess, Wiring};
use quorate_lab::harness::simulator::Simulator;
use quorate_lab::harness::sites::{OperatedSite, link, prepare_secret, until_linked};
use quorate_lab::harness::treatment::Treatment;
use quorate_lab::harness::{Cluster, Endpoints};
use quorate_lab::verify::FaultKind::{Kill, Pause, PowerLoss};
use quorate_lab::verify::VerifyOptions;
use serde_json::json;
use tokio::time::sleep;

use crate::ledger::{Loss, Moment};
use crate::mixed::{faults_of_shard, focus, lengthened, some_of};
use crate::scheduler::{now, up_to};
use crate::seeds::{SeedOutcome, for_seeds};
use crate::shard::harden_disks;
use crate::workloads::eventually;
use crate::workloads::ledger::{ACROSS_SITES, PREFIX};
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// A run is inconclusive if fewer faults have had an effect, or if `WAIT` has confirmed fewer writes.
const LEAST: (usize, usize) = (3, 10);

/// The operator of all sites. Its lists also have the nodes that may join.
struct SiteOperator<'a> {
    world: &'a World,
    sites: Vec<OperatedSite>,
    /// The name and the client address of each site's nodes.
    nodes: Vec<Vec<(String, String)>>,
    /// The addresses that the clients use.
    endpoints: Endpoints,
    home: usize,
}

/// Half of the runs have a third site, with one node.
pub async fn through_a_lost_home(world: Rc<World>) -> SeedOutcome {
    let count = fastrand::usize(2..=3);
    prepare_secret(&world.dir).unwrap();
    harden_disks(&world);
    let mut sites = join_all((0..count).map(|place| start(&world, place, count))).await;
    let mut operator = SiteOperator::link(&world, sites.iter().map(|it| &it.1)).await;
    world.workloads.replace(vec![ACROSS_SITES]);
    world.clients_begin(operator.endpoints.clone());
    let suffering = sites.iter_mut().map(|it| suffer(&world, it));
    let (faults, returned) = tokio::join!(join_all(suffering), operator.lose_home());

    // A site with one node is never "All well".
    let members = sites[..2].iter().flat_map(|it| it.1.member_nodes());
    let members = Vec::from_iter(members.map(NodeProcess::client));
    operator.endpoints.replace(members.clone());
    // Only as the home does a site show its own copy.
    for home in (0..count).filter(|it| *it != returned).chain([returned]) {
        operator.move_home(home).await;
        let check = async || world.ledger.check(fastrand::choice(&members)?).await;
        eventually("the home answers", check).await;
    }
    world.clients_end();
    world.conclude(members).await;
    assert_eq!(world.complaints.take(), [""; 0]);
    if faults.iter().sum::<usize>() >= LEAST.0 && world.ledger.spread() >= LEAST.1 {
        SeedOutcome::Passed
    } else {
        SeedOutcome::Inconclusive
    }
}

async fn start(world: &Rc<World>, place: usize, of: usize) -> (VerifyOptions, Cluster) {
    let (nodes, faults) = match place {
        2 => (1, some_of(&[Kill, Pause, PowerLoss], 1)),
        _ => (3, faults_of_shard(2)),
    };
    println!("site {place} has {nodes} nodes and the faults {faults:?}");
    let options = lengthened(VerifyOptions {
        seed: fastrand::u64(..),
        ..focus(world, nodes, &faults, &[])
    });
    let cluster = options.start_cluster(Wiring::Site { place, of }, &world.dir, &options.flags);
    let cluster = cluster.await.unwrap();
    (options, cluster)
}

/// Returns how many faults have had an effect.
async fn suffer(world: &World, (options, cluster): &mut (VerifyOptions, Cluster)) -> usize {
    let history = world.dir.join(format!("faults-{}.jsonl", options.seed));
    let mut streams = Streams {
        data: &mut io::sink(),
        stderr: &mut io::stdout(),
        is_terminal: false,
    };
    let injected = options.inject_faults(cluster, &history, &mut streams);
    injected.await.unwrap()
}

impl<'a> SiteOperator<'a> {
    async fn link(world: &'a World, clusters: impl Iterator<Item = &Cluster>) -> Self {
        let (mut founders, mut sites, mut nodes) = (Vec::new(), Vec::new(), Vec::new());
        for cluster in clusters {
            let all = cluster.all_nodes().iter();
            founders.push(OperatedSite::of(cluster.member_nodes()));
            sites.push(OperatedSite::of(all.clone()));
            nodes.push(Vec::from_iter(all.map(|it| (it.name.clone(), it.client()))));
        }
        let prefixes = [PREFIX.to_owned()];
        link(&founders, &prefixes, &prefixes).await.unwrap();
        let mut operator = Self {
            world,
            sites,
            nodes,
            endpoints: Endpoints::default(),
            home: 0,
        };
        operator.move_home(operator.any_site_but(None)).await;
        operator.send_clients_to(&operator.sites_but(None));
        operator
    }

    /// They are in a random order.
    fn sites_but(&self, without: Option<usize>) -> Vec<usize> {
        let mut sites = Vec::from_iter((0..self.sites.len()).filter(|it| Some(*it) != without));
        fastrand::shuffle(&mut sites);
        sites
    }

    fn any_site_but(&self, without: Option<usize>) -> usize {
        self.sites_but(without)[0]
    }

    fn send_clients_to(&self, sites: &[usize]) {
        let nodes = sites.iter().flat_map(|it| &self.nodes[*it]);
        (self.endpoints).replace(nodes.map(|it| it.1.clone()).collect());
    }

    /// Cuts the links between the home and these sites, and heals all others.
    fn cut_home_from(&self, sites: &[usize]) {
        let mut links = Vec::new();
        for (far, _) in sites.iter().flat_map(|it| &self.nodes[*it]) {
            for (near, _) in &self.nodes[self.home] {
                links.extend([[far, near], [near, far]].map(|it| it.map(String::clone)));
            }
        }
        self.world.treat("sites", links, Treatment::Cut);
    }

    async fn name_home(&self, site: usize, home: usize) {
        let body = json!({"prefix": PREFIX, "site": self.sites[home].name});
        self.sites[site].change("home", &body).await.unwrap();
        sleep(up_to(SECOND / 2)).await;
    }

    async fn move_home(&mut self, home: usize) {
        (self.world.hosts).say(&format!("the home moves to {}", self.sites[home].name));
        for site in self.sites_but(None) {
            self.name_home(site, home).await;
        }
        self.home = home;
    }

    /// Returns the lost site, once it has rejoined. Its clients write there for a while after the cut.
    async fn lose_home(&mut self) -> usize {
        sleep(SECOND + up_to(4 * SECOND)).await;
        if fastrand::bool() {
            self.move_home(self.any_site_but(Some(self.home))).await;
            self.until_open().await;
            sleep(up_to(2 * SECOND)).await;
        }
        let (lost, remaining) = (self.home, self.sites_but(Some(self.home)));
        let heir = remaining[0];
        // So a third site has a later copy than the new home.
        self.cut_home_from(&[heir]);
        sleep(up_to(3 * SECOND)).await;
        self.cut_home_from(&remaining);
        let back_to = Moment {
            earliest: Duration::ZERO,
            latest: now(),
        };
        sleep(up_to(3 * SECOND)).await;
        let name = self.sites[lost].name;
        self.world.hosts.say(&format!("the home {name} is lost"));
        self.send_clients_to(&remaining);
        let mut taken = Loss::now(back_to);
        sleep(up_to(2 * SECOND)).await;
        taken.repair_began = now();
        self.world.ledger.losses.borrow_mut().push(taken);
        for site in self.sites_but(Some(lost)) {
            self.name_home(site, heir).await;
            let forgotten = json!({"name": name});
            self.sites[site].change("forget", &forgotten).await.unwrap();
        }
        self.home = heir;
        sleep(up_to(3 * SECOND)).await;
        self.bring_back(lost, &remaining).await;
        lost
    }

    async fn until_open(&self) {
        let home = &self.sites[self.home];
        let opened = home.until("open", |it| it.homes.iter().any(|home| home.open));
        opened.await.unwrap();
    }

    /// The lost site first reaches the others while it still takes itself for the home.
    async fn bring_back(&self, lost: usize, remaining: &[usize]) {
        let site = &self.sites[lost];
        self.cut_home_from(&[]);
        sleep(up_to(2 * SECOND)).await;
        for other in remaining {
            self.sites[*other].add(site).await.unwrap();
        }
        site.change("close", &json!({})).await.unwrap();
        let source = json!({"addresses": self.sites[remaining[0]].addresses});
        site.change("rejoin", &source).await.unwrap();
        until_linked(&self.sites).await.unwrap();
        self.send_clients_to(&self.sites_but(None));
        sleep(SECOND).await;
    }
}

#[test]
fn p17_a_lost_home_takes_only_unsent_writes_beside_any_faults_of_each_site() {
    for_seeds(1..=2, through_a_lost_home);
}
