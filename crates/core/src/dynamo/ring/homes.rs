//! Strong keys that sites share. Only their home reads and decides them, and the other sites keep second-hand copies.
//!
//! - **A home closes whenever the rule of its keys changes**, and opens like a new home. By then every site has put the
//!   change in force, and a majority of the home's owners has every state of every site. So each stamp covers all
//!   states without one, and a site needs no [era](super::StrongSpan::since) to merge its copies.
//! - **A home opens in a new generation**, which is the high part of its [era](Ring::era). A site stores no stamp of a
//!   later generation than its own. The new stamps are therefore above all earlier ones, also those of a lost home.
//! - **A site removes a home only when no other site has a rule for its keys** ([`SiteList::leaves_homeless`]).

use super::{PlanError, Ring, Strength, UpgradeStage};
use crate::dynamo::key::fmix64;
use crate::dynamo::sites::{KeyUse, Linking, SiteList, SiteName, SiteRefusal};

/// The bits of an era that hold the epoch.
const EPOCH_BITS: u32 = 32;

impl Ring {
    /// The era before the first ring of its generation.
    pub(super) fn generation_era(&self) -> u64 {
        u64::from(self.membership.generation) << EPOCH_BITS
    }

    /// Whether a stamp of this era is from a later generation than the ring.
    pub fn precedes_generation_of(&self, era: u64) -> bool {
        era >> EPOCH_BITS > self.membership.generation.into()
    }

    /// The other site that runs a request; `None` if this one does. Every read of a strong key is a fresh one.
    pub fn route(&self, key: &[u8], usage: KeyUse) -> Result<Option<&SiteName>, SiteRefusal> {
        let Some(linking) = &self.membership.linking else {
            return Ok(None);
        };
        match usage {
            KeyUse::Read if self.strength(key) != Strength::Ordinary => {
                linking.route(key, KeyUse::FreshRead)
            }
            KeyUse::Read | KeyUse::FreshRead | KeyUse::Write => linking.route(key, usage),
        }
    }

    /// The era from which the stamps of a strong key count, if the key is shared. An earlier rule may have left stamps
    /// of any site, so only the open home can tell. In the other sites no stamp counts, and the higher one still wins.
    pub(super) fn shared_since(&self, key: &[u8]) -> Option<u64> {
        let linking = self.membership.linking.as_ref();
        let linking = linking.filter(|it| it.list.shared.has(key))?;
        Some(match linking.route(key, KeyUse::FreshRead) {
            Ok(None) => self.generation_era(),
            Ok(Some(_)) | Err(_) => u64::MAX,
        })
    }

    /// Whether some shared keys wait to become strong or ordinary.
    pub fn has_pending_shared_keys(&self) -> bool {
        (self.shared_bounds()).any(|prefix| self.strength(prefix.as_bytes()).is_pending())
    }

    /// The shared prefixes at which the strength or the home of keys may change.
    fn shared_bounds(&self) -> impl Iterator<Item = &str> {
        self.membership.linking.iter().flat_map(|linking| {
            let list = &linking.list;
            let own = list.shared.all().iter().chain(list.homes.keys());
            let rules = self.strengths().into_iter().map(|(prefix, _)| prefix);
            (rules.chain(own.map(String::as_str))).filter(|it| list.shared.has(it.as_bytes()))
        })
    }

    /// Checks that each shared key that is strong, or about to be, has a home among the sites.
    fn check_homes(&self) -> Result<(), PlanError> {
        let Some(list) = self.membership.linking.as_ref().map(|it| &it.list) else {
            return Ok(());
        };
        for prefix in self.shared_bounds() {
            let key = prefix.as_bytes();
            let has_home = (list.home_of(key)).is_some_and(|(_, it)| list.sites.contains(it));
            if self.strength(key) != Strength::Ordinary && !has_home {
                return Err(PlanError::StrongLacksHome(prefix.to_owned()));
            } else if list.strong.has(key) && self.strong_rule_of(key).is_none() {
                return Err(PlanError::CacheAmongStrong(prefix.to_owned()));
            }
        }
        Ok(())
    }

