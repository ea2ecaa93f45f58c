//! The status of a site and of its links, as operators get it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::dynamo::sites::{SiteName, SiteStage};

/// The answer of `GET /sites`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SitesStatus {
    pub site: Option<SiteName>,
    pub stage: Option<SiteStage>,
    /// The fingerprint of the list of sites.
    pub list: Option<String>,
    pub shared: Vec<String>,
    pub homes: Vec<HomeStatus>,
    /// The prefixes of the shared keys that are strong.
    pub strong: Vec<String>,
    pub copy: Option<CopyStatus>,
    /// The members of this site that did not answer.
    pub silent: Vec<SiteName>,
    pub problems: Vec<String>,
    pub cleanup: CleanupStatus,
    /// The other sites.
    pub sites: Vec<LinkStatus>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HomeStatus {
    pub prefix: String,
    pub site: SiteName,
    pub open: bool,
}

/// The progress of a copy from another site, counted in comparisons of partitions.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CopyStatus {
    pub done: usize,
    pub total: usize,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CleanupStatus {
    /// The number of tombstones on all replicas, including those of keys that are not shared.
    pub tombstones: u64,
    pub blocked_by: Vec<SiteName>,
}

/// The link to one site. The figures are those of all members.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LinkStatus {
    pub name: SiteName,
    pub addresses: Vec<String>,
    pub state: String,
    pub problem: Option<String>,
    /// The other site has all writes that this site had acknowledged this long before the status was requested.
    pub lag_ms: Option<u64>,
    pub backlog: usize,
    pub sent_bytes: u64,
    pub round_trip_ms: Option<u64>,
}

impl LinkStatus {
    /// How far the other site is behind, if that is known.
    pub fn lag(&self) -> Option<Duration> {
        self.lag_ms.map(Duration::from_millis)
    }
}

impl SitesStatus {
    /// How much of the copy is done, if that is known.
    pub fn percent(&self) -> Option<u64> {
        let copy = self.copy.as_ref()?;
        (copy.done as u64 * 100).checked_div(copy.total as u64)
    }
}
