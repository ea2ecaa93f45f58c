//! Expiry rules by key prefix. They are part of the ring, so that all nodes agree.

use serde::{Deserialize, Serialize};

use super::Ring;

/// The most rules that a ring may hold.
pub const MAX_EXPIRY_RULES: usize = 64;

/// The rule for one key prefix. Times are in seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ExpiryRule {
    /// The key prefix.
    pub prefix: String,
    /// The lifetime of a value that is written without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default: Option<u64>,
    /// The maximum lifetime of a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
}

impl ExpiryRule {
    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.default.or(self.max).is_none()
    }
}

impl Ring {
    /// The rules that may apply to a key that other sites share.
    pub fn shared_expiry_rules(&self) -> Vec<ExpiryRule> {
        let linking = self.membership.linking.as_ref();
        let applies = |rule: &&ExpiryRule| {
            linking.is_some_and(|it| it.list.shared.overlaps(rule.prefix.as_bytes()))
        };
        self.membership
            .expiry
            .iter()
            .filter(applies)
            .cloned()
            .collect()
    }

    /// The expiry time of a value that is written now, in milliseconds since 1970. The rule with
    /// the longest matching prefix applies.
    pub fn expiry_of(&self, key: &[u8], now: u64, wanted: Option<u64>) -> Option<u64> {
        let rules = self.membership.expiry.iter();
        let fits = |rule: &&ExpiryRule| key.starts_with(rule.prefix.as_bytes());
        let Some(rule) = rules.filter(fits).max_by_key(|rule| rule.prefix.len()) else {
            return wanted;
        };
        let after = |seconds: u64| now.saturating_add(seconds.saturating_mul(1000));
        let until = wanted.or(rule.default.map(after));
        let most = rule.max.map(after);
        until.into_iter().chain(most).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::owned_by;
    use crate::dynamo::ring::{Change, PlanError, plan};

    fn rule(prefix: &str, default: Option<u64>, max: Option<u64>) -> ExpiryRule {
        ExpiryRule {
            prefix: prefix.to_owned(),
            default,
            max,
        }
    }

    #[test]
    fn the_longest_prefix_decides_how_long_a_value_lasts() {
        let mut ring = owned_by(&["a", "b"], None);
        let hash = ring.hash();
        let rules = [
            rule("s/", Some(10), Some(100)),
            rule("s/long/", None, Some(1_000)),
            rule("cart/", Some(5), None),
        ];
        for rule in rules {
            ring = plan(Some(&ring), &Change::Expiry(rule.clone())).unwrap();
            let again = plan(Some(&ring), &Change::Expiry(rule));
            assert_eq!(again, Err(PlanError::NothingToChange));
        }
        assert_ne!(ring.hash(), hash);
        let rows = [
            ("x", None, None),
            ("x", Some(7_000), Some(7_000)),
            ("s/1", None, Some(11_000)),
            ("s/1", Some(7_000), Some(7_000)),
            ("s/1", Some(500_000), Some(101_000)),
            ("s/long/1", None, Some(1_001_000)),
            ("s/long/1", Some(500_000), Some(500_000)),
            ("cart/1", None, Some(6_000)),
            ("cart/1", Some(u64::MAX), Some(u64::MAX)),
        ];
        for (key, wanted, until) in rows {
            let lasts = ring.expiry_of(key.as_bytes(), 1_000, wanted);
            assert_eq!(lasts, until, "{key} {wanted:?}");
        }
        for prefix in ["s/", "s/long/", "cart/"] {
            let gone = Change::Expiry(rule(prefix, None, None));
            ring = plan(Some(&ring), &gone).unwrap();
            assert_eq!(plan(Some(&ring), &gone), Err(PlanError::NothingToChange));
        }
        assert!(ring.membership.expiry.is_empty());
    }

    #[test]
    fn a_ring_holds_so_many_rules() {
        let mut ring = owned_by(&["a", "b"], None);
        for n in 0..MAX_EXPIRY_RULES {
            let rule = rule(&n.to_string(), Some(1), None);
            ring = plan(Some(&ring), &Change::Expiry(rule)).unwrap();
        }
        let more = Change::Expiry(rule("x", Some(1), None));
        assert_eq!(plan(Some(&ring), &more), Err(PlanError::TooManyRules));
        let other = Change::Expiry(rule("7", Some(2), None));
        assert!(plan(Some(&ring), &other).is_ok());
    }
}
