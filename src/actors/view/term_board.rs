//! What a node knows of the terms of strong keys.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;

use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{MemberNumber, Ring};
use crate::dynamo::terms::{OwnTerms, RuleProgress, TermTable};
use crate::dynamo::version::Term;

/// What operators are shown of the strong keys at one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StrongFigures {
    /// The partitions for which this node is the holder.
    pub held: usize,
    /// How often this node has taken a partition over from another holder since its start.
    pub takeovers: u64,
    /// The partitions of this node for which it reaches no majority of owners.
    pub without_majority: usize,
    /// The other owners of those partitions that do not answer, or count for nothing.
    pub silent: Vec<NodeId>,
    /// What a pending change of the strong rules waits for, such as "n2 to deliver its hints".
    pub waiting_for: Vec<String>,
    /// How many keys had concurrent values when they last became strong, as far as this node has heard.
    pub keys_with_siblings: u64,
}

/// How far this node and the others are with the pending changes of the strong rules.
#[derive(Debug, Clone, Default)]
pub struct RuleSettlement {
    /// The epoch for which this node has made its progress.
    pub epoch: u64,
    pub own: RuleProgress,
    /// This node's promises when it began to compare, if a rule is being removed. A later takeover may have left a write
    /// of a dead holder, so the comparison is void then.
    pub compared_under: Option<TermTable>,
    pub keys_with_siblings: u64,
    /// The least progress of all nodes, and the epoch for which it holds.
    pub least: (u64, RuleProgress),
}

/// The holders of all partitions, and what else the actors for strong keys share.
#[derive(Debug, Default)]
pub struct TermBoard {
    begun: ArcSwap<TermTable>,
    figures: Mutex<StrongFigures>,
    settlement: Mutex<RuleSettlement>,
}

/// This node's own promises and terms. Only the store keeper changes them, after it has stored the promises.
#[derive(Debug, Clone, Default)]
pub struct PromiseBoard(Arc<ArcSwap<OwnTerms>>);

impl RuleSettlement {
    /// This node's progress under a ring of this epoch.
    pub fn progress(&self, epoch: u64, promises: &TermTable) -> RuleProgress {
        if self.epoch != epoch {
            RuleProgress::Begun
        } else if self.compared_under.iter().any(|it| it != promises) {
            self.own.min(RuleProgress::Delivered)
        } else {
            self.own
        }
    }
}

impl TermBoard {
    /// The highest terms that are known to have begun.
    pub fn begun(&self) -> Arc<TermTable> {
        self.begun.load_full()
    }

    pub fn term(&self, partition: Partition) -> Term {
        self.begun.load().of(partition)
    }

    /// The holder of a partition under this ring, as far as this node has heard.
    pub fn holder<'a>(&self, ring: &'a Ring, partition: Partition) -> Option<&'a NodeId> {
        let term = Some(self.term(partition)).filter(|it| it.era == ring.era())?;
        Some(&ring.numbered(MemberNumber(term.holder()))?.id)
    }

    /// Notes terms that have begun. Those of another era than `era` are left out.
    pub fn note_begun(&self, terms: &TermTable, era: u64) {
        if !self.begun.load().covers(terms) {
            let current: TermTable = terms.iter().filter(|(_, it)| it.era == era).collect();
            self.begun.rcu(|known| {
                let mut raised = TermTable::clone(known);
                raised.raise(&current);
                raised
            });
        }
    }

    pub fn figures(&self) -> StrongFigures {
        (self.figures.lock().unwrap_or_else(PoisonError::into_inner)).clone()
    }

    pub fn publish(&self, figures: StrongFigures) {
        *self.figures.lock().unwrap_or_else(PoisonError::into_inner) = figures;
    }

    pub fn settlement(&self) -> MutexGuard<'_, RuleSettlement> {
        (self.settlement.lock()).unwrap_or_else(PoisonError::into_inner)
    }
}

impl PromiseBoard {
    pub fn load(&self) -> arc_swap::Guard<Arc<OwnTerms>> {
        self.0.load()
    }

    pub fn publish(&self, terms: OwnTerms) {
        self.0.store(Arc::new(terms));
    }
}
