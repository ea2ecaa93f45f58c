//! Takes and keeps the terms of this node's partitions, while the ring has a strong rule. [`Election`] has the rules.
//!
//! The keeper calls every member a few times a second. One call carries the terms that it asks for and those that have
//! begun, for all partitions, and tells whether that member still answers. The keeper also passes a write on to its
//! holder, for a coordinator whose own link to the holder is cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseActFuture,
    ResponseFuture, WrapFuture,
};
use bytes::Bytes;
use slog::info;
use tokio::time::{Instant, timeout};

use crate::actors::peers::client::To;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::{PromiseTerms, Settle};
use crate::actors::view::ring_view::View;
use crate::actors::view::term_board::StrongFigures;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::{Member, Ring};
use crate::dynamo::terms::{
    Election, Elector, Fitness, RuleProgress, TermCall, TermReport, TermTable,
};
use crate::wire::peer::BATCH_PATH;
use crate::wire::ring::encode_ring;
use crate::wire::strong::RelayCall;

/// How often the keeper looks at the ring and at its calls, with and without a strong rule.
const TICK: Duration = Duration::from_millis(50);
const IDLE_TICK: Duration = Duration::from_millis(250);

/// The pause between two calls to a member, unless this node has news or asks for a term.
const CALL_EVERY: Duration = Duration::from_millis(250);

/// A member that has not answered in this time counts as lost.
const CALL_TIME: Duration = Duration::from_millis(700);

/// A node answers after this time even if its promises are not stored yet. A later call finds them.
const PROMISE_TIME: Duration = Duration::from_millis(400);

/// A store that has not answered in this time counts as stalled.
const STALL_TIME: Duration = Duration::from_millis(700);

/// The only actor that asks for terms.
pub struct TermKeeper {
    node: NodeContext,
    election: Election,
    started: Instant,
    /// When each node is called next; `None` while a call to it is under way.
    calls: BTreeMap<NodeId, Option<Instant>>,
    /// The nodes for which there is news that their running call lacks.
    outdated: BTreeSet<NodeId>,
    /// Since when the store owes the answer to a probe, and when the next probe is due.
    probed: Option<Instant>,
    next_probe: Instant,
    is_storing: bool,
    takeovers: u64,
}

/// Another node's call.
#[derive(Debug, Message)]
#[rtype(result = "TermReport")]
pub struct AnswerTerms(pub TermCall);

/// Sends another node's batch to a holder, once.
#[derive(Debug, Message)]
#[rtype(result = "Result<Bytes, Fault>")]
pub struct AnswerRelay(pub RelayCall);

impl TermKeeper {
    pub fn new(node: NodeContext) -> Self {
        Self {
            node,
            election: Election::default(),
            started: Instant::now(),
            calls: BTreeMap::new(),
            outdated: BTreeSet::new(),
            probed: None,
            next_probe: Instant::now(),
            is_storing: false,
            takeovers: 0,
        }
    }

    fn fitness(&self, view: &View) -> Fitness {
        let boards = &self.node.boards;
        if self
            .probed
            .is_some_and(|since| since.elapsed() >= STALL_TIME)
        {
            Fitness::Stalled
        } else if boards.health().of(&view.me).is_full() {
            Fitness::Full
        } else if !boards.handovers().gate.decides() {
            Fitness::HandedOver
        } else {
            Fitness::Fit
        }
    }

