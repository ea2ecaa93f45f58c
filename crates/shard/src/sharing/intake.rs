//! Applies what another site has shipped.
//!
//! The pieces of a copy wait in an *inbox*, and change no key. After the last one, the leader *installs* them in short
//! steps, which need no other site. So the loss of a home leaves either the earlier keys or the whole copy.

use bytes::Bytes;
use quorate_core::dynamo::shard_scope::OTHER_KEYS;
use quorate_core::dynamo::sites::SiteName;
use serde::{Deserialize, Serialize};

use super::copy::PulledKeys;
use super::messages::{
    CopyCursor, SharedChange, SharedEffect, SiteShipment, SpanVersions, shared_effects,
};
use crate::data::LoadedKey;
use crate::effect::{KeyEffect, ShardEffect, SharingEffect, encoded};
use crate::keyed_writes::IdempotentWrite;
use crate::names::{INBOX, PIECE, row_name};
use crate::request::RunningRequest;
use crate::span_table::SpanTable;

/// A step that deletes the earlier keys reads about so many names.
const CLEARED_NAMES: usize = if cfg!(test) { 1 } else { 1024 };

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CopyInbox {
    /// Names the rows of its pieces.
    id: u64,
    pub(super) from: SiteName,
    pub(super) wanted: PulledKeys,
    pieces: u64,
    pub(super) step: InboxStep,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum InboxStep {
    Receiving(SpanVersions, CopyCursor),
    /// The earlier keys from this database and this position on are left.
    Clearing((u8, u64)),
    /// The pieces from this one on are left.
    Replaying(u64),
}

impl CopyInbox {
    pub(super) fn is_installing(&self) -> bool {
        !matches!(self.step, InboxStep::Receiving(..))
    }
}

impl RunningRequest {
    pub(super) fn emit_sharing(&mut self, effect: SharingEffect) {
        self.state.emit(ShardEffect::Sharing(effect));
    }

    pub(super) fn inbox(&mut self) -> Option<CopyInbox> {
        self.state.data.decoded(INBOX)
    }

    pub(super) fn is_installing(&mut self) -> bool {
        self.inbox().is_some_and(|it| it.is_installing())
    }

    fn end_inbox(&mut self, inbox: &CopyInbox) {
        self.emit_sharing(SharingEffect::DiscardPieces(inbox.id));
        self.emit_sharing(SharingEffect::Inbox(None));
    }

    /// Drops the pieces of a copy, unless it has them all.
    pub(super) fn abandon_copy(&mut self) {
        if let Some(inbox) = self.inbox().filter(|it| !it.is_installing()) {
            self.end_inbox(&inbox);
        }
    }

    /// Takes the shipment for a pull that still describes the table and the inbox.
    pub(super) fn take_shipment(
        &mut self,
        mut table: SpanTable,
        (from, marks): (&SiteName, &[bool]),
        shipment: SiteShipment,
    ) -> Option<()> {
        let (wanted, effects) = (
            PulledKeys::of(&table, marks),
            shared_effects(&shipment.effects)?,
        );
        if shipment.begins_copy {
            self.abandon_copy();
        }
        let fresh = shipment.begins_copy.then(|| CopyInbox {
            id: self.state.data.totals.writes,
            from: from.clone(),
            wanted: wanted.clone(),
            pieces: 0,
            step: InboxStep::Replaying(0),
        });
        if let Some(mut inbox) = fresh.or_else(|| {
            self.inbox()
                .filter(|it| it.from == *from && !it.is_installing())
        }) {
            self.emit_sharing(SharingEffect::Piece(
                inbox.id,
                inbox.pieces,
                shipment.effects,
            ));
            inbox.pieces += 1;
            let receiving = |rest| InboxStep::Receiving(shipment.versions.clone(), rest);
            inbox.step = (shipment.rest).map_or(InboxStep::Clearing((0, 0)), receiving);
            self.emit_sharing(SharingEffect::Inbox(Some(encoded(&inbox))));
            inbox.is_installing().then_some(())?;
        } else {
            self.apply_shared(effects, &wanted);
        }
        for ((span, version), is_wanted) in table.spans.iter_mut().zip(shipment.versions).zip(marks)
        {
            if *is_wanted && span.version != version {
                (span.version, span.opened) = (version, None);
            }
        }
        self.emit_sharing(SharingEffect::Table(encoded(&table)));
        Some(())
    }

    /// Takes the next step of an installation. Returns whether there was one.
    pub(super) fn install_step(&mut self) -> bool {
        let Some(mut inbox) = self.inbox() else {
            return false;
        };
        match &mut inbox.step {
            InboxStep::Receiving(..) => return false,
            InboxStep::Clearing(next) => {
                let mut read = 0;
                while read < CLEARED_NAMES && next.0 <= OTHER_KEYS {
                    let (names, count) = inbox.wanted.page(self, next);
                    for name in names {
                        let mut key = self.state.data.load(name);
                        self.change(&mut key, KeyEffect::Delete);
                    }
                    read += count;
                }
                if next.0 > OTHER_KEYS {
                    inbox.step = InboxStep::Replaying(0);
                }
            }
            InboxStep::Replaying(next) if *next < inbox.pieces => {
                let rows = &mut self.state.data.rows;
                let piece = rows.get(&row_name(&[PIECE], &[inbox.id, *next], &[]));
                let effects = piece.and_then(|it| shared_effects(&it));
                let effects =
                    effects.unwrap_or_else(|| rows.source.unreadable("a piece of a copy"));
                self.apply_shared(effects, &inbox.wanted);
                *next += 1;
            }
            InboxStep::Replaying(_) => {
                self.end_inbox(&inbox);
                return true;
            }
        }
        self.emit_sharing(SharingEffect::Inbox(Some(encoded(&inbox))));
        true
    }

    /// Whatever another site sends, it changes only the keys that were asked for.
    fn apply_shared(&mut self, effects: Vec<SharedEffect>, wanted: &PulledKeys) {
        for effect in effects {
            match effect {
                SharedEffect::OnKey(name, change) if wanted.has(&name) => {
                    let mut key = self.state.data.load(name);
                    if let Some(effect) = self.local_form(&key, change) {
                        self.change(&mut key, effect);
                    }
                }
                SharedEffect::Rename(from, to)
                    if from.key != to && wanted.has(&from) && wanted.has(&from.renamed(&to)) =>
                {
                    self.state.emit(ShardEffect::Rename(from, to));
                }
                SharedEffect::Flush(database) if wanted.has_all_of(database) => {
                    self.state.emit(ShardEffect::Flush(database));
                }
                SharedEffect::OnKey(..) | SharedEffect::Rename(..) | SharedEffect::Flush(_) => {}
            }
        }
    }

    /// `None` if it changes nothing in what this site has of the key.
    fn local_form(&mut self, key: &LoadedKey, change: SharedChange) -> Option<KeyEffect> {
        let exists = key.head.value.is_some();
        match change {
            SharedChange::Put(value, media, expires) => {
                Some(KeyEffect::Put(value, media, expires, None))
            }
            SharedChange::Edit(of, changes) => {
                (!changes.is_empty()).then(|| KeyEffect::Edit(of, changes, key.head.is_absent()))
            }
            SharedChange::RemoveBetween(first, last) => {
                let mut entries = self.state.data.entries(key.name.database, key.head.root()?);
                let places = entries.places_between(&first, &last);
                (!places.is_empty()).then_some(KeyEffect::Remove(places))
            }
            SharedChange::Renew(expires) => {
                (exists && key.head.expires != expires).then_some(KeyEffect::Renew(expires))
            }
            SharedChange::Delete => exists.then_some(KeyEffect::Delete),
            SharedChange::Keyed(id, fingerprint) => {
                let mut write = IdempotentWrite::new(&key.name.record(), id, fingerprint);
                write.writes = self.state.data.totals.writes;
                self.state.emit(ShardEffect::Keyed(write));
                None
            }
        }
    }
}

/// An encoded value, or no bytes.
pub(super) fn encoded_if_any(value: Option<impl Serialize>) -> Bytes {
    value.map_or_default(|it| encoded(&it))
}
