//! Which calls of other sites are accepted, so that a forgotten tombstone's value cannot return.
//!
//! Each site has a *mark*, which a node notes before it reads the states that it sends. Once all
//! owners of a site hold a tombstone, the site raises its mark on all members. Before the tombstone is
//! forgotten, all sites store that mark as the site's *floor*. A call below the floor is refused: it
//! was delayed, or it comes from an older copy of the site.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Linking, SiteName, SiteStage};
use crate::dynamo::quorum::Fault;

/// A site that starts anew raises its mark by this much, beyond the reach of its former self.
const NEW_START: u64 = 1 << 32;

/// The numbers that a node stores. They only rise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fence {
    /// This site's mark.
    pub mark: u64,
    /// The lowest acceptable mark of each site.
    pub floors: BTreeMap<SiteName, u64>,
}

/// The sender and the addressee of a call or a reply between sites.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    pub from: SiteName,
    pub to: SiteName,
    /// The fingerprint of the sender's list.
    pub list: u64,
    pub stage: SiteStage,
    /// See [`Linking::token`].
    pub token: u64,
    pub mark: u64,
    /// The sender's floor for the addressee.
    pub floor: u64,
}

/// Why a site refuses a call. The text is for the caller's operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum LinkRefusal {
    #[error("it has not joined yet; run `quorate site join` there")]
    NoSite,
    #[error("its address belongs to site {0}; correct it with `quorate site add`")]
    OtherSite(SiteName),
    #[error(
        "it does not list this site; run `quorate site add` there, and if it has forgotten this site, `quorate site rejoin` here"
    )]
    Unlisted,
    #[error(
        "it has another list of sites or homes; compare `quorate site status` in both, and repeat the missing command. A site that was forgotten must rejoin"
    )]
    OtherList,
    #[error("it is about to copy the shared keys anew")]
    Rejoining,
    #[error("it was restored or is outdated; run `quorate site rejoin` there")]
    Suspended,
    #[error("this site was restored or is outdated; run `quorate site rejoin` here")]
    Outdated,
    #[error("it refused a key outside the shared prefixes")]
    NotShared,
    #[error("its nodes cannot answer at the moment")]
    Unavailable,
}

impl From<Fault> for LinkRefusal {
    fn from(_: Fault) -> Self {
        Self::Unavailable
    }
}

impl Fence {
    /// Takes the higher of each number.
    pub fn join(&mut self, other: &Self) {
        self.mark = self.mark.max(other.mark);
        for (site, floor) in &other.floors {
            let own = self.floors.entry(site.clone()).or_default();
            *own = (*own).max(*floor);
        }
    }

    /// A fence with only a mark above those of all members.
    pub fn above<'a>(members: impl IntoIterator<Item = &'a Self>) -> Self {
        let highest = members.into_iter().map(|it| it.mark).max().unwrap_or(0);
        Self {
            mark: highest.saturating_add(1),
            ..Self::default()
        }
    }

    /// The fence of a site that holds nothing old, among sites with these floors.
    pub fn anew(name: &SiteName, floors: BTreeMap<SiteName, u64>) -> Self {
        let mark = floors
            .get(name)
            .copied()
            .unwrap_or(0)
            .saturating_add(NEW_START);
        Self { mark, floors }
    }

    /// The envelope of a message to another site. Make it before reading any state for that message.
    pub fn envelope(&self, linking: &Linking, to: &SiteName) -> Envelope {
        Envelope {
            from: linking.name.clone(),
            to: to.clone(),
            list: linking.list.fingerprint(),
            stage: linking.stage,
            token: linking.token,
            mark: self.mark,
            floor: self.floors.get(to).copied().unwrap_or(0),
        }
    }

    /// Judges a call of another site.
    pub fn admit(&self, linking: &Linking, call: &Envelope) -> Result<(), LinkRefusal> {
        let own = self.envelope(linking, &call.from);
        Err(if call.to != own.from {
            LinkRefusal::OtherSite(own.from)
        } else if !linking.others().any(|site| *site == call.from) {
            LinkRefusal::Unlisted
        } else if call.list != own.list {
            LinkRefusal::OtherList
        } else if matches!(own.stage, SiteStage::Closed | SiteStage::Clearing) {
            LinkRefusal::Rejoining
        } else if own.stage == SiteStage::Suspended {
            LinkRefusal::Suspended
        } else if call.mark < own.floor || !call.stage.exchanges() {
            LinkRefusal::Outdated
        } else if own.mark < call.floor {
            // This site is outdated, and is about to notice. A confirmation would raise its mark.
            LinkRefusal::Unavailable
        } else {
            return Ok(());
        })
    }
}
