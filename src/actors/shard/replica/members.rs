//! Keeps the roster in step: the leader changes it, and every replica follows what is committed.

use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::Precondition;
use openraft::vote::leader_id_std::CommittedLeaderId;
use slog::info;

use super::opening::RunEnd;
use super::{ReplicaRole, ShardReplica};
use crate::actors::shard::entries::{membership_of, roster_of};
use crate::actors::shard::report::ShardReport;
use crate::clock::monotonic;
use crate::shard::{HeardReplica, ReplicaProgress, RosterFacts, RosterStep, ShardRoster};

/// A learner is current if it has what the leader had this long ago.
const CATCH_UP_TIME: Duration = Duration::from_millis(500);

impl ShardReplica {
    /// The latest roster in this replica's log that it knows to be committed.
    pub(super) fn committed_roster(&self) -> Option<ShardRoster> {
        let metrics = self.run.raft.metrics();
        let committed = metrics.borrow_watched().committed_membership_config.clone();
        roster_of(&committed, &self.run.roster)
    }

    /// Acts on the saved roster, and notes what the other replicas have reported.
    pub(super) fn follow_roster(&mut self, ctx: &mut Context<Self>) {
        let board = &self.parts.board;
        if let Some(committed) = self.committed_roster() {
            board.commit_roster(committed);
        }
        let Some(saved) = board.own_now().roster.clone() else {
            return;
        };
        let id = self.parts.store.replica();
        let is_removed = !saved.has(id) && !self.parts.store.is_blank();
        if is_removed || saved.generation != self.run.roster.generation {
            return self.end_run(RunEnd::Outdated, ctx);
        }
        self.run.network.follow(&saved, id);
        let reports = board.reports();
        let mut floors = self.parts.floors.borrow_mut();
        floors.retain(|replica, _| saved.has(*replica));
        let is_silent = |node: &_| saved.home_on(node).is_some() && !reports.contains_key(node);
        self.silent_since.retain(|node, _| is_silent(node));
        for (replica, home) in saved.replicas() {
            let floor = floors.entry(replica).or_default();
            match reports.get(&home.node) {
                Some(report) if report.replica == replica => {
                    floor.kept = floor.kept.max(report.kept);
                }
                Some(_) => {}
                None => {
                    self.silent_since
                        .entry(home.node.clone())
                        .or_insert_with(monotonic);
                }
            }
        }
    }

    /// Lets the votes of callers confirm this leader, unless its log has a roster that is not committed.
    fn name_witnesses(&self) {
        let id = self.parts.store.replica();
        let metrics = self.run.raft.metrics().borrow_watched().clone();
        let is_latest = metrics.membership_config == metrics.committed_membership_config;
        let roster = self.committed_roster().filter(|_| is_latest);
        let witnesses = roster.map(|it| it.witnesses_of(id));
        (self.parts.board).report(|own| own.witnesses = witnesses.unwrap_or_default());
    }

    /// `None` also while some member has a newer ring, which may have members that this node would remove.
    fn next_step(&mut self, roster: &ShardRoster) -> Option<RosterStep> {
        let now = monotonic();
        if now >= self.earlier_kept.0 + CATCH_UP_TIME {
            self.earlier_kept = (now, self.run.marks.sent.get());
        }
        let heard_of = |report: &ShardReport| HeardReplica {
            id: report.replica,
            progress: if report.is_blank {
                ReplicaProgress::Blank
            } else if report.saved.is_some()
                && report.roster.as_ref() == Some(roster)
                && report.kept >= self.earlier_kept.1
            {
                ReplicaProgress::Current
            } else {
                ReplicaProgress::Behind
            },
            is_full: report.is_full,
        };
        let ring = self.parts.view.load().ring.clone()?;
        let reports = self.parts.board.reports();
        (reports.values().all(|report| report.epoch <= ring.epoch)).then_some(())?;
        let heard = reports
            .iter()
            .map(|(node, report)| (node.clone(), heard_of(report)));
        let silences = self
            .silent_since
            .iter()
            .map(|(node, since)| (node.clone(), now - *since));
        roster.next_step(&RosterFacts {
            ring: &ring,
            leader: self.parts.store.replica(),
            heard: heard.collect(),
            silences: silences.collect(),
        })
    }

    /// Takes the next step towards the voters that the ring calls for, if this replica leads.
    pub(super) fn change_roster(&mut self, ctx: &mut Context<Self>) {
        let (ReplicaRole::Leading(term), false) = (self.role, self.is_changing_roster) else {
            return;
        };
        let Some(roster) = self.committed_roster() else {
            return;
        };
        self.name_witnesses();
        let Some(step) = self.next_step(&roster) else {
            return self.yield_to_master(term, &roster);
        };
        if step == RosterStep::HandOver {
            self.yield_lead(term, "its replica moves to another member");
            return;
        }
        let metrics = self.run.raft.metrics().borrow_watched().clone();
        let next = roster.after(&step);
        let Ok(membership) = membership_of(&next) else {
            return;
        };
        let unchanged = [
            Precondition::CommittedLeaderId {
                committed_leader_id: CommittedLeaderId::new(term),
            },
            Precondition::LastMembershipLogId {
                last_membership_log_id: *metrics.committed_membership_config.log_id(),
            },
        ];
        self.is_changing_roster = true;
        self.parts.board.report(|own| own.witnesses.clear());
        let raft = self.run.raft.clone();
        let turn = self.turn;
        let changing = async move {
            let appending = raft.append_membership(membership, EntryPayload::Blank, unchanged);
            let id = Some(appending.await.ok()?.log_id);
            // The metrics may follow the answer.
            let waiting = raft.wait(None);
            let is_shown = waiting.metrics(|it| *it.committed_membership_config.log_id() >= id, "");
            is_shown.await.ok()
        };
        ctx.spawn(changing.into_actor(self).map(move |changed, this, _| {
            if this.turn == turn && changed.is_some() {
                this.is_changing_roster = false;
                this.log_roster(&next);
            } else if this.turn == turn {
                this.follow("a change of the voters was refused");
            }
        }));
    }

    fn log_roster(&self, roster: &ShardRoster) {
        let [voters, learners] = [&roster.voters, &roster.learners].map(|replicas| {
            let mut nodes = Vec::from_iter(replicas.values().map(|home| home.node.as_str()));
            nodes.sort_unstable();
            if nodes.is_empty() {
                nodes.push("none");
            }
            nodes.join(",")
        });
        info!(self.parts.logger, "the shard's replicas have changed"; "event.action" => "replicas-changed",
            "quorate.shard.voters" => voters, "quorate.shard.learners" => learners);
    }
}
