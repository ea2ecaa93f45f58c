//! What the leaders of two sites tell each other, and what a leader tells its nodes about that.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::dynamo::record::ValueType;
use quorate_core::dynamo::sites::{Linking, SiteName};
use serde::{Deserialize, Serialize};

use crate::effect::ShardKeyName;
use crate::span_table::{SharingTerms, SpanRole, SpanVersion};
use crate::tree::TreeChange;

/// An effect as another site gets it. It names no place within a value, so it also fits a part of that value.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SharedEffect {
    #[serde(rename = "k")]
    OnKey(ShardKeyName, SharedChange),
    #[serde(rename = "r")]
    Rename(ShardKeyName, Bytes),
    #[serde(rename = "f")]
    Flush(u8),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SharedChange {
    #[serde(rename = "p")]
    Put(Bytes, Option<Bytes>, Option<u64>),
    #[serde(rename = "e")]
    Edit(ValueType, Vec<TreeChange>),
    /// Removes the entries from one key of the tree to another, both included.
    #[serde(rename = "r")]
    RemoveBetween(Bytes, Bytes),
    #[serde(rename = "x")]
    Renew(Option<u64>),
    #[serde(rename = "d")]
    Delete,
    /// The id and the fingerprint of a write with an `Idempotency-Key`.
    #[serde(rename = "i")]
    Keyed([u8; 16], u64),
}

/// A version for each span of the table.
pub(super) type SpanVersions = Vec<Option<SpanVersion>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SpanReport {
    pub(super) start: ShardKeyName,
    pub(super) version: Option<SpanVersion>,
    pub(super) role: SpanRole,
    /// Whether the site's outbox has the last effects before that version.
    pub(super) is_author: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SitePull {
    pub(super) from: SiteName,
    pub(super) list: u64,
    /// The offer repeats it.
    pub(super) ticket: u64,
    pub(super) spans: Vec<SpanReport>,
    pub(super) wanted: Vec<bool>,
    pub(super) copy: PulledCopy,
    /// The pull waits for news beyond these reports of the called site.
    pub(super) heard: Vec<SpanReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PulledCopy {
    MayBegin,
    /// The site is copying from a third one.
    Busy,
    /// The versions that the pieces so far have reached, and what they lack.
    GoesOn(SpanVersions, CopyCursor),
}

/// The keys that a copy does not have whole yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyCursor {
    /// All keys from this database and this position on.
    pub(super) next: (u8, u64),
    /// Further keys, each with the key in its tree after which entries may be missing.
    pub(super) unfinished: BTreeMap<ShardKeyName, Bytes>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SiteOffer {
    pub(super) ticket: u64,
    pub(super) spans: Vec<SpanReport>,
    pub(super) shipment: Option<SiteShipment>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SiteShipment {
    /// Each [`SharedEffect`] is one value of MessagePack.
    pub(super) effects: Bytes,
    /// Those of the wanted spans after it.
    pub(super) versions: SpanVersions,
    /// Whether it is the first piece of a copy.
    pub(super) begins_copy: bool,
    /// Present if it is a piece, and not the last one.
    pub(super) rest: Option<CopyCursor>,
}

/// The reply to [`SharingRequest::Progress`](crate::SharingRequest::Progress).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SharingProgress {
    pub(super) terms: Option<SharingTerms>,
    /// The number of the outbox's last record.
    pub end: u64,
    /// The number up to which each other site has the records, if that is known.
    pub held: BTreeMap<SiteName, u64>,
    /// Whether this site has a copy of all shared keys.
    pub is_complete: bool,
    /// The beginnings of the records whose home is this site, and which it does not decide yet.
    pub closed: Vec<Bytes>,
}

impl SharingProgress {
    /// Whether the shard follows this list, and this join of its site.
    pub fn follows(&self, linking: &Linking) -> bool {
        self.terms == SharingTerms::of(linking)
    }
}

/// The effects of a record or a shipment. `None` if they cannot be read.
pub(super) fn shared_effects(mut encoded: &[u8]) -> Option<Vec<SharedEffect>> {
    let mut effects = Vec::new();
    while !encoded.is_empty() {
        effects.push(rmp_serde::from_read(&mut encoded).ok()?);
    }
    Some(effects)
}
