//! Cache rules by key prefix. They are part of the ring, so that all nodes agree on what may be evicted.

use serde::{Deserialize, Serialize};

use super::{PlanError, Ring};
use super::{Strength, StrongRules};
use crate::dynamo::sites::SharedPrefixes;

/// The most rules that a ring may hold.
pub const MAX_CACHE_RULES: usize = 64;

/// The record of the scripts that Redis clients have loaded. It is never evicted.
pub const SCRIPTS_RECORD: &[u8] = b"redis/scripts";

/// The rule for one key prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct CacheRule {
    /// The key prefix.
    pub prefix: String,
    /// The most bytes of keys and values. `None` exempts the keys from the rules of shorter prefixes.
    pub size: Option<u64>,
    /// Whether only keys with a lifetime are evicted. The others count towards the size too.
    pub only_expiring: bool,
}

/// The parts of the ring that determine a key's cache rule: the rules, the prefixes that sites share, and the
/// strong rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedKeys {
    rules: Vec<CacheRule>,
    shared: SharedPrefixes,
    #[serde(default, skip_serializing_if = "StrongRules::is_empty")]
    strong: StrongRules,
}

impl CachedKeys {
    /// Whether the key may be evicted even if it has no lifetime. This is false under a rule with `only_expiring`.
    pub fn has(&self, key: &[u8]) -> bool {
        rule_of(&self.rules, &self.strong, key).is_some_and(|rule| !rule.only_expiring)
            && !self.shared.has(key)
    }

    /// The prefixes of the rules under which keys may be evicted even if they have no lifetime.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        let prefixes = self.rules.iter().map(|rule| rule.prefix.as_str());
        prefixes.filter(|prefix| self.has(prefix.as_bytes()))
    }
}

fn rule_of<'a>(rules: &'a [CacheRule], strong: &StrongRules, key: &[u8]) -> Option<&'a CacheRule> {
    // The rules are sorted, so a longer prefix comes later.
    let rule = (rules.iter()).rfind(|rule| key.starts_with(rule.prefix.as_bytes()))?;
    let is_ordinary = strong.strength(rules, key) == Strength::Ordinary;
    (rule.size.is_some() && key != SCRIPTS_RECORD && is_ordinary).then_some(rule)
}

impl Ring {
    /// The rule under which a key may be evicted. The longest matching prefix decides. A key that sites
    /// share has no rule, since each site sees only its own reads.
    pub fn cache_rule_of(&self, key: &[u8]) -> Option<&CacheRule> {
        let mut rules = self.key_table().wanted.all().iter();
        let strong_rule = rules.rfind(|it| it.1 && key.starts_with(it.0.as_bytes()));
        rule_of(&self.membership.caches, &self.membership.strong, key).filter(|cache| {
            !self.is_shared(key) && strong_rule.is_none_or(|it| it.0.len() <= cache.prefix.len())
        })
    }

    /// A copy of what [`Self::cache_rule_of`] depends on.
    pub fn cached_keys(&self) -> CachedKeys {
        let mut rules = self.membership.caches.clone();
        // A strong rule takes its keys out of the cache of a shorter prefix, as an exception does.
        let caches = &self.membership.caches;
        let is_exempt = |(prefix, is_strong): &&(String, bool)| {
            *is_strong && !caches.is_empty() && caches.iter().all(|it| it.prefix != *prefix)
        };
        let exempt = self.key_table().wanted.all().iter().filter(is_exempt);
        rules.extend(exempt.map(|(prefix, _)| CacheRule {
            prefix: prefix.clone(),
            ..CacheRule::default()
        }));
        rules.sort_unstable();
        let linking = self
            .membership
            .linking
            .as_ref()
            .filter(|_| !rules.is_empty());
        let shared = linking.map_or_default(|it| it.list.shared.clone());
        let strong = (!rules.is_empty()).then(|| self.membership.strong.clone());
        CachedKeys {
            rules,
            shared,
            strong: strong.unwrap_or_default(),
        }
    }

    /// The rules under which some key with this prefix may be evicted.
    pub fn cache_rules_within(&self, prefix: &[u8]) -> impl Iterator<Item = &CacheRule> {
        let is_within = move |rule: &&CacheRule| {
            let own = rule.prefix.as_bytes();
            own.len() > prefix.len() && own.starts_with(prefix) && self.cache_rule_of(own).is_some()
        };
        let longer = self.membership.caches.iter().filter(is_within);
        self.cache_rule_of(prefix).into_iter().chain(longer)
    }

    /// Whether the list of sites shares the keys with this prefix.
    pub fn is_shared(&self, prefix: &[u8]) -> bool {
        let mut linking = self.membership.linking.iter();
        linking.any(|it| it.list.shared.has(prefix))
    }

