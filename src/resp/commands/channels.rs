//! The commands of publishers and subscribers. For grants, a channel counts as that key of database 0.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::sentinel::is_event;
use crate::actors::channels::mailbox::ReceivedMessage;
use crate::actors::channels::{ChannelTopic, TopicKind};
use crate::commands::arguments::{Parsed, SYNTAX, after_name, count, fixed, is};
use crate::commands::grants::{TRACKING_ONLY, check_channel, check_length, check_message};
use crate::commands::reply::RespReply;
use crate::executor::glob;
use crate::limits::{CHANNEL_PATTERNS, REDIS_BUFFER_BYTES};
use crate::resp::client::{channel_for, is_redirected, shown_channel};
use crate::resp::database::Database;
use crate::security::tokens::{Caller, Grant};

const TOO_MANY: RespReply = fixed(
    "ERR too many subscriptions or patterns for one connection or this node; none of these was added",
);

/// Checks a subscription. A pattern must begin with a granted prefix.
pub(in crate::resp) fn check_topic(
    caller: Option<&Arc<Caller>>,
    topic: &ChannelTopic,
) -> Parsed<()> {
    match topic.kind {
        TopicKind::Event => Ok(()),
        // The grant for each invalidated key is checked when it is shown.
        TopicKind::Channel if is_redirected(topic) => Ok(()),
        TopicKind::Channel | TopicKind::Shard => check_channel(caller, Grant::Read, &topic.name),
        TopicKind::Pattern => {
            check_length("pattern", &topic.name, CHANNEL_PATTERNS.0)?;
            check_channel(caller, Grant::Read, &glob::literal_prefix(&topic.name))
        }
    }
}

pub(in crate::resp) fn message_reply((pattern, message): ReceivedMessage) -> RespReply {
    let kind = Bytes::from(if pattern.is_some() {
        "pmessage"
    } else if message.channel.kind == TopicKind::Shard {
        "smessage"
    } else {
        "message"
    });
    let parts = [
        Some(kind),
        pattern,
        Some(message.channel.name.clone()),
        Some(message.payload.clone()),
    ];
    RespReply::Push(parts.into_iter().flatten().map(RespReply::Bulk).collect())
}

/// The kind of topic that a command or a subcommand of PUBSUB is about.
fn kind_of(word: &[u8]) -> TopicKind {
    match &word.to_ascii_lowercase()[..] {
        b"psubscribe" | b"punsubscribe" | b"numpat" => TopicKind::Pattern,
        b"spublish" | b"ssubscribe" | b"sunsubscribe" | b"shardchannels" | b"shardnumsub" => {
            TopicKind::Shard
        }
        _ => TopicKind::Channel,
    }
}

/// A node that answers as a Sentinel reserves the channels of Sentinel.
fn topic_of(db: &Database, kind: TopicKind, name: &Bytes) -> ChannelTopic {
    let is_reserved = kind == TopicKind::Channel && db.server.sentinel.is_some() && is_event(name);
    let kind = if is_reserved { TopicKind::Event } else { kind };
    channel_for(db.client.id, kind.named(name.clone()))
}

/// To clients, the channels of Sentinel are ordinary channels.
fn counts_as(topic: &ChannelTopic, kind: TopicKind) -> bool {
    topic.kind == kind || (topic.kind, kind) == (TopicKind::Event, TopicKind::Channel)
}

pub(super) async fn publish(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [command, channel, payload] = &args[..] else {
        return Err(SYNTAX);
    };
    check_message(db.caller.as_ref(), channel, payload, REDIS_BUFFER_BYTES)?;
    let channel = topic_of(&db, kind_of(command), channel);
    if channel.kind == TopicKind::Event {
        return Err(fixed(
            "NOPERM this channel is reserved for Sentinel events; use another channel",
        ));
    }
    if is_redirected(&channel) {
        return Err(TRACKING_ONLY);
    }
    let reached = db.server.channels.publish(&channel, payload).await;
    reached.map(count).ok_or(fixed(
        "TRYAGAIN this node is stopping; connect to another node",
    ))
}

