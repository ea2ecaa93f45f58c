//! The latest reports of this node and of the others, and the leader that follows from them. All threads share it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::messages::Leadership;
use super::report::ShardReport;
use crate::dynamo::node_id::NodeId;
use crate::shard::ShardRoster;
use crate::wire::shard_figures::ReplicaFigures;

#[derive(Debug, Clone)]
pub(super) struct ShardBoard {
    pub(super) me: NodeId,
    own: watch::Sender<ShardReport>,
    /// It has this node's report too. That of another node is removed when its link breaks.
    reports: Arc<Mutex<BTreeMap<NodeId, ShardReport>>>,
    leadership: watch::Sender<Option<Leadership>>,
    /// The latest roster that this node's replica knows to be committed.
    committed: watch::Sender<Option<ShardRoster>>,
    /// The figures that only the replica knows.
    pub(super) measured: watch::Sender<ReplicaFigures>,
    /// Whether an operator lets the shard continue from restored rows although a member is silent.
    pub(super) is_backup_accepted: watch::Sender<bool>,
}

impl ShardBoard {
    pub(super) fn new(me: NodeId, own: ShardReport) -> Self {
        Self {
            reports: Arc::new(Mutex::new([(me.clone(), own.clone())].into())),
            me,
            own: watch::Sender::new(own),
            leadership: watch::Sender::default(),
            committed: watch::Sender::default(),
            measured: watch::Sender::default(),
            is_backup_accepted: watch::Sender::default(),
        }
    }

    pub(super) fn own(&self) -> watch::Receiver<ShardReport> {
        self.own.subscribe()
    }

    pub(super) fn own_now(&self) -> watch::Ref<'_, ShardReport> {
        self.own.borrow()
    }

    pub(super) fn leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.leadership.subscribe()
    }

    pub(super) fn reports(&self) -> MutexGuard<'_, BTreeMap<NodeId, ShardReport>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn commit_roster(&self, roster: ShardRoster) {
        self.committed.send_replace(Some(roster));
    }

    /// The latest committed roster of this node's shard that any node knows, if it is later than the saved one.
    pub(super) fn later_roster(&self) -> Option<ShardRoster> {
        let reports = self.reports();
        let committed = self.committed.borrow();
        let saved = reports.get(&self.me)?.roster.as_ref()?;
        let known = reports
            .values()
            .flat_map(|it| &it.roster)
            .chain(&*committed);
        let later = known.filter(|it| it.supersedes(saved));
        later.max_by_key(|it| (it.generation, it.since)).cloned()
    }

    /// The address that the saved roster has for a node.
    pub(super) fn address_of(&self, node: &NodeId) -> Option<String> {
        Some(
            self.own_now()
                .roster
                .as_ref()?
                .home_on(node)?
                .address
                .clone(),
        )
    }

    /// Changes this node's report.
    pub(super) fn report(&self, change: impl FnOnce(&mut ShardReport)) {
        let mut report = self.own.borrow().clone();
        change(&mut report);
        if report != *self.own.borrow() {
            self.own.send_replace(report.clone());
            self.hear(&self.me, Some(report));
        }
    }

    /// Replaces or removes a node's report. The leader is the node of this shard that claims the highest term.
    pub(super) fn hear(&self, node: &NodeId, report: Option<ShardReport>) {
        let mut reports = self.reports();
        match report {
            Some(report) => reports.insert(node.clone(), report),
            None => reports.remove(node),
        };
        let own = self.own.borrow();
        let claims = reports.iter().filter_map(|(node, report)| {
            let term = report.leads.filter(|_| report.lineage() == own.lineage())?;
            let node = node.clone();
            Some(Leadership { node, term })
        });
        let leader = claims.max_by_key(|claim| claim.term);
        if leader != *self.leadership.borrow() {
            self.leadership.send_replace(leader);
        }
    }
}
