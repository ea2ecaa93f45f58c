//! The table that says which keys are strong, and so live on the shard. All other keys live on the ring.
//!
//! The longest prefix decides. Without a rule, the keys of the Redis databases are strong, as under a rule for `redis/`.
//! A rule is first only *wanted*. The keys that it changes then move, and each step of that is an epoch of the ring:
//!
//! | step | stage after it | the moving keys are served by |
//! |---|---|---|
//! | [`KeyChange::Copy`] | `Copying` | their source, while the other engine takes copies |
//! | [`KeyChange::Close`] | `Closed` | neither engine |
//! | [`KeyChange::Switch`] | `Idle` | their target |
//! | [`KeyChange::Reopen`], or a change of a rule | `Idle` | their source |

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::upgrade::{BEFORE_SHARD, UpgradeStage};
use super::{MAX_STRONG_RULES, PlanError, Ring, SCRIPTS_RECORD, Strength};
use crate::dynamo::shard_scope::{DATABASE_PREFIXES, OTHER_KEYS, all_parts_of, database_of};

#[cfg(test)]
mod tests;

/// The prefix of the rule that every table begins with.
pub const DEFAULT_PREFIX: &str = "redis/";

/// The table of a ring whose rules have never changed.
pub static FIRST_KEY_TABLE: KeyTable = KeyTable {
    wanted: KeyRules(Vec::new()),
    in_force: KeyRules(Vec::new()),
    stage: MoveStage::Idle,
    changed: 0,
    switched: 0,
    leftovers: BTreeSet::new(),
    upgrade: UpgradeStage::Over,
};

/// Where a key lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyEngineKind {
    Ring,
    Shard,
}

/// Prefixes in their order, each with whether its keys are strong. One whose keys are not is an *exception*.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRules(Vec<(String, bool)>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    #[default]
    Idle,
    Copying,
    Closed,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTable {
    pub wanted: KeyRules,
    pub in_force: KeyRules,
    pub stage: MoveStage,
    /// The epoch of the table's latest change. The shard takes only copies that name it.
    pub changed: u64,
    /// The epoch in which keys have last changed their engine.
    pub switched: u64,
    /// The prefixes under which an engine may still store keys that it does not serve.
    pub leftovers: BTreeSet<String>,
    pub upgrade: UpgradeStage,
}

/// One change of the [`KeyTable`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyChange {
    /// Gives a prefix a rule or an exception, or takes that away.
    Rule(String, Option<bool>),
    Copy,
    Close,
    Switch,
    Reopen,
    /// Each engine has deleted the keys that it does not serve.
    Cleaned,
    /// The upgrade leaves the ordinary keys on the ring, since they do not fit on the shard.
    Stay,
}

impl KeyRules {
    pub fn all(&self) -> &[(String, bool)] {
        &self.0
    }

    /// The rule or the exception that decides for a key. `None` if the default does.
    pub fn deciding(&self, key: &[u8]) -> Option<(&str, bool)> {
        let (prefix, is_strong) = (self.0.iter()).rfind(|it| key.starts_with(it.0.as_bytes()))?;
        let yields = prefix.len() < DEFAULT_PREFIX.len() && database_of(key).is_some();
        (!yields).then_some((prefix, *is_strong))
    }

    /// Whether the keys with this prefix are strong, apart from those under a longer one.
    pub fn covers(&self, prefix: &[u8]) -> bool {
        (self.deciding(prefix)).map_or_else(|| database_of(prefix).is_some(), |it| it.1)
    }

    /// The same for the prefix of a rule. One that ends before the keys of some databases begin stands for those.
    pub(super) fn covers_rule(&self, prefix: &str) -> bool {
        let is_of_redis = |it: &str| it.starts_with(DEFAULT_PREFIX);
        if is_of_redis(prefix) && DATABASE_PREFIXES.iter().any(|it| it.starts_with(prefix)) {
            let rule = self.deciding(prefix.as_bytes());
            return rule.is_none_or(|it| it.1 || !is_of_redis(it.0));
        }
        self.covers(prefix.as_bytes())
    }

    pub fn is_strong(&self, key: &[u8]) -> bool {
        self.covers(key) && key != SCRIPTS_RECORD
    }

    pub(super) fn of(&self, prefix: &str) -> Option<bool> {
        self.0.iter().find(|it| it.0 == prefix).map(|it| it.1)
    }

    pub(super) fn set(&mut self, prefix: &str, rule: Option<bool>) {
        self.0.retain(|it| it.0 != prefix);
        self.0.extend(rule.map(|it| (prefix.to_owned(), it)));
        self.0.sort_unstable();
    }
}