/// The name of a command in lower case, and its topics.
fn topics(db: &Database, args: &[Bytes]) -> (Bytes, Vec<ChannelTopic>) {
    let command = args
        .first()
        .map_or_default(|name| name.to_ascii_lowercase());
    let kind = kind_of(&command);
    let topics = after_name(args).iter().map(|name| topic_of(db, kind, name));
    (command.into(), topics.collect())
}

/// Answers once for each topic, when a message that is published from now on at any node finds the change.
async fn confirm(
    db: &Database,
    command: &Bytes,
    topics: Vec<ChannelTopic>,
    counts: Vec<usize>,
) -> RespReply {
    if topics.iter().any(|topic| topic.kind != TopicKind::Event) {
        db.server.channels.confirm(&db.client.mailbox).await;
    }
    let replies = topics.into_iter().zip(counts).map(|(topic, left)| {
        RespReply::Push(vec![
            RespReply::Bulk(command.clone()),
            RespReply::Bulk(shown_channel(&topic)),
            count(left),
        ])
    });
    RespReply::Several(replies.collect())
}

/// `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE`.
pub(super) async fn subscribe(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let (command, topics) = topics(&db, &args);
    for topic in &topics {
        check_topic(db.caller.as_ref(), topic)?;
    }
    db.client.has_subscribed.store(true, Relaxed);
    let counts = db
        .server
        .channels
        .subscribe((db.client.id, &db.client.mailbox), &topics);
    Ok(confirm(&db, &command, topics, counts.or(Err(TOO_MANY))?).await)
}

/// `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `SUNSUBSCRIBE`.
pub(super) async fn unsubscribe(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let ((command, mut topics), mailbox) = (topics(&db, &args), &db.client.mailbox);
    if topics.is_empty() {
        let kind = kind_of(&command);
        topics = mailbox.topics();
        topics.retain(|topic| counts_as(topic, kind));
        if topics.is_empty() {
            return Ok(RespReply::Push(vec![
                RespReply::Bulk(command),
                RespReply::Null,
                count(mailbox.reported(kind)),
            ]));
        }
    }
    let counts = db
        .server
        .channels
        .unsubscribe((db.client.id, mailbox), &topics);
    Ok(confirm(&db, &command, topics, counts).await)
}

/// PUBSUB, whose subcommand has been checked. It tells of the whole cluster.
pub(super) fn pubsub(db: &Database, args: &[Bytes]) -> Parsed<RespReply> {
    let [_, name, rest @ ..] = args else {
        return Err(SYNTAX);
    };
    let (hub, check) = (&db.server.channels, |name: &[u8]| {
        check_channel(db.caller.as_ref(), Grant::Read, name)
    });
    let kind = kind_of(name);
    if is(name, "numsub") || is(name, "shardnumsub") {
        rest.iter().try_for_each(|channel| check(channel))?;
        let pair = |channel: &Bytes| {
            [
                RespReply::Bulk(channel.clone()),
                count(hub.subscribers(&topic_of(db, kind, channel))),
            ]
        };
        return Ok(RespReply::Array(rest.iter().flat_map(pair).collect()));
    }
    rest.iter()
        .try_for_each(|pattern| check_length("pattern", pattern, CHANNEL_PATTERNS.0))?;
    let shown = |topic: ChannelTopic| topic.kind.named(shown_channel(&topic));
    let all: BTreeSet<_> = hub.subscriptions().into_keys().map(shown).collect();
    let all = all
        .into_iter()
        .filter(|topic| counts_as(topic, kind) && check(&topic.name).is_ok());
    if is(name, "numpat") {
        return Ok(count(all.count()));
    }
    let fits = |topic: &ChannelTopic| {
        rest.iter()
            .all(|pattern| glob::matches(pattern, &topic.name))
    };
    Ok(RespReply::Array(
        all.filter(fits)
            .map(|topic| RespReply::Bulk(topic.name))
            .collect(),
    ))
}
