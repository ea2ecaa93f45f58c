//! Applies a client's write to its record, and decides whether to remember the request for retries.

use std::time::Duration;

use serde_json::Value;

use super::batch::{GroupCommit, Stop};
use super::store::StagedRecord;
use crate::actors::view::replica::{MintReply, Minted};
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::{
    Actor, Body, Bounds, Decided, Mint, Moment, Reason, Refused, State, WriteKind, decide,
};
use crate::limits::{SIBLINGS_BYTES, SIBLINGS_MAX};
use crate::wire::state::encode_state;

/// A coordinator confirms the reply to a mint long before this.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// A dead node is probed within a second and marked unreachable within another one. A busy node
/// takes somewhat longer.
const NOTICED_AFTER: Duration = Duration::from_secs(3);

/// A write whose clock covers nothing as recent as this may be a retry after a timeout. A record
/// remembers enough of those to last until the lost node is noticed.
const LATE_AFTER: Duration = Duration::from_millis(375);
const _: () =
    assert!(LATE_AFTER.as_millis() * Reason::Late.most() as u128 >= NOTICED_AFTER.as_millis());

impl GroupCommit<'_> {
    /// The limits of a record, and the cluster's time. A node that does not know the time leaves a
    /// write that depends on it to the next owner.
    fn bounds(&self, record: &State, mint: &Mint) -> Result<Bounds, Fault> {
        let has_ends = record.has_ends() || mint.merged.as_deref().is_some_and(State::has_ends);
        let now = match has_ends.then(|| self.store.health.time().now()) {
            Some(None) if mint.kind != WriteKind::Put || mint.exact => return Err(Fault::NotReady),
            now => now.flatten().unwrap_or(0),
        };
        Ok(Bounds {
            values: SIBLINGS_MAX,
            bytes: SIBLINGS_BYTES,
            now,
        })
    }

    pub(super) fn mint_on(
        &mut self,
        entry: &mut StagedRecord,
        mint: &Mint,
        remote: bool,
    ) -> Result<MintReply, Stop> {
        entry.check_undamaged()?;
        let bounds = self.bounds(&entry.state, mint)?;
        let merged = mint.merged.as_ref().map(|merged| &merged.context);
        for heard in merged.into_iter().chain([&mint.seen.seen]) {
            self.store.renew_after_rollback(entry, heard)?;
        }
        let (incarnation, now) = (self.store.identity.incarnation, self.now);
        let epoch = self.store.lease_epoch()?;
        let current = entry.minted.filter(|a| a.incarnation == incarnation);
        let wraps = wraps(&mint.body, &entry.state);
        let lease = &mut self.store.lease;
        let open_epoch = || {
            lease.take();
            Actor { incarnation, epoch }
        };
        Ok(
            match decide(&entry.state, current, mint, bounds, open_epoch) {
                Ok(mut decided) => {
                    if mint.remember == Some(Reason::Keyed) {
                        self.store.keyed.add(mint.request.id, now);
                        decided.state.remember_late(mint, |id| self.is_recent(id));
                        self.remember_retries(&mut decided.state, mint);
                    }
                    let unconfirmed = &mut self.store.unconfirmed;
                    let is_overdue = |at| now.saturating_duration_since(at) >= OVERDUE_AFTER;
                    decided
                        .state
                        .doubt(|id| unconfirmed.of(id).is_some_and(is_overdue));
                    if remote && mint.remember != Some(Reason::Doubtful) {
                        unconfirmed.add(mint.request.id, now);
                        let is_unconfirmed = |id| unconfirmed.of(id).is_some();
                        decided.state.remember_afar(mint.request.id, is_unconfirmed);
                    }
                    MintReply::Minted(minted(entry, decided, wraps, bounds.now))
                }
                Err(Refused::AlreadyExists(s)) => MintReply::AlreadyExists(encode_state(&s)),
                Err(Refused::NothingToDelete(s)) => MintReply::NothingToDelete(encode_state(&s)),
                Err(Refused::TooManySiblings(s)) => MintReply::TooManySiblings(encode_state(&s)),
                Err(Refused::RequestReused) => MintReply::RequestReused,
            },
        )
    }

    /// Whether a keyed write was minted or received here within [`LATE_AFTER`].
    fn is_recent(&self, id: u128) -> bool {
        let at = [&self.store.keyed, &self.store.heard].map(|times| times.of(id));
        let at = at.into_iter().flatten().max();
        at.is_some_and(|at| self.now.saturating_duration_since(at) < LATE_AFTER)
    }

    /// An unreachable node may have applied an earlier attempt of this request.
    fn remember_retries(&self, state: &mut State, mint: &Mint) {
        let members = self.view.ring.iter().flat_map(|ring| &ring.members);
        let losses = members.filter_map(|member| self.store.health.of(&member.id).lost_since());
        let Some(lost) = losses.max() else { return };
        state.remember_retries(mint, |id| {
            let at = self.store.keyed.of(id)?;
            if at >= lost {
                return Some(Moment::Since);
            }
            (lost - at <= NOTICED_AFTER).then_some(Moment::JustBefore)
        });
    }
}

/// Whether a value equals the list of the current values, as a read shows it. Its writer has then
/// sent a whole answer back. Nearly all other lists differ within their first bytes.
fn wraps(body: &Body, state: &State) -> bool {
    const ENOUGH: usize = 4;
    let Some(list) = body.value().and_then(|value| value.strip_prefix(b"[")) else {
        return false;
    };
    let first = state.siblings.iter().find_map(|s| s.body.value());
    let begins = first.map(|first| first.get(..ENOUGH).unwrap_or(first));
    if !begins.is_some_and(|begins| list.trim_ascii_start().starts_with(begins)) {
        return false;
    }
    let parsed = |text: &[u8]| serde_json::from_slice::<Value>(text).ok();
    let live: Option<Vec<Value>> = state
        .live()
        .iter()
        .map(|(_, value)| parsed(value))
        .collect();
    live.is_some() && live.map(Value::Array) == body.value().and_then(|value| parsed(value))
}

fn minted(entry: &mut StagedRecord, decided: Decided, wraps: bool, now: u64) -> Minted {
    entry.set_state(decided.state, decided.minted);
    Minted {
        state: entry.encode().1.clone(),
        answer: decided.answer,
        siblings: entry.state.at(now).live().len(),
        wraps,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fake::state;

    #[test]
    fn a_whole_answer_that_is_sent_back_is_noticed() {
        let rows: [(&[&str], &str, bool); 8] = [
            (&[r#""milk""#], r#"["milk"]"#, true),
            (&[r#"{"a":1,"b":2}"#], r#"[ {"a": 1, "b": 2} ]"#, true),
            (&["1", "2"], "[1,2]", true),
            (&["1", "2"], "[1]", false),
            (&[r#""milk""#], r#"["milk","tea"]"#, false),
            (&[r#"["milk"]"#], r#"["milk"]"#, false),
            (&["1"], "1", false),
            (&[], "[]", false),
        ];
        for (before, new, expected) in rows {
            let body = Body::Value(new.as_bytes().to_vec().into());
            let mut there = state(&[1, 2]);
            there.siblings.truncate(before.len());
            for (sibling, value) in there.siblings.iter_mut().zip(before) {
                sibling.body = Body::Value(value.as_bytes().to_vec().into());
            }
            assert_eq!(wraps(&body, &there), expected, "{before:?} {new}");
        }
    }
}
