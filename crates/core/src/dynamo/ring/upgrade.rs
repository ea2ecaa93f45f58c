//! How the keys of a release without a shard get there. It takes two [moves](super::key_table), once the level has risen.
//!
//! The keys that the former rules have made strong move first, since no node with a shard serves them from the ring. Those
//! rules stay in the ring until their records are deleted, so that replicas go on merging by the highest stamp. The other
//! Redis keys and the caches then move while they are served.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::{DEFAULT_PREFIX, KeyEngineKind, KeyRules, KeyTable, Ring, StrongRules};

#[cfg(test)]
mod tests;

/// The table of a ring below the level of the shard. All keys are on the ring.
pub(super) static BEFORE_SHARD: LazyLock<KeyTable> = LazyLock::new(|| {
    let mut rules = KeyRules::default();
    rules.set(DEFAULT_PREFIX, Some(false));
    KeyTable {
        wanted: rules.clone(),
        in_force: rules,
        upgrade: UpgradeStage::StrongKeys,
        ..KeyTable::default()
    }
});

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStage {
    /// The former strong keys have yet to leave the ring.
    StrongKeys,
    /// The other Redis keys and the caches are moving.
    OtherKeys,
    /// Those have stayed ordinary for lack of room, and no operator has changed a rule since.
    LackedRoom,
    #[default]
    Over,
}

impl UpgradeStage {
    pub fn is_running(self) -> bool {
        matches!(self, Self::StrongKeys | Self::OtherKeys)
    }
}

impl Ring {
    /// The engine by which a node with a shard serves a key; `None` while the key is closed, or waits for the upgrade.
    #[inline]
    pub fn engine_of(&self, key: &[u8]) -> Option<KeyEngineKind> {
        let engine = self.key_table().engine_of(key);
        engine.filter(|it| *it == KeyEngineKind::Shard || !self.is_strong(key))
    }

    /// Whether such a node serves some key with this prefix by neither engine.
    pub fn has_closed_keys(&self, prefix: &[u8]) -> bool {
        let table = self.key_table();
        table.has_closed_keys(prefix) || table.switched == 0 && self.has_strong_keys_within(prefix)
    }

    /// Asks for the move of exactly those keys that the former rules have in force.
    pub(super) fn begin_upgrade(&mut self) {
        let mut table = BEFORE_SHARD.clone();
        let has_default = self.is_strong(DEFAULT_PREFIX.as_bytes());
        table.wanted.set(DEFAULT_PREFIX, Some(has_default));
        for span in &self.membership.strong.spans {
            table.wanted.set(&span.prefix, Some(span.since.is_some()));
        }
        table.settle(self.epoch);
        self.set_key_table(table);
    }

    /// Once no former strong key is left on the ring, this also drops the former rules and asks for the second move.
    pub(super) fn set_key_table(&mut self, mut table: KeyTable) {
        let is_at_rest = table.moving_prefixes().is_empty() && table.leftovers.is_empty();
        if table.upgrade == UpgradeStage::StrongKeys && is_at_rest {
            (table.wanted, table.upgrade) = (self.upgraded_rules(), UpgradeStage::OtherKeys);
            table.settle(self.epoch);
            self.membership.strong = StrongRules::default();
        }
        self.membership.keys = Some(table.into());
        self.list_shard_keys();
    }

    /// Each former rule keeps its prefix. Caches and Redis keys become strong too, unless sites share them. Shared keys
    /// that are strong stay so.
    fn upgraded_rules(&self) -> KeyRules {
        let shared = (self.membership.linking.iter()).flat_map(|it| it.list.shared.all());
        let mut borders = BTreeSet::from_iter(shared.map(String::as_str).chain([DEFAULT_PREFIX]));
        borders.extend(self.strengths().into_iter().map(|it| it.0));
        let mut rules = KeyRules::default();
        for border in borders {
            let (key, mut caches) = (border.as_bytes(), self.membership.caches.iter());
            let (rule, cache) = (
                self.strong_rule_of(key),
                caches.rfind(|it| border.starts_with(&it.prefix)),
            );
            let is_strong = if self.is_shared(key) {
                rule.is_some() || self.is_strong(key)
            } else {
                rule.is_some()
                    || cache.is_some_and(|it| it.size.is_some())
                    || KeyRules::default().covers_rule(border)
            };
            let is_cache =
                is_strong && cache.is_some_and(|it| it.prefix == border && it.size.is_some());
            if rule == Some(border) || is_cache || is_strong != rules.covers_rule(border) {
                rules.set(border, Some(is_strong));
            }
        }
        rules
    }
}
