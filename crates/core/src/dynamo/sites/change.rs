//! The step from one [`Linking`] to the next. The same commands give the same list in every site, in
//! any order.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fence, Linking, SharedPrefixes, SiteList, SiteName, SiteStage};

/// The most sites in a list. Each sends its changes to all others.
pub const MAX_SITES: usize = 3;
/// The most shared prefixes, and the most homes.
pub const MAX_PREFIXES: usize = 64;

/// What a cluster learns from a listed site, in order to join.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Invitation {
    /// The site that answers.
    pub from: SiteName,
    pub stage: SiteStage,
    pub list: SiteList,
    pub addresses: BTreeMap<SiteName, Vec<String>>,
    /// The fence of that site. The cluster that joins adds those of the other listed sites, since any one
    /// may be outdated, and [takes its own mark](Fence::anew).
    pub fence: Fence,
    /// The sites that answer its calls. No other cluster may join under their names.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub answering: BTreeSet<SiteName>,
    /// Its homes that have not opened yet.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub opening: BTreeSet<String>,
}

/// A change that an operator asks for, or that follows from one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SiteChange {
    /// Makes the cluster the only site of a new list.
    Create(SiteName, SharedPrefixes),
    /// Lists another site, or changes its addresses.
    Add(SiteName, Vec<String>),
    /// Enters the list of other sites under this name.
    Join(SiteName, Invitation),
    /// The same for a cluster that is a site already, and discards its shared keys first.
    Rejoin(Invitation),
    Forget(SiteName),
    /// Undoes an [`Self::Add`] of a name that no cluster has joined under, and that no other site lists.
    Withdraw(SiteName),
    /// Sets or removes the home of a prefix.
    Home(String, Option<SiteName>),
    /// Ends the writes of shared keys, before a rejoin.
    Close,
    /// Opens the homes that have waited.
    Open,
    /// Takes the later generation of another site.
    Follow(u32),
    Enter(SiteStage),
}

/// Why a change cannot follow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SiteChangeError {
    #[error(
        "this cluster is not a site; run `quorate site create NAME --share PREFIX` or `quorate site join NAME HOST:PORT` first"
    )]
    NoSite,
    #[error(
        "this cluster is site {0} already, and lists other sites; a site that was forgotten runs `quorate site rejoin`. To undo a wrong `create`, forget the others here"
    )]
    IsSite(SiteName),
    #[error("{0} is this site; run the command in the other sites")]
    Itself(SiteName),
    #[error(
        "{0} is not among the sites {1}; run `quorate site add {0} ADDRESS` in each listed site"
    )]
    Unlisted(SiteName, String),
    #[error("that address belongs to site {0}; if that name is wrong, forget it first")]
    AddressTaken(SiteName),
    #[error(
        "this site has forgotten {0}, whose keys are out of date; run `quorate site rejoin` in {0}. To keep its keys instead, forget this site there, and add it again"
    )]
    SourceDropped(SiteName),
    #[error(
        "this site was neither restored nor forgotten by {0}, so its writes still count. To discard them, forget this site there, and add it again"
    )]
    NeedsNoRejoin(SiteName),
    #[error(
        "another cluster is site {0}, and answers the listed sites; choose another name. To replace that cluster, stop it, and run `quorate site forget {0}` and `quorate site add {0} HOST:PORT` in each listed site"
    )]
    NameTaken(SiteName),
    #[error("no site is named {0}; `quorate site status` shows the names")]
    Unknown(SiteName),
    #[error("a list holds at most {MAX_SITES} sites")]
    TooManySites,
    #[error("there must be 1 to {MAX_PREFIXES} shared prefixes, and at most {MAX_PREFIXES} homes")]
    TooManyPrefixes,
    #[error("the prefix {0:?} is not shared, so it cannot have a home")]
    NotShared(String),
    #[error("the other sites share other prefixes than this one")]
    OtherPrefixes,
    #[error(
        "this site has not finished copying the shared keys; wait for that, or run `quorate site rejoin`"
    )]
    Incomplete,
}

impl Invitation {
    fn has_forgotten(&self, site: &Linking) -> bool {
        (self.list.forgotten).has_forgotten((&site.name, &site.list.forgotten))
    }

    /// Whether that site, which has this list, has forgotten the inviting one, and not the reverse.
    pub fn was_dropped_by(&self, site: &SiteName, list: &SiteList) -> bool {
        let (own, theirs) = (&self.list.forgotten, &list.forgotten);
        theirs.has_forgotten((&self.from, own)) && !own.has_forgotten((site, theirs))
    }
}

impl SiteChange {
    /// The linking after this change. The caller [renews](Linking::renew) it if anything differs.
    pub fn after(self, before: Option<&Linking>) -> Result<Linking, SiteChangeError> {
        let linked = before.filter(|it| it.list.sites.len() > 1);
        match (self, linked) {
            (Self::Create(name, shared), Some(it))
                if it.name == name && it.list.shared == shared =>
            {
                Ok(it.clone())
            }
            (Self::Join(name, to), Some(it)) if it.name == name && it.list == to.list => {
                Ok(it.clone())
            }
            (Self::Create(..) | Self::Join(..), Some(it)) => {
                Err(SiteChangeError::IsSite(it.name.clone()))
            }
            (Self::Create(name, shared), None) => create(before, name, shared),
            (Self::Join(name, to), None) if to.answering.contains(&name) => {
                Err(SiteChangeError::NameTaken(name))
            }
            (Self::Join(name, to), None) => enter(name, SiteStage::Copying, to),
            (change, _) => change.on(before.ok_or(SiteChangeError::NoSite)?.clone()),
        }
    }

