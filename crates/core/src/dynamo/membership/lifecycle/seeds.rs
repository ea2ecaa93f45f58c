//! The outcomes of greeting the seeds. They explain why a new node waits, and show whether it is a
//! seed itself.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::LifecycleMachine;
use crate::dynamo::ring::{Level, Member};

/// Seeds listed individually. The rest are counted.
const MOST_LISTED: usize = 8;

/// With how many NEW nodes, itself included, a node founds a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expect {
    /// It founds none.
    JoinOnly,
    /// With this many nodes.
    Nodes(usize),
    /// With this many nodes, if one of the seeds turns out to be this node.
    IfSeed(usize),
}

/// The outcome of greeting a seed. A seed with several addresses takes the first variant that
/// applies to any: some may be unused, and a name that also leads to other nodes is not this
/// node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SeedOutcome {
    /// A member of a cluster.
    Member,
    /// A node that is in no cluster either.
    New,
    /// A node that has another cluster secret.
    OtherSecret,
    /// A node of a release that cannot work with this one.
    OtherRelease,
    /// A server without TLS, although this node has a secret.
    WithoutTls,
    /// A server that is not the peer listener of a node.
    Stranger,
    /// This node.
    Itself,
    /// No answer.
    Silent,
    /// The name has no address.
    Nowhere,
}

impl fmt::Display for SeedOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Member => "is in a cluster",
            Self::New => "is also waiting",
            Self::OtherSecret => {
                "refuses this node: the cluster secrets differ; compare --cluster-secret-file on \
                 both nodes"
            }
            Self::OtherRelease => {
                return write!(
                    f,
                    "refuses this node: the releases cannot work together; compare quorate \
                     --version on both nodes. From a release before 0.7.0, {}",
                    Level::WAYS_UP
                );
            }
            Self::WithoutTls => {
                return write!(
                    f,
                    "does not use TLS: check that it has --cluster-secret-file, and that this is \
                     its --peer address. If it runs 0.1.0, {}",
                    Level::WAYS_UP
                );
            }
            Self::Stranger => "is not the peer address of a node: check that node's --peer",
            Self::Itself => "is this node",
            Self::Silent => "does not answer",
            Self::Nowhere => "does not resolve: check the host name",
        })
    }
}

/// The seeds, and the last outcome for each address.
#[derive(Debug, Default)]
pub(super) struct SeedOutcomes {
    /// The addresses of each seed.
    addresses: BTreeMap<String, BTreeSet<String>>,
    /// By address, of members too.
    outcomes: BTreeMap<String, SeedOutcome>,
}

impl SeedOutcomes {
    /// Replaces the seeds. The node does not greet its own address.
    pub(super) fn found(&mut self, seeds: BTreeMap<String, BTreeSet<String>>, own: &str) {
        self.addresses = seeds;
        self.outcomes.insert(own.to_owned(), SeedOutcome::Itself);
    }

    pub(super) fn greeted(&mut self, address: String, outcome: SeedOutcome) {
        self.outcomes.insert(address, outcome);
    }

    /// Drops the outcomes of addresses that are no longer greeted.
    pub(super) fn keep(&mut self, me: &Member, known: &[Member]) {
        let seeds = &self.addresses;
        let is_seed = |address: &String| seeds.values().any(|all| all.contains(address));
        let is_known = |address: &String| known.iter().any(|m| m.addresses.peer == *address);
        self.outcomes.retain(|address, _| {
            *address == me.addresses.peer || is_seed(address) || is_known(address)
        });
    }

    /// Whether one of the seeds is this node. A host name that all nodes share may briefly resolve
    /// to this node alone. A single seed therefore counts only if it is a loopback address.
    fn include_this_node(&self) -> bool {
        let many = self.addresses.len() > 1;
        self.addresses.values().any(|all| {
            let is_own = self.outcome(all) == Some(SeedOutcome::Itself);
            is_own && (many || all.iter().all(|address| is_loopback(address)))
        })
    }

    /// The outcome of a seed; `None` if it was not greeted yet.
    fn outcome(&self, addresses: &BTreeSet<String>) -> Option<SeedOutcome> {
        if addresses.is_empty() {
            return Some(SeedOutcome::Nowhere);
        }
        let outcomes = addresses.iter().filter_map(|at| self.outcomes.get(at));
        outcomes.min().copied()
    }
}

/// Whether a resolved address is a loopback address.
fn is_loopback(address: &str) -> bool {
    address.starts_with("127.") || address.starts_with("[::1]:")
}

/// Lists the blocking outcomes first.
impl fmt::Display for SeedOutcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seeds = self.addresses.iter();
        let mut told: Vec<(SeedOutcome, String)> = seeds
            .filter_map(|(seed, all)| {
                let place = match all.first() {
                    Some(one) if all.len() == 1 && one != seed => format!("{seed} ({one})"),
                    Some(_) | None => seed.clone(),
                };
                Some((self.outcome(all)?, place))
            })
            .collect();
        told.sort_by_key(|(outcome, _)| Reverse(*outcome));
        for (n, (outcome, place)) in told.iter().take(MOST_LISTED).enumerate() {
            let before = if n == 0 { ": " } else { "; " };
            write!(f, "{before}{place} {outcome}")?;
        }
        match told.len().saturating_sub(MOST_LISTED) {
            0 => Ok(()),
            1 => write!(f, "; and 1 more seed"),
            more => write!(f, "; and {more} more seeds"),
        }
    }
}

