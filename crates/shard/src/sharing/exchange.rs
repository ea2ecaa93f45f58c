//! One leader's part in the exchange with other sites. All of it is in memory, and the next leader asks anew.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::dynamo::sites::SiteName;

use super::intake::{InboxStep, encoded_if_any};
use super::messages::{PulledCopy, SharingProgress, SiteOffer, SitePull, SpanReport};
use crate::data::outbox::SharingTotals;
use crate::effect::{SharingEffect, encoded};
use crate::protocol::SharingRequest;
use crate::request::RunningRequest;
use crate::span_table::{OutboxPlace, SharedSpan, SpanRole, SpanTable};
use crate::turns::OpenTurn;
use crate::waiters::AnswerAddress;

/// How long a pull waits for news.
const PULL_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct SiteExchange {
    /// The epoch of the ring that the table has been compared with.
    pub(super) followed: Option<u64>,
    pub(super) closing_since: Option<Duration>,
    /// The latest pull for each site, and the reports in its answer. Both are of the present list and spans.
    asked: BTreeMap<SiteName, SitePull>,
    pub(super) heard: BTreeMap<SiteName, Vec<SpanReport>>,
    /// The reports in each site's latest pull.
    told: BTreeMap<SiteName, Vec<SpanReport>>,
    requests: Vec<(AnswerAddress, SharingRequest)>,
    waiting: Vec<WaitingPull>,
    /// The totals that have had no news for the waiting pulls.
    served: SharingTotals,
    last_ticket: u64,
}

struct WaitingPull {
    address: AnswerAddress,
    pull: SitePull,
    deadline: Duration,
}

fn reports(table: &SpanTable, end: OutboxPlace) -> Vec<SpanReport> {
    let report = |span: &SharedSpan| SpanReport {
        start: span.start.clone(),
        version: span.version_at(end),
        role: span.role,
        is_author: span.opened.is_some(),
    };
    table.spans.iter().map(report).collect()
}

/// A further write to an open span is no news for a site that does not want it.
fn has_news(reports: &[SpanReport], heard: &[SpanReport]) -> bool {
    let is_same = |(a, b): (&SpanReport, &SpanReport)| {
        a == b || [a.role, b.role] == [SpanRole::Open; 2] && a.start == b.start
    };
    reports.len() != heard.len() || !reports.iter().zip(heard).all(is_same)
}

impl SiteExchange {
    pub(crate) fn add(&mut self, address: AnswerAddress, request: SharingRequest) {
        self.requests.push((address, request));
    }

    /// Answers in the open turn the requests, and the pulls that have news or whose time is over. None of them needs a
    /// stored answer, since a repetition does no harm.
    pub(crate) fn serve(
        &mut self,
        request: &mut RunningRequest,
        turn: &mut OpenTurn,
        now: Duration,
    ) {
        if self.requests.is_empty() && self.waiting.is_empty() {
            return;
        }
        request.state.seal_outgoing();
        let mut is_due = false;
        for (address, asked) in take(&mut self.requests) {
            let reply = match asked {
                SharingRequest::Progress => encoded(&self.progress(request)),
                SharingRequest::Exchange(site, offer) => {
                    self.take_offer(request, &site, &offer);
                    encoded_if_any(self.next_pull(request, &site))
                }
                SharingRequest::Pull(pull) => match rmp_serde::from_slice(&pull) {
                    Ok(pull) => {
                        let deadline = now + PULL_WAIT;
                        self.waiting.push(WaitingPull {
                            address,
                            pull,
                            deadline,
                        });
                        is_due = true;
                        continue;
                    }
                    Err(_) => Bytes::new(),
                },
            };
            turn.reply(address.link, address.batch, reply);
        }
        let totals = request.state.data.totals.sharing;
        is_due |= std::mem::replace(&mut self.served, totals) != totals;
        for waiting in take(&mut self.waiting) {
            let is_over = waiting.deadline <= now;
            let is_news =
                |it: &SiteOffer| it.shipment.is_some() || has_news(&it.spans, &waiting.pull.heard);
            let offer = (is_due || is_over).then(|| self.offer(request, &waiting.pull));
            match offer.filter(|it| is_over || it.as_ref().is_none_or(is_news)) {
                Some(offer) => turn.reply(
                    waiting.address.link,
                    waiting.address.batch,
                    encoded_if_any(offer),
                ),
                None => self.waiting.push(waiting),
            }
        }
        request.keep_upkeep();
    }

