//! The read or the write of one key with its version, as HTTP has them. The node makes the request from the operation
//! that the ring would get, and makes the ring's kind of answer from the reply.

use bytes::Bytes;
use quorate_core::dynamo::command::{HeldValue, MovedValues};
use quorate_core::dynamo::coordinator::{
    Applied, Failure, ReadAnswer, WriteAnswer, WriteOperation,
};
use quorate_core::dynamo::quorum::Acks;
use quorate_core::dynamo::record::{
    BEFORE_INTERVALS, Body, Condition, Edit, EntryTotals, HugeMark, OtherValues, State, Unfit,
    ValueType, Wanted,
};
use quorate_core::dynamo::shard_scope::ShardRefusal;
use quorate_core::dynamo::sites::SiteRefusal;
use quorate_core::dynamo::update::{RefusalKind, WriteKind, WriteOp, WriteRefusal};
use quorate_core::dynamo::usage::CacheRefusal;
use quorate_core::dynamo::version::{Dot, ShardVersion};
use quorate_core::wire::state::{encode_context, encode_state};
use serde::{Deserialize, Serialize};

use crate::effect::ShardKeyName;

/// Its reply is a [`VersionedReply`] as MessagePack. The caller has checked the grant.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VersionedRequest {
    pub(crate) name: ShardKeyName,
    /// The random id of the shard's generation.
    pub(crate) shard: u64,
    /// The entries that a read or a change shows; `None` for all.
    pub(crate) shown: Option<Vec<Bytes>>,
    /// The cursor, if it reads a huge key in parts.
    pub(crate) part: Option<Bytes>,
    pub(crate) write: Option<VersionedWrite>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct VersionedWrite {
    pub(crate) op: VersionedOp,
    pub(crate) condition: Condition,
    /// The count of writes that the client's clock covers, if it has sent one.
    pub(crate) covered: Option<u64>,
    /// That clock's encoded context, if it is not one of this shard.
    pub(crate) ring_clock: Option<Bytes>,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) ignores_rules: bool,
    /// The id and the fingerprint of a write with an `Idempotency-Key`.
    pub(crate) request: Option<([u8; 16], u64)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum VersionedOp {
    Put {
        is_create: bool,
        value: Bytes,
        media: Option<Bytes>,
        expires: Option<u64>,
    },
    Delete,
    /// Without an edit, it only renews the key.
    Change(Option<Edit>),
    /// Replaces the key by the entries of an edit, with this expiry.
    PutEntries(Edit, Option<u64>),
}

/// A key at one version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VersionedValue {
    pub(crate) version: ShardVersion,
    /// `None` if the key is absent, or the answer does not show it.
    pub(crate) value: Option<HeldValue>,
    pub(crate) expires: Option<u64>,
    /// If present, it is shown in the place of the value.
    pub(crate) conflicts: Option<MovedValues>,
    /// The number of entries that the value leaves out.
    pub(crate) omitted: usize,
    /// If it is a part, the cursor of the next one. That is empty after the last.
    pub(crate) next_part: Option<Bytes>,
}

/// Only [`Self::Done`] has changed anything.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum VersionedReply {
    Done {
        key: VersionedValue,
        /// See [`WriteAnswer::wraps`].
        wraps: bool,
    },
    ConditionFailed(VersionedValue),
    NotFound(VersionedValue),
    Unfit(Unfit),
    RequestReused,
    /// The answer would show all entries of a key that has too many.
    Huge(ValueType),
    TimeUnknown,
    DisksFull,
    CacheFull,
    /// It has passed the memory limit of one request.
    TooLarge,
    Site(SiteRefusal),
    Moved,
}

impl VersionedRequest {
    pub fn read(name: ShardKeyName, shard: u64, wanted: &Wanted) -> Self {
        let mut request = Self {
            name,
            shard,
            shown: None,
            part: None,
            write: None,
        };
        if let Wanted::Entries(names) = wanted {
            request.shown = Some(names.clone());
        } else if let Wanted::Part(after) = wanted {
            request.part = Some(after.clone());
        }
        request
    }

