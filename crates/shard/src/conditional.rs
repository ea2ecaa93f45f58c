//! The leader's side of a [`VersionedRequest`]. The ring's rules judge a write on the entries that it names, and the
//! same request applies it.

use bytes::Bytes;
use quorate_core::decision::wraps;
use quorate_core::dynamo::command::KeyContent;
use quorate_core::dynamo::coordinator::FOREVER;
use quorate_core::dynamo::record::Condition;
use quorate_core::dynamo::record::{Body, State, TimeAndLimits, ValueChange, ValueType};
use quorate_core::dynamo::update::{DecideRequest, RefusalKind, WriteOp, decide};
use quorate_core::dynamo::version::{Context, RequestId, ShardVersion};
use quorate_core::executor::{ContentPart, OpenKey, Outcome};
use quorate_core::limits::{ENTRIES_BYTES, ENTRIES_MAX};
use quorate_core::wire::state::decode_context;

use crate::effect::{KeyEffect, ShardEffect, encoded};
use crate::keyed_writes::IdempotentWrite;
use crate::request::{RequestReach, RequestStop, RunningRequest};
use crate::versioned::{
    VersionedOp, VersionedReply, VersionedRequest, VersionedValue, VersionedWrite,
};

/// Differs from the request of every value that a write is judged on, so that no write counts as a repetition.
const JUDGED: RequestId = RequestId {
    id: 1,
    fingerprint: 0,
};

/// The error is the type of a key that is too large to be shown whole.
type UnlessHuge<T> = Result<T, ValueType>;

impl VersionedWrite {
    fn to_decide(&self, shard: u64, ignores_clock: bool) -> DecideRequest {
        let op = match &self.op {
            VersionedOp::Put {
                is_create,
                value,
                media,
                expires,
            } => {
                let body = Body::of(Some(value.clone()), *expires).with_media(media.clone());
                if *is_create {
                    WriteOp::Create(body)
                } else {
                    WriteOp::Put(body)
                }
            }
            // Only its condition is judged.
            VersionedOp::PutEntries(..) => WriteOp::Put(Body::Value(Bytes::new())),
            VersionedOp::Delete => WriteOp::Delete,
            VersionedOp::Change(edit) => WriteOp::Change(Box::new(ValueChange {
                edit: edit.clone(),
                ..ValueChange::default()
            })),
        };
        let covered = self.covered.filter(|_| !ignores_clock);
        let seen = covered.map(|writes| ShardVersion { shard, writes });
        let seen = seen.map_or_else(Context::empty, ShardVersion::context);
        let mut write = DecideRequest::new(op, seen.into(), JUDGED);
        write.exact = covered.is_some();
        write.terms.condition = self.condition.clone();
        write
    }
}

/// Applies a write that has been judged.
fn apply(key: &mut impl OpenKey, write: &VersionedWrite, op: &WriteOp) -> Outcome<()> {
    if let VersionedOp::PutEntries(edit, expires) = &write.op {
        let expires = key.ruled(*expires).filter(|end| *end < FOREVER);
        return key.put_entries(edit.clone(), expires);
    }
    let wanted = write.ttl_ms.map(|ttl| match ttl {
        FOREVER => FOREVER,
        ttl => key.now().saturating_add(ttl),
    });
    if let Some(change) = op.change() {
        if let Some(edit) = &change.edit {
            key.apply(edit.clone())?;
        }
        let Some(wanted) = wanted.filter(|_| key.expiry().is_some()) else {
            return Ok(());
        };
        let expires = key.allowed(wanted);
        return key.renew(expires);
    }
    let body = op.body();
    if *body == Body::Tombstone {
        return key.remove();
    }
    let expires = key.ruled(wanted.or(body.expires()));
    key.put(body.until(expires.filter(|end| *end < FOREVER)))
}

fn refusal_of(state: &State, write: &DecideRequest, shard: u64) -> Option<RefusalKind> {
    let writer = || ShardVersion::writer_of(shard);
    let decided = decide(state, None, write, TimeAndLimits::NONE, writer);
    decided.err().map(|refusal| refusal.kind)
}

