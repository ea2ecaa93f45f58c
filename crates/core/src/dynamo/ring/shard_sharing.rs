//! The keys of the shard that sites share. They need a home, and the [list](SiteList::on_shard) names them, so that all
//! linked sites keep a shared key in the same engine.

use std::collections::BTreeSet;

use super::{DEFAULT_PREFIX, KeyChange, KeyTable, MoveStage, Ring, Strength};
use crate::dynamo::shard_scope::ShardRefusal;
use crate::dynamo::sites::{Linking, SharedPrefixes, SiteList, SiteName};

#[cfg(test)]
mod tests;

pub const LACK_OF_HOME: ShardRefusal = ShardRefusal(
    "sharing them without a home; first run `quorate site home PREFIX SITE` with a site that stays, or `quorate strong remove PREFIX`",
);

/// The shared prefixes at which the home or the engine of keys may change, sorted.
fn shared_borders<'a>(list: &'a SiteList, table: &'a KeyTable) -> BTreeSet<&'a str> {
    let named = (list.shared.all().iter()).chain(list.on_shard.all());
    let named = named.chain(list.homes.keys()).map(String::as_str);
    let borders = named.chain(table.borders());
    borders
        .filter(|it| list.shared.has(it.as_bytes()))
        .collect()
}

/// The prefixes at which the home of the shard's shared keys may change.
pub fn shared_on_shard(linking: &Linking) -> impl Iterator<Item = &str> {
    let list = &linking.list;
    let borders = list.on_shard.all().iter().chain(list.homes.keys());
    (borders.map(String::as_str))
        .filter(|it| list.sites.len() > 1 && list.on_shard.has(it.as_bytes()))
}

/// Whether the sites of this list share keys of the shard.
pub fn shares_shard_keys(linking: &Linking) -> bool {
    shared_on_shard(linking).next().is_some()
}

/// Refuses a ring whose shared keys the engines could not keep equal. A site that is alone may share any keys.
pub fn check_sharing(ring: &Ring) -> Result<(), ShardRefusal> {
    let Some(list) = ring.membership.linking.as_ref().map(|it| &it.list) else {
        return Ok(());
    };
    let (table, is_alone) = (ring.key_table(), list.sites.len() == 1);
    let mut strong: Option<&str> = None;
    for border in shared_borders(list, table) {
        let has_home = (list.home_of(border.as_bytes())).map(|it| list.sites.contains(it.1));
        strong = strong.filter(|it| border.starts_with(it));
        match table.strength(border.as_bytes()) {
            Strength::Starting | Strength::Strong if !has_home.unwrap_or(is_alone) => {
                return Err(LACK_OF_HOME);
            }
            Strength::Starting | Strength::Strong => strong = strong.or(Some(border)),
            Strength::Ending if !is_alone => {
                return Err(ShardRefusal(
                    "becoming ordinary while other sites share them",
                ));
            }
            Strength::Ordinary if strong.is_some() && !is_alone => {
                return Err(ShardRefusal(
                    "an exception among those that other sites share",
                ));
            }
            Strength::Ordinary | Strength::Ending => {}
        }
    }
    Ok(())
}

impl Ring {
    /// A home of this site that has keys which are moving, and may lack the last writes of another site.
    pub fn closed_home(&self) -> Option<&str> {
        let opening = &self.membership.linking.as_ref()?.opening;
        let mut homes = self.moving_homes().into_iter();
        homes
            .find(|it| opening.contains(it.0))
            .map(|it| it.0.as_str())
    }

    /// The homes of the shared keys that are moving, each as its prefix and its site.
    pub fn moving_homes(&self) -> BTreeSet<(&String, &SiteName)> {
        let (table, lists) = (
            self.key_table(),
            self.membership.linking.iter().map(|it| &it.list),
        );
        let borders = lists.flat_map(|list| {
            shared_borders(list, table)
                .into_iter()
                .map(move |it| (list, it.as_bytes()))
        });
        let moving = borders.filter(|(_, border)| table.strength(border).is_pending());
        moving
            .filter_map(|(list, border)| list.home_of(border))
            .collect()
    }

    /// The rules that make the shared keys ordinary which are strong only by default, and have no home. Longer prefixes
    /// come first, so that keys with a home stay strong throughout.
    pub fn rules_for_sharing(&self) -> Vec<KeyChange> {
        let Some(list) = self.membership.linking.as_ref().map(|it| &it.list) else {
            return Vec::new();
        };
        let (before, mut changes) = (&self.key_table().wanted, Vec::new());
        let (mut rules, mut borders) = (before.clone(), shared_borders(list, self.key_table()));
        borders.extend(Some(DEFAULT_PREFIX).filter(|it| list.shared.has(it.as_bytes())));
        for border in borders {
            let key = border.as_bytes();
            let is_strong = before.covers_rule(border)
                && (before.deciding(key).is_some() || list.home_of(key).is_some());
            if is_strong != rules.covers_rule(border) {
                rules.set(border, Some(is_strong));
                changes.push(KeyChange::Rule(border.to_owned(), Some(is_strong)));
            }
        }
        changes.reverse();
        changes
    }

    /// Brings the list of the sites up to date with the table of rules.
    pub(super) fn list_shard_keys(&mut self) {
        let Some(mut linking) = self.membership.linking.take() else {
            return;
        };
        let (
            table,
            Linking {
                name, list, moved, ..
            },
        ) = (self.key_table(), &mut *linking);
        let mut borders = shared_borders(list, table);
        borders.retain(|it| table.in_force.covers(it.as_bytes()));
        for border in borders.iter().filter(|_| list.sites.len() > 1) {
            if !list.on_shard.has(border.as_bytes()) {
                let home = list.home_of(border.as_bytes()).map(|it| it.1);
                moved.insert((*border).to_owned(), home == Some(name));
            }
        }
        list.on_shard = SharedPrefixes::new(borders.into_iter().map(str::to_owned).collect());
        if table.switched > 0 || !self.has_strong_rules() {
            list.strong = SharedPrefixes::default();
        }
        self.membership.linking = Some(linking);
    }

    /// Gives the shared keys the engines that they have in the list. No key moves, since a site that joins has none that count.
    pub(super) fn adopt_engines(&mut self, list: &SiteList) {
        let (before, mut table) = (self.key_table(), self.key_table().clone());
        let mut borders = shared_borders(list, before);
        let default = Some(DEFAULT_PREFIX).filter(|it| list.shared.has(it.as_bytes()));
        borders.extend(default);
        for rules in [&mut table.wanted, &mut table.in_force] {
            for border in &borders {
                let is_strong = list.on_shard.has(border.as_bytes());
                let is_ordinary = !list.on_shard.overlaps(border.as_bytes());
                if is_strong != rules.covers(border.as_bytes())
                    || is_ordinary && rules.covers_rule(border)
                {
                    rules.set(border, Some(is_strong));
                    table.leftovers.insert((*border).to_owned());
                }
            }
        }
        if table != *before {
            (table.stage, table.switched) = (MoveStage::Idle, self.epoch);
            table.settle(self.epoch);
            self.membership.keys = Some(table.into());
        }
    }
}
