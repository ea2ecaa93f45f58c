//! The one rule that says whether a member is behind, from the statistics of all members.
//!
//! A hint or a lost record shows which member lacks writes. Some missed writes leave no hint, so a member is current
//! only when anti-entropy has also confirmed that its partitions equal those of the other owners. A comparison does not
//! tell which of two owners lacks a write. An unconfirmed partition therefore counts against the owner that has
//! unconfirmed partitions with more members. On a tie it counts against both.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::dynamo::node_id::NodeId;
use crate::text::counted;
use crate::wire::figures::Figures;

/// Whether a member has all the writes that it should have, as far as the members that answered can tell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Freshness {
    Current,
    /// It lacks writes, or may.
    Behind {
        /// The hints that wait for it.
        hints: u64,
        /// The partitions whose lost records it is recovering.
        recovering: u64,
        /// For each other owner, the number of shared partitions that are not confirmed as equal.
        unconfirmed: BTreeMap<String, u64>,
    },
    /// It did not answer. It may also hold writes that the other members lack.
    Unknown,
}

impl Freshness {
    /// The freshness of each member, in the order of the answers.
    pub fn of_all(answers: &[(NodeId, Option<Figures>)]) -> Vec<Self> {
        let answered = answers.iter();
        let answered = answered.filter_map(|(id, figures)| Some((id.as_str(), figures.as_ref()?)));
        let all: BTreeMap<&str, &Figures> = answered.collect();
        let judge = |name: &str| {
            // A huge key that it pulls counts as a partition.
            let recovering = all.get(name).map(|it| it.recovering + it.strong.pulls)?;
            let hints = all.values().filter_map(|holder| holder.hints.get(name));
            let hints: u64 = hints.map(|held| held.count).sum();
            let mut unconfirmed = open_comparisons(&all, name);
            let own = unconfirmed.len();
            unconfirmed.retain(|other, _| open_comparisons(&all, other).len() <= own);
            Some(if hints + recovering == 0 && unconfirmed.is_empty() {
                Self::Current
            } else {
                Self::Behind {
                    hints,
                    recovering,
                    unconfirmed,
                }
            })
        };
        let judged = answers.iter().map(|(id, _)| judge(id.as_str()));
        judged.map(|it| it.unwrap_or(Self::Unknown)).collect()
    }

    /// What a member that is behind still has to do, as the rest of a sentence about it.
    pub(super) fn reasons(&self) -> String {
        let Self::Behind {
            hints,
            recovering,
            unconfirmed,
        } = self
        else {
            return String::new();
        };
        let open = unconfirmed.iter();
        let open =
            open.map(|(other, count)| format!("{} with {other}", counted(count, "partition")));
        let open = open.collect::<Vec<_>>().join(", ");
        let reasons = [
            (*hints > 0).then(|| format!("has yet to receive {}", counted(hints, "hint"))),
            (*recovering > 0)
                .then(|| format!("is recovering {}", counted(recovering, "partition"))),
            (!open.is_empty()).then(|| format!("has yet to reconcile up to {open}")),
        ];
        let reasons: Vec<String> = reasons.into_iter().flatten().collect();
        reasons.join(", and ")
    }

    /// What the member lacks, for a cell of a table. `hints` is the number of hints that wait for it.
    pub(super) fn in_short(&self, hints: u64) -> Option<String> {
        match self {
            Self::Current => Some("no".to_owned()),
            Self::Behind { recovering, .. } if *recovering > 0 => {
                Some(counted(recovering, "partition"))
            }
            Self::Behind { .. } | Self::Unknown if hints > 0 => Some(counted(hints, "hint")),
            Self::Behind { unconfirmed, .. } => Some(format!(
                "up to {}",
                counted(unconfirmed.values().max()?, "partition")
            )),
            Self::Unknown => None,
        }
    }
}

/// For each other member, the number of unconfirmed partitions that it shares with the member `name`. Both members
/// report this number, and the larger one is used.
fn open_comparisons(all: &BTreeMap<&str, &Figures>, name: &str) -> BTreeMap<String, u64> {
    let reported = |by: &str, about: &str| all.get(by)?.unconfirmed.get(about).copied();
    let open = all.keys().filter_map(|&other| {
        let count = reported(name, other).max(reported(other, name))?;
        (count > 0).then(|| (other.to_owned(), count))
    });
    open.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::id;

    /// Builds a member's figures from a short notation. `?` means that the member did not answer. A lowercase letter
    /// names an owner with which a partition is unconfirmed. A capital letter names the target of a hint. `!` means
    /// that the member is recovering a partition.
    fn report(text: &str) -> Option<Figures> {
        let mut figures = Figures::default();
        for sign in text.chars() {
            let name = sign.to_ascii_lowercase().to_string();
            match sign {
                '?' => return None,
                '!' => figures.recovering = 1,
                'a'..='z' => *figures.unconfirmed.entry(name).or_default() += 1,
                _ => figures.hints.entry(name).or_default().count += 1,
            }
        }
        Some(figures)
    }

    #[test]
    fn a_member_is_current_only_if_nothing_waits_for_it_and_its_partitions_are_confirmed() {
        let rows = [
            ("at rest", ["", "", ""], "..."),
            ("hints wait", ["C", "", ""], "..B"),
            ("a lost disk", ["", "!", ""], ".B."),
            ("a return without hints", ["c", "c", "ab"], "..B"),
            (
                "a restart that the others have missed",
                ["", "", "ab"],
                "..B",
            ),
            ("the return of an older release", ["c", "c", ""], "..B"),
            ("two owners differ", ["b", "", ""], "BB."),
            ("a start of all", ["bc", "ac", "ab"], "BBB"),
            ("a member is away", ["cC", "c", "?"], "..?"),
        ];
        for (case, reports, expected) in rows {
            let answers = ["a", "b", "c"].map(id).into_iter().zip(reports.map(report));
            let sign = |freshness: &Freshness| match freshness {
                Freshness::Current => '.',
                Freshness::Behind { .. } => 'B',
                Freshness::Unknown => '?',
            };
            let found: String = Freshness::of_all(&answers.collect::<Vec<_>>())
                .iter()
                .map(sign)
                .collect();
            assert_eq!(found, expected, "{case}");
        }
    }
}