    /// Replaces the table by one with other terms, spans or closed spans. What was asked before then counts no more.
    pub(super) fn replace_table(&mut self, request: &mut RunningRequest, table: &SpanTable) {
        request.abandon_copy();
        request.emit_sharing(SharingEffect::Table(encoded(table)));
        self.asked.clear();
        self.heard.clear();
        self.told.clear();
    }

    /// Takes the spans that only another site has. Returns the table if both then have the same.
    fn aligned_table(
        &mut self,
        request: &mut RunningRequest,
        theirs: &[SpanReport],
    ) -> Option<SpanTable> {
        let mut table = SpanTable::clone(&*request.state.data.span_table()?);
        let (count, starts) = (table.spans.len(), || theirs.iter().map(|it| &it.start));
        table.split_at(starts());
        if table.spans.len() > count {
            self.replace_table(request, &table);
        }
        table.starts().eq(starts()).then_some(table)
    }

    /// `None` unless both sites have the same list. A site answers only once it has closed what that list takes from it.
    fn offer(&mut self, request: &mut RunningRequest, pull: &SitePull) -> Option<SiteOffer> {
        let terms = request.state.data.span_table()?.exchanging()?.clone();
        (terms.list == pull.list && terms.others.contains(&pull.from)).then_some(())?;
        let end = request.state.data.totals.sharing.end;
        let mut shipment = None;
        if let Some(mut table) = self.aligned_table(request, &pull.spans) {
            self.told.insert(pull.from.clone(), pull.spans.clone());
            let (mut is_behind, mut has_lost) = (false, false);
            for ((span, theirs), wanted) in
                table.spans.iter_mut().zip(&pull.spans).zip(&pull.wanted)
            {
                if theirs.version > span.version_at(end) {
                    is_behind |= wanted;
                    has_lost |= span.role == SpanRole::Open;
                    span.close();
                }
            }
            if has_lost {
                // This site was rolled back. It opens again with the latest copy.
                self.replace_table(request, &table);
            } else if !is_behind && !request.is_installing() {
                shipment = request.shipment(&table, pull);
            }
        }
        Some(SiteOffer {
            ticket: pull.ticket,
            spans: reports(&*request.state.data.span_table()?, end),
            shipment,
        })
    }

    fn take_offer(
        &mut self,
        request: &mut RunningRequest,
        site: &SiteName,
        offer: &[u8],
    ) -> Option<()> {
        self.heard.remove(site);
        let (pull, offer) = (
            self.asked.remove(site)?,
            rmp_serde::from_slice::<SiteOffer>(offer).ok()?,
        );
        (offer.ticket == pull.ticket).then_some(())?;
        let table = self.aligned_table(request, &offer.spans)?;
        self.heard.insert(site.clone(), offer.spans);
        // A shipment of a third site may have come in between.
        let own = reports(&table, request.state.data.totals.sharing.end);
        let mut spans = own.iter().zip(&pull.spans).zip(&pull.wanted);
        spans
            .all(|((now, then), wanted)| !wanted || now == then)
            .then_some(())?;
        let copy = pulled_copy(request, site);
        match offer.shipment {
            Some(shipment)
                if copy == pull.copy || copy == PulledCopy::Busy && !shipment.begins_copy =>
            {
                let is_free = self.wanted_from(request, &table, site);
                (pull
                    .wanted
                    .iter()
                    .zip(is_free)
                    .all(|(then, now)| !then || now))
                .then_some(())?;
                request.take_shipment(table, (site, &pull.wanted), shipment)
            }
            None if matches!(pull.copy, PulledCopy::GoesOn(..)) => {
                request.abandon_copy();
                None
            }
            Some(_) | None => None,
        }
    }

    fn next_pull(&mut self, request: &mut RunningRequest, site: &SiteName) -> Option<SitePull> {
        let table = request.state.data.span_table()?;
        let terms = table.exchanging()?;
        self.open_spans(request, &table);
        let table = request.state.data.span_table()?;
        self.last_ticket += 1;
        let has_room = !request.around.is_full();
        let copy = has_room.then(|| pulled_copy(request, site));
        let wanted = self.wanted_from(request, &table, site).into_iter();
        let pull = SitePull {
            from: terms.name.clone(),
            list: terms.list,
            ticket: request.state.run ^ self.last_ticket,
            spans: reports(&table, request.state.data.totals.sharing.end),
            wanted: wanted.map(|it| it && copy.is_some()).collect(),
            copy: copy.unwrap_or(PulledCopy::Busy),
            heard: self.heard.get(site).cloned().unwrap_or_default(),
        };
        self.asked.insert(site.clone(), pull.clone());
        Some(pull)
    }

