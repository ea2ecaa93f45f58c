//! The row of a key. It has no dots, context or tombstone.
//!
//! It begins with a byte of flags and the kind of its value, and with its version. The expiry, the held pops and
//! the length of the former record follow if their flags are set. The rest is the JSON, or a media type with its length and then the bytes, or the id of a tree
//! and its root page. The former record comes last.

use bytes::{Buf, BufMut, Bytes};
use quorate_core::dynamo::record::ValueType;
use serde::{Deserialize, Serialize};

use crate::page::TreePage;

const EXPIRES: u8 = 0x80;
const HOLDS: u8 = 0x40;
const FORMER: u8 = 0x20;

/// The kinds of values. Those from `ENTRIES` on follow the order of [`ValueType::ALL`].
const ABSENT: u8 = 0;
const JSON: u8 = 1;
const RAW: u8 = 2;
const ENTRIES: u8 = 3;

/// The default is an absent key, which has no row.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyHead {
    /// The shard's count of writes at the key's latest change.
    pub(crate) version: u64,
    pub(crate) expires: Option<u64>,
    pub(crate) held: Option<HeldPops>,
    /// Its encoded [record on the ring](crate::data::FormerRecord), until its next write.
    pub(crate) former: Option<Bytes>,
    pub(crate) value: Option<HeadValue>,
}

/// The pops whose elements may still return to a list. They keep the row of a list that they have emptied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeldPops {
    /// The first pop since the key was deleted or replaced. The elements of earlier ones never return.
    pub(crate) first: u64,
    pub(crate) count: u64,
}

#[derive(Debug, Clone)]
pub(crate) enum HeadValue {
    /// JSON, or bytes of a media type.
    Plain(Bytes, Option<Bytes>),
    Entries(TreeRoot),
}

#[derive(Debug, Clone)]
pub(crate) struct TreeRoot {
    pub(crate) of: ValueType,
    pub(crate) id: u64,
    pub(crate) page: TreePage,
}

/// All that a replica must know of a string or an absent key to replace it, so that it need not read its row.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ReplacedKey {
    exists: bool,
    expires: Option<u64>,
}

impl ReplacedKey {
    /// A head whose replacement changes the same rows and counts.
    pub(crate) fn stand_in(self) -> KeyHead {
        KeyHead {
            expires: self.expires,
            value: (self.exists).then(|| HeadValue::Plain(Bytes::new(), None)),
            ..KeyHead::default()
        }
    }
}

impl KeyHead {
    /// `None` for a value with entries, whose pages must be discarded.
    pub(crate) fn as_replaced(&self) -> Option<ReplacedKey> {
        self.root().is_none().then_some(ReplacedKey {
            exists: self.value.is_some(),
            expires: self.expires,
        })
    }

    /// Whether it has no row.
    pub(crate) fn is_absent(&self) -> bool {
        self.value.is_none() && self.held.is_none()
    }

    pub(crate) fn root(&self) -> Option<&TreeRoot> {
        match &self.value {
            Some(HeadValue::Entries(root)) => Some(root),
            Some(HeadValue::Plain(..)) | None => None,
        }
    }

    /// The content of its row, if it needs one.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        let (kind, number, parts): (u8, _, [&[u8]; 2]) = match &self.value {
            None => self.held.map(|_| (ABSENT, None, Default::default()))?,
            Some(HeadValue::Plain(json, None)) => (JSON, None, [&[], json]),
            Some(HeadValue::Plain(bytes, Some(media))) => {
                (RAW, Some(media.len() as u64), [media, bytes])
            }
            Some(HeadValue::Entries(root)) => {
                let kind = ENTRIES + root.of as u8;
                (kind, Some(root.id), [&[], root.page.bytes()])
            }
        };
        let flags = self.expires.map_or(0, |_| EXPIRES)
            | self.held.map_or(0, |_| HOLDS)
            | self.former.as_ref().map_or(0, |_| FORMER);
        let numbers = [
            Some(self.version),
            self.expires,
            self.held.map(|held| held.first),
            self.held.map(|held| held.count),
            self.former.as_ref().map(|it| it.len() as u64),
            number,
        ];
        let numbers = numbers.iter().flatten();
        let ([first, second], former) = (parts, self.former.as_deref().unwrap_or_default());
        let bytes = former.len() + first.len() + second.len();
        let mut row = Vec::with_capacity(1 + 8 * numbers.clone().count() + bytes);
        row.push(flags | kind);
        numbers.for_each(|number| row.put_u64(*number));
        row.extend_from_slice(first);
        row.extend_from_slice(second);
        row.extend_from_slice(former);
        Some(row.into())
    }

    pub(crate) fn decode(mut row: Bytes) -> Option<Self> {
        let flags = row.try_get_u8().ok()?;
        let mut number = || row.try_get_u64().ok();
        let mut head = Self {
            version: number()?,
            ..Self::default()
        };
        if flags & EXPIRES != 0 {
            head.expires = Some(number()?);
        }
        if flags & HOLDS != 0 {
            let first = number()?;
            head.held = number().map(|count| HeldPops { first, count });
        }
        if flags & FORMER != 0 {
            let length = usize::try_from(number()?).ok()?;
            head.former = Some(row.split_off(row.len().checked_sub(length)?));
        }
        let mut number = || row.try_get_u64().ok();
        head.value = match flags & !(EXPIRES | HOLDS | FORMER) {
            ABSENT => None,
            JSON => Some(HeadValue::Plain(row, None)),
            RAW => {
                let length = usize::try_from(number()?).ok()?;
                let media = (length <= row.len()).then(|| row.split_to(length))?;
                Some(HeadValue::Plain(row, Some(media)))
            }
            kind => Some(HeadValue::Entries(TreeRoot {
                of: *ValueType::ALL.get(usize::from(kind - ENTRIES))?,
                id: number()?,
                page: TreePage::of(row),
            })),
        };
        Some(head)
    }
}
