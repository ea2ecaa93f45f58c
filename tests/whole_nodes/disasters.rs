//! Takes the majority of the shard, or all disks, and continues with the commands of an operator. Other faults go on
//! meanwhile, and the nodes also lose power while they take up their work again.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::wire::shard_figures::LogReach;
use quorate_lab::harness::simulator::Disaster;
use quorate_lab::harness::treatment::Treatment;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::commands::{new_path, quorate, with_real_peers};
use crate::disk::{ShardDamage, SimulatedDisk};
use crate::hosts::Hosts;
use crate::ledger::{Ledger, Loss, Moment};
use crate::network::network;
use crate::scheduler::{now, up_to};
use crate::workloads::ledger::RING_PREFIX;
use crate::workloads::shard_backups::FollowingBackup;
use crate::workloads::{ask, eventually};

const SECOND: Duration = Duration::from_secs(1);

pub struct DisasterDrill {
    /// Chooses how the replicas are lost and how the backup is used, so that a few seeds cover all ways.
    pub variant: u64,
    pub hosts: &'static Hosts,
    pub dir: PathBuf,
    /// Their names and admin addresses.
    pub members: Vec<(String, String)>,
    pub endpoints: Vec<String>,
    pub ledger: Rc<Ledger>,
}

/// The replica of a member, as `/shards` shows it.
fn replica<'a>(shard: &'a Value, node: &str) -> Option<&'a Value> {
    let mut members = shard["members"].as_array()?.iter();
    Some(&members.find(|it| it["name"] == node)?["replica"])
}

fn reach(shard: &Value, node: &str) -> Option<LogReach> {
    serde_json::from_value(replica(shard, node)?["reach"].clone()).ok()
}

