//! Decides which results a strict read may return for a key that only one client writes. It does no I/O.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// The padding of a whole value, and of a member. Some sets grow large enough to be stored in rows.
const VALUE_BYTES: usize = 1000;
const MEMBER_BYTES: usize = 200;

/// What a key holds. Each write raises its *level* by one: the version of a whole value, the sum of a counter, or
/// the size of a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CachedKind {
    Value,
    Counter,
    Set,
}

/// One key, and what its client knows of it.
#[derive(Debug)]
pub(super) struct CachedKey {
    pub(super) name: String,
    pub(super) is_evictable: bool,
    /// The parameter of its writes that sets a lifetime, if any.
    lifetime: &'static str,
    kind: CachedKind,
    /// The number of its writes, which is also the version of the last one.
    attempted: u64,
    /// The writes with an unknown outcome. They may appear at any time.
    unknown: BTreeSet<u64>,
    /// The level that a read must show unless the key was evicted.
    level: u64,
    /// The writes that were acknowledged since the last read.
    recent: u64,
    /// Whether a read has missed it since its last acknowledged write.
    is_gone: bool,
}

impl CachedKey {
    pub(super) fn new(
        (name, lifetime): (String, &'static str),
        kind: CachedKind,
        is_evictable: bool,
    ) -> Self {
        Self {
            name,
            is_evictable,
            lifetime,
            kind,
            attempted: 0,
            unknown: BTreeSet::new(),
            level: 0,
            recent: 0,
            is_gone: true,
        }
    }

    /// The method, the further parameters and the body of the next write.
    pub(super) fn next_write(&mut self) -> (&'static str, String, Value) {
        self.attempted += 1;
        let (version, lifetime) = (self.attempted, self.lifetime.to_owned());
        match self.kind {
            CachedKind::Value => {
                let value =
                    json!({"value": {"version": version, "padding": "x".repeat(VALUE_BYTES)}});
                ("PUT", lifetime + "&clock=latest", value)
            }
            CachedKind::Counter => ("PATCH", lifetime, json!({"add": 1})),
            CachedKind::Set => (
                "PATCH",
                lifetime,
                json!({"insert": [format!("{version:x>MEMBER_BYTES$}")]}),
            ),
        }
    }

    /// Records the outcome of the write that [`Self::next_write`] has returned.
    pub(super) fn wrote(&mut self, is_acknowledged: bool) {
        if !is_acknowledged {
            self.unknown.insert(self.attempted);
            return;
        }
        self.level = match self.kind {
            CachedKind::Value => self.attempted,
            CachedKind::Counter | CachedKind::Set => self.level + 1,
        };
        (self.recent, self.is_gone) = (self.recent + 1, false);
    }

    /// Judges the values of a read. Returns whether the key is newly missing, or else the violation.
    pub(super) fn judge(&mut self, values: &[Value]) -> Result<bool, String> {
        let level = |value: &Value| match self.kind {
            CachedKind::Value => value.get("version")?.as_u64(),
            CachedKind::Counter => value.as_u64(),
            CachedKind::Set => Some(value.as_array()?.len() as u64),
        };
        let shown = values.iter().map(|it| level(it).unwrap_or(u64::MAX)).max();
        let verdict = self.verdict(shown);
        let (expected, was_gone) = (self.level, self.is_gone);
        (self.recent, self.is_gone) = (0, was_gone || shown.is_none());
        if self.is_evictable && self.kind != CachedKind::Value {
            self.level = shown.unwrap_or(0);
        }
        let Some(verdict) = verdict else {
            return Ok(shown.is_none() && !was_gone);
        };
        let shown = shown.map_or_else(|| "nothing".to_owned(), |it| it.to_string());
        let (name, kind) = (&self.name, self.kind);
        Err(format!(
            "{verdict} {name}: a read of this {kind:?} showed {shown}, and its client knew of {expected}"
        ))
    }

    fn verdict(&self, shown: Option<u64>) -> Option<&'static str> {
        let level = shown.unwrap_or(0);
        if level > self.attempted {
            Some("PHANTOM")
        } else if !self.is_evictable {
            (level < self.level).then_some("LOST")
        } else if self.kind == CachedKind::Value {
            let is_old = level < self.level + u64::from(self.is_gone);
            (shown.is_some() && is_old && !self.unknown.contains(&level)).then_some("RESURRECTED")
        } else {
            // After an eviction the key has only the writes that followed it.
            let is_whole = level == self.level || level <= self.recent;
            (self.unknown.is_empty() && !is_whole).then_some("TORN")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a history, and returns the first word of the first violation.
    ///
    /// In the history, `+` is an acknowledged write, and `?` is a write with an unknown outcome. `-` is a read that
    /// finds nothing, and a digit is a read that finds that level.
    fn first_violation(kind: CachedKind, is_evictable: bool, history: &str) -> Option<String> {
        let mut key = CachedKey::new(("k".into(), ""), kind, is_evictable);
        history.chars().find_map(|step| {
            if "+?".contains(step) {
                key.next_write();
                key.wrote(step == '+');
                return None;
            }
            let shown = step.to_digit(10).map(|level| match kind {
                CachedKind::Value => json!({"version": level}),
                CachedKind::Counter => json!(level),
                CachedKind::Set => json!((0..level).collect::<Vec<_>>()),
            });
            Some(
                key.judge(shown.as_slice())
                    .err()?
                    .split(' ')
                    .next()?
                    .to_owned(),
            )
        })
    }

    #[test]
    fn a_missing_key_is_a_violation_unless_it_is_under_a_rule_and_nothing_old_or_partial_is_shown()
    {
        use CachedKind::{Counter, Set, Value};
        for (kind, is_evictable, history, verdict) in [
            (Value, true, "-+1-+2?23-", None),
            (Value, false, "-+1-", Some("LOST")),
            (Counter, false, "+++2", Some("LOST")),
            (Value, true, "++1", Some("RESURRECTED")),
            (Value, true, "+-1", Some("RESURRECTED")),
            (Value, true, "?+-1", None),
            (Value, true, "+2", Some("PHANTOM")),
            (Counter, true, "+++3+1+2-+1", None),
            (Counter, true, "+++3+2", Some("TORN")),
            (Set, true, "+++3-3", Some("TORN")),
            (Set, true, "+++31", Some("TORN")),
        ] {
            assert_eq!(
                first_violation(kind, is_evictable, history).as_deref(),
                verdict,
                "{history}"
            );
        }
    }
}