impl KeyTable {
    /// The engine that serves a key; `None` while the key is closed.
    #[inline]
    pub fn engine_of(&self, key: &[u8]) -> Option<KeyEngineKind> {
        (self.stage != MoveStage::Closed || !self.is_moving(key)).then(|| self.holder_of(key))
    }

    /// The engine that has a key's value, even if the key is closed.
    #[inline]
    pub fn holder_of(&self, key: &[u8]) -> KeyEngineKind {
        if self.in_force.is_strong(key) {
            KeyEngineKind::Shard
        } else {
            KeyEngineKind::Ring
        }
    }

    pub fn is_moving(&self, key: &[u8]) -> bool {
        self.in_force.is_strong(key) != self.wanted.is_strong(key)
    }

    /// The same as [`Ring::strength`].
    pub fn strength(&self, prefix: &[u8]) -> Strength {
        self.strength_by(|rules| rules.covers(prefix))
    }

    /// The same for the prefix of a rule.
    pub fn strength_of_rule(&self, prefix: &str) -> Strength {
        self.strength_by(|rules| rules.covers_rule(prefix))
    }

    fn strength_by(&self, is_strong: impl Fn(&KeyRules) -> bool) -> Strength {
        match (is_strong(&self.in_force), is_strong(&self.wanted)) {
            (false, false) => Strength::Ordinary,
            (false, true) => Strength::Starting,
            (true, true) => Strength::Strong,
            (true, false) => Strength::Ending,
        }
    }

    /// The prefixes at which the strength of keys may change.
    pub fn borders(&self) -> impl Iterator<Item = &str> {
        let rules = self.wanted.0.iter().chain(&self.in_force.0);
        rules.map(|it| it.0.as_str()).chain(DATABASE_PREFIXES)
    }

    /// This prefix and the borders within it. Together they stand for all its keys.
    pub fn borders_in<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let inner = self.borders().map(str::as_bytes);
        inner
            .filter(move |it| it.starts_with(prefix))
            .chain([prefix])
    }

    /// Whether the shard may have the value of a key with this prefix.
    pub fn overlaps_shard(&self, prefix: &[u8]) -> bool {
        self.borders_in(prefix).any(|it| self.in_force.covers(it))
    }

    /// Whether the shard has the values of all keys with this prefix.
    pub fn is_all_on_shard(&self, prefix: &[u8]) -> bool {
        self.borders_in(prefix).all(|it| self.in_force.covers(it))
            && !SCRIPTS_RECORD.starts_with(prefix)
    }

    /// Whether the shard may not serve some key of a Redis database.
    pub fn has_redis_exceptions(&self) -> bool {
        let mut rules = self.wanted.0.iter().chain(&self.in_force.0);
        rules.any(|(prefix, is_strong)| !is_strong && prefix.starts_with(DEFAULT_PREFIX))
    }

    /// Whether some key with this prefix is closed.
    pub fn has_closed_keys(&self, prefix: &[u8]) -> bool {
        self.stage == MoveStage::Closed
            && (self.borders_in(prefix)).any(|it| self.strength(it).is_pending())
    }

    /// Those of [`all_parts_of`] in which the shard serves keys.
    pub fn parts_on_shard(&self, prefix: &[u8]) -> impl Iterator<Item = (u8, Bytes)> {
        let borders = self
            .borders_in(prefix)
            .filter(|it| self.in_force.covers(it));
        let used = Vec::from_iter(borders.map(|it| database_of(it).map_or(OTHER_KEYS, |it| it.0)));
        all_parts_of(prefix).filter(move |(database, _)| used.contains(database))
    }

    /// The prefixes that have all moving keys. They are sorted, and do not overlap.
    pub fn moving_prefixes(&self) -> Vec<&str> {
        let is_pending = |it: &&str| self.strength(it.as_bytes()).is_pending();
        outermost(self.borders().filter(is_pending))
    }

    /// The same for the keys of which an engine may store an outdated value.
    pub fn leftover_prefixes(&self) -> Vec<&str> {
        outermost(self.leftovers.iter().map(String::as_str))
    }

    /// The change by which an operator makes the keys of a prefix strong, or ordinary. It takes the prefix's rule or
    /// exception away if that suffices. A rule is also just taken away if a shorter one has its keys.
    pub fn change_for(&self, prefix: &str, is_strong: bool) -> KeyChange {
        let (mut without, own) = (self.wanted.clone(), self.wanted.of(prefix));
        without.set(prefix, None);
        let key = prefix.as_bytes();
        let stays_strong = without.covers_rule(prefix);
        let rule = match (is_strong, own) {
            (true, Some(false)) if stays_strong => None,
            (true, _) => Some(true),
            (false, Some(true)) if without.deciding(key).is_some() => None,
            (false, _) if stays_strong => Some(false),
            (false, Some(false)) => own,
            (false, _) => None,
        };
        KeyChange::Rule(prefix.to_owned(), rule)
    }

    fn apply(&mut self, change: &KeyChange, epoch: u64) -> Result<(), PlanError> {
        let is_pending = !self.moving_prefixes().is_empty();
        self.stage = match (change, self.stage) {
            (KeyChange::Rule(prefix, rule), _)
                if self.wanted.of(prefix) != *rule || self.upgrade == UpgradeStage::LackedRoom =>
            {
                self.upgrade = UpgradeStage::Over;
                self.wanted.set(prefix, *rule);
                if rule.is_some() && self.wanted.0.len() > MAX_STRONG_RULES {
                    return Err(PlanError::TooManyStrongRules);
                }
                MoveStage::Idle
            }
            (KeyChange::Copy, _) if is_pending => {
                let moving = Vec::from_iter(self.moving_prefixes().into_iter().map(str::to_owned));
                self.leftovers.extend(moving);
                MoveStage::Copying
            }
            (KeyChange::Close, MoveStage::Copying) => MoveStage::Closed,
            (KeyChange::Switch, MoveStage::Closed) => {
                self.in_force = self.wanted.clone();
                self.switched = epoch;
                MoveStage::Idle
            }
            (KeyChange::Reopen, MoveStage::Closed) => MoveStage::Idle,
            (KeyChange::Cleaned, MoveStage::Idle) if !self.leftovers.is_empty() => {
                self.leftovers.clear();
                MoveStage::Idle
            }
            (KeyChange::Stay, _) if self.upgrade == UpgradeStage::OtherKeys => {
                (self.wanted, self.upgrade) = (self.in_force.clone(), UpgradeStage::LackedRoom);
                MoveStage::Idle
            }
            _ => return Err(PlanError::NothingToChange),
        };
        self.settle(epoch);
        Ok(())
    }

    /// Ends a change. Rules that move no key are in force at once.
    pub(super) fn settle(&mut self, epoch: u64) {
        if self.moving_prefixes().is_empty() {
            self.in_force = self.wanted.clone();
            if self.upgrade == UpgradeStage::OtherKeys {
                self.upgrade = UpgradeStage::Over;
            }
        }
        self.changed = epoch;
    }
}