impl DisasterDrill {
    pub async fn run(self, disaster: Disaster) {
        match disaster {
            Disaster::LostMajority => self.lose_majority().await,
            Disaster::LostCluster => self.lose_cluster().await,
        }
        self.settled_shard().await;
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|it| it.0.as_str())
    }

    fn admin(&self, node: &str) -> &str {
        &self.members.iter().find(|it| it.0 == node).unwrap().1
    }

    fn any_member(&self) -> &str {
        &fastrand::choice(&self.members).unwrap().0
    }

    async fn shard(&self, node: &str) -> Option<Value> {
        let (_, mut shown) = ask(self.admin(node), "GET", "/shards", None).await?;
        Some(shown.get_mut("shards")?[0].take())
    }

    /// Waits until all members answer, and three current replicas vote.
    async fn settled_shard(&self) -> Value {
        let is_settled = |shard: &Value| {
            let all_answer = self.names().all(|node| reach(shard, node).is_some());
            all_answer && shard["settled"] == true && shard["voters"].as_array().unwrap().len() == 3
        };
        let look = async || self.shard(self.any_member()).await.filter(is_settled);
        eventually("the shard is settled", look).await
    }

    /// Up to twice, a node loses what it has not synced, and starts again.
    async fn interrupt(&self, node: impl Fn() -> String) {
        for _ in 0..fastrand::u8(..3) {
            sleep(up_to(fastrand::choice([SECOND / 20, SECOND]).unwrap())).await;
            let node = node();
            let lose_power = || self.hosts.of(&node).disk.state().lose_power();
            self.hosts.reboot(&node, lose_power);
        }
    }

    fn set_away(&self, node: &str, is_away: bool) {
        (self.hosts).reboot(node, || self.hosts.of(node).is_away = is_away);
    }

    /// A node that needs a new log, and has no free byte for it, exits and says so.
    fn make_room(&self, node: &str) {
        let disk = self.hosts.of(node).disk.clone();
        disk.state().left.take_if(|it| *it == 0);
    }

    /// Returns the voters, of which the first has every write that was acknowledged before this call.
    async fn current_voters(&self) -> Vec<String> {
        // The figures of a replica follow its log with a short delay.
        sleep(SECOND / 4).await;
        let shard = self.settled_shard().await;
        let mut voters: Vec<String> = serde_json::from_value(shard["voters"].clone()).unwrap();
        fastrand::shuffle(&mut voters);
        let furthest = voters.iter().filter_map(|it| reach(&shard, it)).max();
        let has_all = async || {
            let shard = self.shard(&voters[0]).await?;
            (reach(&shard, &voters[0]) >= furthest).then_some(())
        };
        eventually("a voter catches up", has_all).await;
        voters
    }

    /// Each lost voter has a damaged log, or is away and returns with its replica afterwards. They return one by one,
    /// since two of them would be a majority until they hear of the recovery.
    async fn lose_majority(&self) {
        let earliest = now();
        let voters = self.current_voters().await;
        let (survivor, lost) = voters.split_first().unwrap();
        if fastrand::bool() {
            let ids = lost
                .iter()
                .map(|it| [it, survivor].map(|it| self.hosts.id(it)));
            let links = ids.flat_map(|[a, b]| [[a, b], [b, a]]).collect();
            network(|it| it.treat("disaster", links, Treatment::Cut));
        }
        sleep(up_to(3 * SECOND)).await;
        self.hosts
            .say(&format!("only {survivor} keeps its replica"));
        // An earlier fault may have damaged rows that nobody has read yet. No replica would then be left.
        self.hosts.of(survivor).disk.state().shard_damage = None;
        let (away, damaged) = lost.split_at(self.variant as usize % 3);
        for node in away {
            self.set_away(node, true);
        }
        for node in damaged {
            self.make_room(node);
            let damage = || self.hosts.of(node).disk.state().shard_damage = Some(ShardDamage::Log);
            self.hosts.reboot(node, damage);
        }
        network(|it| it.treat("disaster", Vec::new(), Treatment::Cut));
        let latest = now();
        let mut taken = Loss::now(Moment { earliest, latest });
        sleep(up_to(5 * SECOND)).await;
        (taken.repair_began, taken.reorders) = (now(), true);
        self.ledger.losses.borrow_mut().push(taken);
        self.recover(survivor).await;
        for node in away {
            sleep(up_to(2 * SECOND)).await;
            self.set_away(node, false);
            let follows = async || {
                let leader = replica(&self.shard(node).await?, node)?["leader"].clone();
                leader.as_str().map(drop)
            };
            eventually("a former voter hears the new leader", follows).await;
        }
    }

    async fn recover(&self, survivor: &str) {
        let generation = async || Some(reach(&self.shard(survivor).await?, survivor)?.generation);
        let former = eventually("the last replica answers", generation).await;
        let step = async || {
            if generation().await? > former {
                return Some(());
            }
            let admin = self.admin(self.any_member());
            let command = format!("shards recover --yes --admin {admin}");
            let interruption = self.interrupt(|| survivor.to_owned());
            drop(tokio::join!(quorate(&command), interruption));
            None
        };
        eventually("the shard is recovered", step).await;
    }

    /// The machines start at different times.
    async fn lose_cluster(&self) {
        self.settled_shard().await;
        let earlier = self.write_on_ring().await;
        let (restored, back_to) = eventually("a restore", async || self.restored().await).await;
        let later = self.write_on_ring().await;
        let copy = |node| {
            let directory = PathBuf::from(&restored).join(node);
            with_real_peers(move || SimulatedDisk::copy_of(&directory))
        };
        let disks = join_all(self.names().map(copy)).await;
        sleep(up_to(SECOND)).await;
        self.hosts.say("all members get restored disks");
        self.ledger.losses.borrow_mut().push(Loss::now(back_to));
        for (node, disk) in self.names().zip(disks) {
            self.set_away(node, true);
            self.hosts.of(node).disk.replace_by(&disk);
        }
        self.hosts.begin_copies();
        let start = async |node| {
            sleep(up_to(2 * SECOND)).await;
            self.make_room(node);
            self.set_away(node, false);
        };
        join_all(self.names().map(start)).await;
        self.interrupt(|| self.any_member().to_owned()).await;
        for (path, wanted) in [(earlier, 200), (later, 404)] {
            let strict = format!("{path}?mode=strict");
            let read = async || self.status("GET", &strict, None).await;
            assert_eq!(eventually("a read", read).await, wanted, "{path}");
        }
    }

    /// The status of a request, unless a fault has spoiled it.
    async fn status(&self, method: &'static str, path: &str, body: Option<&Value>) -> Option<u16> {
        let endpoint = fastrand::choice(&self.endpoints)?;
        Some(ask(endpoint, method, path, body).await?.0).filter(|it| *it < 500)
    }

    /// Returns the path of a new ordinary key.
    async fn write_on_ring(&self) -> String {
        let write = async || {
            let path = format!("/v1/{RING_PREFIX}{}", fastrand::u32(..));
            let status = self
                .status("POST", &path, Some(&json!({"value": 1})))
                .await?;
            assert!(status < 300, "POST {path} gets {status}");
            Some(path)
        };
        eventually("a write on the ring", write).await
    }

    /// Takes a backup, or follows for a while. Returns a folder with the restored data directories, and their moment.
    async fn restored(&self) -> Option<(String, Moment)> {
        let admins = Vec::from_iter(self.members.iter().map(|it| it.1.as_str())).join(",");
        let (source, moment) = if self.variant & 1 == 0 {
            let earliest = now();
            let dir = new_path(&self.dir, "backup");
            (quorate(&format!("backup \"{dir}\" --admin {admins}")).await).ok()?;
            let latest = now();
            (format!("\"{dir}\""), Moment { earliest, latest })
        } else {
            let backup = FollowingBackup::start(&self.dir, &admins);
            backup.until_complete().await;
            // The round that has the moment then also has later writes.
            sleep(up_to(SECOND / 2)).await;
            let endpoint = fastrand::choice(&self.endpoints).unwrap();
            let (time, moment) = self.ledger.append(endpoint).await?;
            (backup.as_of(time).await?, moment)
        };
        let to = new_path(&self.dir, "restored");
        let separate = if self.variant & 2 == 0 {
            "--separate copy"
        } else {
            ""
        };
        let command = format!("restore {source} --to \"{to}\" {separate}");
        quorate(&command).await.ok().map(|_| (to, moment))
    }
}