    /// A copy keeps its spans until it ends.
    fn wanted_from(
        &self,
        request: &mut RunningRequest,
        table: &SpanTable,
        site: &SiteName,
    ) -> Vec<bool> {
        let inbox = request.inbox();
        if let Some(inbox) = inbox
            .as_ref()
            .filter(|it| it.from == *site && !it.is_installing())
        {
            return inbox.wanted.marks();
        }
        let is_wanted = |(place, span): (usize, &SharedSpan)| {
            !inbox.as_ref().is_some_and(|it| it.wanted.has(&span.start))
                && self.source_of(table, place, span) == Some(site)
        };
        table.spans.iter().enumerate().map(is_wanted).collect()
    }

    /// The reports of all sites that have answered, on one span.
    pub(super) fn heard_of(&self, place: usize) -> impl Iterator<Item = (&SiteName, &SpanReport)> {
        (self.heard.iter()).filter_map(move |(site, reports)| Some((site, reports.get(place)?)))
    }

    /// A former home ships its last records first, since the new one goes on from those. A new home takes the latest copy.
    fn source_of(&self, table: &SpanTable, place: usize, span: &SharedSpan) -> Option<&SiteName> {
        (span.role == SpanRole::Copy).then_some(())?;
        let later = || {
            let others = self.heard_of(place);
            others.filter(|(_, it)| it.role == SpanRole::Copy && it.version > span.version)
        };
        let opening = span.version.map(|it| it.opening);
        let former =
            later().find(|(_, it)| it.is_author && it.version.map(|it| it.opening) == opening);
        let source = if span.home.as_ref() == Some(&table.terms.as_ref()?.name) {
            former.or_else(|| later().max_by_key(|(_, it)| (it.version, it.is_author)))
        } else {
            former.or_else(|| {
                self.heard_of(place)
                    .find(|(_, it)| it.role == SpanRole::Open)
            })
        };
        source.map(|(site, _)| site)
    }

    /// The number up to which a site has the records of the outbox. Those of an earlier opening are in every later one.
    pub(super) fn held_by(
        &self,
        table: &SpanTable,
        site: &SiteName,
        end: OutboxPlace,
    ) -> Option<u64> {
        let spans = table.spans.iter().zip(self.told.get(site)?);
        let held = spans.map(|(span, theirs)| {
            let own = span.version_at(end);
            let [own_opening, opening] = [own, theirs.version].map(|it| it.map(|it| it.opening));
            if theirs.version >= own || span.opened.is_none() && opening == own_opening {
                return Some(end.number);
            }
            span.place_of(theirs.version).map(|it| it.number)
        });
        held.min()?
    }

    fn progress(&self, request: &mut RunningRequest) -> SharingProgress {
        let Some(table) = request.state.data.span_table() else {
            return SharingProgress::default();
        };
        let (end, name) = (
            request.state.data.totals.sharing.end,
            table.terms.as_ref().map(|it| &it.name),
        );
        let held = |site: &SiteName| Some((site.clone(), self.held_by(&table, site, end)?));
        let is_closed = |it: &&SharedSpan| it.home.as_ref() == name && it.role != SpanRole::Open;
        SharingProgress {
            terms: table.terms.clone(),
            end: end.number,
            held: self.told.keys().filter_map(held).collect(),
            is_complete: table.spans.iter().all(|it| it.version.is_some())
                && !request.is_installing(),
            closed: (table
                .spans
                .iter()
                .filter(is_closed)
                .map(|it| it.start.record()))
            .collect(),
        }
    }
}

/// What a pull from this site says about copies.
fn pulled_copy(request: &mut RunningRequest, site: &SiteName) -> PulledCopy {
    match request.inbox().map(|it| (it.from == *site, it.step)) {
        None => PulledCopy::MayBegin,
        Some((true, InboxStep::Receiving(versions, cursor))) => {
            PulledCopy::GoesOn(versions, cursor)
        }
        Some(_) => PulledCopy::Busy,
    }
}
