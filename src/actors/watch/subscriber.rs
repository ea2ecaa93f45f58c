//! Polls every member and the shard for their commits while this node has watchers. All watchers share these calls.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, WrapFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::hub::{Coverage, WatchHub};
use super::shard_follower::ShardFollower;
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::actors::ring::node_context::{NodeContext, follow_members};
use crate::actors::store::commit_feed::{NOTICES_PATH, POLL_TIME};
use crate::actors::store::store_keeper::Settle;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::watch::{Interest, LogCursor, NoticeCall, Notices};
use crate::limits::Traffic;

/// The interval at which the ring is checked for new members, and a failed call is repeated.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The interval at which the interest is reduced to the current watchers.
const NARROW_EVERY: Duration = Duration::from_secs(20);
/// The time for a call beyond its wait.
const CALL_MARGIN: Duration = Duration::from_secs(3);
/// The pause between two calls to a member. Under load, each reply then covers many commits.
const CALL_PAUSE: Duration = Duration::from_millis(2);

/// One for each node.
#[derive(Debug, Clone)]
pub struct Subscriber {
    node: NodeContext,
    shard: Option<Rc<ShardAccess>>,
    hub: WatchHub,
    traffic: Arc<Traffic>,
    /// Signals that the state of a subscription has changed.
    changed: Rc<Notify>,
}

/// The task that polls one member. It ends when this is dropped.
struct MemberSubscription {
    task: JoinHandle<()>,
    /// Whether a call has ended, with or without an answer.
    was_called: Rc<Cell<bool>>,
}

impl Actor for Subscriber {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(NARROW_EVERY, |this, _| this.hub.narrow_interest());
        ctx.spawn(self.clone().run().into_actor(self));
        if let Some(access) = self.shard.clone() {
            ctx.spawn(self.clone().follow_shard(access).into_actor(self));
        }
    }
}

impl Subscriber {
    /// A subscriber for the watchers of this hub.
    pub fn new(
        node: NodeContext,
        shard: Option<ShardAccess>,
        hub: WatchHub,
        traffic: Arc<Traffic>,
    ) -> Self {
        let changed = Rc::default();
        Self {
            node,
            shard: shard.map(Rc::new),
            hub,
            traffic,
            changed,
        }
    }

    async fn run(self) {
        let mut interest = self.hub.interest();
        while interest.wait_for(|now| !now.is_empty()).await.is_ok() {
            let mut subscriptions = BTreeMap::new();
            let last_switch = || self.node.view.load().key_table().switched;
            let mut switched = last_switch();
            while !interest.borrow().is_empty() {
                // The former engine of a key reports no more of its changes.
                if std::mem::replace(&mut switched, last_switch()) != switched {
                    self.hub.reset_all();
                }
                self.follow_ring(&mut subscriptions);
                self.hub.cover(self.coverage(&subscriptions));
                let _changed_or_over = timeout(CHECK_EVERY, self.changed.notified()).await;
            }
            self.hub.cover(Coverage::Pending);
        }
    }

    /// Follows the shard while a watcher may want one of its keys.
    async fn follow_shard(self, access: Rc<ShardAccess>) {
        let is_wanted = |now: &Interest| {
            let view = self.node.view.load();
            (now.prefixes().iter()).any(|it| view.key_table().overlaps_shard(it))
        };
        let mut interest = self.hub.interest();
        while interest.wait_for(|now| !now.is_empty()).await.is_ok() {
            let mut follower = ShardFollower::new(access.clone(), interest.clone());
            while is_wanted(&interest.borrow()) {
                let notices = follower.next().await;
                let view = self.node.view.load();
                (self.hub).take_from_shard(notices, view.key_table(), &self.traffic);
            }
            self.hub.leave_shard();
            // A move may bring the keys of the same watchers to the shard.
            let _changed_or_over = timeout(CHECK_EVERY, interest.changed()).await;
        }
    }

    fn follow_ring(&self, subscriptions: &mut BTreeMap<NodeId, MemberSubscription>) {
        let Some(ring) = self.node.view.load().ring.clone() else {
            return;
        };
        let gone = follow_members(subscriptions, ring.members.iter().map(|it| &it.id), |id| {
            let was_called = Rc::new(Cell::new(false));
            let task = actix::spawn(self.clone().poll(id.clone(), was_called.clone()));
            MemberSubscription { task, was_called }
        });
        // A member may have left with records that no other node has.
        if !gone.is_empty() {
            self.hub.reset_all();
        }
    }

    fn coverage(&self, subscriptions: &BTreeMap<NodeId, MemberSubscription>) -> Coverage {
        let mut all = subscriptions.iter();
        if all.any(|(id, one)| !one.was_called.get() && self.node.reaches(id)) {
            Coverage::Pending
        } else {
            Coverage::Established
        }
    }

    /// Keeps one call with the current interest waiting at the member. A call with an earlier
    /// interest is not cancelled, since that would close its connection: the new one ends it.
    async fn poll(self, member: NodeId, was_called: Rc<Cell<bool>>) {
        let (mut cursor, mut interest) = (LogCursor::default(), self.hub.interest());
        let (mut calls, mut latest) = (FuturesUnordered::new(), None);
        loop {
            let call = NoticeCall {
                from: self.node.me(),
                after: cursor.position(),
                interest: interest.borrow_and_update().clone(),
            };
            if calls.is_empty() || calls.len() == 1 && latest.as_ref() != Some(&call) {
                latest = Some(call.clone());
                calls.push(self.call(&member, call));
            }
            let (call, reply) = tokio::select! {
                Some(ended) = calls.next() => ended,
                _ = interest.changed() => continue,
            };
            latest.take_if(|latest| *latest == call);
            let pause = reply.as_ref().map_or(CHECK_EVERY, |_| CALL_PAUSE);
            if let Some(reply) = reply {
                // The interest is read after the reply, so it covers all earlier watchers.
                let has_missed = cursor.advance(&call, &reply, &interest.borrow());
                if has_missed {
                    self.hub.reset_all();
                }
                self.hub
                    .notify(reply.keys.unwrap_or_default(), &self.traffic);
            }
            if !was_called.replace(true) {
                self.changed.notify_one();
            }
            sleep(pause).await;
        }
    }

    async fn call(&self, member: &NodeId, call: NoticeCall) -> (NoticeCall, Option<Notices>) {
        let (node, view) = (&self.node, self.node.view.load());
        let reply = match &view.ring {
            Some(ring) if *member != view.me => {
                let asked = node.ask((ring, member), NOTICES_PATH, &call, POLL_TIME + CALL_MARGIN);
                asked.await.ok()
            }
            Some(_) | None => {
                let own =
                    (node.records.commits()).poll(&call, async || node.store.send(Settle).await);
                own.await.ok()
            }
        };
        (call, reply)
    }
}

impl Drop for MemberSubscription {
    fn drop(&mut self) {
        self.task.abort();
    }
}
