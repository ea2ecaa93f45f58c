//! Two hubs and a link between them, with a paused clock.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{self, sleep, timeout};

use super::feed::FeedCall;
use super::hub::{ChannelHub, TooManyTopics};
use super::mailbox::{Dismissal, Mailbox};
use super::relay::ChannelLink;
use super::{ChannelTopic, TopicKind};
use crate::dynamo::node_id::NodeId;

#[derive(Clone, Copy, PartialEq)]
enum LinkFault {
    None,
    LosesReplies,
    Cut,
}

struct LinkedHubs {
    here: ChannelHub,
    there: ChannelHub,
    fault: Rc<Cell<LinkFault>>,
    calls: Rc<Cell<usize>>,
}

fn topic(name: &str) -> ChannelTopic {
    let kind = if name.contains('*') {
        TopicKind::Pattern
    } else {
        TopicKind::Channel
    };
    kind.named(name.to_owned().into())
}

impl LinkedHubs {
    async fn start() -> Self {
        time::pause();
        let hubs = Self {
            here: ChannelHub::new(1 << 20),
            there: ChannelHub::new(1 << 20),
            fault: Rc::new(Cell::new(LinkFault::None)),
            calls: Rc::default(),
        };
        let (there, fault, calls) = (hubs.there.clone(), hubs.fault.clone(), hubs.calls.clone());
        let send = async move |call: &FeedCall| {
            calls.set(calls.get() + 1);
            (fault.get() != LinkFault::Cut).then_some(())?;
            let answer = there.answer(call).await;
            (fault.get() == LinkFault::None).then_some(answer)
        };
        let [me, member] = ["a", "b"].map(|name| NodeId::new(name).unwrap());
        let hub = hubs.here.clone();
        actix::spawn(
            ChannelLink {
                hub,
                me,
                member,
                send,
            }
            .run(),
        );
        sleep(Duration::from_millis(1)).await;
        hubs
    }

    async fn subscribe(&self, id: u64, name: &str) -> Arc<Mailbox> {
        let mailbox = Arc::default();
        self.here.subscribe((id, &mailbox), &[topic(name)]).unwrap();
        self.here.confirm(&mailbox).await;
        mailbox
    }
}

/// What arrives within a minute.
async fn next(mailbox: &Mailbox) -> Option<Result<Bytes, Dismissal>> {
    let next = timeout(
        Duration::from_mins(1),
        poll_fn(|cx| mailbox.poll_next(cx, true)),
    );
    Some(next.await.ok()?.map(|(_, message)| message.payload.clone()))
}

#[actix::test]
async fn each_message_arrives_once_and_in_order_although_replies_are_lost() {
    let hubs = LinkedHubs::start().await;
    let (channel, pattern) = (
        hubs.subscribe(1, "news").await,
        hubs.subscribe(2, "n*").await,
    );
    for n in 0..20_u8 {
        hubs.fault
            .set([LinkFault::None, LinkFault::LosesReplies][usize::from(n % 3 == 0)]);
        assert_eq!(hubs.there.publish(&topic("news"), &[n]).await, Some(2));
        sleep(Duration::from_millis(70)).await;
    }
    for mailbox in [channel, pattern] {
        for n in 0..20_u8 {
            assert_eq!(next(&mailbox).await, Some(Ok(vec![n].into())));
        }
        assert_eq!(next(&mailbox).await, None);
    }
}

#[actix::test]
async fn without_subscribers_no_node_is_called() {
    let hubs = LinkedHubs::start().await;
    let mailbox = hubs.subscribe(1, "news").await;
    let before = hubs.calls.get();
    assert_eq!(hubs.there.publish(&topic("other"), b"1").await, Some(0));
    sleep(Duration::from_secs(1)).await;
    assert!(hubs.calls.get() <= before + 1);
    hubs.here.unsubscribe((1, &mailbox), &[topic("news")]);
    hubs.here.confirm(&mailbox).await;
    assert_eq!(hubs.there.publish(&topic("news"), b"1").await, Some(0));
    sleep(Duration::from_secs(5)).await;
    let before = hubs.calls.get();
    sleep(Duration::from_mins(1)).await;
    assert_eq!(hubs.calls.get(), before);
}

#[actix::test]
async fn a_subscriber_that_may_have_missed_a_message_is_dismissed() {
    for publishes in [false, true] {
        let hubs = LinkedHubs::start().await;
        let early = hubs.subscribe(1, "news").await;
        hubs.fault.set(LinkFault::Cut);
        assert_eq!(next(&early).await, Some(Err(Dismissal::Missed)));
        let during = hubs.subscribe(2, "other").await;
        sleep(Duration::from_secs(1)).await;
        if publishes {
            hubs.there.publish(&topic("other"), b"missed").await;
        }
        hubs.fault.set(LinkFault::None);
        assert_eq!(
            next(&during).await,
            publishes.then_some(Err(Dismissal::Missed))
        );
        let late = hubs.subscribe(3, "other").await;
        hubs.there.publish(&topic("other"), b"1").await;
        assert_eq!(next(&late).await, Some(Ok("1".into())));
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_stop_dismisses_subscribers_only_if_its_last_messages_may_be_lost() {
    for fault in [LinkFault::None, LinkFault::LosesReplies] {
        let hubs = LinkedHubs::start().await;
        let mailbox = hubs.subscribe(1, "news").await;
        hubs.fault.set(fault);
        hubs.there.publish(&topic("news"), b"last").await;
        hubs.there.close().await;
        assert_eq!(hubs.there.publish(&topic("news"), b"late").await, None);
        sleep(Duration::from_millis(1)).await;
        hubs.fault.set(LinkFault::Cut);
        if fault == LinkFault::None {
            assert_eq!(next(&mailbox).await, Some(Ok("last".into())));
            assert_eq!(next(&mailbox).await, None);
        } else {
            assert_eq!(next(&mailbox).await, Some(Err(Dismissal::Missed)));
        }
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_subscriber_that_never_reads_costs_the_others_nothing() {
    let hubs = LinkedHubs::start().await;
    let (stuck, reader) = (
        hubs.subscribe(1, "news").await,
        hubs.subscribe(2, "news").await,
    );
    let reading = actix::spawn(async move {
        for _ in 0..100 {
            assert!(matches!(next(&reader).await, Some(Ok(_))));
        }
    });
    for _ in 0..100 {
        hubs.there.publish(&topic("news"), &vec![0; 100_000]).await;
    }
    reading.await.unwrap();
    assert_eq!(next(&stuck).await, Some(Err(Dismissal::Unread)));
}

#[actix::test]
async fn one_subscriber_takes_at_most_half_of_the_subscriptions() {
    let (hub, mailbox) = (ChannelHub::new(1 << 20), Arc::default());
    for (kind, fitting) in [("", 1500), ("*", 512)] {
        let topics: Vec<_> = (0..fitting + 200)
            .map(|n| topic(&format!("{n}{kind}")))
            .collect();
        assert_eq!(hub.subscribe((1, &mailbox), &topics), Err(TooManyTopics));
        assert!(!mailbox.has_topics());
        assert!(hub.subscribe((1, &mailbox), &topics[..fitting]).is_ok());
        hub.unsubscribe((1, &mailbox), &topics);
        assert!(hub.subscriptions().is_empty());
    }
}
