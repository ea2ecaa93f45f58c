//! When a node asks for a term, agrees to one, and has won one.
//!
//! Each node has an opinion on the best owner of a partition: the fittest one that answers, and among equals the first
//! in the order in which owners decide ordinary writes. A node asks if that is itself, and agrees if that is the asker.
//! So a node that alone has lost the holder cannot take its term, and the first owner gets its partitions back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Fitness, OwnTerms, TermReport, TermTable};
use crate::dynamo::handover::PartitionSet;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::{MemberNumber, Ring};
use crate::dynamo::version::Term;

/// A node that has asked in vain for this long leaves the partition to the next owner, for as long again. Links that
/// fail in one direction could otherwise leave every owner waiting for another one.
const PATIENCE: Duration = Duration::from_secs(2);

/// This node at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Elector<'a> {
    pub view: &'a View,
    pub ring: &'a Ring,
    pub terms: &'a OwnTerms,
    pub fitness: Fitness,
    /// The partitions with a huge key on which this node is far behind.
    pub pulling: &'a PartitionSet,
    /// The time since the node's start.
    pub age: Duration,
}

/// What one node knows of the others, and the terms that it asks for.
#[derive(Debug, Default)]
pub struct Election {
    /// The latest reports of the nodes that answer.
    reports: BTreeMap<NodeId, TermReport>,
    /// The nodes whose latest call has failed or is overdue. A node that was never called is in neither set.
    silent: BTreeSet<NodeId>,
    asked: TermTable,
    /// Since when this node has asked for each partition without a break.
    asking_since: BTreeMap<Partition, Duration>,
}

impl Election {
    /// Takes the outcome of a call to another node.
    pub fn heard(&mut self, node: &NodeId, report: Option<TermReport>) {
        if let Some(report) = report {
            self.silent.remove(node);
            self.reports.insert(node.clone(), report);
        } else {
            self.reports.remove(node);
            self.silent.insert(node.clone());
        }
    }

    /// Forgets the nodes that are no longer called.
    pub fn retain(&mut self, is_called: impl Fn(&NodeId) -> bool) {
        self.reports.retain(|id, _| is_called(id));
        self.silent.retain(is_called);
    }

    pub fn report_of(&self, node: &NodeId) -> Option<&TermReport> {
        self.reports.get(node)
    }

    pub fn is_silent(&self, node: &NodeId) -> bool {
        self.silent.contains(node)
    }

    /// The terms that this node asks for.
    pub fn asked(&self) -> &TermTable {
        &self.asked
    }

    /// Whether an owner answers, and counts for the majorities of a partition.
    pub fn counts(&self, me: Elector, partition: Partition, owner: &NodeId) -> bool {
        if *owner == me.view.me {
            return me.view.votes_on(partition);
        }
        let abstains = |it: &TermReport| it.abstains.contains(partition);
        !self.silent.contains(owner) && !self.reports.get(owner).is_some_and(abstains)
    }

    pub fn reaches_majority(&self, me: Elector, partition: Partition) -> bool {
        (me.ring.placement(partition)).has_majority(|owner| self.counts(me, partition, owner))
    }

    /// See [`TermReport::declines`].
    pub fn declines(&self, me: Elector, partition: Partition) -> bool {
        let since = self.asking_since.get(&partition);
        let is_in_vain = since.is_some_and(|since| me.age >= *since + PATIENCE);
        is_in_vain || me.pulling.contains(partition) || !self.reaches_majority(me, partition)
    }

    /// The best owner of a partition, unless all decline it.
    fn best<'a>(&self, me: Elector<'a>, partition: Partition) -> Option<&'a NodeId> {
        let fitness = |owner: &NodeId| match self.reports.get(owner) {
            _ if !self.counts(me, partition, owner) => None,
            _ if *owner == me.view.me => (!self.declines(me, partition)).then_some(me.fitness),
            Some(report) => (!report.declines.contains(partition)).then_some(report.fitness),
            None => Some(Fitness::Fit),
        };
        let owners = me.ring.deciders(&me.ring.placement(partition).owners);
        let willing = owners.filter_map(|owner| Some((fitness(owner)?, owner)));
        willing.min_by_key(|(fitness, _)| *fitness).map(|it| it.1)
    }

    /// Those of the terms that another node asks for to which this node agrees.
    pub fn agreed(&self, me: Elector, asked: &TermTable) -> TermTable {
        let agrees = |(partition, term): &(Partition, Term)| {
            let node = me.ring.numbered(MemberNumber(term.holder()));
            let is_asker = |best: &NodeId| node.is_some_and(|it| it.id == *best);
            me.view.votes_on(*partition) && self.best(me, *partition).is_none_or(is_asker)
        };
        asked.iter().filter(agrees).collect()
    }

    /// The highest promise for a partition that this node knows of.
    fn highest(&self, me: Elector, partition: Partition) -> Term {
        let others = self.reports.values().filter(|it| it.epoch == me.ring.epoch);
        let others = others.map(|it| it.promises.of(partition));
        others.fold(me.terms.promises.of(partition), Term::max)
    }

    /// Updates the terms that this node asks for, and returns whether it asks for a new one. `time` is the cluster's.
    pub fn review(&mut self, me: Elector, time: u64) -> bool {
        let (era, number) = (me.ring.era(), me.ring.number_of(&me.view.me));
        let (mut new, mut highest) = (PartitionSet::default(), Term::NONE);
        self.asking_since
            .retain(|_, since| me.age < *since + 2 * PATIENCE);
        for partition in Partition::all() {
            let known = self.highest(me, partition);
            // A holder that meets a higher promise asks again.
            let is_held = known.era == era && me.terms.holds(partition, known);
            if is_held || self.best(me, partition) != Some(&me.view.me) {
                self.asked.set(partition, Term::NONE);
                if is_held || !self.declines(me, partition) {
                    self.asking_since.remove(&partition);
                }
                continue;
            }
            self.asking_since.entry(partition).or_insert(me.age);
            let asked = self.asked.of(partition);
            if asked.era != era || asked < known || asked <= me.terms.promises.of(partition) {
                new.insert(partition);
                highest = highest.max(known);
            }
        }
        let term = number.map_or(Term::NONE, |it| highest.above(era, it.0, time));
        new.iter().for_each(|it| self.asked.set(it, term));
        new != PartitionSet::default()
    }

    /// The asked terms that enough other owners have promised. This node stores its own promise last, so that asking in
    /// vain does not fence it off from the holder.
    pub fn won(&self, me: Elector) -> TermTable {
        let is_won = |(partition, term): &(Partition, Term)| {
            let has_promised = |owner: &NodeId| {
                let report = self.reports.get(owner);
                let has_term = report.is_some_and(|it| it.promises.of(*partition) == *term);
                (*owner == me.view.me || has_term) && self.counts(me, *partition, owner)
            };
            me.ring.placement(*partition).has_majority(has_promised)
        };
        self.asked.iter().filter(is_won).collect()
    }
}