    /// Refuses the writes that only the ring has.
    pub fn write(
        name: ShardKeyName,
        shard: u64,
        operation: &WriteOperation,
    ) -> Result<Self, ShardRefusal> {
        let mut operation = operation.clone().with_clock_as_condition();
        // On the ring, a write that an import has not seen becomes a sibling. Here the import replaces it.
        operation.clock.take_if(|_| operation.may_race);
        let op = match &operation.op {
            WriteOp::Create(body) | WriteOp::Put(body) => VersionedOp::Put {
                is_create: operation.op.kind() == WriteKind::Create,
                value: body.value().cloned().unwrap_or_default(),
                media: body.media().cloned(),
                expires: body.expires(),
            },
            WriteOp::Delete => VersionedOp::Delete,
            WriteOp::Change(change) => {
                let is_whole = change.others == OtherValues::Go
                    || operation.may_race && operation.condition == Condition::NoValue;
                match change.edit.clone() {
                    Some(edit) if is_whole => VersionedOp::PutEntries(edit, change.expires),
                    edit => VersionedOp::Change(edit),
                }
            }
            WriteOp::Commands(_) => return Err(ShardRefusal("the commands of the ring")),
        };
        let names = operation.op.names().filter(|_| operation.accepts_excerpt);
        let shown = names.map(|names| names.into_iter().cloned().collect());
        let writer = ShardVersion::writer_of(shard);
        let seen = operation.clock.as_ref().map(|it| &it.seen);
        let of_ring = seen.filter(|it| it.writers().any(|it| it != writer));
        let write = VersionedWrite {
            ring_clock: of_ring.map(encode_context),
            op,
            condition: operation.condition,
            covered: operation.clock.map(|clock| clock.seen.highest(writer)),
            ttl_ms: operation.ttl_ms,
            ignores_rules: operation.ignores_rules,
            request: (operation.request).map(|it| (it.id.to_be_bytes(), it.fingerprint)),
        };
        Ok(Self {
            name,
            shard,
            shown,
            part: None,
            write: Some(write),
        })
    }
}

impl VersionedValue {
    /// The state that the ring would hold if one write had made this value.
    pub(crate) fn into_state(self) -> State {
        let (context, dot) = (self.version.context(), self.version.dot());
        if let Some(values) = self.conflicts {
            return values.into_state(context, Dot { n: 1, ..dot });
        }
        let of = self.value.as_ref().and_then(HeldValue::value_type);
        let values = MovedValues(Vec::from_iter(self.value.map(|it| (it, self.expires))));
        let state = values.into_state(context, dot);
        let Some(of) = of else { return state };
        if self.omitted == 0 && self.next_part.is_none() {
            return state;
        }
        let items = &state.entries.items;
        let totals = EntryTotals {
            slots: ValueType::ALL.map(|it| usize::from(it == of) * (items.len() + self.omitted)),
            oldest: BEFORE_INTERVALS,
            ..EntryTotals::default()
        };
        let names = items.iter().map(|it| it.slot.name.clone());
        let mut state = state.excerpt(&totals, names.collect(), items.iter());
        if let (Some(excerpt), Some(next)) = (&mut state.entries.excerpt, self.next_part) {
            excerpt.huge = Some(HugeMark {
                next: Some(next).filter(|it| !it.is_empty()),
                ..HugeMark::default()
            });
        }
        state
    }
}

impl VersionedReply {
    /// The key's state, and whether the new value wraps the previous one.
    fn into_outcome(self, acks: Acks) -> Result<(State, bool), Failure> {
        let refusal = match self {
            Self::Done { key, wraps } => return Ok((key.into_state(), wraps)),
            Self::ConditionFailed(key) => RefusalKind::ConditionFailed.of(key.into_state()),
            Self::NotFound(key) => WriteRefusal::not_found(key.into_state()),
            Self::Unfit(why) => RefusalKind::Unfit(why).into(),
            Self::RequestReused => RefusalKind::RequestReused.into(),
            Self::Huge(of) => return Err(Failure::Huge(of)),
            Self::Site(why) => return Err(Failure::Site(why)),
            Self::Moved => return Err(Failure::Moved),
            Self::TimeUnknown => return Err(Failure::TimeUnknown),
            Self::DisksFull => return Err(Failure::StorageFull(Applied::No)),
            Self::CacheFull => return Err(Failure::CacheFull(CacheRefusal::Overfull)),
            Self::TooLarge => {
                return Err(ShardRefusal("a request beyond an eighth of --memory").into());
            }
        };
        Err(Failure::Refused(refusal, acks))
    }

    pub fn into_read(self, acks: Acks) -> Result<ReadAnswer, Failure> {
        Ok(ReadAnswer::of(self.into_outcome(acks)?.0, acks))
    }

    pub fn into_write(self, write: &WriteOperation, acks: Acks) -> Result<WriteAnswer, Failure> {
        let (state, wraps) = match self.into_outcome(acks) {
            Err(Failure::Refused(refusal, _)) => return Err(write.refusal(refusal, acks, 0)),
            outcome => outcome?,
        };
        let is_put = *write.op.body() != Body::Tombstone;
        Ok(WriteAnswer {
            clock: state.context.clone().into(),
            siblings: usize::from(is_put || state.is_live()),
            wraps,
            tag: is_put.then(|| state.tag()),
            state: encode_state(&state),
            returned: Vec::new(),
            acks,
        })
    }
}
