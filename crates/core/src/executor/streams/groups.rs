//! The commands on the consumer groups of a stream.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{OpenStream, entry_reply, stated};
use crate::dynamo::command::{
    ClaimTerms, CommandError, DeliveryTime, GroupCommand, IdRange, ReplyTree,
};
use crate::dynamo::record::stream::{
    ENTRIES, GROUPS, GroupNames, GroupPosition, PendingEntry, StreamHead, StreamId, owner_of_field,
    parse_field, stored_label,
};
use crate::executor::Outcome;

/// `XAUTOCLAIM` looks at so many pending entries for each one that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;

/// A group while one command runs on it.
struct OpenGroup<'s, 'k> {
    stream: &'s mut OpenStream<'k>,
    names: GroupNames,
    position: GroupPosition,
    now: u64,
}

/// What is needed to tell how many entries lie before an id.
struct StreamExtent {
    head: StreamHead,
    first: Option<StreamId>,
    length: u64,
}

/// What a claim has done with one id.
enum ClaimResult {
    Claimed(ReplyTree),
    /// Its entry has been deleted, so it is no longer pending.
    Dropped,
    Skipped,
}

impl StreamExtent {
    /// Whether an entry from this id on may have been deleted.
    fn has_gap_from(&self, id: StreamId) -> bool {
        let deleted = self.head.max_deleted_id;
        deleted != StreamId::default() && self.first.is_some_and(|first| first.max(id) <= deleted)
    }

    /// How many entries were ever added up to this id, if that can be known.
    fn added_until(&self, id: StreamId) -> Option<u64> {
        let StreamHead {
            last_id,
            entries_added,
            max_deleted_id,
        } = self.head;
        if entries_added == 0 || id == last_id || self.first.is_none() && id < last_id {
            return Some(entries_added);
        }
        let first = self
            .first
            .filter(|first| id <= *first && max_deleted_id < *first)?;
        Some(entries_added.saturating_sub(self.length) + u64::from(id == first))
    }

    /// How many entries a group has read, if its own count is still right at this id.
    fn counted(&self, position: GroupPosition, at: StreamId) -> Option<u64> {
        position.entries_read.filter(|_| !self.has_gap_from(at))
    }

    fn lag_of(&self, position: GroupPosition) -> ReplyTree {
        if self.head.entries_added == 0 {
            return ReplyTree::Number(0);
        }
        let read = self.counted(position, position.last_id);
        let read = read.or_else(|| self.added_until(position.last_id));
        let lag = |read| self.head.entries_added.wrapping_sub(read).cast_signed();
        read.map(lag).map_or(ReplyTree::Nothing, ReplyTree::Number)
    }
}

impl OpenStream<'_> {
    fn extent(&mut self) -> Outcome<StreamExtent> {
        Ok(StreamExtent {
            head: self.head,
            first: self.outermost(ENTRIES, false)?,
            length: self.count(ENTRIES)? as u64,
        })
    }

    pub(super) fn create_group(
        &mut self,
        group: &[u8],
        start: Option<StreamId>,
        entries_read: Option<u64>,
    ) -> Outcome<ReplyTree> {
        let name = GroupNames::of(group).position();
        if self.get::<GroupPosition>(name.clone())?.is_some() {
            return stated("BUSYGROUP Consumer Group name already exists");
        }
        let last_id = start.unwrap_or(self.head.last_id);
        self.put(
            name,
            &GroupPosition {
                last_id,
                entries_read,
            },
        );
        self.put_head();
        Ok(ReplyTree::Done)
    }

    pub(super) fn describe_groups(&mut self) -> Outcome<ReplyTree> {
        let (extent, mut all) = (self.extent()?, Vec::new());
        for field in self.names(GROUPS)? {
            let group = owner_of_field(&field).unwrap_or_default();
            let names = GroupNames::of(&group);
            let position: GroupPosition = self.get(field)?.ok_or(CommandError::NoGroup)?;
            all.push(ReplyTree::map([
                ("name", ReplyTree::Text(group)),
                (
                    "consumers",
                    ReplyTree::count(self.count(&names.consumers())?),
                ),
                ("pending", ReplyTree::count(self.count(&names.pending())?)),
                ("last-delivered-id", ReplyTree::id(position.last_id)),
                (
                    "entries-read",
                    position
                        .entries_read
                        .map_or(ReplyTree::Nothing, ReplyTree::count),
                ),
                ("lag", extent.lag_of(position)),
            ]));
        }
        Ok(ReplyTree::List(all))
    }

    pub(super) fn run_in_group(
        &mut self,
        group: &[u8],
        command: &GroupCommand,
    ) -> Outcome<ReplyTree> {
        let names = GroupNames::of(group);
        let before = self.get(names.position())?.ok_or(CommandError::NoGroup)?;
        let mut group = OpenGroup {
            now: self.key.time(),
            stream: self,
            names,
            position: before,
        };
        let reply = group.run(command)?;
        if group.position != before {
            group.stream.put(group.names.position(), &group.position);
        }
        Ok(reply)
    }
}

