//! Three nodes that exchange their terms until nothing changes.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::dynamo::fixture::{all_strong, id, member, owned_by};
use crate::dynamo::handover::PartitionSet;
use crate::dynamo::key::Partition;
use crate::dynamo::replica_state::View;
use crate::dynamo::version::Term;

const NAMES: [&str; 3] = ["a", "b", "c"];

struct Voter {
    view: View,
    terms: OwnTerms,
    fitness: Fitness,
    election: Election,
}

/// The owners of all partitions, and the directed links on which calls fail.
struct Electorate {
    voters: Vec<Voter>,
    cut: Vec<(usize, usize)>,
    age: Duration,
}

fn partition() -> Partition {
    Partition::new(7).unwrap()
}

fn candidate<'a>(
    view: &'a View,
    terms: &'a OwnTerms,
    fitness: Fitness,
    age: Duration,
) -> Elector<'a> {
    let ring = view.ring.as_ref().unwrap();
    Elector {
        view,
        ring,
        terms,
        fitness,
        pulling: Box::leak(Box::default()),
        age,
    }
}

impl Voter {
    fn answer(&mut self, asked: &TermTable, age: Duration) -> TermReport {
        let before = self.terms.clone();
        let me = candidate(&self.view, &before, self.fitness, age);
        self.terms = before.after(&self.election.agreed(me, asked), &TermTable::default());
        let declined = Partition::all().filter(|it| self.election.declines(me, *it));
        TermReport {
            epoch: me.ring.epoch,
            promises: self.terms.promises.clone(),
            abstains: Partition::all()
                .filter(|it| !self.view.votes_on(*it))
                .collect(),
            declines: declined.collect(),
            fitness: self.fitness,
            ..TermReport::default()
        }
    }
}

impl Electorate {
    fn new() -> Self {
        let mut ring = all_strong(owned_by(&NAMES, None));
        ring.members = NAMES.map(member).into();
        let voter = |name| Voter {
            view: View::without_ring(id(name)).under(Arc::new(ring.clone()), member(name).data_id),
            terms: OwnTerms::default(),
            fitness: Fitness::Fit,
            election: Election::default(),
        };
        let mut all = Self {
            voters: NAMES.map(voter).into(),
            cut: Vec::new(),
            age: Duration::ZERO,
        };
        assert_eq!(all.holder_after(3), Some(0));
        all
    }

    /// Every node calls the others, once in a quarter of a second. Returns the node that a majority lets write then.
    fn holder_after(&mut self, rounds: usize) -> Option<usize> {
        for caller in (0..3).cycle().take(3 * rounds) {
            self.age += Duration::from_millis(83);
            let asked = self.voters[caller].election.asked().clone();
            for other in (0..3).filter(|it| *it != caller) {
                let is_heard = !self.cut.contains(&(caller, other));
                let report = is_heard.then(|| self.voters[other].answer(&asked, self.age));
                self.voters[caller]
                    .election
                    .heard(&id(NAMES[other]), report);
            }
            let voter = &mut self.voters[caller];
            let me = candidate(&voter.view, &voter.terms, voter.fitness, self.age);
            voter.election.review(me, 0);
            voter.terms = voter
                .terms
                .after(&TermTable::default(), &voter.election.won(me));
        }
        self.voters.iter().position(|voter| {
            let term = voter.terms.promises.of(partition());
            let accepting = self
                .voters
                .iter()
                .filter(|it| it.terms.accepts(partition(), term, 5));
            voter.terms.holds(partition(), term) && accepting.count() >= 2
        })
    }

    fn term(&self, node: usize) -> Term {
        self.voters[node].terms.promises.of(partition())
    }
}

#[test]
fn the_next_owner_takes_over_from_one_that_is_cut_off_and_gives_the_partition_back() {
    let mut all = Electorate::new();
    all.cut = vec![(0, 1), (1, 0), (0, 2), (2, 0)];
    assert_eq!(all.holder_after(3), Some(1));
    all.cut.clear();
    assert_eq!(all.holder_after(4), Some(0));
}

#[test]
fn a_node_that_alone_has_lost_the_holder_does_not_disturb_it() {
    let mut all = Electorate::new();
    let term = all.term(0);
    all.cut = vec![(0, 1), (1, 0)];
    assert_eq!(all.holder_after(40), Some(0));
    assert_eq!([0, 1, 2].map(|node| all.term(node)), [term; 3]);
}

#[test]
fn a_holder_that_stops_is_full_hangs_or_has_lost_records_is_relieved() {
    for fitness in [Fitness::HandedOver, Fitness::Full, Fitness::Stalled] {
        let mut all = Electorate::new();
        all.voters[0].fitness = fitness;
        assert_eq!(all.holder_after(3), Some(1), "{fitness:?}");
        all.voters.iter_mut().for_each(|it| it.fitness = fitness);
        assert_eq!(
            all.holder_after(3),
            Some(0),
            "if all are {fitness:?}, the first one serves"
        );
    }
    let mut all = Electorate::new();
    all.voters[0].view.doubtful = true;
    assert_eq!(all.holder_after(3), Some(1));
}

#[test]
fn whichever_links_fail_some_owner_that_reaches_another_one_becomes_the_holder() {
    let links: Vec<_> = (0..9)
        .map(|n| (n / 3, n % 3))
        .filter(|(from, to)| from != to)
        .collect();
    for failed in 0..(1 << links.len()) - 1 {
        let mut all = Electorate::new();
        all.cut = (links.iter().enumerate())
            .filter(|(n, _)| failed >> n & 1 == 1)
            .map(|it| *it.1)
            .collect();
        all.voters[0].terms.held = PartitionSet::default();
        assert!(
            (0..40).any(|_| all.holder_after(1).is_some()),
            "{:?}",
            all.cut
        );
    }
}

#[test]
fn p20_a_node_never_holds_a_term_twice() {
    let mut all = Electorate::new();
    let (term, terms) = (all.term(0), &mut all.voters[0].terms);
    terms.held = PartitionSet::default();
    let again = terms.after(&TermTable::default(), &terms.promises);
    assert!(!again.holds(partition(), term));
    assert_eq!(all.holder_after(3), Some(0));
    assert!(all.term(0) > term);
}

#[test]
fn a_table_survives_its_encoding_as_groups() {
    let term = |it: Partition| Term {
        era: 3,
        number: u64::from(it.number() % 3),
    };
    let table: TermTable = Partition::all().skip(9).map(|it| (it, term(it))).collect();
    let encoded = rmp_serde::to_vec(&table).unwrap();
    assert!(encoded.len() < 150, "{}", encoded.len());
    assert_eq!(rmp_serde::from_slice::<TermTable>(&encoded).unwrap(), table);
}
