//! Which calls of other sites are accepted, so that a forgotten tombstone's value cannot return.
//!
//! Each site has a *mark*, which a node notes before it reads the states that it sends. Once all
//! owners of a site hold a tombstone, the site raises its mark on all members. Before the tombstone is
//! forgotten, all sites store that mark as the site's *floor*. A call below the floor is refused: it
//! was delayed, or it comes from an older copy of the site.
//!
//! Marks follow the site's time. A site that has gone back to a copy of its disks does not remember its
//! later marks, and calls that carry them may still arrive.
//!
//! A site that joins takes the floors of all others, since its source may be an older copy. The
//! revisions of other sites stay in memory, since a node that restarts compares anyway.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ForgottenSites, Linking, SiteName, SiteStage, is_first_generation};

/// More marks than a site uses in a millisecond.
const MARKS_A_MS: u64 = 64;
/// More than a site's mark is above its floor, if its time has gone back.
const MARKS_AHEAD: u64 = 1000 * MARKS_A_MS;

/// The numbers that a node stores. They only rise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fence {
    /// The [origin](super::SiteList::origin) in which the numbers count.
    pub origin: u64,
    /// This site's mark.
    pub mark: u64,
    /// The lowest acceptable mark of each site.
    pub floors: BTreeMap<SiteName, u64>,
    /// See [`SiteRevision`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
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
    /// The sender's latest revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<SiteRevision>,
    /// The latest one that it has heard from the addressee.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub echo: Option<SiteRevision>,
    /// See [`Linking::generation`].
    #[serde(default, skip_serializing_if = "is_first_generation")]
    pub generation: u32,
}

/// A number that rises while a site's shared keys change, and that all its members have stored. A site that
/// has a lower one is an older copy. The mark cannot serve for this: such a copy would rise above its floor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRevision {
    /// The site's [token](Linking::token). Under another one it may count anew.
    pub token: u64,
    pub number: u64,
}

impl SiteRevision {
    /// What to keep of a known and a heard one, for a site that now has this token.
    pub fn latest(both: [Option<Self>; 2], token: u64) -> Option<Self> {
        let current = both.into_iter().flatten().filter(|it| it.token == token);
        current.max_by_key(|it| it.number)
    }
}

/// Why a site refuses a call. The text is for the caller's operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum LinkRefusal {
    #[error("it has not joined yet; run `quorate site join NAME HOST:PORT` there")]
    NoSite,
    #[error("its address belongs to site {0}; correct it with `quorate site add NAME HOST:PORT`")]
    OtherSite(SiteName),
    #[error(
        "it does not list this site; run `quorate site add NAME HOST:PORT` there, and if it has forgotten this site, `quorate site rejoin --save FILE` here"
    )]
    Unlisted,
    #[error(
        "it has another list of sites, homes or strong prefixes; compare `quorate site status` in both, and repeat the missing command, or finish the upgrade of both"
    )]
    OtherList(ForgottenSites),
    #[error("it has forgotten this site, which must run `quorate site rejoin --save FILE`")]
    HasDropped,
    #[error("it was forgotten; run `quorate site rejoin --save FILE` there")]
    WasDropped,
    #[error(
        "the two sites have forgotten each other; choose whose keys count, and run `quorate site rejoin --save FILE` in the other one"
    )]
    BothDropped,
    #[error("it is about to copy the shared keys anew")]
    Rejoining,
    #[error("it was restored or is outdated; run `quorate site rejoin --save FILE` there")]
    Suspended,
    #[error(
        "it refuses this site, which is outdated and must run `quorate site rejoin --save FILE`"
    )]
    Outdated,
    #[error("it refused a key outside the shared prefixes")]
    NotShared,
    #[error("its nodes cannot answer at the moment")]
    Unavailable,
}

impl LinkRefusal {
    /// The same refusal by that site, but it says who must rejoin if the lists show that.
    #[must_use]
    pub fn explained(self, linking: &Linking, site: &SiteName) -> Self {
        let (name, own) = (&linking.name, &linking.list.forgotten);
        let Self::OtherList(theirs) = &self else {
            return self;
        };
        match (
            theirs.has_forgotten((name, own)),
            own.has_forgotten((site, theirs)),
        ) {
            (true, true) => Self::BothDropped,
            (true, false) => Self::HasDropped,
            (false, true) => Self::WasDropped,
            (false, false) => self,
        }
    }
}

impl Fence {
    /// Takes the higher of each number, if both count in the same origin.
    pub fn join(&mut self, other: &Self) {
        if self.origin == other.origin {
            self.mark = self.mark.max(other.mark);
            self.raise_floors(&other.floors);
            self.revision = self.revision.max(other.revision);
        }
    }

    /// Takes the higher of each floor.
    pub fn raise_floors(&mut self, floors: &BTreeMap<SiteName, u64>) {
        for (site, floor) in floors {
            let own = self.floors.entry(site.clone()).or_default();
            *own = (*own).max(*floor);
        }
    }

    /// Takes the numbers with which the site has joined, and drops those of another origin.
    pub fn follow(&mut self, linking: &Linking) {
        if self.origin != linking.start.origin {
            self.clone_from(&linking.start);
        }
        self.join(&linking.start);
    }

    /// The same with a mark above that of every call so far. `now` is the site's time in milliseconds.
    #[must_use]
    pub fn raised(mut self, now: u64) -> Self {
        let next = self.mark.saturating_add(1);
        self.mark = next.max(now.saturating_mul(MARKS_A_MS));
        self
    }

    /// The fence with which a site joins, from the joined fences of the others.
    #[must_use]
    pub fn anew(mut self, name: &SiteName, now: u64) -> Self {
        self.revision = None;
        let floor = self.floors.get(name).copied().unwrap_or(0);
        self.mark = floor.saturating_add(MARKS_AHEAD);
        self.raised(now)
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
            settled: None,
            echo: None,
            generation: linking.generation,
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
            LinkRefusal::OtherList(linking.list.forgotten.clone())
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
