//! Applies a client's write to its record.

use super::batch::{GroupCommit, Stop};
use super::store::StagedRecord;
use crate::actors::view::replica::{AppliedWrite, DecideReply};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Level;
use crate::dynamo::version::{
    Actor, Body, Bounds, Circumstances, Clock, Condition, DecideRequest, Decided, KeyCommand,
    Reason, State, ValueChange, WriteKind, known,
};
use crate::limits::{ENTRIES_MAX, SIBLINGS_BYTES, SIBLINGS_MAX, VALUE_BYTES};
use crate::script::Script;

impl GroupCommit<'_> {
    pub(super) fn decide_on(
        &mut self,
        (key, entry): (&Key, &mut StagedRecord),
        write: &DecideRequest,
        is_remote: bool,
    ) -> Result<DecideReply, Stop> {
        entry.check_undamaged()?;
        let members = self.view.ring.iter().flat_map(|ring| &ring.members);
        let members = members.filter(|_| write.remember == Some(Reason::Keyed));
        let losses = members.filter_map(|member| self.store.health.of(&member.id).lost_since());
        let circumstances = Circumstances {
            key: key.hash(),
            bounds: self.bounds(key, &entry.state, write)?,
            now: self.store.age(self.now),
            is_remote,
            lost_since: losses.max().map(|lost| self.store.age(lost)),
        };
        let merged = write.merged.as_ref().map(|merged| &merged.context);
        for incoming in merged.into_iter().chain([&write.seen.seen]) {
            self.store.renew_after_rollback(entry, incoming)?;
        }
        let (incarnation, epoch) = (self.store.identity.incarnation, self.store.lease_epoch()?);
        let current = entry.own_actor.filter(|a| a.incarnation == incarnation);
        let wraps = wraps(&write.body, &entry.state);
        let (lease, requests) = (&mut self.store.lease, &mut self.store.requests);
        let mut opened = None;
        let mut open_epoch = || {
            *opened.get_or_insert_with(|| {
                lease.take();
                Actor { incarnation, epoch }
            })
        };
        if !write.terms.commands.is_empty() {
            let (ring, now) = (self.view.ring.as_ref(), circumstances.bounds.now);
            let mut script = Script {
                state: known(&entry.state, write),
                own_actor: current,
                open_epoch: &mut open_epoch,
                bounds: circumstances.bounds,
                rule: &|wanted| {
                    ring.map_or(wanted, |ring| ring.expiry_of(key.as_bytes(), now, wanted))
                },
                request: write.request,
            };
            let returned = script.run(&write.terms.commands);
            entry.set_state(script.state, script.own_actor);
            return Ok(DecideReply::Applied(AppliedWrite {
                returned,
                ..stored(entry, now)
            }));
        }
        Ok(
            match requests.decide((&entry.state, current), write, circumstances, open_epoch) {
                Ok(decided) => {
                    DecideReply::Applied(applied(entry, decided, wraps, circumstances.bounds.now))
                }
                Err(refused) => DecideReply::from(&refused),
            },
        )
    }

    /// The limits of a record, and the cluster's time. A node that does not know the time leaves a
    /// write to the next owner if an expiry could decide it. A late change is refused.
    fn bounds(&self, key: &Key, record: &State, write: &DecideRequest) -> Result<Bounds, Fault> {
        let has_expiry =
            record.has_expiry() || write.merged.as_deref().is_some_and(State::has_expiry);
        let (commands, mut rings) = (&write.terms.commands, self.view.ring.iter());
        let has_expiry = has_expiry
            || commands.iter().any(KeyCommand::has_time)
            || write.terms.change.as_deref().is_some_and(names_expiry)
            || !commands.is_empty()
                && rings.any(|ring| ring.expiry_of(key.as_bytes(), 0, None).is_some());
        let time = self.store.health.time();
        let needs_time = has_expiry
            || write.kind == WriteKind::Change
            || write.terms.replaces_until.is_some()
            || !record.entries.lifetimes.is_empty();
        let now = needs_time.then(|| time.now()).flatten();
        if write.terms.is_too_late(now.unwrap_or(0)) {
            return Err(Fault::Overloaded);
        }
        let is_judged =
            write.kind != WriteKind::Put || write.exact || write.terms.condition != Condition::Any;
        if has_expiry && is_judged && now.is_none() {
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

fn names_expiry(change: &ValueChange) -> bool {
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

fn applied(entry: &mut StagedRecord, decided: Decided, wraps: bool, now: u64) -> AppliedWrite {
    let returned = decided.returned();
    entry.set_state(decided.state, decided.own_actor);
    AppliedWrite {
        answer: decided.answer,
        returned,
        wraps,
        ..stored(entry, now)
    }
}

/// The report of a record as it is staged.
fn stored(entry: &mut StagedRecord, now: u64) -> AppliedWrite {
    AppliedWrite {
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