    /// Sets the rule of a prefix, or removes it. A rule with a size replaces a strong rule of the same prefix.
    pub(super) fn set_cache_rule(
        &mut self,
        prefix: &str,
        rule: Option<&CacheRule>,
    ) -> Result<(), PlanError> {
        let rules = &self.membership.caches;
        if rules.iter().find(|it| it.prefix == prefix) == rule {
            return Err(PlanError::NothingToChange);
        } else if rule.is_some_and(|it| it.size.is_some()) && self.is_shared(prefix.as_bytes()) {
            return Err(PlanError::CacheIsShared);
        }
        let was_cache = rules
            .iter()
            .any(|it| it.prefix == prefix && it.size.is_some());
        let is_cache = rule.is_some_and(|it| it.size.is_some());
        if was_cache != is_cache {
            self.follow_cache(prefix, is_cache)?;
        }
        if is_cache {
            self.membership
                .strong
                .prefixes
                .retain(|other| other != prefix);
        }
        let rules = &mut self.membership.caches;
        rules.retain(|other| other.prefix != prefix);
        rules.extend(rule.cloned());
        rules.sort_unstable();
        if rules.len() > MAX_CACHE_RULES {
            return Err(PlanError::TooManyCacheRules);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{cache_rule, id, ring};
    use crate::dynamo::ring::{Change, plan};
    use crate::dynamo::sites::SiteChange;

    fn with_rules(rules: &[(&str, Option<u64>)]) -> Ring {
        let first = ring(&["a", "b", "c"]);
        rules.iter().fold(first, |ring, (prefix, size)| {
            let change = Change::Cache(cache_rule(prefix, *size));
            let next = plan(Some(&ring), &change).unwrap();
            assert_ne!(
                next.hash(),
                Ring {
                    epoch: next.epoch,
                    ..ring
                }
                .hash()
            );
            assert_eq!(plan(Some(&next), &change), Err(PlanError::NothingToChange));
            next
        })
    }

    #[test]
    fn p2_the_longest_prefix_decides_and_exceptions_and_scripts_have_no_rule() {
        let ring = with_rules(&[
            ("redis/0/lock:", None),
            ("redis/", Some(1)),
            ("redis/0/lock:old:", Some(3)),
            ("redis/1/", Some(2)),
        ]);
        for (key, size) in [
            ("session/1", None),
            ("redis", None),
            ("redis/0/page", Some(1)),
            ("redis/1/page", Some(2)),
            ("redis/2/page", Some(1)),
            ("redis/0/lock:a", None),
            ("redis/0/lock:old:a", Some(3)),
            ("redis/scripts", None),
        ] {
            let rule = ring.cache_rule_of(key.as_bytes());
            assert_eq!(rule.map(|it| it.size.unwrap()), size, "{key}");
        }
        let within = |prefix| {
            ring.cache_rules_within(prefix)
                .filter_map(|it| it.size)
                .collect::<Vec<_>>()
        };
        assert_eq!(within(b"redis/0/"), [1, 3]);
        assert_eq!(within(b"redis/1/"), [2]);
        assert!(within(b"session/").is_empty());
        let without = plan(Some(&ring), &Change::Uncache("redis/0/lock:".into())).unwrap();
        assert_eq!(
            without.cache_rule_of(b"redis/0/lock:a").unwrap().size,
            Some(1)
        );
    }

    #[test]
    fn p17_shared_keys_have_no_rule_and_get_none() {
        let mut ring = with_rules(&[("", Some(1))]);
        let shared = SharedPrefixes::new(vec!["both/".to_owned()]);
        let create = SiteChange::Create(id("east"), shared);
        ring.membership.linking = Some(create.after(None).unwrap().into());
        assert!(ring.cache_rule_of(b"both/a").is_none());
        assert!(ring.cache_rule_of(b"own/a").is_some());
        let change = Change::Cache(cache_rule("both/pages/", Some(1)));
        assert_eq!(plan(Some(&ring), &change), Err(PlanError::CacheIsShared));
    }

    #[test]
    fn a_rule_needs_a_free_place() {
        let change = Change::Cache(cache_rule("x", Some(1)));
        let names = (0..MAX_CACHE_RULES)
            .map(|n| n.to_string())
            .collect::<Vec<_>>();
        let full = with_rules(&names.iter().map(|it| (&**it, None)).collect::<Vec<_>>());
        assert_eq!(
            plan(Some(&full), &change),
            Err(PlanError::TooManyCacheRules)
        );
        assert!(plan(Some(&full), &Change::Cache(cache_rule("7", Some(2)))).is_ok());
    }
}
