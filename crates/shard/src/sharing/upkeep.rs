//! What a leader does about shared keys by itself: it follows the ring, closes and opens spans, and trims the outbox.

use std::time::Duration;

use quorate_core::dynamo::ring::Ring;

use super::exchange::SiteExchange;
use crate::effect::{SharingEffect, encoded};
use crate::names::{HELD, end_of, number_at};
use crate::request::RunningRequest;
use crate::span_table::{SpanRole, SpanTable};

/// A closing span waits this long for its pops to be settled. Their elements then return.
const CLOSING_TIME: Duration = Duration::from_secs(20);

/// Beyond this size the outbox loses its oldest records, and a site that lacks them copies the keys again.
const OUTBOX_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 256 << 20 };

/// With a full disk, the outbox keeps only this part of that.
const FULL_DISK_SHARE: u64 = 32;

/// The most records that one step trims.
const TRIMMED_RECORDS: u64 = 256;

impl SiteExchange {
    /// Returns whether the table has changed.
    pub(crate) fn follow_ring(&mut self, request: &mut RunningRequest, ring: &Ring) -> bool {
        if self.followed == Some(ring.epoch) {
            return false;
        }
        let table = request.state.data.span_table().unwrap_or_default();
        let (end, linking) = (
            request.state.data.totals.sharing.end,
            ring.membership.linking.as_deref(),
        );
        let next = table.successor((ring.epoch, linking), request.around.generation(), end);
        let goes_on = |it: &SpanTable| it.terms.as_ref().is_some_and(|it| table.goes_on_under(it));
        // A site that is left alone decides its keys only when it has installed its copy.
        if next.as_ref().is_some_and(|it| !goes_on(it)) && request.is_installing() {
            return false;
        }
        self.followed = Some(ring.epoch);
        let Some(next) = next else { return false };
        self.replace_table(request, &next);
        request.keep_upkeep();
        true
    }

    /// Opens the spans whose home is this site, once every site has closed them and none has a later version.
    pub(super) fn open_spans(&self, request: &mut RunningRequest, table: &SpanTable) {
        let has_heard = |site| self.heard.contains_key(site);
        let Some(terms) = table
            .exchanging()
            .filter(|it| it.others.iter().all(has_heard))
        else {
            return;
        };
        let (mut next, inbox) = (table.clone(), request.inbox());
        for (place, span) in next.spans.iter_mut().enumerate() {
            let mut others = self.heard_of(place);
            if span.role == SpanRole::Copy
                && span.home.as_ref() == Some(&terms.name)
                && others.all(|(_, it)| it.role == SpanRole::Copy && it.version <= span.version)
                && !inbox.as_ref().is_some_and(|it| it.wanted.has(&span.start))
            {
                span.open(request.state.data.totals.sharing.end);
            }
        }
        if next != *table {
            request.emit_sharing(SharingEffect::Table(encoded(&next)));
        }
    }

    /// Returns whether another step is due soon.
    pub(crate) fn upkeep(&mut self, request: &mut RunningRequest, now: Duration) -> bool {
        let Some(table) = request.state.data.span_table() else {
            return false;
        };
        if table.spans.iter().any(|it| it.role == SpanRole::Closing) {
            self.finish_closing(request, &table, now);
        }
        self.trim(request, &table) | request.install_step()
    }

    fn finish_closing(&mut self, request: &mut RunningRequest, table: &SpanTable, now: Duration) {
        let held = request.state.data.rows.scan_all(&[HELD], &end_of(&[HELD]));
        let mut pops = Vec::from_iter(
            held.iter()
                .map(|(row, _)| (number_at(row, 9), number_at(row, 1))),
        );
        pops.retain(|(pop, caller)| {
            let held = request.state.data.held_pop(*caller, *pop);
            held.is_some_and(|it| request.role_of(&it.list) == Some(SpanRole::Closing))
        });
        if !pops.is_empty() && now < *self.closing_since.get_or_insert(now) + CLOSING_TIME {
            return;
        }
        self.closing_since = None;
        pops.sort_unstable();
        for (pop, caller) in pops.into_iter().rev() {
            request.settle(caller, pop, false);
        }
        request.state.seal_outgoing();
        let (mut next, end) = (table.clone(), request.state.data.totals.sharing.end);
        for span in (next.spans.iter_mut()).filter(|it| it.role == SpanRole::Closing) {
            (span.version, span.role) = (span.version_at(end), SpanRole::Copy);
        }
        request.emit_sharing(SharingEffect::Table(encoded(&next)));
    }

    fn trim(&self, request: &mut RunningRequest, table: &SpanTable) -> bool {
        let totals = request.state.data.totals.sharing;
        if totals.trimmed == totals.end.number {
            return false;
        }
        let others = table.terms.iter().flat_map(|it| &it.others);
        let held = others.map(|it| self.held_by(table, it, totals.end).unwrap_or(0));
        let held = held.fold(totals.end.number, u64::min);
        let share = if request.around.is_full() {
            FULL_DISK_SHARE
        } else {
            1
        };
        let (mut last, mut bytes) = (totals.trimmed, 0);
        while last < totals.trimmed + TRIMMED_RECORDS
            && (last < held || totals.bytes - bytes > OUTBOX_BYTES / share)
            && let Some((_, record)) = request.state.data.outbox_record(last + 1)
        {
            (last, bytes) = (last + 1, bytes + record.len() as u64);
        }
        if last > totals.trimmed {
            request.emit_sharing(SharingEffect::Trim(last, bytes));
        }
        last == totals.trimmed + TRIMMED_RECORDS
    }
}
