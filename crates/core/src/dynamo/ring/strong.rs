//! Strong rules by key prefix. The keys under such a rule behave as on one server, or give an error (P20).
//!
//! Strong rules and cache rules form one table, in which the longest prefix decides. A change of that table takes two
//! epochs. The first one says which keys are wanted to be strong. The members then make the replicas of the affected
//! keys equal, and the second epoch puts the table in force.

use serde::{Deserialize, Serialize};

use super::{CacheRule, PlanError, Ring, SCRIPTS_RECORD};

/// The most strong rules that a ring may hold.
pub const MAX_STRONG_RULES: usize = 64;

/// The strong rules of a ring.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StrongRules {
    /// The prefixes that operators have named, sorted.
    pub prefixes: Vec<String>,
    /// The table that is in force, sorted by prefix. The longest prefix decides.
    pub spans: Vec<StrongSpan>,
}

/// A prefix of the table that is in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrongSpan {
    pub prefix: String,
    /// The [era](Ring::era) since which its keys are strong; `None` if they are not. A stamp of an earlier era was left
    /// by an earlier rule, and counts as none.
    pub since: Option<u64>,
}

/// Whether a key is strong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Strength {
    Ordinary,
    /// It is about to become strong. Its writes still merge, but need a majority of its owners.
    Starting,
    Strong,
    /// It is still strong, and about to become ordinary.
    Ending,
}

impl Strength {
    /// Whether a change of the key's rule waits for its second epoch.
    pub fn is_pending(self) -> bool {
        matches!(self, Self::Starting | Self::Ending)
    }
}

impl StrongRules {
    /// Whether no key is strong, or about to be.
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.spans.is_empty()
    }

    fn since(&self, key: &[u8]) -> Option<u64> {
        let span = (self.spans.iter()).rfind(|span| key.starts_with(span.prefix.as_bytes()))?;
        span.since.filter(|_| key != SCRIPTS_RECORD)
    }

    /// The rule that makes a key strong once the table is in force.
    fn wanted(&self, caches: &[CacheRule], key: &[u8]) -> Option<&str> {
        let rule = (self.prefixes.iter()).rfind(|prefix| key.starts_with(prefix.as_bytes()))?;
        let cache = (caches.iter()).rfind(|cache| key.starts_with(cache.prefix.as_bytes()));
        let is_cached = cache.is_some_and(|it| it.size.is_some() && it.prefix.len() > rule.len());
        (!is_cached && key != SCRIPTS_RECORD).then_some(rule)
    }

    pub(super) fn strength(&self, caches: &[CacheRule], key: &[u8]) -> Strength {
        if self.is_empty() {
            return Strength::Ordinary;
        }
        match (self.since(key), self.wanted(caches, key)) {
            (None, None) => Strength::Ordinary,
            (None, Some(_)) => Strength::Starting,
            (Some(_), Some(_)) => Strength::Strong,
            (Some(_), None) => Strength::Ending,
        }
    }
}

impl Ring {
    /// Orders the terms and stamps of different rings. Every term ends with its ring.
    pub fn era(&self) -> u64 {
        self.generation_era() + self.epoch
    }

    /// Whether any key is strong, or about to be.
    pub fn has_strong_rules(&self) -> bool {
        !self.membership.strong.is_empty()
    }

    /// The era since which a key is strong; `None` if it is not.
    pub fn strong_since(&self, key: &[u8]) -> Option<u64> {
        let since = self.membership.strong.since(key)?;
        Some(self.shared_since(key).unwrap_or(since))
    }

    /// Whether P20 holds for a key.
    #[inline]
    pub fn is_strong(&self, key: &[u8]) -> bool {
        let table = &self.membership.strong;
        !table.spans.is_empty() && table.since(key).is_some()
    }

    /// Whether some key with this prefix is strong.
    pub fn has_strong_keys_within(&self, prefix: &[u8]) -> bool {
        let mut spans = self.membership.strong.spans.iter();
        self.is_strong(prefix)
            || spans.any(|it| it.since.is_some() && it.prefix.as_bytes().starts_with(prefix))
    }

