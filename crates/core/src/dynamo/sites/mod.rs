//! Sites: whole clusters that share some key prefixes, and send each other their changes.
//!
//! Each cluster keeps its [`Linking`] in its ring. Two sites talk only while their [`SiteList`]s are
//! equal, and only an operator changes a list. So no site can make another one share more.

mod bases;
mod change;
mod fence;
mod lag;
mod outbox;
mod patch;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use fnv::FnvHasher;
use serde::{Deserialize, Serialize};

use super::key::fmix64;
use super::node_id::NodeId;

pub use bases::SiteBases;
pub use change::{Invitation, MAX_PREFIXES, MAX_SITES, SiteChange, SiteChangeError};
pub use fence::{Envelope, Fence, LinkRefusal, SiteRevision};
pub use lag::{Compared, LinkReport, MemberReport, SiteSurvey};
pub use outbox::{Noted, Outbox};
pub use patch::RecordPatch;
pub use window::SendWindow;

/// A site's name follows the rules for that of a node.
pub type SiteName = NodeId;

/// What all sites must agree on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SiteList {
    /// Random, and new whenever a site is alone. It may be a restored one, and its data counts from then
    /// on, so no earlier list must match again.
    pub origin: u64,
    /// The current sites.
    pub sites: BTreeSet<SiteName>,
    pub forgotten: ForgottenSites,
    pub shared: SharedPrefixes,
    /// The site that decides all writes under a prefix. The longest prefix applies.
    pub homes: BTreeMap<String, SiteName>,
    /// The shared keys that a release without a shard has made strong, until the upgrade has moved them.
    #[serde(default, skip_serializing_if = "SharedPrefixes::is_empty")]
    pub strong: SharedPrefixes,
    /// The shared keys that the shard holds. A site that has moved keys there exchanges nothing with one that has not, so
    /// the tombstones that it leaves on its ring reach no site that still serves those keys from there.
    #[serde(default, skip_serializing_if = "SharedPrefixes::is_empty")]
    pub on_shard: SharedPrefixes,
}

/// How often each name was forgotten. A site that is added again is then in another list than the one
/// that it remembers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ForgottenSites(BTreeMap<SiteName, u64>);

/// The prefixes of the keys that leave a site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SharedPrefixes(Vec<String>);

/// One cluster's part in a list of sites.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Linking {
    /// This site.
    pub name: SiteName,
    pub stage: SiteStage,
    pub list: SiteList,
    /// Where the other sites were first reached. Nodes learn further addresses from them.
    pub seeds: BTreeMap<SiteName, Vec<String>>,
    /// The homes in this site that wait for the earlier writes of the others.
    pub opening: BTreeSet<String>,
    /// The fence with which this site has joined.
    pub start: Fence,
    /// Random, and new with every change. Another site that names it has seen that change.
    pub token: u64,
    /// Orders the stamps of different sites. It rises when a home opens while shared keys are strong, and the other
    /// sites follow.
    #[serde(default, skip_serializing_if = "is_first_generation")]
    pub generation: u32,
    /// The prefixes whose keys have moved to the shard while other sites shared them, each with whether this site was their
    /// home. If it was not, it has moved only copies, which may lag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub moved: BTreeMap<String, bool>,
}

/// Whether a generation is left out of messages.
#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(super) fn is_first_generation(generation: &u32) -> bool {
    *generation == 0
}

/// What a site does with shared keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteStage {
    /// It serves, sends and receives them.
    Linked,
    /// It receives them, and does not serve them yet.
    Copying,
    /// It discards them before a new copy.
    Clearing,
    /// It takes no writes of them from anywhere, so that an export is complete.
    Closed,
    /// It serves them alone, since it may hold values that the others have deleted and forgotten.
    Suspended,
}

/// Why a site does not run a client's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum SiteRefusal {
    #[error("this site has not finished copying the shared keys")]
    Copying,
    #[error("this site takes no writes of shared keys until `quorate site rejoin` has finished")]
    Closed,
    #[error(
        "the key's home, site {0}, cannot be reached, or the sites do not agree on it yet; see `quorate site status`"
    )]
    HomeAway(SiteName),
    #[error("the key's home, site {0}, waits for the earlier writes of the other sites")]
    HomeWaits(SiteName),
    /// The request asks for more sites than the key has.
    #[error("`sites` must be at most {0}, the number of sites that hold this key")]
    TooFewSites(usize),
    #[error("`sites` must be 1, since this key is not shared with another site")]
    NotShared,
}

/// What a request does with its key, as far as sites differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyUse {
    Read,
    /// A read that must see the writes before it.
    FreshRead,
    Write,
}

impl SharedPrefixes {
    /// Sorts the prefixes, and drops those that a shorter one includes.
    pub fn new(mut prefixes: Vec<String>) -> Self {
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        Self(prefixes)
    }

    /// The prefixes, sorted.
    pub fn all(&self) -> &[String] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The prefixes of the keys that also have one of these prefixes.
    #[must_use]
    pub fn within(&self, prefixes: &[String]) -> Self {
        let inner = prefixes.iter().filter(|it| self.has(it.as_bytes()));
        let outer = (self.0.iter()).filter(|own| prefixes.iter().any(|it| own.starts_with(it)));
        Self::new(inner.chain(outer).cloned().collect())
    }

    /// Whether the key is shared.
    pub fn has(&self, key: &[u8]) -> bool {
        self.0.iter().any(|it| key.starts_with(it.as_bytes()))
    }