impl LifecycleMachine {
    /// The outcome of the last greeting to an address.
    pub fn outcome_at(&self, address: &str) -> Option<SeedOutcome> {
        self.seeds.outcomes.get(address).copied()
    }

    /// How many NEW nodes it takes to found a cluster, if this one may.
    pub(super) fn expect(&self) -> Option<usize> {
        match self.me.expect {
            Expect::JoinOnly => None,
            Expect::Nodes(nodes) => Some(nodes),
            Expect::IfSeed(nodes) => self.seeds.include_this_node().then_some(nodes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "10.0.0.1:8082";

    /// Seeds with their addresses, what came of greeting these, and whether this node is a seed.
    type Row<'a> = (
        &'a [(&'a str, &'a [&'a str])],
        &'a [(&'a str, SeedOutcome)],
        bool,
    );

    fn seeds(all: &[(&str, &[&str])], outcomes: &[(&str, SeedOutcome)]) -> SeedOutcomes {
        let owned = |all: &[&str]| all.iter().map(ToString::to_string).collect();
        let found = all
            .iter()
            .map(|(seed, all)| ((*seed).to_owned(), owned(all)));
        let mut seeds = SeedOutcomes::default();
        seeds.found(found.collect(), OWN);
        for (address, outcome) in outcomes {
            seeds.greeted((*address).to_owned(), *outcome);
        }
        seeds
    }

    #[test]
    fn a_node_recognises_itself_among_its_seeds_whatever_the_seed_is_called() {
        let other: (&str, &[&str]) = ("n2:1", &["10.0.0.2:1"]);
        let (both, v6) = (
            ["127.0.0.1:8082", "[::1]:8082"],
            ("[::1]:8082", SeedOutcome::Silent),
        );
        let rows: [Row<'_>; 8] = [
            // A name of its own address, which is not greeted.
            (&[("n1:8082", &[OWN]), other], &[], true),
            (&[("n1:8082", &["10.0.0.9:8082"]), other], &[], false),
            (
                &[("n1:8082", &["10.0.0.9:8082"]), other],
                &[("10.0.0.9:8082", SeedOutcome::Itself)],
                true,
            ),
            // IPv4 and IPv6, of which it listens on one.
            (
                &[("n1:8082", &both), other],
                &[("127.0.0.1:8082", SeedOutcome::Itself), v6],
                true,
            ),
            // A name that all nodes have in common.
            (
                &[("all:8082", &[OWN, "10.0.0.3:8082"]), other],
                &[("10.0.0.3:8082", SeedOutcome::New)],
                false,
            ),
            // The same, as long as nobody else is there.
            (&[("all:8082", &[OWN])], &[], false),
            (
                &[("n1:8082", &both)],
                &[("127.0.0.1:8082", SeedOutcome::Itself), v6],
                true,
            ),
            (&[], &[], false),
        ];
        for (row, (all, outcomes, is_listed)) in rows.into_iter().enumerate() {
            assert_eq!(
                seeds(all, outcomes).include_this_node(),
                is_listed,
                "row {row}"
            );
        }
    }

    #[test]
    fn each_seed_is_told_with_what_came_of_it_and_trouble_first() {
        let all: [(&str, &[&str]); 5] = [
            ("10.0.0.2:1", &["10.0.0.2:1"]),
            ("10.0.0.3:1", &["10.0.0.3:1"]),
            ("n1:8082", &[OWN]),
            ("n4:1", &["10.0.0.4:1"]),
            ("n5:1", &[]),
        ];
        let seeds = seeds(
            &all,
            &[
                ("10.0.0.2:1", SeedOutcome::New),
                ("10.0.0.4:1", SeedOutcome::Silent),
            ],
        );
        assert_eq!(
            seeds.to_string(),
            ": n5:1 does not resolve: check the host name; n4:1 (10.0.0.4:1) does not \
            answer; n1:8082 (10.0.0.1:8082) is this node; 10.0.0.2:1 is also waiting"
        );
    }

    #[test]
    fn many_seeds_are_counted_and_old_ones_forgotten() {
        let names: Vec<String> = (10..30).map(|n| format!("10.0.0.{n}:1")).collect();
        let own = names
            .iter()
            .map(|name| (name.clone(), BTreeSet::from([name.clone()])));
        let mut seeds = SeedOutcomes::default();
        seeds.found(own.collect(), OWN);
        for name in &names {
            seeds.greeted(name.clone(), SeedOutcome::Silent);
        }
        assert!(
            seeds.to_string().ends_with("; and 12 more seeds"),
            "{seeds}"
        );
        seeds.found(BTreeMap::new(), OWN);
        let me = crate::dynamo::fixture::member("n1");
        seeds.keep(&me, &[]);
        assert!(seeds.outcomes.is_empty(), "{seeds:?}");
    }
}