impl OpenGroup<'_, '_> {
    fn run(&mut self, command: &GroupCommand) -> Outcome<ReplyTree> {
        match command {
            GroupCommand::Exists => Ok(ReplyTree::Done),
            GroupCommand::Consumers => self.describe_consumers(),
            GroupCommand::PendingSummary => self.summary(),
            GroupCommand::Pending {
                ids,
                least_idle,
                consumer,
            } => self.list_pending(*ids, *least_idle, consumer.as_deref()),
            GroupCommand::SetId(id, entries_read) => {
                self.position.last_id = id.unwrap_or(self.stream.head.last_id);
                self.position.entries_read = *entries_read;
                Ok(ReplyTree::Done)
            }
            GroupCommand::Destroy => {
                for span in [
                    self.names.consumers(),
                    self.names.pending(),
                    self.names.owned_by(None),
                ] {
                    let names = self.stream.names(&span)?;
                    self.stream.remove(names);
                }
                self.stream.remove([self.names.position()]);
                Ok(ReplyTree::Number(1))
            }
            GroupCommand::CreateConsumer(consumer) => {
                Ok(ReplyTree::Number(self.add_consumer(consumer)?.into()))
            }
            GroupCommand::DeleteConsumer(consumer) => {
                let ids = self.pending_ids(Some(consumer), IdRange::ALL)?;
                self.stream.remove([self.names.consumer(consumer)]);
                self.acknowledge(&ids)
            }
            GroupCommand::ReadNew {
                consumer,
                count,
                needs_ack,
            } => self.read_new(consumer, *count, *needs_ack),
            GroupCommand::ReadPending(consumer, ids) => self.read_pending(consumer, *ids),
            GroupCommand::Acknowledge(ids) => self.acknowledge(ids),
            GroupCommand::Claim(ids, terms) => self.claim_all(ids, terms),
            GroupCommand::AutoClaim(start, count, terms) => self.claim_from(*start, *count, terms),
        }
    }

    /// Returns whether the consumer is new.
    fn add_consumer(&mut self, consumer: &[u8]) -> Outcome<bool> {
        let is_new = self
            .stream
            .get::<u64>(self.names.consumer(consumer))?
            .is_none();
        if is_new {
            self.note_activity(consumer);
        }
        Ok(is_new)
    }

    fn note_activity(&mut self, consumer: &[u8]) {
        self.stream.put(self.names.consumer(consumer), &self.now);
    }

    fn pending_ids(&mut self, consumer: Option<&[u8]>, ids: IdRange) -> Outcome<Vec<StreamId>> {
        let span = match consumer {
            Some(_) => self.names.owned_by(consumer),
            None => self.names.pending(),
        };
        self.stream.ids(&span, ids, false)
    }

    /// Those of the ids that are pending.
    fn pending(&mut self, ids: &[StreamId]) -> Outcome<BTreeMap<StreamId, PendingEntry>> {
        let contents = self.stream.contents(&self.names.pending(), ids)?;
        let all = contents
            .into_iter()
            .filter_map(|it| parse_field::<PendingEntry>(&it?));
        Ok(all.map(|it| (it.id, it)).collect())
    }

    fn release(&mut self, pending: &PendingEntry) {
        self.stream
            .remove(self.names.fields_of(pending).map(|(name, _)| name));
    }

    /// Makes an entry pending, in the place of an earlier delivery.
    fn assign(&mut self, pending: &PendingEntry, earlier: Option<&PendingEntry>) {
        if let Some(earlier) = earlier {
            self.release(earlier);
        }
        let fields = self.names.fields_of(pending);
        self.stream
            .changes
            .extend(fields.map(|(name, content)| (name, Some(content))));
    }

