//! Ends the terms of some partitions before this node fetches what it has lost of them.
//!
//! With its records the node has lost acknowledgements that a coordinator may still count. Another owner could complete
//! that majority after this node has read it, and the write would then be on too few owners. So the node reads only
//! owners that refuse every term in which it may have acknowledged anything.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::PromiseTerms;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::dynamo::terms::{TermCall, TermTable};
use crate::dynamo::version::Term;

/// How long one call may take.
const CALL_TIME: Duration = Duration::from_secs(1);

/// One call learns the promises, and the next raises them. A slow disk may need more.
const CALLS: usize = 5;

/// The terms that end the earlier ones, and the owners that have promised them.
#[derive(Debug, Clone, Default)]
pub(super) struct TermEnding {
    epoch: u64,
    terms: TermTable,
    /// The latest promises of the other owners.
    promises: BTreeMap<NodeId, TermTable>,
}

impl TermEnding {
    /// Forgets a partition, so that its terms are ended anew after another loss.
    pub(super) fn forget(&mut self, partition: Partition) {
        self.terms.set(partition, Term::NONE);
    }

    /// Whether this owner's records of the partition may be read now.
    pub(super) fn allows(&self, ring: &Ring, partition: Partition, owner: &NodeId) -> bool {
        let term = self.terms.of(partition);
        let has_promised = self
            .promises
            .get(owner)
            .is_some_and(|it| it.of(partition) >= term);
        // No node holds a term once the upgrade to a shard has begun.
        !ring.has_strong_rules()
            || ring.membership.keys.is_some()
            || term > Term::NONE && has_promised
    }

    /// Has as many other owners as answer promise a new term for these partitions. The holders then take a higher one.
    pub(super) async fn advance(
        &mut self,
        node: &NodeContext,
        ring: &Ring,
        partitions: &[Partition],
    ) {
        if self.epoch != ring.epoch {
            *self = Self {
                epoch: ring.epoch,
                ..Self::default()
            };
        }
        let me = node.me();
        let others = |it: Partition| ring.placement(it).owners.iter().filter(|id| **id != me);
        let mut silent = Vec::new();
        for _ in 0..CALLS {
            let is_due = |id: &NodeId| {
                let lacks = |it: &Partition| {
                    others(*it).any(|own| own == id) && !self.allows(ring, *it, id)
                };
                !silent.contains(id) && partitions.iter().any(lacks)
            };
            let due: Vec<_> = ring.members.iter().filter(|it| is_due(&it.id)).collect();
            if due.is_empty() {
                return;
            }
            let call = TermCall {
                epoch: ring.epoch,
                begun: self.terms.clone(),
                asked: TermTable::default(),
            };
            let reports = join_all(due.iter().map(|it| node.ask_terms(it, &call, CALL_TIME))).await;
            for (member, report) in due.into_iter().zip(reports) {
                match report.filter(|it| it.epoch == ring.epoch) {
                    Some(report) => drop(self.promises.insert(member.id.clone(), report.promises)),
                    None => silent.push(member.id.clone()),
                }
            }
            self.choose_terms(node, ring, partitions, &silent).await;
        }
    }

    /// Chooses and promises a term for each partition that has none, if enough owners have just told their promises.
    async fn choose_terms(
        &mut self,
        node: &NodeContext,
        ring: &Ring,
        partitions: &[Partition],
        silent: &[NodeId],
    ) {
        let (me, own) = (node.me(), node.records.promises().load().clone());
        let highest = |partition: &Partition| {
            let row = ring.placement(*partition);
            let others = row.owners.iter().filter(|id| **id != me);
            // A term that has begun was promised by a majority, and so by one of this many other owners.
            let needed = (row.owners.len() - row.owners.len() / 2).min(others.clone().count());
            let told = others
                .filter(|id| !silent.contains(id))
                .filter_map(|id| self.promises.get(id));
            let told: Vec<Term> = told.map(|it| it.of(*partition)).collect();
            let is_enough = told.len() >= needed;
            is_enough.then(|| {
                (
                    *partition,
                    told.into_iter()
                        .fold(own.promises.of(*partition), Term::max),
                )
            })
        };
        let open = partitions
            .iter()
            .filter(|it| self.terms.of(**it) == Term::NONE);
        let open: Vec<_> = open.filter_map(highest).collect();
        let Some(highest) = open.iter().map(|(_, term)| *term).max() else {
            return;
        };
        let term = highest.above(ring.era(), Term::NOBODY, node.boards.time().estimate());
        let agreed: TermTable = open.into_iter().map(|(it, _)| (it, term)).collect();
        let promise = PromiseTerms {
            agreed: agreed.clone(),
            won: TermTable::default(),
        };
        if node.store.send(promise).await == Ok(Ok(())) {
            self.terms.raise(&agreed);
        }
    }
}
