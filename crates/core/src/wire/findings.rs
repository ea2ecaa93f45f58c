//! What a member reports as wrong, and the findings that [`crate::verdict`] makes of all reports.

use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($kind:ident $name:literal,)+) => {
        /// The kind of a symptom or a finding; `docs/findings.md` describes each. Findings are listed in this order,
        /// and a cause precedes its consequences.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum FindingKind {
            $(#[serde(rename = $name)] $kind,)+
            /// A kind of a later release.
            #[serde(other, rename = "other")]
            Other,
        }

        impl FindingKind {
            pub const ALL: &[Self] = &[$(Self::$kind,)+ Self::Other];

            /// The name in JSON and in metrics.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)+
                    Self::Other => "other",
                }
            }
        }
    };
}

kinds! {
    Refused "refused",
    Unreachable "unreachable",
    Cut "cut",
    NotReady "not_ready",
    MarkedDown "marked_down",
    DiskFull "disk_full",
    DiskLow "disk_low",
    Memory "memory",
    Slow "slow",
    Silent "silent",
    Damaged "damaged",
    Mended "mended",
    Credentials "credentials",
    Clock "clock",
    TooFewMembers "too_few_members",
    SiteAway "site_away",
    SiteProblem "site_problem",
    SiteLags "site_lags",
    SiteCleanup "site_cleanup",
    NoMajority "no_majority",
    StrongPending "strong_pending",
    KeptOnRing "kept_on_ring",
    ShardUnavailable "shard_unavailable",
    ShardBehind "shard_behind",
    ShardStalled "shard_stalled",
    MoveBlocked "move_blocked",
    MoveStuck "move_stuck",
    OldRing "old_ring",
    Behind "behind",
    HintsNearLimit "hints_near_limit",
    CacheFull "cache_full",
    OrdersDisplaced "orders_displaced",
    Overloaded "overloaded",
    RequestsFail "requests_fail",
    RequestsSlow "requests_slow",
    TombstonesKept "tombstones_kept",
    ReplicasDiffer "replicas_differ",
    Changing "changing",
    Moving "moving",
    Staged "staged",
    LevelHeldBack "level_held_back",
    RedisUnsupported "redis_unsupported",
    TransactionsRefused "transactions_refused",
PoppedLists "popped_lists",
    KeyNearLimit "key_near_limit",
    Logged "logged",
}

/// How much a symptom or a finding matters. The gravest comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Not all is well.
    Problem,
    /// The operator should know it, but the cluster is well.
    Notice,
    /// The symptom does not become a finding by itself. It tells when a finding began that follows from the figures of
    /// several members.
    Evidence,
}

/// Something that one member has observed about itself, another member or the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Symptom {
    pub kind: FindingKind,
    /// The name of a member or a site, the prefix of a rule, or `cluster`.
    pub subject: String,
    pub severity: Severity,
    /// A number whose meaning depends on the kind, such as the failed requests.
    pub amount: u64,
    /// Words that only the observer knows, such as the reason why a file was not loaded.
    pub detail: String,
    /// How long ago it began, if that is known. Unlike a time, an age does not depend on the observer's clock.
    pub age_ms: Option<u64>,
    /// How long ago it was last observed, if it is over.
    pub ended_ms_ago: Option<u64>,
}

/// One thing that is wrong, or that an operator should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub kind: FindingKind,
    /// The name of a member or a site, the prefix of a rule, or `cluster`.
    pub subject: String,
    /// The subject, if it is a member.
    pub member: Option<String>,
    pub severity: Severity,
    /// What is wrong.
    pub cause: String,
    /// What follows from it, and what helps. It may be empty.
    pub advice: String,
    /// A command that shows more or ends the finding. It deletes nothing.
    pub command: String,
    /// The cluster's time at which a running member first observed it, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// How long ago that was.
    pub age_ms: Option<u64>,
    /// How long ago it was last observed, if it is over.
    pub ended_ms_ago: Option<u64>,
    /// The findings that this one explains. They have no consequences of their own.
    pub consequences: Vec<Finding>,
}

/// The health of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterVerdict {
    /// Whether no finding is a problem.
    pub well: bool,
    pub headline: String,
    /// The number of members that are ready.
    pub ready: usize,
    pub nodes: Vec<JudgedNode>,
    /// The problems, and then the notices.
    pub findings: Vec<Finding>,
    /// One line with the state and lag of the other sites, if this cluster is a site.
    pub sites: Option<String>,
    /// One line with the strong rules, if there is such a rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strong: Option<String>,
}

/// What a table of the members shows about one of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JudgedNode {
    pub name: String,
    /// Its lifecycle state, `AWAY` if it does not answer, or `DOWN` if it runs but is marked down.
    pub state: String,
    /// Whether it serves, accepts writes and is current.
    pub ready: bool,
    /// The text `no` if the member is not behind, and otherwise what it lacks; `None` if that is unknown.
    pub behind: Option<String>,
}

impl Symptom {
    /// A problem whose beginning is not known.
    pub fn new(kind: FindingKind, subject: &str) -> Self {
        Self {
            kind,
            subject: subject.to_owned(),
            severity: Severity::Problem,
            amount: 0,
            detail: String::new(),
            age_ms: None,
            ended_ms_ago: None,
        }
    }

    #[must_use]
    pub fn rated(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    #[must_use]
    pub fn counting(self, amount: u64) -> Self {
        Self { amount, ..self }
    }

    #[must_use]
    pub fn saying(self, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { detail, ..self }
    }

    #[must_use]
    pub fn aged(self, age_ms: Option<u64>) -> Self {
        Self { age_ms, ..self }
    }
}

impl Finding {
    /// The cause and the advice as one line.
    pub fn text(&self) -> String {
        match self.advice.as_str() {
            "" => self.cause.clone(),
            advice => format!("{}: {advice}", self.cause),
        }
    }
}

impl ClusterVerdict {
    /// Each finding, followed by its consequences.
    pub fn all_findings(&self) -> impl Iterator<Item = &Finding> {
        let causes = self.findings.iter();
        causes.flat_map(|cause| std::iter::once(cause).chain(&cause.consequences))
    }
}