fn outermost<'a>(prefixes: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut sorted = Vec::from_iter(prefixes);
    sorted.sort_unstable();
    sorted.dedup_by(|later, earlier| later.starts_with(*earlier));
    sorted
}

impl Ring {
    /// It counts only on nodes that have a shard.
    #[inline]
    pub fn key_table(&self) -> &KeyTable {
        match &self.membership.keys {
            Some(table) => table,
            None if self.has_shard() => &FIRST_KEY_TABLE,
            None => &BEFORE_SHARD,
        }
    }

    /// Whether a key is closed, on the shard or waiting for the upgrade, so that the ring must not serve it. Until a rule has
    /// changed, no key of the shard reaches the ring.
    #[inline]
    pub fn has_given_up(&self, key: &[u8]) -> bool {
        let table = self.membership.keys.as_ref();
        table.is_some_and(|it| it.engine_of(key) != Some(KeyEngineKind::Ring))
            || self.is_strong(key)
    }

    /// A rule replaces a cache rule of the same prefix.
    pub(super) fn change_keys(&mut self, change: &KeyChange) -> Result<(), PlanError> {
        let mut table = self.key_table().clone();
        let has_former_keys = table.upgrade == UpgradeStage::StrongKeys;
        if !self.has_shard() || has_former_keys && matches!(change, KeyChange::Rule(..)) {
            return Err(PlanError::Upgrading);
        } else if *change == KeyChange::Switch && self.closed_home().is_some() {
            return Err(PlanError::HomeIsClosed);
        }
        let caches = &mut self.membership.caches;
        if let KeyChange::Rule(prefix, rule) = change
            && let Some(cache) = caches
                .iter()
                .position(|it| it.prefix == *prefix && it.size.is_some())
        {
            if *rule != Some(true) {
                return Err(PlanError::CacheIsStrong(prefix.clone()));
            }
            caches.remove(cache);
            table.wanted.set(prefix, None);
        }
        table.apply(change, self.epoch)?;
        self.set_key_table(table);
        Ok(())
    }

    /// A cache is a strong prefix with a size, so its entry in this table comes and goes with it. The upgrade makes the entries
    /// of earlier caches.
    pub(super) fn follow_cache(&mut self, prefix: &str, is_cache: bool) -> Result<(), PlanError> {
        let (mut table, rule) = (self.key_table().clone(), is_cache.then_some(true));
        if table.upgrade != UpgradeStage::StrongKeys && table.wanted.of(prefix) != rule {
            table.apply(&KeyChange::Rule(prefix.to_owned(), rule), self.epoch)?;
            self.set_key_table(table);
        }
        Ok(())
    }
}