    /// Whether a key is strong, and whether that is about to change. A prefix stands for those of its keys that are
    /// under no longer rule.
    pub fn strength(&self, key: &[u8]) -> Strength {
        (self.membership.strong).strength(&self.membership.caches, key)
    }

    /// The prefix of the strong rule that applies to a key, even if that rule is still pending.
    pub fn strong_rule_of(&self, key: &[u8]) -> Option<&str> {
        (self.membership.strong).wanted(&self.membership.caches, key)
    }

    /// The prefixes at which the strength of keys may change, sorted, each with the strength of its keys.
    pub fn strengths(&self) -> Vec<(&str, Strength)> {
        let StrongRules { prefixes, spans } = &self.membership.strong;
        let caches = self.membership.caches.iter().map(|rule| &rule.prefix);
        let all = prefixes.iter().chain(spans.iter().map(|span| &span.prefix));
        let mut all: Vec<&str> = all.chain(caches).map(String::as_str).collect();
        all.sort_unstable();
        all.dedup();
        let with_strength = all.into_iter().map(|it| (it, self.strength(it.as_bytes())));
        with_strength.collect()
    }

    /// The prefixes whose keys wait to become strong or ordinary, sorted.
    pub fn pending_prefixes(&self) -> Vec<&str> {
        let pending = self
            .strengths()
            .into_iter()
            .filter(|(_, it)| it.is_pending());
        pending.map(|(prefix, _)| prefix).collect()
    }

    /// The least number of owners that hold an acknowledged write, if ordinary writes need `write` of them. Recovery,
    /// repair and moves must read enough owners to meet each such group.
    pub fn least_holders(&self, write: usize) -> usize {
        if self.has_strong_rules() {
            write.min(self.replicas / 2 + 1)
        } else {
            write
        }
    }

    /// Names a prefix as strong, or removes its rule. The rule replaces a cache rule of the same prefix.
    pub(super) fn set_strong_rule(&mut self, prefix: &str, is_set: bool) -> Result<(), PlanError> {
        let place =
            (self.membership.strong.prefixes).binary_search_by(|it| it.as_str().cmp(prefix));
        match place {
            Ok(place) if !is_set => drop(self.membership.strong.prefixes.remove(place)),
            Ok(_) => return Err(PlanError::NothingToChange),
            Err(_) if !is_set => return Err(PlanError::NothingToChange),
            Err(_) if self.membership.strong.prefixes.len() >= MAX_STRONG_RULES => {
                return Err(PlanError::TooManyStrongRules);
            }
            Err(place) => {
                (self.membership.strong.prefixes).insert(place, prefix.to_owned());
                (self.membership.caches).retain(|it| it.prefix != prefix || it.size.is_none());
            }
        }
        Ok(())
    }