impl RunningRequest {
    /// Runs the request and ends it.
    pub(crate) fn run_versioned(&mut self, request: &VersionedRequest) -> VersionedReply {
        if let Some(why) = self.site_refusal(&request.name, request.write.is_none()) {
            return VersionedReply::Site(why);
        } else if self.notes.reach != RequestReach::Copies && !self.serves(&request.name) {
            return VersionedReply::Moved;
        }
        self.notes.reach = RequestReach::Copies;
        let outcome = match &request.write {
            Some(write) => self.write_versioned(request, write),
            None => self
                .read_versioned(request)
                .map(|key| VersionedReply::Done { key, wraps: false }),
        };
        match (self.end(outcome.is_err()).stop.get(), outcome) {
            (Some(RequestStop::TimeUnknown), _) => VersionedReply::TimeUnknown,
            (Some(RequestStop::DisksFull), _) => VersionedReply::DisksFull,
            (Some(RequestStop::CacheFull), _) => VersionedReply::CacheFull,
            (_, Err(of)) => VersionedReply::Huge(of),
            (Some(_), Ok(_)) => VersionedReply::TooLarge,
            (None, Ok(reply)) => reply,
        }
    }

    fn read_versioned(&mut self, request: &VersionedRequest) -> UnlessHuge<VersionedValue> {
        let Some(after) = &request.part else {
            return self.shown(request, request.shown.as_deref());
        };
        if after.is_empty()
            && let Ok(whole) = self.shown(request, None)
        {
            return Ok(whole);
        }
        (self.notes.stop).update(|why| why.filter(|it| *it != RequestStop::ManyEntries));
        let head = self.open(request.name.clone()).head;
        let Some(root) = head.root() else {
            return self.shown(request, None);
        };
        let version = self.version_of(request);
        let mut entries = self.state.data.entries(request.name.database, root);
        let (found, next) = entries.part_after(after);
        Ok(VersionedValue {
            version,
            expires: head.expires,
            omitted: entries.count() - found.len(),
            value: Some(entries.held_value(found)),
            conflicts: None,
            next_part: Some(next),
        })
    }

    fn write_versioned(
        &mut self,
        request: &VersionedRequest,
        write: &VersionedWrite,
    ) -> UnlessHuge<VersionedReply> {
        let keyed =
            (write.request).map(|(id, it)| IdempotentWrite::new(&request.name.record(), id, it));
        if let Some(keyed) = &keyed
            && let Some(earlier) = keyed.earlier(&mut self.state.data.rows)
        {
            if earlier.fingerprint != keyed.fingerprint {
                return Ok(VersionedReply::RequestReused);
            }
            return self.done(request, earlier.writes, false);
        }
        // A cached value may be lost at any time, so its writers need not have seen it.
        let ignores_clock = matches!(write.op, VersionedOp::Put { .. })
            && self.state.data.cache_part_of(&request.name).is_some();
        let mut asked = write.to_decide(request.shard, ignores_clock);
        self.accept_earlier_versions(request, write, &mut asked);
        let names = asked.op.change().into_iter().flat_map(ValueChange::names);
        let names = Vec::from_iter(names.cloned());
        let before = self.shown(request, Some(&names))?;
        let state = before.clone().into_state();
        match refusal_of(&state, &asked, request.shard) {
            None => {}
            Some(RefusalKind::NotFound(_)) => return Ok(VersionedReply::NotFound(before)),
            Some(RefusalKind::Unfit(why)) => return Ok(VersionedReply::Unfit(why)),
            Some(_) => return (self.shown(request, None)).map(VersionedReply::ConditionFailed),
        }
        if asked.op.may_grow() {
            self.notes.adds_data = true;
            self.note_growth(&request.name);
        }
        if matches!(write.op, VersionedOp::Change(None)) && write.ttl_ms.is_some() {
            self.keep_version(request);
        }
        let ignored = self.rules.take_if(|_| write.ignores_rules);
        if apply(&mut self.key(request.name.clone()), write, &asked.op).is_err() {
            self.stop(RequestStop::LongString);
        }
        self.rules = ignored.or(self.rules.take());
        let writes = self.version_of(request).writes;
        if let Some((keyed, id)) = keyed.zip(write.request) {
            self.share_keyed(&request.name, id);
            (self.state).emit(ShardEffect::Keyed(IdempotentWrite { writes, ..keyed }));
        }
        self.done(request, writes, wraps(asked.op.body(), &state))
    }

