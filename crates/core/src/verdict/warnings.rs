//! Turns the warnings and errors of a node's log into symptoms. Each becomes a notice, unless [`COVERED`] or
//! [`UNRELATED`] names it. A new warning therefore has a finding without further work.

use std::collections::BTreeMap;

use crate::wire::findings::{FindingKind as Kind, Severity, Symptom};

/// The warnings whose condition has a kind of its own, by the start of their message.
pub const COVERED: &[(&str, Kind)] = &[
    ("member unreachable", Kind::Unreachable),
    ("member clock out of sync", Kind::Clock),
    ("a cache refuses writes", Kind::CacheFull),
    ("under-replicated", Kind::TooFewMembers),
    ("site unavailable", Kind::SiteAway),
    ("this site was restored or is outdated", Kind::SiteProblem),
    ("damaged record found", Kind::Damaged),
    ("the disk is nearly full", Kind::DiskLow),
    ("the disk is full", Kind::DiskFull),
    ("memory is nearly used up", Kind::Memory),
    ("file reload failed", Kind::Credentials),
    ("a Redis client has sent", Kind::RedisUnsupported),
];

/// The warnings that are not about the health of a member. `quorate doctor` checks the limit of open files.
pub const UNRELATED: &[&str] = &["key has many siblings", "the open file limit is low"];

/// The warnings that are logged only once for a lasting condition, each with the message that ends it.
pub const LASTING: &[(&str, &str)] = &[
    ("Consul unavailable", "Consul available again"),
    ("name look-up failed", "name look-up works again"),
];

/// Any other warning is a notice for this long after its last occurrence.
const KEPT_MS: u64 = 600_000;
/// The most warnings that are remembered. A further one replaces the one that has not occurred for the longest time.
const MOST: usize = 32;
/// The most characters of an error that are remembered.
const ERROR_CHARS: usize = 400;

/// A line of the log.
#[derive(Debug, Clone, Default)]
pub struct LoggedLine {
    pub message: &'static str,
    /// The other node or the seed that the line is about, if any.
    pub subject: Option<String>,
    pub error: Option<String>,
}

/// The recent warnings of one node, by message and subject. Times are milliseconds since any fixed moment.
#[derive(Debug, Default)]
pub struct RecentWarnings(BTreeMap<(&'static str, Option<String>), Occurrences>);

#[derive(Debug)]
struct Occurrences {
    first: u64,
    last: u64,
    error: Option<String>,
}

impl RecentWarnings {
    /// Whether a line with this message must be passed to [`Self::note`].
    pub fn concerns(message: &str, is_warning: bool) -> bool {
        let mut others = COVERED.iter().map(|row| &row.0).chain(UNRELATED);
        if is_warning {
            !others.any(|start| message.starts_with(start))
        } else {
            LASTING.iter().any(|(_, end)| *end == message)
        }
    }

    pub fn note(&mut self, now: u64, line: LoggedLine) {
        self.forget_old(now);
        if let Some((start, _)) = LASTING.iter().find(|(_, end)| *end == line.message) {
            return (self.0).retain(|(message, subject), _| {
                !message.starts_with(start) || *subject != line.subject
            });
        }
        let key = (line.message, line.subject);
        let occurrences = Occurrences {
            first: self.0.get(&key).map_or(now, |it| it.first),
            last: now,
            error: line.error.map(|it| it.chars().take(ERROR_CHARS).collect()),
        };
        self.0.insert(key, occurrences);
        let oldest = self
            .0
            .iter()
            .min_by_key(|(key, it)| (is_lasting(key.0), it.last));
        if let Some(key) = oldest
            .filter(|_| self.0.len() > MOST)
            .map(|it| it.0.clone())
        {
            self.0.remove(&key);
        }
    }

    fn forget_old(&mut self, now: u64) {
        (self.0).retain(|(message, _), it| is_lasting(message) || now < it.last + KEPT_MS);
    }

    /// The symptoms of the node with this name.
    pub fn symptoms(&mut self, now: u64, node: &str) -> Vec<Symptom> {
        self.forget_old(now);
        let symptoms = self.0.iter().map(|((message, subject), it)| {
            let text = [Some(*message), it.error.as_deref()].into_iter().flatten();
            Symptom {
                severity: Severity::Notice,
                detail: text.collect::<Vec<_>>().join(": "),
                age_ms: Some(now.saturating_sub(it.first)),
                ended_ms_ago: (!is_lasting(message)).then(|| now.saturating_sub(it.last)),
                ..Symptom::new(Kind::Logged, subject.as_deref().unwrap_or(node))
            }
        });
        symptoms.collect()
    }
}

fn is_lasting(message: &str) -> bool {
    LASTING.iter().any(|(start, _)| message.starts_with(start))
}
