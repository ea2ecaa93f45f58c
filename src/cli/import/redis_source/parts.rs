//! Reads a key of Redis in parts, since it exceeds the limits of ordinary keys. A string is one part.

use std::io;

use bytes::Bytes;

use super::{RedisSource, SHIFTED, SourceKey, scanned, string, unexpected};
use crate::cli::endpoints::RetryingClient;
use crate::cli::import::parts::KeyRoom;
use crate::cli::import::redis_key::CopiedValue;
use crate::cli::import::redis_queue::{CopiedQueue, entries_in, pending_in, stream_in};
use crate::client::redis::RedisValue;
use crate::clock::stamp;
use crate::dynamo::record::ValueType;
use crate::dynamo::record::stream::{StreamId, WholeStream};
use crate::executor::text::name_of;
use crate::limits::{AT_ONCE_BYTES, AT_ONCE_ENTRIES};
use crate::wire::export::PartCounter;

/// The number of entries in the first part. Their size is not known yet.
const FIRST_COUNT: usize = 4;

/// How far a key has been read.
pub(in crate::cli::import) struct RedisParts {
    key: SourceKey,
    position: PartPosition,
    /// The number of entries to ask for.
    count: usize,
    pub(in crate::cli::import) expires: Option<u64>,
}

#[derive(Clone)]
enum PartPosition {
    WholeString,
    Cursor(Bytes),
    /// The number of elements so far, and the last of them.
    Elements(usize, Option<RedisValue>),
    Entries(StreamId),
    /// The pending entries of the first group from this name on.
    Pending(String, StreamId),
    End,
    /// The key has changed so that further parts could skip or repeat entries.
    Lost,
}

fn array(answer: RedisValue) -> io::Result<Vec<RedisValue>> {
    let RedisValue::Array(items) = answer else {
        return Err(unexpected(&answer));
    };
    Ok(items)
}

impl RedisParts {
    fn new(key: SourceKey, expires: Option<u64>) -> Self {
        let position = match key.of {
            Some(ValueType::List) => PartPosition::Elements(0, None),
            Some(ValueType::Stream) => PartPosition::Entries(StreamId::default()),
            Some(_) => PartPosition::Cursor("0".into()),
            None => PartPosition::WholeString,
        };
        Self {
            key,
            position,
            count: FIRST_COUNT,
            expires,
        }
    }

    /// Whether the parts have ended early, since the key has changed.
    pub(in crate::cli::import) fn is_lost(&self) -> bool {
        matches!(self.position, PartPosition::Lost)
    }

    /// The next part. Entries may differ much in size, so one that is too large is read again with fewer of them.
    pub(in crate::cli::import) async fn next(
        &mut self,
        source: &mut RedisSource,
    ) -> io::Result<Option<CopiedValue>> {
        loop {
            let (part, next) = match self.read(source).await {
                Err(why)
                    if ["WRONGTYPE", "no such key", "NOGROUP"]
                        .iter()
                        .any(|it| why.to_string().contains(it)) =>
                {
                    (None, PartPosition::Lost)
                }
                read => read?,
            };
            let (asked, bytes) = (self.count, part.as_ref().map_or(0, |it| it.size().1));
            self.count =
                (asked * AT_ONCE_BYTES / 2 / bytes.max(1)).clamp(1, AT_ONCE_ENTRIES.min(8 * asked));
            if bytes <= AT_ONCE_BYTES || asked == 1 || self.key.of.is_none() {
                self.position = next;
                return Ok(part);
            }
        }
    }

    async fn read_string(&self, source: &mut RedisSource) -> io::Result<Option<CopiedValue>> {
        let text = Some(source.call(&[b"GET", &self.key.name]).await?);
        let text = text.filter(|it| *it != RedisValue::Null).map(string);
        Ok(text.transpose()?.map(CopiedValue::String))
    }

    async fn read(
        &self,
        source: &mut RedisSource,
    ) -> io::Result<(Option<CopiedValue>, PartPosition)> {
        let (key, count) = (&self.key.name[..], self.count.to_string());
        Ok(match &self.position {
            PartPosition::End | PartPosition::Lost => (None, self.position.clone()),
            PartPosition::WholeString => (self.read_string(source).await?, PartPosition::End),
            PartPosition::Cursor(cursor) => {
                let mut command = self.key.read_from(cursor);
                command.splice(4.., [count.as_bytes()]);
                let (next, items) = scanned(&source.call(&command).await?)?;
                let mut part = self.key.of.map(CopiedValue::empty);
                if let Some(part) = &mut part {
                    part.extend(items);
                }
                (part, next.map_or(PartPosition::End, PartPosition::Cursor))
            }
            PartPosition::Elements(done, last) => {
                self.read_elements(source, *done, last.as_ref()).await?
            }
            PartPosition::Entries(from) => {
                let (mut part, from) = (self.stream_head(source).await?, from.to_string());
                let (from, count) = (from.as_bytes(), count.as_bytes());
                let command = [b"XRANGE", key, from, b"+", b"COUNT", count];
                let answer = source.call(&command).await?;
                part.entries = entries_in(&answer).ok_or_else(|| unexpected(&answer))?;
                let next = part.entries.get(self.count - 1).and_then(|it| it.id.next());
                let next = next.map_or(
                    PartPosition::Pending(String::new(), StreamId::default()),
                    PartPosition::Entries,
                );
                (Some(CopiedValue::Queue(CopiedQueue::Stream(part))), next)
            }
            PartPosition::Pending(group, from) => {
                let mut part = self.stream_head(source).await?;
                let Some((group, found)) = part.groups.range_mut(group.clone()..).next() else {
                    return Ok((None, PartPosition::End));
                };
                let (name, from) = (name_of(&group.clone().into()), from.to_string());
                let answer = source
                    .call(&[
                        b"XPENDING",
                        key,
                        &name,
                        from.as_bytes(),
                        b"+",
                        count.as_bytes(),
                    ])
                    .await?;
                found.pending = pending_in(&answer).ok_or_else(|| unexpected(&answer))?;
                // This command gives the time since each delivery.
                found
                    .pending
                    .iter_mut()
                    .for_each(|it| it.delivered = stamp().0.saturating_sub(it.delivered));
                let next = match found
                    .pending
                    .get(self.count - 1)
                    .and_then(|it| it.id.next())
                {
                    Some(next) => PartPosition::Pending(group.clone(), next),
                    None => PartPosition::Pending(format!("{group}\0"), StreamId::default()),
                };
                (Some(CopiedValue::Queue(CopiedQueue::Stream(part))), next)
            }
        })
    }