    /// Whether a key with this beginning may be shared.
    pub fn overlaps(&self, prefix: &[u8]) -> bool {
        self.has(prefix) || self.0.iter().any(|it| it.as_bytes().starts_with(prefix))
    }
}

impl ForgottenSites {
    /// Whether that site, which has those counts, was forgotten here since its last rejoin.
    pub fn has_forgotten(&self, (site, theirs): (&SiteName, &Self)) -> bool {
        self.0.get(site) > theirs.0.get(site)
    }
}

impl SiteList {
    /// The prefix that gives a key its home, and that site.
    pub fn home_of(&self, key: &[u8]) -> Option<(&String, &SiteName)> {
        (self.homes.iter()).rfind(|(prefix, _)| key.starts_with(prefix.as_bytes()))
    }

    /// A prefix that is strong in another site's list, and has no home in this one. This site would then take writes of
    /// its keys by itself, which their home later ignores.
    pub fn leaves_homeless<'a>(&self, other: &'a Self) -> Option<&'a String> {
        (other.strong.all().iter().chain(other.on_shard.all()))
            .find(|it| self.home_of(it.as_bytes()).is_none())
    }

    /// Equal lists have equal hashes in every site.
    pub fn fingerprint(&self) -> u64 {
        let mut words: Vec<String> = self.sites.iter().map(|it| format!("s{it}")).collect();
        words.extend(self.forgotten.0.iter().map(|(it, n)| format!("f{it} {n}")));
        words.extend(self.shared.all().iter().map(|it| format!("p{it}")));
        words.extend(self.homes.iter().map(|(it, at)| format!("h{at} {it}")));
        words.extend(self.strong.all().iter().map(|it| format!("o{it}")));
        words.extend(self.on_shard.all().iter().map(|it| format!("r{it}")));
        let mut hasher = FnvHasher::with_key(self.origin);
        for word in words {
            // No text has this byte.
            hasher.write(word.as_bytes());
            hasher.write(&[0xff]);
        }
        fmix64(hasher.finish())
    }
}

impl SiteStage {
    /// Whether the site exchanges keys with the others.
    pub fn exchanges(self) -> bool {
        matches!(self, Self::Linked | Self::Copying)
    }

    /// Whether it may lack shared keys that it has never had.
    pub fn is_incomplete(self) -> bool {
        matches!(self, Self::Copying | Self::Clearing)
    }

    /// The name that the status shows.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Linked => "linked",
            Self::Copying => "copying",
            Self::Clearing => "clearing",
            Self::Closed => "closed",
            Self::Suspended => "suspended",
        }
    }
}

impl Linking {
    /// Ends a change with a new random number.
    pub fn renew(&mut self, random: u64) {
        self.token = random;
        if self.list.sites.len() == 1 {
            self.list.origin = random;
            self.moved.clear();
            self.start = Fence {
                origin: random,
                ..Fence::default()
            };
        }
    }

    /// The other sites, by name.
    pub fn others(&self) -> impl Iterator<Item = &SiteName> {
        self.list.sites.iter().filter(|site| **site != self.name)
    }

    /// Whether another site holds the key too.
    pub fn shares(&self, key: &[u8]) -> bool {
        self.list.sites.len() > 1 && self.list.shared.has(key)
    }

    /// Whether this site leads the removal of shared tombstones and expired values. Each removal needs
    /// all sites, so a second leader would add nothing.
    pub fn leads(&self) -> bool {
        self.list.sites.first() == Some(&self.name) && self.stage == SiteStage::Linked
    }

    /// Whether the stores drop every state of the key, so that no replica refills another.
    pub fn discards(&self, key: &[u8]) -> bool {
        self.stage == SiteStage::Clearing && self.list.shared.has(key)
    }

    /// Whether the shard may have got an outdated value of the key from the ring.
    pub fn has_moved_a_copy(&self, key: &[u8]) -> bool {
        let mut moved = self.moved.iter();
        (moved.rfind(|it| key.starts_with(it.0.as_bytes()))).is_some_and(|it| !it.1)
    }

    /// Has those homes of this site wait that decide keys with this prefix.
    pub fn close_homes_of(&mut self, prefix: &str) {
        let within = (self.list.homes.iter()).filter(|(it, _)| it.starts_with(prefix));
        let homes = within.chain(self.list.home_of(prefix.as_bytes()));
        let own = homes.filter(|(_, site)| **site == self.name);
        self.opening.extend(own.map(|(it, _)| it.clone()));
    }

    /// Whether a home waits that may have strong keys. A majority of their owners must get every state first.
    pub fn opens_strong_keys(&self) -> bool {
        (self.opening.iter()).any(|it| self.list.strong.overlaps(it.as_bytes()))
    }

    /// The other site that runs a request; `None` if this one does.
    pub fn route(&self, key: &[u8], usage: KeyUse) -> Result<Option<&SiteName>, SiteRefusal> {
        if !self.list.shared.has(key) {
            return Ok(None);
        } else if self.stage.is_incomplete() {
            return Err(SiteRefusal::Copying);
        } else if self.stage == SiteStage::Closed && usage == KeyUse::Write {
            return Err(SiteRefusal::Closed);
        }
        let home = self.list.home_of(key);
        let Some((prefix, home)) = home.filter(|_| usage != KeyUse::Read) else {
            return Ok(None);
        };
        if self.stage == SiteStage::Suspended || !self.list.sites.contains(home) {
            Err(SiteRefusal::HomeAway(home.clone()))
        } else if *home == self.name && self.opening.contains(prefix) {
            Err(SiteRefusal::HomeWaits(home.clone()))
        } else {
            Ok(Some(home).filter(|home| **home != self.name))
        }
    }
}
