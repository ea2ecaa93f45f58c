//! Applies a client's write to its record.

use super::batch::{GroupCommit, Stop};
use super::store::StagedRecord;
use crate::actors::view::replica::{MintReply, Minted};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Level;
use crate::dynamo::version::{
    Actor, Body, Bounds, Clock, Condition, Decided, KeyCommand, Mint, Occasion, Reason, State,
    ValueChange, WriteKind, known,
};
use crate::limits::{ENTRIES_MAX, SIBLINGS_BYTES, SIBLINGS_MAX, VALUE_BYTES};
use crate::script::Script;

impl GroupCommit<'_> {
    pub(super) fn mint_on(
        &mut self,
        (key, entry): (&Key, &mut StagedRecord),
        mint: &Mint,
        is_remote: bool,
    ) -> Result<MintReply, Stop> {
        entry.check_undamaged()?;
        let members = self.view.ring.iter().flat_map(|ring| &ring.members);
        let members = members.filter(|_| mint.remember == Some(Reason::Keyed));
        let losses = members.filter_map(|member| self.store.health.of(&member.id).lost_since());
        let occasion = Occasion {
            key: key.hash(),
            bounds: self.bounds(key, &entry.state, mint)?,
            now: self.store.age(self.now),
            is_remote,
            lost_since: losses.max().map(|lost| self.store.age(lost)),
        };
        let merged = mint.merged.as_ref().map(|merged| &merged.context);
        for heard in merged.into_iter().chain([&mint.seen.seen]) {
            self.store.renew_after_rollback(entry, heard)?;
        }
        let (incarnation, epoch) = (self.store.identity.incarnation, self.store.lease_epoch()?);
        let current = entry.minted.filter(|a| a.incarnation == incarnation);
        let wraps = wraps(&mint.body, &entry.state);
        let (lease, requests) = (&mut self.store.lease, &mut self.store.requests);
        let mut opened = None;
        let mut open_epoch = || {
            *opened.get_or_insert_with(|| {
                lease.take();
                Actor { incarnation, epoch }
            })
        };
        if !mint.terms.commands.is_empty() {
            let (ring, now) = (self.view.ring.as_ref(), occasion.bounds.now);
            let mut script = Script {
                state: known(&entry.state, mint),
                minted: current,
                open_epoch: &mut open_epoch,
                bounds: occasion.bounds,
                rule: &|wanted| {
                    ring.map_or(wanted, |ring| ring.expiry_of(key.as_bytes(), now, wanted))
                },
                request: mint.request,
            };
            let returned = script.run(&mint.terms.commands);
            entry.set_state(script.state, script.minted);
            return Ok(MintReply::Minted(Minted {
                returned,
                ..stored(entry, now)
            }));
        }
        Ok(
            match requests.decide((&entry.state, current), mint, occasion, open_epoch) {
                Ok(decided) => {
                    MintReply::Minted(minted(entry, decided, wraps, occasion.bounds.now))
                }
                Err(refused) => MintReply::from(&refused),
            },
        )
    }

    /// The limits of a record, and the cluster's time. A node that does not know the time leaves a
    /// write to the next owner if an expiry could decide it. A late change is refused.
    fn bounds(&self, key: &Key, record: &State, mint: &Mint) -> Result<Bounds, Fault> {
        let has_ends = record.has_ends() || mint.merged.as_deref().is_some_and(State::has_ends);
        let (commands, mut rings) = (&mint.terms.commands, self.view.ring.iter());
        let has_ends = has_ends
            || commands.iter().any(KeyCommand::has_time)
            || mint.terms.change.as_deref().is_some_and(names_end)
            || !commands.is_empty()
                && rings.any(|ring| ring.expiry_of(key.as_bytes(), 0, None).is_some());
        let time = self.store.health.time();
        let needs_time = has_ends
            || mint.kind == WriteKind::Change
            || mint.terms.replaces_until.is_some()
            || !record.entries.lifetimes.is_empty();
        let now = needs_time.then(|| time.now()).flatten();
        if mint.terms.is_too_late(now.unwrap_or(0)) {
            return Err(Fault::Overloaded);
        }
        let is_judged =
            mint.kind != WriteKind::Put || mint.exact || mint.terms.condition != Condition::Any;
        if has_ends && is_judged && now.is_none() {
            return Err(Fault::NotReady);
        }
        let level = self.view.level();
        Ok(Bounds {
            entries: ENTRIES_MAX,
            entry_bytes: VALUE_BYTES,
            written: if level >= Level::Operations {
                now.unwrap_or_else(|| time.estimate())
            } else {
                0
            },
            values: SIBLINGS_MAX,
            bytes: SIBLINGS_BYTES,
            now: now.unwrap_or(0),
            has_intervals: level >= Level::Lifetimes,
        })
    }
}

fn names_end(change: &ValueChange) -> bool {
    change.expires.or(change.latest).is_some()
}

/// Whether a value is the list of the current values, as a read shows it, apart from white space.
/// Its writer has then sent a whole answer back.
fn wraps(body: &Body, state: &State) -> bool {
    let json = body.value().filter(|_| body.media().is_none());
    let list = json.and_then(|value| value.strip_prefix(b"["));
    let Some(list) = list.and_then(|list| list.trim_ascii_end().strip_suffix(b"]")) else {
        return false;
    };
    let (live, is_visible) = (state.live(), |byte: &&u8| !byte.is_ascii_whitespace());
    let shown = live.iter().flat_map(|(_, value)| b",".iter().chain(*value));
    !live.is_empty()
        && shown
            .skip(1)
            .filter(is_visible)
            .eq(list.iter().filter(is_visible))
}

fn minted(entry: &mut StagedRecord, decided: Decided, wraps: bool, now: u64) -> Minted {
    let returned = decided.returned();
    entry.set_state(decided.state, decided.minted);
    Minted {
        answer: decided.answer,
        returned,
        wraps,
        ..stored(entry, now)
    }
}

/// The report of a record as it is staged.
fn stored(entry: &mut StagedRecord, now: u64) -> Minted {
    Minted {
        state: entry.encode().1.clone(),
        answer: Clock::default(),
        siblings: entry.state.at(now).values().len(),
        wraps: false,
        returned: Vec::new(),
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
