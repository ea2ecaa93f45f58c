//! The rule that names one node as the master for Sentinel clients. It has no clock and no I/O.
//!
//! Every node accepts writes, so two nodes that briefly name different masters harm no data, and the
//! rule needs no vote.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// The choice of a master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nomination {
    /// Rises with each choice, so that a node that returns adopts the choice of the others.
    pub term: u64,
    /// The master's Redis address.
    pub address: String,
}

/// What a node tells the other members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentinelReport {
    /// Its own Redis address, if it is ready.
    pub(super) ready_at: Option<String>,
    /// The latest choice that it knows.
    pub(super) latest: Option<Nomination>,
    /// Whether the chosen node itself has told it that it is ready.
    pub(super) confirms: bool,
}

/// The master, given the reports of this node and of those that it reaches. The latest choice stands while
/// one of them finds that node ready, so one broken link moves no client.
pub(super) fn nominate(reports: &[&SentinelReport]) -> Option<Nomination> {
    let choices = reports.iter().filter_map(|it| it.latest.as_ref());
    let latest = choices.max_by_key(|it| (it.term, Reverse(&it.address)));
    let stands = |choice: &&Nomination| {
        reports.iter().any(|it| {
            it.ready_at.as_ref() == Some(&choice.address)
                || it.confirms && it.latest.as_ref() == Some(choice)
        })
    };
    latest.filter(stands).cloned().or_else(|| {
        let address = reports.iter().filter_map(|it| it.ready_at.clone()).min()?;
        let term = latest.map_or(0, |it| it.term).saturating_add(1);
        Some(Nomination { term, address })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nomination(text: &str) -> Option<Nomination> {
        let (address, term) = text.split_at_checked(1)?;
        Some(Nomination {
            term: term.parse().unwrap(),
            address: address.to_owned(),
        })
    }

    /// `a:b2!` is the ready node `a`, which knows the choice of `b` in term 2, and confirms it.
    fn report(text: &str) -> SentinelReport {
        let (own, latest) = text.split_once(':').unwrap();
        SentinelReport {
            ready_at: (!own.is_empty()).then(|| own.to_owned()),
            latest: nomination(latest.trim_end_matches('!')),
            confirms: latest.ends_with('!'),
        }
    }

    #[test]
    fn a_ready_node_is_named_until_it_fails() {
        let rows = [
            ("a new cluster", "b: a: c:", "a1"),
            ("no node is ready", ": :a1", ""),
            ("a node starts later", "a: b:b1!", "b1"),
            ("two choices at once", "a:a1! b:b1!", "a1"),
            ("the master is silent", "b:a1 c:a1", "b2"),
            ("the master drains", ":a1 b:a1 c:a1", "b2"),
            ("one link is broken", "b:a1 c:a1!", "a1"),
            ("only this node reaches it", "a:a1 b:a1", "a1"),
            ("a former master returns", "a:a1! b:b2! c:b2!", "b2"),
            ("an old choice is confirmed", "a:a1! c:b2", "a3"),
        ];
        for (case, reports, expected) in rows {
            let reports: Vec<_> = reports.split(' ').map(report).collect();
            let mut reports: Vec<_> = reports.iter().collect();
            for _ in 0..reports.len() {
                assert_eq!(nominate(&reports), nomination(expected), "{case}");
                reports.rotate_left(1);
            }
        }
    }
}
