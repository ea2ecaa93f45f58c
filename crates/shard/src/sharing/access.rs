//! Which keys a request may reach in a site, and what other sites learn of its effects.

use quorate_core::dynamo::sites::{SiteRefusal, SiteStage};

use super::messages::{SharedChange, SharedEffect};
use crate::data::LoadedKey;
use crate::effect::{KeyEffect, ShardKeyName, append_encoded};
use crate::request::{RequestReach, RequestStop, RunningRequest};
use crate::span_table::SpanRole;

impl RunningRequest {
    /// `None` for a key that is not shared.
    #[inline]
    pub(crate) fn role_of(&mut self, name: &ShardKeyName) -> Option<SpanRole> {
        Some(self.state.data.span_table()?.span_of(name)?.role)
    }

    /// Stops a request that may not use this key.
    #[inline]
    pub(crate) fn check_reach(&mut self, name: &ShardKeyName) {
        if self.notes.reach == RequestReach::Own && !self.serves(name) {
            return self.stop(RequestStop::Moved);
        }
        match (self.role_of(name), self.notes.reach) {
            (_, RequestReach::Copies) | (Some(SpanRole::Open), _) | (None, RequestReach::Own) => {}
            (None, RequestReach::Guest) => self.stop(RequestStop::NotShared),
            (Some(SpanRole::Copy), _) if self.is_stray(name) => self.stop(RequestStop::NotNamed),
            (Some(SpanRole::Closing | SpanRole::Copy), _) => self.stop(RequestStop::NotDecided),
        }
    }

    /// Whether the running script has not named this key, and its home is another site. A repetition would fail too.
    fn is_stray(&mut self, name: &ShardKeyName) -> bool {
        let table = self.state.data.span_table().unwrap_or_default();
        let home = table.span_of(name).and_then(|it| it.home.as_ref());
        (self.notes.named.as_ref()).is_some_and(|it| !it.contains(&name.key))
            && home != table.terms.as_ref().map(|it| &it.name)
    }

    /// Stops a request that may not list or count the keys of a database.
    pub(crate) fn check_database(&mut self, database: u8) {
        if self.notes.reach == RequestReach::Own && !self.serves_all_of(database) {
            self.stop(RequestStop::Moved);
        }
        if self.notes.reach == RequestReach::Guest
            && !(self.state.data.span_table()).is_some_and(|it| it.shares_all_of(database))
        {
            self.stop(RequestStop::NotShared);
        }
    }

    /// Stops a request that has written a shared key and one that is not.
    #[inline]
    pub(crate) fn check_write(&mut self, name: &ShardKeyName) {
        let is_shared = self.role_of(name).is_some();
        if *self.notes.writes_shared.get_or_insert(is_shared) != is_shared {
            self.stop(RequestStop::MixesShared);
        }
    }

    /// Why this site does not run a request of HTTP. A closed site shows its copies, so that a rejoin can export them.
    pub(crate) fn site_refusal(
        &mut self,
        name: &ShardKeyName,
        is_read: bool,
    ) -> Option<SiteRefusal> {
        let table = self.state.data.span_table()?;
        let (span, terms) = (table.span_of(name)?, table.terms.as_ref()?);
        if span.role == SpanRole::Open || self.notes.reach == RequestReach::Copies {
            return None;
        } else if terms.stage == SiteStage::Closed {
            return (!is_read).then_some(SiteRefusal::Closed);
        }
        let home = span.home.as_ref().unwrap_or(&terms.name);
        Some(SiteRefusal::HomeWaits(home.clone()))
    }

    fn is_shipped(&mut self, name: &ShardKeyName) -> bool {
        self.role_of(name).is_some_and(|it| it != SpanRole::Copy)
    }

    fn ship(&mut self, effect: &SharedEffect) {
        append_encoded(&mut self.state.outgoing, effect);
    }

    /// Notes an effect for the outbox, before it is applied.
    #[inline]
    pub(crate) fn share_change(&mut self, key: &LoadedKey, effect: &KeyEffect) {
        if self.is_shipped(&key.name)
            && let Some(change) = self.shared_form(key, effect)
        {
            self.ship(&SharedEffect::OnKey(key.name.clone(), change));
        }
    }

    fn shared_form(&mut self, key: &LoadedKey, effect: &KeyEffect) -> Option<SharedChange> {
        Some(match effect {
            KeyEffect::Put(value, media, expires, _) => {
                SharedChange::Put(value.clone(), media.clone(), *expires)
            }
            KeyEffect::Edit(of, changes, _) => SharedChange::Edit(*of, changes.clone()),
            KeyEffect::Remove(places) => {
                let mut entries = self.state.data.entries(key.name.database, key.head.root()?);
                let (first, last) = entries.keys_around(places)?;
                SharedChange::RemoveBetween(first, last)
            }
            KeyEffect::Renew(expires) => SharedChange::Renew(*expires),
            KeyEffect::Delete => SharedChange::Delete,
            KeyEffect::Former(_) => return None,
        })
    }

    pub(crate) fn share_rename(&mut self, from: &ShardKeyName, to: &ShardKeyName) {
        self.check_write(from);
        self.check_write(to);
        if self.is_shipped(from) {
            self.ship(&SharedEffect::Rename(from.clone(), to.key.clone()));
        }
    }

    /// A repetition of the write is then also recognised after a move of the home.
    pub(crate) fn share_keyed(&mut self, name: &ShardKeyName, (id, fingerprint): ([u8; 16], u64)) {
        if self.is_shipped(name) {
            let change = SharedChange::Keyed(id, fingerprint);
            self.ship(&SharedEffect::OnKey(name.clone(), change));
        }
    }

    /// A database with shared keys can be flushed only if this site decides all its keys, and shares them all.
    pub(crate) fn share_flush(&mut self, database: u8) {
        self.check_database(database);
        let table = self.state.data.span_table();
        let Some(table) = table.filter(|it| it.spans_in(database).next().is_some()) else {
            return;
        };
        if table.shares_all_of(database)
            && table.spans_in(database).all(|it| it.role == SpanRole::Open)
        {
            self.ship(&SharedEffect::Flush(database));
        } else {
            self.stop(RequestStop::FlushesShared(database));
        }
    }
}