    fn acknowledge(&mut self, ids: &[StreamId]) -> Outcome<ReplyTree> {
        let pending = self.pending(ids)?;
        for entry in pending.values() {
            self.release(entry);
        }
        Ok(ReplyTree::count(pending.len()))
    }

    /// A read that finds nothing writes nothing, not even a new consumer, as in Redis 7.0.
    fn read_new(&mut self, consumer: &[u8], count: usize, needs_ack: bool) -> Outcome<ReplyTree> {
        // Each entry gets two more fields while it is pending.
        let most = self
            .stream
            .key
            .at_once()
            .map_or(usize::MAX, |it| it.div_ceil(2));
        let unread = IdRange::after(self.position.last_id, count.min(most));
        let ids = self.stream.ids(ENTRIES, unread, false)?;
        if ids.is_empty() {
            return Ok(ReplyTree::NoList);
        }
        let (extent, earlier) = (self.stream.extent()?, self.pending(&ids)?);
        for &id in &ids {
            let counted = extent.counted(self.position, id);
            if counted.is_some() || extent.head.entries_added > 0 {
                let read = counted.map(|read| read.saturating_add(1));
                self.position.entries_read = read.or_else(|| extent.added_until(id));
            }
            self.position.last_id = id;
            if needs_ack {
                let pending = PendingEntry {
                    id,
                    consumer: stored_label(consumer),
                    delivered: self.now,
                    deliveries: 1,
                };
                self.assign(&pending, earlier.get(&id));
            }
        }
        self.note_activity(consumer);
        self.stream.entries(&ids).map(ReplyTree::List)
    }

    fn read_pending(&mut self, consumer: &[u8], ids: IdRange) -> Outcome<ReplyTree> {
        let ids = self.pending_ids(Some(consumer), ids)?;
        let (contents, mut entries) = (self.stream.contents(ENTRIES, &ids)?, Vec::new());
        self.add_consumer(consumer)?;
        for (mut pending, content) in self.pending(&ids)?.into_values().zip(contents) {
            entries.push(entry_reply(pending.id, content.as_ref()));
            if content.is_some() {
                pending.delivered = self.now;
                pending.deliveries = pending.deliveries.saturating_add(1);
                self.assign(&pending, None);
                self.note_activity(consumer);
            }
        }
        Ok(ReplyTree::List(entries))
    }

    /// Claims one id. `known` has its pending entry if there is one, and is kept up to date.
    fn claim(
        &mut self,
        (id, content): (StreamId, Option<&Bytes>),
        known: &mut BTreeMap<StreamId, PendingEntry>,
        terms: &ClaimTerms,
    ) -> ClaimResult {
        if content.is_none() {
            if let Some(pending) = known.remove(&id) {
                self.release(&pending);
            }
            return ClaimResult::Dropped;
        }
        let earlier = known.get(&id);
        let is_idle = |it: &PendingEntry| self.now.saturating_sub(it.delivered) >= terms.least_idle;
        if !earlier.map_or(terms.forces, is_idle) {
            return ClaimResult::Skipped;
        }
        let deliveries = earlier.map_or(1, |it| it.deliveries);
        let deliveries = deliveries.saturating_add((!terms.returns_only_ids).into());
        let delivered = terms.delivered.and_then(|time| match time {
            DeliveryTime::Ago(millis) => self.now.checked_sub(millis),
            DeliveryTime::At(moment) => Some(moment.min(self.now)),
        });
        let pending = PendingEntry {
            id,
            consumer: stored_label(&terms.consumer),
            delivered: delivered.unwrap_or(self.now),
            deliveries: terms.deliveries.unwrap_or(deliveries),
        };
        self.assign(&pending, earlier);
        self.note_activity(&terms.consumer);
        known.insert(id, pending);
        ClaimResult::Claimed(if terms.returns_only_ids {
            ReplyTree::id(id)
        } else {
            entry_reply(id, content)
        })
    }

    fn claim_all(&mut self, ids: &[StreamId], terms: &ClaimTerms) -> Outcome<ReplyTree> {
        self.position.last_id = self.position.last_id.max(terms.last_id);
        let (mut known, mut claimed) = (self.pending(ids)?, Vec::new());
        for (id, content) in ids.iter().zip(self.stream.contents(ENTRIES, ids)?) {
            if let ClaimResult::Claimed(reply) =
                self.claim((*id, content.as_ref()), &mut known, terms)
            {
                claimed.push(reply);
            }
        }
        Ok(ReplyTree::List(claimed))
    }