    /// Puts the wanted table in force. Keys that stay strong keep their era.
    pub(super) fn settle_strong_rules(&mut self) -> Result<(), PlanError> {
        if self.pending_prefixes().is_empty() {
            return Err(PlanError::NothingToChange);
        }
        let mut settled = StrongRules::default();
        for (prefix, strength) in self.strengths() {
            let since = match strength {
                Strength::Ordinary | Strength::Ending => None,
                Strength::Starting => Some(self.era()),
                Strength::Strong => self.membership.strong.since(prefix.as_bytes()),
            };
            if settled.since(prefix.as_bytes()) != since {
                let prefix = prefix.to_owned();
                settled.spans.push(StrongSpan { prefix, since });
            }
        }
        self.close_ending_homes();
        self.membership.strong.spans = settled.spans;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Strength::{Ending, Ordinary, Starting, Strong};
    use super::*;
    use crate::dynamo::fixture::ring;
    use crate::dynamo::ring::{Change, plan};

    fn after(ring: &Ring, changes: &[Change]) -> Ring {
        let step = |ring: Ring, change| plan(Some(&ring), change).unwrap();
        changes.iter().fold(ring.clone(), step)
    }

    fn set(prefix: &str) -> Change {
        Change::Strong(prefix.into())
    }

    fn cache(prefix: &str, size: Option<u64>) -> Change {
        Change::Cache(CacheRule {
            prefix: prefix.into(),
            size,
            only_expiring: false,
        })
    }

    #[test]
    fn setting_and_removing_a_rule_each_take_two_epochs() {
        let mut ring = ring(&["a", "b", "c"]);
        for (change, strength) in [
            (set("lock:"), Starting),
            (Change::SettleStrong, Strong),
            (Change::Unstrong("lock:".into()), Ending),
            (Change::SettleStrong, Ordinary),
        ] {
            let next = after(&ring, &[change]);
            assert_ne!(
                next.hash(),
                Ring {
                    epoch: next.epoch,
                    ..ring
                }
                .hash()
            );
            ring = next;
            assert_eq!(ring.strength(b"lock:a"), strength);
            assert_eq!(
                ring.is_strong(b"lock:a"),
                matches!(strength, Strong | Ending)
            );
            assert_eq!(ring.strength(b"loc"), Ordinary);
        }
        assert!(!ring.has_strong_rules());
    }

    #[test]
    fn a_pending_change_can_be_reversed() {
        let (first, remove) = (ring(&["a"]), Change::Unstrong("x".into()));
        assert!(!after(&first, &[set("x"), remove.clone()]).has_strong_rules());
        let strong = after(&first, &[set("x"), Change::SettleStrong]);
        let again = after(&strong, &[remove, set("x")]);
        assert_eq!(again.membership.strong, strong.membership.strong);
        let settled = plan(Some(&again), &Change::SettleStrong);
        assert_eq!(settled, Err(PlanError::NothingToChange));
    }

    #[test]
    fn the_longest_rule_decides_and_an_exception_makes_no_key_ordinary() {
        let rules = [
            cache("r", Some(4096)),
            set("redis/"),
            cache("redis/page:", Some(4096)),
            cache("redis/page:home", None),
            cache("redis/job:", None),
            Change::SettleStrong,
        ];
        let ring = after(&ring(&["a"]), &rules);
        for (key, is_strong, is_cached) in [
            ("rest", false, true),
            ("redis/lock", true, false),
            ("redis/page:1", false, true),
            ("redis/page:home", true, false),
            ("redis/job:1", true, false),
            ("redis/scripts", false, false),
        ] {
            let key = key.as_bytes();
            assert_eq!(ring.is_strong(key), is_strong);
            assert_eq!(ring.cache_rule_of(key).is_some(), is_cached);
            assert_eq!(ring.cached_keys().has(key), is_cached);
        }
    }

    #[test]
    fn a_new_cache_evicts_no_key_that_is_still_strong() {
        let strong = after(&ring(&["a"]), &[set("x"), Change::SettleStrong]);
        for prefix in ["x", "xy"] {
            let ending = after(&strong, &[cache(prefix, Some(4096))]);
            assert_eq!(ending.pending_prefixes(), [prefix]);
            assert_eq!(ending.cache_rule_of(b"xyz"), None);
            let ended = after(&ending, &[Change::SettleStrong]);
            assert!(ended.cache_rule_of(b"xyz").is_some() && !ended.is_strong(b"xyz"));
        }
    }

    #[test]
    fn keys_that_stay_strong_keep_their_era_when_rules_around_them_change() {
        let inner = after(&ring(&["a"]), &[set("ab"), Change::SettleStrong]);
        let changes = [
            set("a"),
            set("abc"),
            Change::SettleStrong,
            Change::Unstrong("ab".into()),
        ];
        let outer = after(&inner, &changes);
        assert_eq!(outer.pending_prefixes(), [""; 0]);
        assert_eq!(outer.strong_since(b"abcd"), Some(inner.era()));
        assert_eq!(outer.strong_since(b"abd"), Some(inner.era()));
        assert_eq!(outer.strong_since(b"ac"), Some(inner.era() + 3));
    }

    #[test]
    fn a_rule_needs_a_free_place() {
        let rules: Vec<_> = (0..MAX_STRONG_RULES).map(|n| set(&n.to_string())).collect();
        let full = after(&ring(&["a"]), &rules);
        assert_eq!(
            plan(Some(&full), &set("x")),
            Err(PlanError::TooManyStrongRules)
        );
    }
}