    /// Sets or removes a strong rule, also in the list of the sites.
    pub(super) fn change_strong_rule(
        &mut self,
        prefix: &str,
        is_set: bool,
    ) -> Result<(), PlanError> {
        self.set_strong_rule(prefix, is_set)?;
        self.list_strong_rules();
        self.check_homes()
    }

    /// Puts the strong rules into the list of the sites, and closes the homes of the keys that are to become strong.
    fn list_strong_rules(&mut self) {
        let Some(linking) = &mut self.membership.linking else {
            return;
        };
        let wanted = (linking.list.shared).within(&self.membership.strong.prefixes);
        let before = std::mem::replace(&mut linking.list.strong, wanted.clone());
        if before == wanted {
            return;
        }
        for added in wanted.all().iter().filter(|it| !before.has(it.as_bytes())) {
            linking.close_homes_of(added);
        }
        if !before.is_empty() {
            // The home may have opened without this site hearing of it. A generation shows that keys were strong.
            self.membership.generation = self.membership.generation.max(1);
            linking.generation = self.membership.generation;
        }
        linking.renew(fmix64(linking.token.wrapping_add(1)));
    }

    /// Closes the homes of the keys that now become ordinary. They have stayed open so far, to end the intents of those keys.
    pub(super) fn close_ending_homes(&mut self) {
        let is_ending = |it: &&str| self.strength(it.as_bytes()) == Strength::Ending;
        let ending: Vec<String> = self
            .shared_bounds()
            .filter(is_ending)
            .map(str::to_owned)
            .collect();
        if let Some(linking) = self
            .membership
            .linking
            .as_mut()
            .filter(|_| !ending.is_empty())
        {
            for prefix in &ending {
                linking.close_homes_of(prefix);
            }
            linking.renew(fmix64(linking.token.wrapping_add(1)));
        }
    }

    /// Sets the cluster's part in a list of sites. A cluster that joins takes the strong rules of the list.
    pub(super) fn link(&mut self, linking: &Linking) -> Result<(), PlanError> {
        let SiteList {
            shared,
            strong,
            on_shard,
            ..
        } = &linking.list;
        let is_upgraded = self.key_table().upgrade != UpgradeStage::StrongKeys;
        let before = self.membership.linking.as_deref();
        let is_other_list = before.is_none_or(|it| {
            it.list.origin != linking.list.origin || it.list.on_shard != *on_shard
        });
        let is_entering = linking.stage.is_incomplete() && is_other_list;
        if is_upgraded && !strong.is_empty() || !is_upgraded && is_entering && !on_shard.is_empty()
        {
            return Err(PlanError::OtherRelease);
        } else if self.key_table().switched > 0 || is_upgraded {
            if is_entering {
                self.adopt_engines(&linking.list);
            }
            self.membership.linking = Some(linking.clone().into());
            self.list_shard_keys();
            return Ok(());
        }
        let is_unlisted = |rule: &&String| {
            let parts = shared.within(std::slice::from_ref(rule));
            parts.all().iter().any(|it| !strong.has(it.as_bytes()))
        };
        if let Some(rule) = self.membership.strong.prefixes.iter().find(is_unlisted) {
            return Err(PlanError::SharesStrongKeys(rule.clone()));
        }
        for prefix in strong.all() {
            if !(self.membership.strong.prefixes.iter()).any(|it| prefix.starts_with(it)) {
                self.set_strong_rule(prefix, true)?;
            }
        }
        if (self.membership.linking.iter()).any(|it| it.list.shared != *shared) {
            self.unlink();
        }
        let generation = self.membership.generation.max(linking.generation);
        self.membership.generation = generation;
        self.membership.linking = Some(Box::new(Linking {
            generation,
            ..linking.clone()
        }));
        self.check_homes()
    }

    /// Ends the sharing of keys. This cluster may then be their holder, so it begins above the stamps of other sites.
    pub(super) fn unlink(&mut self) {
        if self.membership.linking.take().is_some() && !self.awaits_level() {
            self.membership.generation = self.membership.generation.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests;