    /// Runs a job with this node as it is now, if its ring has a strong rule and it has no shard.
    fn as_elector<T>(&mut self, job: impl FnOnce(&mut Self, Elector) -> T) -> Option<T> {
        let (view, terms) = (
            self.node.view.load(),
            self.node.records.promises().load().clone(),
        );
        let pulling = &self.node.records.pulls().far_behind();
        let me = Elector {
            view: &view,
            ring: view
                .ring
                .as_deref()
                .filter(|ring| ring.has_strong_rules() && !self.node.boards.has_shard())?,
            terms: &terms,
            fitness: self.fitness(&view),
            pulling,
            age: self.started.elapsed(),
        };
        Some(job(self, me))
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let has_rules = self.as_elector(|this, me| {
            this.probe_store(ctx);
            this.advance(me, ctx);
            this.publish(me);
        });
        if has_rules.is_none() && !self.calls.is_empty() {
            self.calls.retain(|_, due| due.is_none());
            self.election = Election::default();
            let figures = StrongFigures {
                takeovers: self.takeovers,
                ..StrongFigures::default()
            };
            self.node.boards.terms().publish(figures);
        }
        ctx.run_later(has_rules.map_or(IDLE_TICK, |()| TICK), Self::tick);
    }

    fn probe_store(&mut self, ctx: &mut Context<Self>) {
        let now = Instant::now();
        if self.probed.is_none() && now >= self.next_probe {
            (self.probed, self.next_probe) = (Some(now), now + CALL_EVERY);
            let settled = self.node.store.send(Settle).into_actor(self);
            ctx.spawn(settled.map(|_, this, _| this.probed = None));
        }
    }

    /// Asks for terms, stores those that are won or have begun, and makes the calls that are due.
    fn advance(&mut self, me: Elector, ctx: &mut Context<Self>) {
        if self.election.review(me, self.node.boards.time().estimate()) {
            self.call_all_soon();
        }
        let (won, begun) = (self.election.won(me), self.node.boards.terms().begun());
        let has_news = !me.terms.promises.covers(&won) || !me.terms.promises.covers(&begun);
        if has_news && !self.is_storing {
            self.store(TermTable::clone(&begun), won, ctx);
        }
        // A node that has just left may still have hints for the keys of a pending rule.
        let is_pending = !me.ring.pending_prefixes().is_empty();
        let parting = me
            .view
            .parting
            .iter()
            .filter(|it| is_pending && me.ring.member(&it.id).is_none());
        let others = me
            .ring
            .members
            .iter()
            .chain(parting)
            .filter(|it| it.id != me.view.me);
        let others: Vec<&Member> = others.collect();
        let is_called = |id: &NodeId| others.iter().any(|it| it.id == *id);
        self.election.retain(is_called);
        self.calls.retain(|id, due| due.is_none() || is_called(id));
        let now = Instant::now();
        for member in others {
            let due = self.calls.entry(member.id.clone()).or_insert(Some(now));
            if due.take_if(|due| *due <= now).is_some() {
                self.call(me.ring, member, ctx);
            }
        }
    }

    fn call_all_soon(&mut self) {
        for (node, due) in &mut self.calls {
            match due {
                Some(due) => *due = Instant::now(),
                None => drop(self.outdated.insert(node.clone())),
            }
        }
    }

    fn store(&mut self, agreed: TermTable, won: TermTable, ctx: &mut Context<Self>) {
        self.is_storing = true;
        let asked = PromiseTerms {
            agreed,
            won: won.clone(),
        };
        let stored = self.node.store.send(asked).into_actor(self);
        ctx.spawn(stored.map(move |outcome, this, ctx| {
            this.is_storing = false;
            if matches!(outcome, Ok(Ok(()))) {
                this.as_elector(|this, me| {
                    this.announce(me, &won);
                    this.advance(me, ctx);
                });
            }
        }));
    }

    /// Tells the other nodes of the terms that this node has begun to hold.
    fn announce(&mut self, me: Elector, won: &TermTable) {
        let board = self.node.boards.terms();
        let held: TermTable = won
            .iter()
            .filter(|(it, term)| me.terms.holds(*it, *term))
            .collect();
        let had_other = |it: &Partition| {
            board
                .holder(me.ring, *it)
                .is_some_and(|it| *it != me.view.me)
        };
        let taken = held.iter().filter(|(it, _)| had_other(it)).count();
        if taken > 0 {
            self.takeovers += taken as u64;
            info!(self.node.log, "strong partitions taken over";
                "event.action" => "takeover", "quorate.partitions" => taken);
        }
        board.note_begun(&held, me.ring.era());
        if held.iter().next().is_some() {
            self.call_all_soon();
        }
    }

