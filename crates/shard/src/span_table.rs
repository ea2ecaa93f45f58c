//! The keys of a shard that sites share, who decides them, and which version of them this site has. The leader puts
//! this table into the log, so a later leader with an older ring cannot decide keys that this one has given up.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::dynamo::ring::{shared_on_shard, shares_shard_keys};
use quorate_core::dynamo::shard_scope::all_parts_of;
use quorate_core::dynamo::sites::{Fence, Linking, SiteName, SiteStage};
use serde::{Deserialize, Serialize};

use crate::effect::ShardKeyName;

/// The end of a record in a site's outbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OutboxPlace {
    pub(crate) number: u64,
    /// Random for each run of a leader. A site that was rolled back uses a number again, but not with the same run.
    pub(crate) run: u64,
}

/// Two sites with the same version of a span have the same keys in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SpanVersion {
    /// Rises whenever a site opens the span.
    pub(crate) opening: u64,
    /// In the outbox of that site.
    pub(crate) place: OutboxPlace,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SpanRole {
    /// This site decides its keys.
    Open,
    /// It takes no requests, but the elements of pops may still return.
    Closing,
    /// Only what another site ships changes it.
    Copy,
}

/// The keys that have this prefix, and not that of a longer span.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedSpan {
    pub(crate) start: ShardKeyName,
    pub(crate) home: Option<SiteName>,
    pub(crate) role: SpanRole,
    /// `None` until it has been copied. Unless the role is `Copy`, the place is that of the opening.
    pub(crate) version: Option<SpanVersion>,
    /// Present if the version is of this site's own opening.
    pub(crate) opened: Option<SpanOpening>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpanOpening {
    /// The last version before it, and its own first one. They have the same keys.
    pub(crate) base: Option<SpanVersion>,
    pub(crate) first: SpanVersion,
}

/// What the table has taken from the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharingTerms {
    /// The fingerprint of the list of sites.
    pub(crate) list: u64,
    /// It differs after each join, and after each time that the site was alone.
    pub(crate) joined: Fence,
    pub(crate) stage: SiteStage,
    pub(crate) name: SiteName,
    pub(crate) others: Vec<SiteName>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpanTable {
    /// The epoch of its ring, and the generation of the shard.
    epoch: u64,
    generation: u64,
    /// `None` if no key is shared.
    pub(crate) terms: Option<SharingTerms>,
    /// Sorted, so that a longer prefix comes later. A span stays when its home is removed, since it has its own version.
    pub(crate) spans: Vec<SharedSpan>,
}

impl SharingTerms {
    pub(crate) fn of(linking: &Linking) -> Option<Self> {
        shares_shard_keys(linking).then(|| Self {
            list: linking.list.fingerprint(),
            joined: linking.start.clone(),
            stage: linking.stage,
            name: linking.name.clone(),
            others: linking.others().cloned().collect(),
        })
    }
}

impl SharedSpan {
    pub(crate) fn version_at(&self, end: OutboxPlace) -> Option<SpanVersion> {
        match self.role {
            SpanRole::Copy => self.version,
            SpanRole::Open | SpanRole::Closing => {
                (self.version).map(|it| SpanVersion { place: end, ..it })
            }
        }
    }

    pub(crate) fn open(&mut self, end: OutboxPlace) {
        let base = self.version;
        let first = SpanVersion {
            opening: base.map_or(0, |it| it.opening) + 1,
            place: end,
        };
        (self.role, self.version) = (SpanRole::Open, Some(first));
        self.opened = Some(SpanOpening { base, first });
    }

    pub(crate) fn close(&mut self) {
        if self.role == SpanRole::Open {
            self.role = SpanRole::Closing;
        }
    }

    /// The place in this site's outbox up to which a site with that version has the span's effects.
    pub(crate) fn place_of(&self, theirs: Option<SpanVersion>) -> Option<OutboxPlace> {
        let (SpanOpening { base, first }, theirs) = self.opened.zip(theirs)?;
        if Some(theirs) == base {
            return Some(first.place);
        }
        (theirs.opening == first.opening).then_some(theirs.place)
    }
}

