//! Every node's part in the shard. It exchanges reports, learns the voters, starts the replica if this node is one of them,
//! and connects other nodes' callers with a leader that they cannot reach.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::dev::channel::AddressReceiver;
use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle,
    WrapFuture,
};
use futures_util::{StreamExt, stream};
use slog::error;
use tokio::time::sleep;

use super::board::ShardBoard;
use super::entries::{pack, unpack};
use super::founding::{ShardVoters, choose_voters};
use super::links::{Dial, LeaderLink, LinkPurpose, REDIAL_PAUSE};
use super::replica::{ReplicaParts, ShardReplica};
use crate::actors::peers::duplex::{AcceptedDuplex, Duplex};
use crate::actors::store::store_keeper::SaveMeta;
use crate::actors::view::ring_view::RingView;
use crate::dynamo::node_id::NodeId;
use crate::storage::META_SHARD;

/// How often a node without a shard looks at its ring and the reports.
const SEARCH_EVERY: Duration = Duration::from_millis(50);

pub(super) struct ShardKeeper {
    view: RingView,
    store: Recipient<SaveMeta>,
    board: ShardBoard,
    dial: Dial,
    /// The replica and its mailbox, until the voters are known.
    unstarted: Option<(ReplicaParts, AddressReceiver<ShardReplica>)>,
    listeners: BTreeMap<NodeId, SpawnHandle>,
}

impl ShardKeeper {
    pub(super) fn new(
        view: RingView,
        store: Recipient<SaveMeta>,
        replica: ReplicaParts,
        mailbox: AddressReceiver<ShardReplica>,
    ) -> Self {
        Self {
            view,
            store,
            board: replica.board.clone(),
            dial: replica.dial.clone(),
            unstarted: Some((replica, mailbox)),
            listeners: BTreeMap::new(),
        }
    }

    /// Follows the reports of these nodes, and of no others.
    fn listen_to(&mut self, nodes: &[&NodeId], ctx: &mut Context<Self>) {
        for (node, listener) in self
            .listeners
            .extract_if(.., |node, _| !nodes.contains(&node))
        {
            ctx.cancel_future(listener);
            self.board.hear(&node, None);
        }
        for &node in nodes {
            if *node != self.board.me && !self.listeners.contains_key(node) {
                let listener = listen(node.clone(), self.dial.clone(), self.board.clone());
                let listener = ctx.spawn(listener.into_actor(self));
                self.listeners.insert(node.clone(), listener);
            }
        }
    }

    fn search(&mut self, ctx: &mut Context<Self>) {
        let Some(voters) = self.choose(ctx) else {
            ctx.run_later(SEARCH_EVERY, Self::search);
            return;
        };
        let saving = self.store.send(SaveMeta(vec![(META_SHARD, pack(&voters))]));
        ctx.spawn(saving.into_actor(self).map(|saved, this, ctx| {
            if matches!(saved, Ok(Ok(()))) {
                this.take_part(voters, ctx);
            } else {
                ctx.run_later(SEARCH_EVERY, Self::search);
            }
        }));
    }

    fn choose(&mut self, ctx: &mut Context<Self>) -> Option<ShardVoters> {
        let ring = self.view.load().ring.clone()?;
        let members: Vec<_> = ring.members.iter().map(|member| &member.id).collect();
        self.listen_to(&members, ctx);
        let is_blank = self.unstarted.as_ref()?.0.log.is_blank();
        (self.board).report(|own| own.blank_at = is_blank.then_some(ring.epoch));
        choose_voters(&ring, &self.board.me, &self.board.reports())
    }

    /// Acts on voters that are saved.
    fn take_part(&mut self, voters: ShardVoters, ctx: &mut Context<Self>) {
        self.board.report(|own| {
            own.blank_at = None;
            own.voters = Some(voters.clone());
        });
        self.listen_to(&voters.0.keys().collect::<Vec<_>>(), ctx);
        let Some((parts, mailbox)) = self.unstarted.take() else {
            return;
        };
        let Some(&replica) = voters.0.get(&self.board.me) else {
            return;
        };
        if replica != parts.log.note.replica {
            error!(parts.logger, "this node has lost its replica of the shard, and no longer votes";
                "event.action" => "replica-lost");
            return;
        }
        actix::spawn(async move {
            let on_fatal = parts.on_fatal.clone();
            match Box::pin(ShardReplica::open(parts, voters)).await {
                Ok(replica) => Context::with_receiver(mailbox).into_future(replica).await,
                Err(why) => on_fatal(&format!("cannot start the shard's replica: {why}")),
            }
        });
    }
}

async fn listen(node: NodeId, dial: Dial, board: ShardBoard) {
    loop {
        if let Some(duplex) = dial(node.clone(), LinkPurpose::Reports).await {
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
async fn serve_detour(board: ShardBoard, dial: Dial, duplex: Duplex) {
    let mut leadership = board.leadership();
    let leader = leadership.borrow_and_update().clone();
    let Some(leader) = leader.filter(|it| it.node != board.me) else {
        return;
    };
    let serving = async {
        if let Some(onward) = dial(leader.node.clone(), LinkPurpose::Caller).await {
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
        let saved = self.board.own_now().voters.clone();
        match saved {
            Some(voters) => self.take_part(voters, ctx),
            None => self.search(ctx),
        }
    }
}

/// Another node has opened a link.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) enum ServeLink {
    Reports(AcceptedDuplex),
    Detour(AcceptedDuplex),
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
        };
    }
}
