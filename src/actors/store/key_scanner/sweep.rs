//! This node's keys in the order of the ring, one partition after the other.

use bytes::Bytes;
use tokio::time::Instant;

use super::{Scan, TIME_SHARE, summary};
use crate::dynamo::listing::sweep::{LowestKeys, RingPosition, RingSweep};
use crate::dynamo::listing::{KeyCall, KeyFound, KeyReply};
use crate::dynamo::quorum::Fault;
use crate::storage::KeySource;

impl Scan<'_> {
    /// Scans at least one partition. Fails if the deadline passes in the middle of one.
    pub(super) fn sweep(
        &self,
        sources: &[KeySource],
        sweep: RingSweep,
        call: &KeyCall,
        deadline: Instant,
    ) -> Result<KeyReply, Fault> {
        let end = Instant::now() + deadline.saturating_duration_since(Instant::now()) / TIME_SHARE;
        let mut lowest = LowestKeys::new(call.limit, None);
        let (mut is_enough, mut unscanned) = (false, None);
        for partition in sweep.from.partitions() {
            let of_it = sources.iter().filter(|source| {
                let (KeySource::Records(its) | KeySource::Hints(_, its)) = source;
                *its == partition
            });
            let mut of_it = of_it.peekable();
            if of_it.peek().is_none() {
                continue;
            }
            if is_enough {
                unscanned = Some(RingPosition::start_of(partition));
                break;
            }
            for source in of_it {
                for prefix in &call.within {
                    self.records
                        .visit_heads(source, (prefix, None), |key, state| {
                            self.offer(key, state, sweep.from, &mut lowest);
                            Instant::now() < deadline
                        })?;
                }
            }
            if Instant::now() >= deadline {
                return Err(Fault::Overloaded);
            }
            is_enough =
                lowest.count() >= sweep.enough || lowest.end().is_some() || Instant::now() >= end;
        }
        Ok(KeyReply {
            swept_to: lowest.end().or(unscanned),
            keys: lowest.into_keys().map(|(_, found)| found).collect(),
            ..KeyReply::default()
        })
    }

    /// Decodes a record only if its position can be on the page.
    fn offer(
        &self,
        key: &[u8],
        state: Option<&[u8]>,
        from: RingPosition,
        lowest: &mut LowestKeys<KeyFound>,
    ) {
        let position = RingPosition::of(key);
        if position >= from && lowest.admits(position) {
            let found = summary(state, self.now);
            if found.siblings > 0 {
                let key = Bytes::copy_from_slice(key);
                lowest.offer(position, KeyFound { key, ..found });
            }
        }
    }
}
