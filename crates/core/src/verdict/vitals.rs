//! What one node knows about its own health and that of the others, beyond its [figures](crate::wire::figures).
//!
//! The fields have the names of those in `GET /status`. A command can therefore read them from a node of an earlier
//! release, which gives no verdict itself.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::strong_prefix::StrongPrefix;
use crate::wire::findings::Symptom;
use crate::wire::site_status::SitesStatus;

/// The texts of [`Figures::troubles`](crate::wire::figures::Figures::troubles). Any other text is about credentials.
const DISK_LOW: &str = "its disk is nearly full";
const DISK_FULL: &str = "its disk is full";
const MEMORY: &str = "its memory is short";
const DAMAGE: &str = "it has damaged records";

/// The facts from which the symptoms of one node follow.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Vitals {
    pub node: String,
    pub state: String,
    pub waiting_for: Option<String>,
    pub ring: Option<RingVitals>,
    pub level: LevelVitals,
    /// All members in ring order, including this node.
    pub members: Vec<MemberVitals>,
    pub disk: Option<DiskVitals>,
    pub disk_usage: Option<DiskParts>,
    /// `none`, `high` or `critical`.
    pub memory_pressure: String,
    /// The files of secrets, tokens and certificates, by their setting.
    pub credentials: BTreeMap<String, CredentialVitals>,
    pub redis: Option<RedisVitals>,
    /// The keys that have half of a size limit or more, each with its share in percent.
    pub near_limit: BTreeMap<String, u64>,
    /// How many cached orders of large keys it has dropped since its start.
    #[serde(skip)]
    pub displaced_orders: u64,
    /// The bytes that its hints may take.
    #[serde(skip)]
    pub hint_limit: Option<u64>,
    #[serde(skip)]
    pub sites: SitesStatus,
    /// What it has counted within the last [`REQUEST_WINDOW`](super::REQUEST_WINDOW).
    #[serde(skip)]
    pub recent: Option<RecentCounts>,
    /// The recent [warnings](super::warnings) of its log.
    #[serde(skip)]
    pub warnings: Vec<Symptom>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct RingVitals {
    pub moving: u64,
    pub staged: Vec<String>,
    /// The members that an operator has marked down.
    pub down: Vec<String>,
    /// Whether the ring has fewer members than a key has replicas.
    pub under_replicated: bool,
    pub strong: Vec<StrongPrefix>,
    /// Whether the upgrade has left keys ordinary for lack of room.
    pub has_kept_keys: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct LevelVitals {
    pub name: Option<String>,
    pub held_back_by: Vec<String>,
}

/// A member, as this node sees it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct MemberVitals {
    pub name: String,
    /// Its state in the ring, which is READY also while the member starts.
    pub state: String,
    /// Whether it answers this node.
    pub reachable: bool,
    pub clock_lead_ms: Option<i64>,
    /// Why it takes no part although a process answers for it, and what helps.
    pub problem: Option<String>,
    /// The time of its answers, if the failure detector rates them as slow.
    #[serde(skip)]
    pub slow_ms: Option<u64>,
    /// The seconds since anti-entropy last found no difference between it and this node.
    #[serde(skip)]
    pub differing_seconds: Option<u64>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct DiskVitals {
    /// `ample`, `low` or `full`.
    pub space: String,
    pub free: u64,
    pub reserve: u64,
}

/// The bytes that are in use on a disk.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub struct DiskParts {
    pub records: u64,
    pub garbage: u64,
    pub hints: u64,
    pub journal: u64,
    /// The files that do not belong to the store.
    pub other: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct CredentialVitals {
    pub problems: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct RedisVitals {
    /// How often each command was refused as a transaction that cannot be atomic.
    pub refused_transactions: BTreeMap<String, u64>,
    /// The pops of each list that is not strong.
    pub popped_lists: BTreeMap<String, u64>,
}

/// Counters of a node, or their increase within some time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecentCounts {
    /// The operations that got any answer.
    pub answered: u64,
    /// The operations that failed through a fault of the cluster.
    pub failed: u64,
    /// The operations that were refused because too many were in flight.
    pub shed: u64,
    /// The operations that took longer than [`Self::SLOW_MICROS`].
    pub slow: u64,
    /// The damaged records that were repaired.
    pub mended: u64,
    /// The bytes of partitions that were transferred.
    pub transferred: u64,
    /// The cached orders of large keys that were dropped to make room for others.
    pub displaced: u64,
}

impl RecentCounts {
    /// An operation is slow beyond this time, as for the alert `QuorateSlowOperations`.
    pub const SLOW_MICROS: u64 = 500_000;

    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            answered: self.answered.saturating_sub(earlier.answered),
            failed: self.failed.saturating_sub(earlier.failed),
            shed: self.shed.saturating_sub(earlier.shed),
            slow: self.slow.saturating_sub(earlier.slow),
            mended: self.mended.saturating_sub(earlier.mended),
            transferred: self.transferred.saturating_sub(earlier.transferred),
            displaced: self.displaced.saturating_sub(earlier.displaced),
        }
    }
}

impl Vitals {
    pub(super) fn space(&self) -> &str {
        self.disk.as_ref().map_or("ample", |disk| &disk.space)
    }

    pub(super) fn is_short_of_memory(&self) -> bool {
        matches!(self.memory_pressure.as_str(), "high" | "critical")
    }

    pub(super) fn credential_problems(&self) -> impl Iterator<Item = &String> {
        self.credentials.values().flat_map(|file| &file.problems)
    }

    /// Whether an operator has marked the member down.
    pub fn is_down(&self, name: &str) -> bool {
        let mut down = self.ring.iter().flat_map(|ring| &ring.down);
        down.any(|it| it == name)
    }

    /// The node's own problems, as texts.
    pub fn troubles(&self, has_damage: bool) -> Vec<String> {
        let own = [
            (self.space() == "low", DISK_LOW),
            (self.space() == "full", DISK_FULL),
            (self.is_short_of_memory(), MEMORY),
            (has_damage, DAMAGE),
        ];
        let own = own.iter().filter(|it| it.0).map(|it| it.1.to_owned());
        own.chain(self.credential_problems().cloned()).collect()
    }
}