/// The place of the longest of these sorted prefixes that a key has.
pub(crate) fn longest_prefix<'a>(
    mut starts: impl ExactSizeIterator<Item = &'a ShardKeyName> + DoubleEndedIterator,
    name: &ShardKeyName,
) -> Option<usize> {
    starts.rposition(|it| it.database == name.database && name.key.starts_with(&it.key))
}

impl SpanTable {
    pub(crate) fn starts(
        &self,
    ) -> impl ExactSizeIterator<Item = &ShardKeyName> + DoubleEndedIterator {
        self.spans.iter().map(|it| &it.start)
    }

    pub(crate) fn span_of(&self, name: &ShardKeyName) -> Option<&SharedSpan> {
        self.spans.get(longest_prefix(self.starts(), name)?)
    }

    pub(crate) fn spans_in(&self, database: u8) -> impl Iterator<Item = &SharedSpan> {
        (self.spans.iter()).filter(move |it| it.start.database == database)
    }

    pub(crate) fn shares_all_of(&self, database: u8) -> bool {
        let key = Bytes::new();
        self.span_of(&ShardKeyName { database, key }).is_some()
    }

    /// The terms, unless the site exchanges no keys in its stage.
    pub(crate) fn exchanging(&self) -> Option<&SharingTerms> {
        self.terms.as_ref().filter(|it| it.stage.exchanges())
    }

    /// Divides spans, so that each of these prefixes begins one.
    pub(crate) fn split_at<'a>(&mut self, starts: impl Iterator<Item = &'a ShardKeyName>) {
        for start in starts {
            if let Err(place) = self.spans.binary_search_by(|it| it.start.cmp(start))
                && let Some(whole) = self.span_of(start).cloned()
            {
                let start = start.clone();
                self.spans.insert(place, SharedSpan { start, ..whole });
            }
        }
    }

    /// The table that must replace this one under a ring, if any.
    pub(crate) fn successor(
        &self,
        (epoch, linking): (u64, Option<&Linking>),
        generation: u64,
        end: OutboxPlace,
    ) -> Option<Self> {
        let terms = linking.and_then(SharingTerms::of);
        // Other sites may have records that a recovered shard has lost.
        let is_recovered = generation != self.generation && self.terms.is_some();
        let is_later = (generation, epoch) > (self.generation, self.epoch);
        if !is_later || terms == self.terms && !is_recovered {
            return None;
        }
        let mut next = Self {
            epoch,
            generation,
            terms,
            spans: Vec::new(),
        };
        let Some((linking, terms)) = linking.zip(next.terms.clone()) else {
            return Some(next);
        };
        let mut starts = starts_of(linking);
        if self.goes_on_under(&terms) {
            next.spans.clone_from(&self.spans);
            next.split_at(starts.iter());
            starts.retain(|it| next.span_of(it).is_none());
        }
        (next.spans).extend(starts.into_iter().map(|it| first_span(it, linking, end)));
        next.spans.sort_by(|a, b| a.start.cmp(&b.start));
        for span in &mut next.spans {
            let home = linking.list.home_of(&span.start.record());
            span.home = home.map(|(_, site)| site.clone());
            if span.home.as_ref() != Some(&terms.name) || !terms.stage.exchanges() || is_recovered {
                span.close();
            }
        }
        Some(next)
    }

    /// Whether its versions still count under these terms.
    pub(crate) fn goes_on_under(&self, terms: &SharingTerms) -> bool {
        (self.terms.as_ref()).is_some_and(|it| it.joined == terms.joined)
    }
}

fn starts_of(linking: &Linking) -> BTreeSet<ShardKeyName> {
    let starts = shared_on_shard(linking).flat_map(|it| all_parts_of(it.as_bytes()));
    (starts.map(|(database, key)| ShardKeyName { database, key })).collect()
}

/// A site that has been alone has decided all its keys. Those of a site that joins count for nothing, and neither do
/// copies that have come from the ring.
fn first_span(start: ShardKeyName, linking: &Linking, end: OutboxPlace) -> SharedSpan {
    let mut span = SharedSpan {
        start,
        home: None,
        role: SpanRole::Copy,
        version: None,
        opened: None,
    };
    if !linking.stage.is_incomplete() && !linking.has_moved_a_copy(&span.start.record()) {
        span.open(end);
    }
    span
}