    fn call(&mut self, ring: &Ring, member: &Member, ctx: &mut Context<Self>) {
        let call = TermCall {
            epoch: ring.epoch,
            begun: TermTable::clone(&self.node.boards.terms().begun()),
            asked: self.election.asked().clone(),
        };
        // In a large cluster, the calls of one node stay below about sixty a second.
        let crowd = u32::try_from(ring.members.len().div_ceil(16)).unwrap_or(1);
        let pause = call
            .asked
            .iter()
            .next()
            .map_or(CALL_EVERY * crowd, |_| TICK);
        let (node, member) = (self.node.clone(), member.clone());
        let id = member.id.clone();
        let answered = async move {
            let report = node.ask_terms(&member, &call, CALL_TIME).await;
            if report.as_ref().is_some_and(|it| it.epoch < call.epoch) {
                actix::spawn(send_ring(node, member));
            }
            report
        };
        ctx.spawn(answered.into_actor(self).map(move |report, this, ctx| {
            let pause = if this.outdated.remove(&id) && report.is_some() {
                Duration::ZERO
            } else {
                pause
            };
            this.calls.insert(id.clone(), Some(Instant::now() + pause));
            this.as_elector(|this, me| {
                if let Some(report) = &report {
                    (this.node.boards.terms()).note_begun(&report.begun, me.ring.era());
                }
                let is_news = pause.is_zero() || this.election.report_of(&id) != report.as_ref();
                this.election.heard(&id, report);
                if is_news {
                    this.advance(me, ctx);
                }
            });
        }));
    }

    fn report(&self, me: Elector) -> TermReport {
        let board = self.node.boards.terms();
        let settlement = board.settlement();
        let involved =
            || Partition::all().filter(|it| me.ring.placement(*it).involves(&me.view.me));
        TermReport {
            epoch: me.ring.epoch,
            promises: me.terms.promises.clone(),
            begun: TermTable::clone(&board.begun()),
            abstains: involved().filter(|it| !me.view.votes_on(*it)).collect(),
            declines: involved()
                .filter(|it| self.election.declines(me, *it))
                .collect(),
            fitness: me.fitness,
            progress: settlement.progress(me.ring.epoch, &me.terms.promises),
            keys_with_siblings: settlement.keys_with_siblings,
        }
    }

    /// Posts the figures for operators, and how far all nodes are with a pending rule.
    fn publish(&self, me: Elector) {
        let (board, election) = (self.node.boards.terms(), &self.election);
        let mut figures = StrongFigures {
            takeovers: self.takeovers,
            ..StrongFigures::default()
        };
        let mut silent = BTreeSet::new();
        for partition in Partition::all() {
            let (placement, term) = (me.ring.placement(partition), board.term(partition));
            figures.held +=
                usize::from(term.era == me.ring.era() && me.terms.holds(partition, term));
            if placement.involves(&me.view.me) && !election.reaches_majority(me, partition) {
                figures.without_majority += 1;
                let others = placement.writers().filter(|id| **id != me.view.me);
                silent.extend(others.filter(|id| !election.counts(me, partition, id)));
            }
        }
        figures.silent = silent.into_iter().cloned().collect();
        let mut settlement = board.settlement();
        let own = settlement.progress(me.ring.epoch, &me.terms.promises);
        figures.keys_with_siblings = settlement.keys_with_siblings;
        let mut least = own;
        let mut waiting = vec![(&me.view.me, own.remaining())];
        for id in self.calls.keys() {
            let report = election.report_of(id);
            figures.keys_with_siblings += report.map_or(0, |it| it.keys_with_siblings);
            let progress = report
                .filter(|it| it.epoch == me.ring.epoch)
                .map(|it| it.progress);
            if !election.is_silent(id) || me.ring.member(id).is_some() {
                let progress = progress.unwrap_or_default();
                least = least.min(progress);
                waiting.push((id, report.map_or(Some("answer"), |_| progress.remaining())));
            }
        }
        settlement.least = (me.ring.epoch, least);
        drop(settlement);
        if !me.ring.pending_prefixes().is_empty() {
            // The nodes that have delivered only wait for the others.
            let is_cause = |it: &&str| {
                least >= RuleProgress::Delivered || Some(*it) != RuleProgress::Delivered.remaining()
            };
            waiting.sort();
            let text = |(id, step): (&NodeId, Option<&str>)| {
                Some(format!("{id} to {}", step.filter(is_cause)?))
            };
            figures.waiting_for = waiting.into_iter().filter_map(text).collect();
        }
        board.publish(figures);
    }
}

