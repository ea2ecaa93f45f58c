//! A term for each partition.

use serde::{Deserialize, Serialize};

use crate::dynamo::handover::PartitionSet;
use crate::dynamo::key::{PARTITIONS, Partition};
use crate::dynamo::version::Term;

/// A term for each partition. Most partitions share a few terms, so it is stored and sent as groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "TermGroups", into = "TermGroups")]
pub struct TermTable(Vec<Term>);

type TermGroups = Vec<(Term, PartitionSet)>;

/// A node's promises, and the partitions for which it holds the promised term.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnTerms {
    pub promises: TermTable,
    /// This is never stored, so a term ends with its process.
    pub held: PartitionSet,
}

impl Default for TermTable {
    fn default() -> Self {
        Self(vec![Term::NONE; usize::from(PARTITIONS)])
    }
}

impl TermTable {
    pub fn of(&self, partition: Partition) -> Term {
        self.0.get(partition.index()).copied().unwrap_or_default()
    }

    pub fn set(&mut self, partition: Partition, term: Term) {
        if let Some(own) = self.0.get_mut(partition.index()) {
            *own = term;
        }
    }

    /// Takes the higher term of each partition.
    pub fn raise(&mut self, other: &Self) {
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            *own = (*own).max(*other);
        }
    }

    /// Whether no term of the other table is higher.
    pub fn covers(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own >= other)
    }

    /// The partitions that have a term.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, Term)> {
        let all = Partition::all().zip(self.0.iter().copied());
        all.filter(|(_, term)| *term != Term::NONE)
    }
}

impl FromIterator<(Partition, Term)> for TermTable {
    fn from_iter<T: IntoIterator<Item = (Partition, Term)>>(terms: T) -> Self {
        let mut table = Self::default();
        for (partition, term) in terms {
            table.set(partition, term);
        }
        table
    }
}

impl From<TermGroups> for TermTable {
    fn from(groups: TermGroups) -> Self {
        let each =
            |(term, partitions): (Term, PartitionSet)| partitions.iter().map(move |it| (it, term));
        groups.into_iter().flat_map(each).collect()
    }
}

impl From<TermTable> for TermGroups {
    fn from(table: TermTable) -> Self {
        let mut groups = Self::new();
        for (partition, term) in table.iter() {
            match groups.iter_mut().find(|(own, _)| *own == term) {
                Some((_, partitions)) => partitions.insert(partition),
                None => groups.push((term, [partition].into_iter().collect())),
            }
        }
        groups
    }
}

impl OwnTerms {
    /// Whether this node may write in this term.
    pub fn holds(&self, partition: Partition, term: Term) -> bool {
        self.held.contains(partition) && self.promises.of(partition) == term
    }

    /// Whether this node accepts a fenced write of this term, under a ring of this era.
    pub fn accepts(&self, partition: Partition, term: Term, era: u64) -> bool {
        term.era == era && term >= self.promises.of(partition)
    }

    /// The terms after this node has promised those of `agreed`, and has won those of `won`.
    ///
    /// A term is won only if it is above the stored promise. A node therefore never holds a term twice, and so never
    /// gives one stamp to two states.
    #[must_use]
    pub fn after(&self, agreed: &TermTable, won: &TermTable) -> Self {
        let mut promises = self.promises.clone();
        promises.raise(agreed);
        promises.raise(won);
        let is_held = |it: &Partition| match promises.of(*it) {
            term if term == self.promises.of(*it) => self.held.contains(*it),
            term => term == won.of(*it),
        };
        let held = Partition::all().filter(is_held).collect();
        Self { promises, held }
    }
}
