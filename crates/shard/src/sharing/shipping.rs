//! What a leader ships for a pull: the next records of its outbox, or a piece of a copy.

use super::copy::PulledKeys;
use super::messages::{
    CopyCursor, PulledCopy, SharedEffect, SitePull, SiteShipment, SpanVersions, shared_effects,
};
use crate::effect::{ShardKeyName, append_encoded};
use crate::request::RunningRequest;
use crate::span_table::{OutboxPlace, SpanRole, SpanTable, SpanVersion, longest_prefix};

/// A shipment takes no further record once it has read this much.
const SHIPMENT_BYTES: usize = if cfg!(test) { 256 } else { 2 << 20 };

/// Stands for the last record of a span that a site has, if it needs none.
const NEEDS_NONE: u64 = u64::MAX;

/// The records for one pull, while they are read.
struct RecordFilter<'a> {
    table: &'a SpanTable,
    wanted: &'a [bool],
    /// For each span, the number of the last record that the site has.
    held: Vec<u64>,
    effects: Vec<u8>,
    cursor: Option<CopyCursor>,
}

impl RecordFilter<'_> {
    fn places_of(&self, effect: &SharedEffect) -> Vec<usize> {
        let place = |name: &ShardKeyName| longest_prefix(self.table.starts(), name);
        match effect {
            SharedEffect::OnKey(name, _) => Vec::from_iter(place(name)),
            SharedEffect::Rename(from, to) => {
                let both = [place(from), place(&from.renamed(to))];
                both.into_iter().flatten().collect()
            }
            SharedEffect::Flush(database) => {
                let spans = self.table.starts().enumerate();
                let own = spans.filter(|(_, start)| start.database == *database);
                own.map(|(place, _)| place).collect()
            }
        }
    }

    /// Whether the site would get only a part of a request, since it does not want a span that is open here yet.
    fn must_wait(&self, number: u64, place: usize) -> bool {
        let span = self.table.spans.get(place);
        let opened = span
            .filter(|it| it.role == SpanRole::Open)
            .and_then(|it| it.opened);
        self.wanted.get(place) == Some(&false)
            && opened.is_some_and(|it| it.first.place.number < number)
    }

    /// Adds what the site lacks of a record. Returns whether it could, or `None` if an effect joins spans of which the
    /// site lacks only some.
    fn add(&mut self, number: u64, effects: Vec<SharedEffect>) -> Option<bool> {
        let places = Vec::from_iter(effects.iter().map(|it| self.places_of(it)));
        if places
            .iter()
            .flatten()
            .any(|it| self.must_wait(number, *it))
        {
            return Some(false);
        }
        for (effect, places) in effects.into_iter().zip(places) {
            let lacks = |place: &usize| self.held.get(*place).is_some_and(|it| *it < number);
            if !places.iter().any(lacks) {
                continue;
            }
            places.iter().all(lacks).then_some(())?;
            if let (SharedEffect::Rename(from, to), Some(cursor)) = (&effect, &mut self.cursor) {
                cursor.note_rename(from, from.renamed(to));
            }
            append_encoded(&mut self.effects, &effect);
        }
        Some(true)
    }
}

impl RunningRequest {
    /// `None` if there is nothing to ship. The pull has the spans of the table, and no version that is ahead of it.
    pub(super) fn shipment(&mut self, table: &SpanTable, pull: &SitePull) -> Option<SiteShipment> {
        let end = self.state.data.totals.sharing.end;
        let spans = || table.spans.iter().zip(&pull.wanted);
        if spans().any(|(span, wanted)| *wanted && span.version.is_none()) {
            return None;
        }
        let open = || spans().filter(|(span, _)| span.role == SpanRole::Open);
        // A request may have written keys of several spans, so the open ones are copied together.
        let may_copy = open().all(|it| *it.1) || open().all(|it| !it.1);
        let theirs = Vec::from_iter(pull.spans.iter().map(|it| it.version));
        let shipped = match &pull.copy {
            PulledCopy::GoesOn(..) if !may_copy => return None,
            PulledCopy::GoesOn(reached, cursor) => {
                self.records_after(table, &pull.wanted, reached, Some(cursor.clone()))
            }
            PulledCopy::MayBegin | PulledCopy::Busy => {
                self.records_after(table, &pull.wanted, &theirs, None)
            }
        };
        if let Some(shipment) = shipped {
            let is_piece = matches!(pull.copy, PulledCopy::GoesOn(..));
            return (is_piece || shipment.versions != theirs).then_some(shipment);
        } else if !may_copy || pull.copy == PulledCopy::Busy {
            return None;
        }
        let own = Vec::from_iter(table.spans.iter().map(|it| it.version_at(end)));
        let first = self.records_after(table, &pull.wanted, &own, Some(CopyCursor::default()))?;
        Some(SiteShipment {
            begins_copy: true,
            ..first
        })
    }

    /// Whether the outbox has the records that follow this place.
    fn goes_on_from(&mut self, place: OutboxPlace) -> bool {
        let data = &mut self.state.data;
        let next = data.outbox_record(place.number.saturating_add(1));
        next.map_or(data.totals.sharing.end, |(before, _)| before) == place
    }

    /// The records after these versions, and a piece if they reach the end. `None` if the outbox cannot serve them.
    fn records_after(
        &mut self,
        table: &SpanTable,
        wanted: &[bool],
        versions: &SpanVersions,
        cursor: Option<CopyCursor>,
    ) -> Option<SiteShipment> {
        let end = self.state.data.totals.sharing.end;
        let spans = || table.spans.iter().zip(wanted).zip(versions);
        let held = spans().map(|((span, wanted), theirs)| {
            if !wanted || *theirs == span.version_at(end) {
                return Some(NEEDS_NONE);
            }
            let place = span.place_of(*theirs).filter(|it| self.goes_on_from(*it));
            place.map(|it| it.number)
        });
        let mut filter = RecordFilter {
            table,
            wanted,
            held: held.collect::<Option<_>>()?,
            effects: Vec::new(),
            cursor,
        };
        let (mut reached, mut read) = (end, 0);
        for number in (*filter.held.iter().min()?).min(end.number) + 1..=end.number {
            let (before, record) = self.state.data.outbox_record(number)?;
            if read >= SHIPMENT_BYTES || !filter.add(number, shared_effects(&record)?)? {
                reached = before;
                break;
            }
            read += record.len();
        }
        let versions = spans()
            .zip(&filter.held)
            .map(|(((span, _), theirs), held)| {
                let own = span.version_at(end).filter(|_| *held <= reached.number);
                own.map_or(*theirs, |own| {
                    let place = own.place.min(reached);
                    Some(SpanVersion { place, ..own })
                })
            });
        let versions = versions.collect();
        let RecordFilter {
            mut effects,
            cursor,
            ..
        } = filter;
        let rest = match cursor {
            Some(cursor) if reached == end => {
                cursor.add_piece(self, &PulledKeys::of(table, wanted), &mut effects)
            }
            cursor => cursor,
        };
        Some(SiteShipment {
            effects: effects.into(),
            versions,
            begins_copy: false,
            rest,
        })
    }
}