    fn claim_from(
        &mut self,
        low: StreamId,
        count: usize,
        terms: &ClaimTerms,
    ) -> Outcome<ReplyTree> {
        let attempts = count.saturating_mul(ATTEMPTS_PER_CLAIM);
        let ids = self.pending_ids(
            None,
            IdRange {
                low,
                count: attempts.saturating_add(1),
                ..IdRange::ALL
            },
        )?;
        let (mut known, mut tried) = (self.pending(&ids)?, 0);
        let (mut claimed, mut dropped) = (Vec::new(), Vec::new());
        for (id, content) in ids.iter().zip(self.stream.contents(ENTRIES, &ids)?) {
            if tried == attempts || claimed.len() + dropped.len() == count {
                break;
            }
            tried += 1;
            match self.claim((*id, content.as_ref()), &mut known, terms) {
                ClaimResult::Claimed(reply) => claimed.push(reply),
                ClaimResult::Dropped => dropped.push(ReplyTree::id(*id)),
                ClaimResult::Skipped => {}
            }
        }
        let next = ReplyTree::id(ids.get(tried).copied().unwrap_or_default());
        Ok(ReplyTree::List(vec![
            next,
            ReplyTree::List(claimed),
            ReplyTree::List(dropped),
        ]))
    }

    /// Each consumer, with the number of its pending entries.
    fn consumers(&mut self) -> Outcome<Vec<(Bytes, usize)>> {
        let fields = self.stream.names(&self.names.consumers())?;
        let with_count = |consumer: Bytes| {
            let count = self.stream.count(&self.names.owned_by(Some(&consumer)))?;
            Ok((consumer, count))
        };
        fields
            .iter()
            .filter_map(|it| owner_of_field(it))
            .map(with_count)
            .collect()
    }

    fn describe_consumers(&mut self) -> Outcome<ReplyTree> {
        let mut all = Vec::new();
        for (consumer, pending) in self.consumers()? {
            let seen = self.stream.get(self.names.consumer(&consumer))?;
            all.push(ReplyTree::map([
                ("name", ReplyTree::Text(consumer)),
                ("pending", ReplyTree::count(pending)),
                (
                    "idle",
                    ReplyTree::count(self.now.saturating_sub(seen.unwrap_or(0))),
                ),
            ]));
        }
        Ok(ReplyTree::List(all))
    }

    fn summary(&mut self) -> Outcome<ReplyTree> {
        let span = self.names.pending();
        let mut reply = vec![ReplyTree::count(self.stream.count(&span)?)];
        for is_highest in [false, true] {
            let id = self.stream.outermost(&span, is_highest)?;
            reply.push(id.map_or(ReplyTree::Nothing, ReplyTree::id));
        }
        let row = |(consumer, count): (Bytes, usize)| {
            ReplyTree::List(
                [consumer, count.to_string().into()]
                    .map(ReplyTree::Text)
                    .into(),
            )
        };
        let owners = self.consumers()?.into_iter().filter(|it| it.1 > 0);
        let owners = Some(owners.map(row).collect::<Vec<_>>()).filter(|it| !it.is_empty());
        reply.push(owners.map_or(ReplyTree::NoList, ReplyTree::List));
        Ok(ReplyTree::List(reply))
    }

    fn list_pending(
        &mut self,
        ids: IdRange,
        least_idle: u64,
        consumer: Option<&[u8]>,
    ) -> Outcome<ReplyTree> {
        let count = if least_idle > 0 {
            usize::MAX
        } else {
            ids.count
        };
        let candidates = self.pending_ids(consumer, IdRange { count, ..ids })?;
        let all = self.pending(&candidates)?.into_values();
        let rows = all.filter_map(|it| {
            let idle =
                Some(self.now.saturating_sub(it.delivered)).filter(|idle| *idle >= least_idle)?;
            Some(ReplyTree::List(vec![
                ReplyTree::id(it.id),
                ReplyTree::Text(it.owner()),
                ReplyTree::count(idle),
                ReplyTree::count(it.deliveries),
            ]))
        });
        Ok(ReplyTree::List(rows.take(ids.count).collect()))
    }
}