    /// The parts of a list overlap by one element, which shows whether a push or a pop has shifted it.
    async fn read_elements(
        &self,
        source: &mut RedisSource,
        done: usize,
        last: Option<&RedisValue>,
    ) -> io::Result<(Option<CopiedValue>, PartPosition)> {
        let [from, to] = [done.saturating_sub(1), done + self.count - 1].map(|it| it.to_string());
        let mut elements = array(
            source
                .call(&[b"LRANGE", &self.key.name, from.as_bytes(), to.as_bytes()])
                .await?,
        )?;
        let overlap: Vec<_> = elements
            .drain(..elements.len().min(last.iter().count()))
            .collect();
        if overlap.first() != last {
            return Ok((None, PartPosition::Lost));
        }
        let next = if elements.len() < self.count {
            PartPosition::End
        } else {
            PartPosition::Elements(done + elements.len(), elements.last().cloned())
        };
        let elements = RedisValue::Array(elements);
        let part = CopiedQueue::of_answer(ValueType::List, &elements)
            .ok_or_else(|| unexpected(&elements))?;
        Ok((Some(CopiedValue::Queue(part)), next))
    }

    /// The stream without its entries and pending entries.
    async fn stream_head(&self, source: &mut RedisSource) -> io::Result<WholeStream> {
        let answer = source
            .call(&[b"XINFO", b"STREAM", &self.key.name, b"FULL", b"COUNT", b"1"])
            .await?;
        let mut head = stream_in(&answer).ok_or_else(|| unexpected(&answer))?;
        head.entries.clear();
        head.groups.values_mut().for_each(|it| it.pending.clear());
        Ok(head)
    }
}

impl RedisSource {
    /// Begins to read a key of the selected database. `None` if it is absent, or has no entries.
    pub(in crate::cli::import) async fn parts_of(
        &mut self,
        name: Bytes,
    ) -> io::Result<Option<RedisParts>> {
        let found = string(self.call(&[b"TYPE", &name]).await?)?;
        let mut types = ValueType::ALL
            .into_iter()
            .filter(|of| *of != ValueType::Counter);
        let of = types.find(|of| of.form().redis_name.as_bytes() == found);
        if of.is_none() && found != "string" {
            return Ok(None);
        }
        let (key, now) = (SourceKey { name, of }, stamp().0);
        let end = self.call(&self.lifetime_of(&key)).await?;
        Ok(Some(RedisParts::new(key, self.expiry_in(&end, now)?)))
    }

    /// The names of the last step's keys that can only be read in parts. They count as skipped too.
    pub(in crate::cli::import) fn take_too_large(&mut self) -> Vec<Bytes> {
        let keys = std::mem::take(&mut self.too_large);
        for key in &keys {
            self.skip_too_large(key, key.excess());
        }
        keys.into_iter().map(|it| it.name).collect()
    }

    /// Takes one step with the keys that are too large for one line. Those that the cluster cannot hold are skipped.
    pub(super) async fn next_part_line(
        &mut self,
        cluster: &mut RetryingClient,
    ) -> io::Result<Option<Vec<u8>>> {
        let database = self.selected;
        let record = |name: &[u8]| [format!("redis/{database}/").as_bytes(), name].concat();
        if let Some((mut parts, mut counter)) = self.running.take() {
            let Some(part) = parts.next(self).await? else {
                let lost = || {
                    io::Error::other(format!(
                        "key \"{}\": {SHIFTED}",
                        parts.key.name.escape_ascii()
                    ))
                };
                return if parts.is_lost() {
                    Err(lost())
                } else {
                    Ok(None)
                };
            };
            self.note_field_lifetimes(&parts.key.name, &part).await?;
            let line = (part.size().0 > 0)
                .then(|| part.line_of_part(&record(&parts.key.name), parts.expires, &mut counter));
            self.running = Some((parts, counter));
            return Ok(line);
        }
        if let Some(key) = self.too_large.pop() {
            let room = KeyRoom::ask(cluster, &record(&key.name)).await;
            let room =
                room.map_err(|why| io::Error::other(format!("Quorate has failed: {why}")))?;
            if let Some(reason) = self.misfit(&key.name, room, key.excess()).await? {
                self.skip_too_large(&key, reason);
            } else {
                let parts = self.parts_of(key.name).await?;
                self.running = parts.map(|it| (it, PartCounter::default()));
            }
        }
        Ok(None)
    }
}