    fn on(self, mut next: Linking) -> Result<Linking, SiteChangeError> {
        match self {
            Self::Add(site, _) | Self::Forget(site) | Self::Withdraw(site) if site == next.name => {
                return Err(SiteChangeError::Itself(site));
            }
            Self::Add(site, seeds) => {
                let mut others = next.seeds.iter().filter(|(other, _)| **other != site);
                let is_given = |address| seeds.contains(address);
                if let Some((other, _)) = others.find(|(_, known)| known.iter().any(is_given)) {
                    return Err(SiteChangeError::AddressTaken(other.clone()));
                }
                next.list.sites.insert(site.clone());
                next.seeds.insert(site, seeds);
            }
            Self::Forget(site) => forget(&mut next, site)?,
            Self::Withdraw(site) => {
                next.list.sites.remove(&site);
                next.seeds.remove(&site);
            }
            Self::Rejoin(to) if to.list.shared != next.list.shared => {
                return Err(SiteChangeError::OtherPrefixes);
            }
            Self::Rejoin(to) if to.was_dropped_by(&next.name, &next.list) => {
                return Err(SiteChangeError::SourceDropped(to.from));
            }
            Self::Rejoin(to) if next.stage == SiteStage::Linked && !to.has_forgotten(&next) => {
                return Err(SiteChangeError::NeedsNoRejoin(to.from));
            }
            Self::Rejoin(to) if next.stage.is_incomplete() && to.list == next.list => {}
            Self::Rejoin(to) => return enter(next.name, SiteStage::Clearing, to),
            Self::Home(prefix, site) => set_home(&mut next, prefix, site)?,
            Self::Open => {
                next.generation = (next.generation).saturating_add(next.opens_strong_keys().into());
                next.opening.clear();
            }
            Self::Follow(generation) => next.generation = next.generation.max(generation),
            Self::Close if next.stage.is_incomplete() => return Err(SiteChangeError::Incomplete),
            Self::Close => next.stage = SiteStage::Closed,
            Self::Enter(stage) => next.stage = stage,
            Self::Create(..) | Self::Join(..) => {}
        }
        if next.list.sites.len() > MAX_SITES {
            return Err(SiteChangeError::TooManySites);
        }
        Ok(next)
    }
}

/// A site that is alone may choose again. It remembers the names that it has forgotten.
fn create(
    before: Option<&Linking>,
    name: SiteName,
    shared: SharedPrefixes,
) -> Result<Linking, SiteChangeError> {
    if !(1..=MAX_PREFIXES).contains(&shared.all().len()) {
        return Err(SiteChangeError::TooManyPrefixes);
    }
    let mut list = before.map_or_default(|it| it.list.clone());
    list.homes.retain(|prefix, _| shared.has(prefix.as_bytes()));
    list.strong = shared.within(list.strong.all());
    let mut opening = before.map_or_default(|it| it.opening.clone());
    opening.retain(|prefix| list.homes.get(prefix) == Some(&name));
    (list.sites, list.shared) = (BTreeSet::from([name.clone()]), shared);
    Ok(Linking {
        name,
        stage: SiteStage::Linked,
        list,
        seeds: BTreeMap::new(),
        opening,
        start: before.map_or_default(|it| it.start.clone()),
        token: before.map_or(0, |it| it.token),
        generation: before.map_or(0, |it| it.generation),
        moved: BTreeMap::new(),
    })
}

fn enter(name: SiteName, stage: SiteStage, to: Invitation) -> Result<Linking, SiteChangeError> {
    let (list, mut seeds) = (to.list, to.addresses);
    if !list.sites.contains(&name) {
        let listed: Vec<&str> = list.sites.iter().map(SiteName::as_str).collect();
        return Err(SiteChangeError::Unlisted(name, listed.join(", ")));
    }
    seeds.retain(|site, _| *site != name && list.sites.contains(site));
    let own = list.homes.iter().filter(|(_, home)| **home == name);
    Ok(Linking {
        opening: own.map(|(prefix, _)| prefix.clone()).collect(),
        start: to.fence,
        name,
        stage,
        list,
        seeds,
        token: 0,
        generation: 0,
        moved: BTreeMap::new(),
    })
}

/// A site that is left alone serves what it has. The others can then rejoin it.
fn forget(next: &mut Linking, site: SiteName) -> Result<(), SiteChangeError> {
    if !next.list.sites.remove(&site) {
        let is_repeated = next.list.forgotten.0.contains_key(&site);
        return is_repeated
            .then_some(())
            .ok_or(SiteChangeError::Unknown(site));
    }
    next.seeds.remove(&site);
    *next.list.forgotten.0.entry(site).or_default() += 1;
    if next.list.sites.len() == 1 {
        next.stage = SiteStage::Linked;
    }
    Ok(())
}

fn set_home(
    next: &mut Linking,
    prefix: String,
    site: Option<SiteName>,
) -> Result<(), SiteChangeError> {
    let list = &mut next.list;
    match site {
        _ if list.homes.get(&prefix) == site.as_ref() => return Ok(()),
        _ if !list.shared.has(prefix.as_bytes()) => return Err(SiteChangeError::NotShared(prefix)),
        Some(site) if !list.sites.contains(&site) => return Err(SiteChangeError::Unknown(site)),
        Some(site) => list.homes.insert(prefix.clone(), site),
        None => list.homes.remove(&prefix),
    };
    // Without a home of their own, the keys fall to that of a shorter prefix.
    let gaining = list.home_of(prefix.as_bytes());
    let gaining = gaining.filter(|(_, site)| **site == next.name);
    next.opening.extend(gaining.map(|(home, _)| home.clone()));
    next.opening
        .retain(|it| list.homes.get(it) == Some(&next.name));
    if list.homes.len() > MAX_PREFIXES {
        return Err(SiteChangeError::TooManyPrefixes);
    }
    Ok(())
}
