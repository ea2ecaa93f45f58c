//! Keeps a link to every other member while this node has subscribers.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::fut::wrap_future;
use actix::{Actor, AsyncContext, Context, SpawnHandle};
use tokio::time::{Instant, sleep, timeout};

use super::feed::{FEED_PATH, FeedCall, FeedReply, WAIT_TIME};
use super::hub::{ChannelHub, ChannelState, LinkState};
use super::mailbox::Dismissal;
use crate::actors::ring::node_context::{NodeContext, follow_members};
use crate::dynamo::node_id::NodeId;

/// The interval at which the ring is checked for new members, and a failed call is repeated.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// For this long a member may fail to answer before its link ends. No message is lost meanwhile.
const CALL_TIME: Duration = Duration::from_secs(3);

/// The most topics in one call.
const TOPICS_AT_ONCE: usize = 1024;

/// One for each node.
#[derive(Debug)]
pub struct ChannelRelay {
    node: NodeContext,
    hub: ChannelHub,
    links: BTreeMap<NodeId, SpawnHandle>,
}

/// The link to one member. `send` makes one attempt of a call.
pub(super) struct ChannelLink<F> {
    pub(super) hub: ChannelHub,
    pub(super) me: NodeId,
    pub(super) member: NodeId,
    pub(super) send: F,
}

impl ChannelRelay {
    /// A relay for the subscribers of this hub.
    pub fn new(node: NodeContext, hub: ChannelHub) -> Self {
        let links = BTreeMap::new();
        Self { node, hub, links }
    }

    fn follow_ring(&mut self, ctx: &mut Context<Self>) {
        self.hub.lock().feeds.retain(|_, feed| !feed.is_abandoned());
        let view = self.node.view.load();
        let Some(ring) = &view.ring else { return };
        let others = (ring.members.iter().map(|it| &it.id)).filter(|id| **id != view.me);
        let gone = follow_members(&mut self.links, others, |id| {
            let (node, member) = (self.node.clone(), id.clone());
            let send = async move |call: &FeedCall| {
                let ring = node.view.load().ring.clone();
                let ring = ring.filter(|_| node.reaches(&member))?;
                let reply = node.ask((&ring, &member), FEED_PATH, call, WAIT_TIME + CALL_TIME);
                reply.await.ok()
            };
            let (hub, me, member) = (self.hub.clone(), view.me.clone(), id.clone());
            let link = ChannelLink {
                hub,
                me,
                member,
                send,
            };
            ctx.spawn(wrap_future(link.run()))
        });
        for (id, task) in gone {
            ctx.cancel_future(task);
            self.hub.change(|state| state.links.remove(&id));
        }
    }
}

impl Actor for ChannelRelay {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(CHECK_EVERY, Self::follow_ring);
    }
}

impl<F: AsyncFn(&FeedCall) -> Option<Option<FeedReply>>> ChannelLink<F> {
    pub(super) async fn run(self) {
        self.hub.change(|state| {
            state
                .links
                .insert(self.member.clone(), LinkState::default())
        });
        loop {
            self.hub
                .until(|state| state.own.needs_links() || self.is_behind(state))
                .await;
            let link = fastrand::u64(..);
            self.hub.change(|state| {
                let untold = state.own.all().map(|(topic, _)| topic).collect();
                state.links.entry(self.member.clone()).or_default().untold = untold;
            });
            let opened = self.open(link).await;
            let has_ended_well = match opened {
                Some(counts) => tokio::select! {
                    ended = self.keep_telling(link, counts) => ended.is_some(),
                    ended = self.poll(link) => ended.is_some(),
                },
                None => false,
            };
            if !has_ended_well {
                self.hub.change(|state| {
                    dismiss_since(state, opened.map(|_| Instant::now()));
                    state.links.entry(self.member.clone()).or_default().is_down = true;
                });
                sleep(CHECK_EVERY).await;
            }
        }
    }

