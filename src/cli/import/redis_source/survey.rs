//! Looks at a Redis as an import would, but only at a sample of its keys, and at its live commands.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::losses::CountedKeys;
use super::{RedisSource, RedisTally, in_time, string};
use crate::cli::import::redis_access::RedisAccess;
use crate::client::redis::RedisValue;
use crate::terminal::printable;

/// All databases share these keys and this time equally.
const SAMPLE: (u64, Duration) = (10_000, Duration::from_secs(10));

/// What a Redis has told.
pub(in crate::cli) struct RedisSurvey {
    /// Its reply to `INFO all`.
    pub(in crate::cli) info: String,
    /// Whether it publishes keyspace events; `None` if it does not tell.
    pub(in crate::cli) has_events: Option<bool>,
    /// The channels that have subscribers. They are listed only if `has_events` is unknown.
    pub(in crate::cli) channels: Vec<Bytes>,
    /// The keys of the sample, and all keys.
    pub(in crate::cli) keys: (u64, u64),
    pub(in crate::cli) is_sample: bool,
    /// Each reason why an import would skip keys, with their number and an example.
    pub(in crate::cli) skipped: Vec<(u64, String)>,
    /// Each size limit that some keys have reached at least half of, with the number of those keys and an example.
    pub(in crate::cli) near_limits: Vec<(u64, String)>,
    /// What else a copy would lack.
    pub(in crate::cli) notes: Vec<&'static str>,
}

/// Sends only commands that read.
pub(in crate::cli) async fn survey(
    access: &RedisAccess,
    reads_all: bool,
) -> io::Result<RedisSurvey> {
    let (counting, tally) = watch::channel(RedisTally::default());
    let mut source = RedisSource::open(access, counting).await?;
    let info = source.info("all").await?;
    let events = source
        .call(&[b"CONFIG", b"GET", b"notify-keyspace-events"])
        .await?;
    let has_events = strings(events).get(1).map(|flags| !flags.is_empty());
    let channels = match has_events {
        None => strings(source.call(&[b"PUBSUB", b"CHANNELS"]).await?),
        Some(_) => Vec::new(),
    };
    let shares = u32::try_from(source.databases.len()).unwrap_or(1).max(1);
    while let Some(&database) = source.databases.front() {
        let most = tally.borrow().seen + SAMPLE.0 / u64::from(shares);
        let until = Instant::now() + SAMPLE.1 / shares;
        let is_late = || !reads_all && Instant::now() >= until;
        loop {
            let (next, _fitting) = source.next_keys(database).await?;
            source.measure_long_strings().await?;
            source.cursor = next.filter(|_| reads_all || tally.borrow().seen < most && !is_late());
            if source.cursor.is_none() {
                break;
            }
        }
        source.databases.pop_front();
    }
    let tally = tally.borrow();
    let listed = |all: &BTreeMap<String, CountedKeys>| {
        let row = |(why, keys): (_, &CountedKeys)| (keys.keys, format!("{why}{}", keys.example));
        all.iter().map(row).collect()
    };
    Ok(RedisSurvey {
        info,
        channels,
        is_sample: !reads_all && tally.seen < tally.total,
        has_events,
        keys: (tally.seen.min(tally.total), tally.total),
        skipped: listed(&tally.left_out),
        near_limits: listed(&tally.near_limits),
        notes: tally.notes.iter().copied().collect(),
    })
}

/// Passes on the line of each command that the server runs before `end`.
pub(in crate::cli) async fn monitor(
    access: &RedisAccess,
    end: impl Future<Output = ()>,
    mut take: impl FnMut(&[u8]),
) -> io::Result<()> {
    let mut source = RedisSource::open(access, watch::Sender::default()).await?;
    if let RedisValue::Error(why) = source.call(&[b"MONITOR"]).await? {
        return Err(io::Error::other(format!(
            "it refuses MONITOR ({}): allow the user +monitor, or leave out --watch",
            printable(&why)
        )));
    }
    let (mut client, mut end, mut line) = (source.client, pin!(end), Vec::new());
    loop {
        tokio::select! {
            read = client.receive_line(&mut line) => read?,
            () = &mut end => break,
        }
        take(&std::mem::take(&mut line));
    }
    client.send(b"QUIT\r\n").await?;
    loop {
        in_time(access.patience, client.receive_line(&mut line)).await?;
        if line == b"+OK\r\n" {
            return Ok(());
        }
        take(&std::mem::take(&mut line));
    }
}

/// The strings of an array. A refusal has none.
fn strings(answer: RedisValue) -> Vec<Bytes> {
    let RedisValue::Array(items) = answer else {
        return Vec::new();
    };
    items.into_iter().flat_map(string).collect()
}