    /// Prepares a renewal, after which the key's `ETag` and clock must still match. The locks of the clients rely on that.
    fn keep_version(&mut self, request: &VersionedRequest) {
        let mut key = self.open(request.name.clone());
        let mut record = self.state.data.former_record(&key.head).unwrap_or_default();
        if key.head.value.is_some() && record.renewed_from.is_none() {
            record.renewed_from = Some(key.head.version);
            self.change(&mut key, KeyEffect::Former(encoded(&record)));
        }
    }

    /// Lets the `ETag` and the clocks that a key had on the ring, or before its renewals, stand for its present version, if
    /// its value has not changed since.
    fn accept_earlier_versions(
        &mut self,
        request: &VersionedRequest,
        write: &VersionedWrite,
        asked: &mut DecideRequest,
    ) {
        if write.covered.is_none() && write.condition == Condition::Any {
            return;
        }
        let head = self.open(request.name.clone()).head;
        let Some(record) = self.state.data.former_record(&head) else {
            return;
        };
        let version = self.version_of(request);
        if let Some(writes) = record.renewed_from {
            let first = ShardVersion { writes, ..version };
            asked.terms.condition.rename_tag(first.tag(), version.tag());
            if write.covered >= Some(writes) {
                asked.seen = version.context().into();
            }
        }
        let Some(former) = record.version else { return };
        asked.terms.condition.rename_tag(former.tag, version.tag());
        let of_shard = write
            .covered
            .map(|writes| ShardVersion { writes, ..version }.context());
        let seen = write
            .ring_clock
            .as_ref()
            .and_then(|it| decode_context(it).ok());
        if seen
            .or(of_shard)
            .is_some_and(|it| former.is_covered_by(&it))
        {
            asked.seen = version.context().into();
        }
    }

    /// A change shows the key as it is now. Another write has only the version that it has made, so that the clock of a
    /// repetition covers no later write.
    fn done(
        &mut self,
        request: &VersionedRequest,
        writes: u64,
        wraps: bool,
    ) -> UnlessHuge<VersionedReply> {
        let op = request.write.as_ref().map(|write| &write.op);
        let key = if matches!(op, Some(VersionedOp::Change(_))) {
            self.shown(request, request.shown.as_deref())?
        } else {
            let shard = request.shard;
            versioned(ShardVersion { shard, writes }, None)
        };
        Ok(VersionedReply::Done { key, wraps })
    }

    fn version_of(&mut self, request: &VersionedRequest) -> ShardVersion {
        let head = self.open(request.name.clone()).head;
        let now = self.state.data.totals.writes;
        ShardVersion {
            shard: request.shard,
            writes: head.value.map_or(now, |_| head.version),
        }
    }

    /// The key with the entries of these names, or with all.
    pub(crate) fn shown(
        &mut self,
        request: &VersionedRequest,
        names: Option<&[Bytes]>,
    ) -> UnlessHuge<VersionedValue> {
        let version = self.version_of(request);
        let head = self.open(request.name.clone()).head;
        // A write is judged on the value that it changes.
        let is_judged = names.is_some() && request.write.is_some();
        if let conflicts @ Some(_) = self.conflicts_of(&head).filter(|_| !is_judged) {
            return Ok(VersionedValue {
                conflicts,
                ..versioned(version, None)
            });
        }
        let mut key = self.key(request.name.clone());
        let part = key.content(ContentPart::Named(names.unwrap_or_default()));
        let of = part.as_ref().and_then(|it| it.value.value_type());
        let (Some(of), None) = (of, names) else {
            return Ok(versioned(version, part));
        };
        let whole = part.filter(|it| it.count() <= ENTRIES_MAX);
        let whole = whole.and_then(|_| key.content(ContentPart::Whole));
        let whole = whole.filter(|it| it.size() <= ENTRIES_BYTES).ok_or(of)?;
        Ok(versioned(version, Some(whole)))
    }
}

fn versioned(version: ShardVersion, content: Option<KeyContent>) -> VersionedValue {
    VersionedValue {
        version,
        expires: content.as_ref().and_then(|it| it.expires),
        omitted: content.as_ref().and_then(|it| it.omitted).unwrap_or(0),
        value: content.map(|it| it.value),
        conflicts: None,
        next_part: None,
    }
}