    fn is_behind(&self, state: &ChannelState) -> bool {
        let link = state.links.get(&self.member);
        link.is_some_and(|link| !link.is_down && link.told < state.version)
    }

    /// Tells the member all topics, and dismisses the subscribers who may have missed what it has
    /// published before. Returns the number of calls.
    async fn open(&self, link: u64) -> Option<u64> {
        let mut number = 0;
        loop {
            let (call, version) = self.next_count(link, number);
            let reply = timeout(CALL_TIME, (self.send)(&call)).await.ok()???;
            number += 1;
            let is_complete = self.hub.change(|state| {
                let link = state
                    .links
                    .get_mut(&self.member)
                    .filter(|it| it.untold.is_empty())?;
                (link.told, link.is_down) = (version?, false);
                dismiss_since(
                    state,
                    reply
                        .published_ago
                        .and_then(|ago| Instant::now().checked_sub(ago)),
                );
                Some(())
            });
            if is_complete.is_some() {
                return Some(number);
            }
        }
    }

    /// Tells the member each change, until this node has had no subscribers for a while.
    async fn keep_telling(&self, link: u64, mut number: u64) -> Option<()> {
        loop {
            let changed = self.hub.until(|state| self.is_behind(state));
            if timeout(WAIT_TIME, changed).await.is_err() {
                if !self.hub.lock().own.needs_links() {
                    return Some(());
                }
                continue;
            }
            let (call, version) = self.next_count(link, number);
            self.call(&call, CALL_TIME).await?;
            number += 1;
            self.hub.change(|state| {
                let link = state.links.entry(self.member.clone()).or_default();
                link.told = version.unwrap_or(link.told);
            });
        }
    }

    /// The call for some untold topics, and the version that it completes, if any.
    fn next_count(&self, link: u64, number: u64) -> (FeedCall, Option<u64>) {
        let state = &mut *self.hub.lock();
        let untold = &mut state.links.entry(self.member.clone()).or_default().untold;
        let counts = untold
            .extract_if(|_| true)
            .take(TOPICS_AT_ONCE)
            .map(|topic| {
                let count = state.own.get(&topic).map_or(0, BTreeMap::len);
                (topic, count)
            });
        (
            FeedCall::count(self.me.clone(), link, number, counts),
            untold.is_empty().then_some(state.version),
        )
    }

    /// Passes the member's messages on until it stops. `None` if the link breaks.
    async fn poll(&self, link: u64) -> Option<()> {
        let mut confirmed = 0;
        loop {
            let call = FeedCall::poll(self.me.clone(), link, confirmed);
            let reply = self.call(&call, WAIT_TIME + CALL_TIME).await?;
            if reply.is_last {
                return Some(());
            }
            for message in reply.messages {
                let (channel, payload) = message.into_parts();
                self.hub.pass(&channel, &payload, false).await;
                confirmed += 1;
            }
        }
    }

    /// Repeats a call until it is answered. `None` if the link has ended.
    async fn call(&self, call: &FeedCall, time: Duration) -> Option<FeedReply> {
        let attempts = async {
            loop {
                match (self.send)(call).await {
                    Some(reply) => return reply,
                    None => sleep(CHECK_EVERY).await,
                }
            }
        };
        timeout(time, attempts).await.ok()?
    }
}

impl ChannelHub {
    /// Dismisses all subscribers that count on messages, since some may have been lost.
    pub fn dismiss_all(&self) {
        dismiss_since(&self.lock(), Some(Instant::now()));
    }
}

/// Dismisses the subscribers who counted on messages at this moment.
fn dismiss_since(state: &ChannelState, moment: Option<Instant>) {
    for mailbox in state.mailboxes() {
        let mut mailbox = mailbox.lock();
        if mailbox.confirmed.is_some_and(|since| Some(since) <= moment) {
            mailbox.dismiss(Dismissal::Missed);
        }
    }
}
