//! How far another site is behind this one, from the reports of this site's members.
//!
//! A node sends the changes that it has decided, and its outbox dies with it. So whenever the ring or
//! the set of running processes changes, every node compares its records with the other sites. The lag
//! is unknown until all have done so.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Fence, SiteName};
use crate::dynamo::key::fmix64;
use crate::dynamo::node_id::NodeId;

/// The conditions under which a comparison began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    /// See [`SiteSurvey::basis`].
    pub basis: u64,
    /// The other site's [token](super::Linking::token).
    pub token: u64,
}

/// One node's link to another site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// Its last complete comparison.
    pub compared: Option<Compared>,
    /// The partitions that its latest comparison has finished, and all of them.
    pub progress: (usize, usize),
    /// The age of its oldest unsent change.
    pub lag: Duration,
    pub backlog: usize,
    pub sent_bytes: u64,
    /// Why its last call failed.
    pub problem: Option<String>,
}

/// What a member tells the others about sites.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Identifies its process.
    #[serde(rename = "life")]
    pub process_id: u64,
    /// Where other sites reach it.
    pub address: Option<String>,
    pub fence: Fence,
    /// Whether it was restored from a backup, and has not met a member that was not.
    pub is_restored: bool,
    /// The token of the clearing that it has finished.
    pub cleared: Option<u64>,
    pub tombstones: u64,
    pub links: BTreeMap<SiteName, LinkReport>,
}

/// The reports of all members at one epoch.
#[derive(Debug, Clone, Default)]
pub struct SiteSurvey {
    pub epoch: u64,
    pub reports: BTreeMap<NodeId, MemberReport>,
    /// The members that did not answer.
    pub silent: Vec<NodeId>,
    /// W. So many silent members may hold a write that no other has.
    pub write_quorum: usize,
}

impl SiteSurvey {
    /// Stands for the ring and the processes that have answered.
    pub fn basis(&self) -> u64 {
        let process_ids = self.reports.values().map(|report| report.process_id);
        process_ids.fold(fmix64(self.epoch), |sum, process_id| {
            fmix64(sum ^ process_id)
        })
    }

    /// Whether most members have answered. One of them then has the latest [`Fence`].
    pub fn is_majority(&self) -> bool {
        self.reports.len() > self.silent.len()
    }

    /// Whether the whole site was restored. A new node has no mark yet, and tells nothing.
    pub fn is_restored(&self) -> bool {
        let reports = || self.reports.values();
        reports().any(|it| it.is_restored)
            && reports().all(|it| it.is_restored || it.fence.mark == 0)
    }

    /// Whether every member has finished the clearing with this token.
    pub fn is_cleared(&self, token: u64) -> bool {
        self.silent.is_empty() && self.reports.values().all(|it| it.cleared == Some(token))
    }

    /// The members' links to a site.
    pub fn links<'a>(
        &'a self,
        site: &'a SiteName,
    ) -> impl Iterator<Item = (&'a NodeId, &'a LinkReport)> {
        let reports = self.reports.iter();
        reports.filter_map(move |(node, report)| Some((node, report.links.get(site)?)))
    }

    /// The site has all writes that were acknowledged this long before the survey began, and all that
    /// this site had when it learned of the token.
    pub fn lag(&self, site: &SiteName, token: u64) -> Option<Duration> {
        let wanted = Some(Compared {
            basis: self.basis(),
            token,
        });
        let lags = self.reports.values().map(|report| {
            let link = report.links.get(site)?;
            (link.compared == wanted).then_some(link.lag)
        });
        let lags: Option<Vec<Duration>> = lags.collect();
        lags?
            .into_iter()
            .max()
            .filter(|_| self.silent.len() < self.write_quorum)
    }

    /// The same for writes that W members have acknowledged. One of those has compared, if fewer are silent
    /// or still compare. So this does not wait for a member that has restarted, and must read all its keys.
    pub fn quorum_lag(&self, site: &SiteName, token: u64) -> Option<Duration> {
        let basis = self.basis();
        let wanted = Some(Compared { basis, token });
        let links = || self.links(site).map(|(_, link)| link);
        let compared = links().filter(|link| link.compared == wanted).count();
        let unknown = self.silent.len() + self.reports.len() - compared;
        let lag = links().map(|link| link.lag).max();
        lag.filter(|_| compared > 0 && unknown < self.write_quorum)
    }
}