/// Sends this node's ring to a member that lacks it. No request may do so, since none is sent without a holder.
async fn send_ring(node: NodeContext, member: Member) -> Option<()> {
    let ring = node.view.load().ring.clone()?;
    let (to, body) = (
        To::node(Some(ring.cluster), &member.id),
        encode_ring(&ring).ok()?,
    );
    let sent = (node.peers).post(&member.addresses.peer, "/peer/v1/ring", body, to, CALL_TIME);
    sent.await.ok().map(drop)
}

impl Actor for TermKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.tick(ctx);
    }
}

impl Handler<AnswerTerms> for TermKeeper {
    type Result = ResponseActFuture<Self, TermReport>;

    fn handle(&mut self, AnswerTerms(call): AnswerTerms, _: &mut Context<Self>) -> Self::Result {
        let agreed = self.as_elector(|this, me| {
            (call.epoch == me.ring.epoch).then_some(())?;
            let mut agreed = this.election.agreed(me, &call.asked);
            agreed.raise(&call.begun);
            this.node
                .boards
                .terms()
                .note_begun(&call.begun, me.ring.era());
            Some(agreed).filter(|it| !me.terms.promises.covers(it))
        });
        let store = self.node.store.clone();
        let stored = async move {
            if let Some(agreed) = agreed.flatten() {
                let promise = store.send(PromiseTerms {
                    agreed,
                    won: TermTable::default(),
                });
                let _shown_in_the_report = timeout(PROMISE_TIME, actix::spawn(promise)).await;
            }
        };
        Box::pin(stored.into_actor(self).map(|(), this, _| {
            let epoch = this.node.view.load().epoch();
            let report = this.as_elector(|this, me| this.report(me));
            report.unwrap_or_else(|| TermReport {
                epoch,
                ..TermReport::default()
            })
        }))
    }
}

impl Handler<AnswerRelay> for TermKeeper {
    type Result = ResponseFuture<Result<Bytes, Fault>>;

    fn handle(&mut self, AnswerRelay(call): AnswerRelay, _: &mut Context<Self>) -> Self::Result {
        let (ring, peers) = (self.node.view.load().ring.clone(), self.node.peers.clone());
        // A call to a silent holder would only make the write's outcome unknown.
        let is_silent = self.election.is_silent(&call.to);
        Box::pin(async move {
            let ring = ring.filter(|_| !is_silent).ok_or(Fault::Unreachable)?;
            let holder = ring.member(&call.to).ok_or(Fault::Unreachable)?;
            let (address, to) = (
                &holder.addresses.peer,
                To::node(Some(ring.cluster), &holder.id),
            );
            let deadline = Instant::now() + Duration::from_millis(call.left_ms.min(60_000));
            let reply = peers.post_once(address, BATCH_PATH, call.batch, to, deadline);
            reply.await.map_err(|error| Fault::from(&error))
        })
    }
}
