//! Every node's part in the shard. It exchanges reports, saves the latest roster, serves the copies of its rows, and
//! connects other nodes' callers with a leader that they cannot reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle,
    WrapFuture,
};
use futures_util::{FutureExt, StreamExt, stream};
use tokio::time::sleep;

use super::board::ShardBoard;
use super::entries::{pack, unpack};
use super::founding::first_roster;
use super::links::{LeaderLink, LinkPurpose, REDIAL_PAUSE, RosterDial};
use super::row_copy::send_rows;
use crate::actors::peers::duplex::{AcceptedDuplex, Duplex};
use crate::actors::store::store_keeper::SaveMeta;
use crate::actors::view::ring_view::RingView;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::shard::ShardRoster;
use crate::storage::{META_SHARD, ShardRows};

/// How often it looks at its ring and the reports.
const REVIEW_EVERY: Duration = Duration::from_millis(50);

pub(super) struct ShardKeeper {
    pub(super) view: RingView,
    pub(super) store: Recipient<SaveMeta>,
    pub(super) rows: Arc<dyn ShardRows>,
    pub(super) board: ShardBoard,
    pub(super) dial: RosterDial,
    pub(super) listeners: BTreeMap<NodeId, SpawnHandle>,
}

impl ShardKeeper {
    /// Follows the reports of the replicas. The leader also needs those of the other members, and so does a node that
    /// hears no leader, since its roster may be outdated.
    fn listen(&mut self, ring: &Ring, ctx: &mut Context<Self>) {
        let leader = self.board.leadership().borrow().clone().map(|it| it.node);
        let needs_all = leader.as_ref().is_none_or(|it| *it == self.board.me);
        let members = ring.members.iter().filter(|_| needs_all);
        let mut nodes = BTreeSet::from_iter(members.map(|it| it.id.clone()).chain(leader));
        let own = self.board.own_now();
        let replicas = own.roster.iter().flat_map(ShardRoster::replicas);
        nodes.extend(replicas.map(|(_, home)| home.node.clone()));
        drop(own);
        nodes.remove(&self.board.me);
        for (node, listener) in self
            .listeners
            .extract_if(.., |node, _| !nodes.contains(node))
        {
            ctx.cancel_future(listener);
            self.board.hear(&node, None);
        }
        for node in nodes {
            if !self.listeners.contains_key(&node) {
                let listener = follow_reports(node.clone(), self.dial.clone(), self.board.clone());
                let listener = ctx.spawn(listener.into_actor(self));
                self.listeners.insert(node, listener);
            }
        }
    }

    /// The roster to save next.
    fn news(&mut self, ctx: &mut Context<Self>) -> Option<ShardRoster> {
        let ring = self.view.load().ring.clone().filter(|it| it.has_shard())?;
        self.listen(&ring, ctx);
        if self.board.own_now().epoch != ring.epoch {
            self.board.report(|own| own.epoch = ring.epoch);
        }
        if self.board.own_now().roster.is_some() {
            return self.board.later_roster();
        }
        first_roster(&ring, &self.board.me, &self.board.reports())
    }

    /// A roster is saved before the node reports it or acts on it.
    fn review(&mut self, ctx: &mut Context<Self>) {
        let Some(roster) = self.news(ctx) else {
            ctx.run_later(REVIEW_EVERY, Self::review);
            return;
        };
        let saving = self.store.send(SaveMeta(vec![(META_SHARD, pack(&roster))]));
        ctx.spawn(saving.into_actor(self).map(|saved, this, ctx| {
            if matches!(saved, Ok(Ok(()))) {
                this.board.report(|own| own.roster = Some(roster));
            }
            ctx.run_later(REVIEW_EVERY, Self::review);
        }));
    }
}

async fn follow_reports(node: NodeId, dial: RosterDial, board: ShardBoard) {
    loop {
        if let Some(duplex) = dial.to(&node, LinkPurpose::Reports).await {
            let mut receive = |report: bytes::Bytes| board.hear(&node, unpack(&report).ok());
            duplex.run(&mut stream::pending(), &mut receive).await;
            board.hear(&node, None);
        }
        sleep(REDIAL_PAUSE).await;
    }
}

async fn send_reports(board: ShardBoard, duplex: Duplex) {
    let mut own = board.own();
    own.mark_changed();
    let reports = stream::unfold(own, |mut own| async move {
        own.changed().await.ok()?;
        let report = pack(&*own.borrow_and_update());
        Some((vec![report], own))
    });
    duplex.run(&mut reports.boxed_local(), &mut drop).await;
}

/// Connects a caller with the leader on a third node, for as long as this node hears that leader.
async fn serve_detour(board: ShardBoard, dial: RosterDial, duplex: Duplex) {
    let mut leadership = board.leadership();
    let leader = leadership.borrow_and_update().clone();
    let Some(leader) = leader.filter(|it| it.node != board.me) else {
        return;
    };
    let serving = async {
        if let Some(onward) = dial.to(&leader.node, LinkPurpose::Caller).await {
            let onward = LeaderLink::to_executor(onward, leader.node, board);
            onward.serve(duplex).await;
        }
    };
    tokio::select! {
        biased;
        () = serving => {}
        _ = leadership.changed() => {}
    }
}

impl Actor for ShardKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.review(ctx);
    }
}

/// Another node has opened a link.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) enum ServeLink {
    Reports(AcceptedDuplex),
    Detour(AcceptedDuplex),
    /// For the rows of the replica with this id.
    Rows(u64, AcceptedDuplex),
}

impl Handler<ServeLink> for ShardKeeper {
    type Result = ();

    fn handle(&mut self, link: ServeLink, _: &mut Context<Self>) {
        match link {
            ServeLink::Reports(accepted) => {
                accepted().map(|duplex| actix::spawn(send_reports(self.board.clone(), duplex)))
            }
            ServeLink::Detour(accepted) => accepted().map(|duplex| {
                actix::spawn(serve_detour(self.board.clone(), self.dial.clone(), duplex))
            }),
            ServeLink::Rows(replica, accepted) => accepted().map(|duplex| {
                actix::spawn(
                    send_rows(self.rows.clone(), self.board.clone(), replica, duplex).map(drop),
                )
            }),
        };
    }
}
