//! Applies a client's write to its record.

use super::batch::{GroupCommit, Stop};
use super::large::StagedRows;
use super::staged::StagedRecord;
use crate::actors::store::local_reader::check_room;
use crate::actors::view::replica::{AppliedWrite, DecideReply};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::{Level, OwnerSet};
use crate::dynamo::version::{
    Actor, Body, Bounds, Circumstances, Clock, Condition, DecideRequest, KeyCommand, Reason,
    Returned, State, ValueChange, WriteKind, WriteOp, WriteRefusal, known,
};
use crate::limits::{EARLIER_ENTRIES, ENTRIES_BYTES, ENTRIES_MAX, SIBLINGS_BYTES, SIBLINGS_MAX};
use crate::script::{CommandSurroundings, Script};
use crate::wire::peer::Done;
use crate::wire::split::SplitState;
use crate::wire::state::encode_state;

/// What a write has made of a record, or of an excerpt.
struct NewState {
    state: State,
    own_actor: Option<Actor>,
    answer: Clock,
    returned: Vec<Returned>,
}

impl GroupCommit<'_> {
    /// `is_remote` says whether the coordinator is on another node, and `room` how large a record it can take.
    pub(super) fn decide_on(
        &mut self,
        (key, entry): (&Key, &mut StagedRecord),
        write: &DecideRequest,
        (is_remote, room): (bool, Option<usize>),
    ) -> Result<DecideReply, Stop> {
        entry.check_undamaged()?;
        for incoming in write.read.context().into_iter().chain([&write.seen.seen]) {
            self.store.renew_after_rollback(entry.history(), incoming)?;
        }
        let bounds = self.bounds(key, entry, write)?;
        let (view, partition) = (&self.view, key.hash().partition());
        let may_vouch = || (view.admit_read(partition, view.epoch(), OwnerSet::Current)).is_ok();
        if write.needs_whole_read(&entry.head().context, bounds.now)
            || write.read.counts_decider() && !may_vouch()
        {
            return Err(Fault::Behind.into());
        }
        if let Some(Done::Decide(reply)) = self.take_prepared(entry, write) {
            return Ok(reply);
        }
        if let Some(reply) = self.decide_on_excerpt((key, entry), write, (bounds, is_remote))? {
            return Ok(reply);
        }
        if !write.replaces_unread() {
            check_room(entry.bytes, room)?;
        }
        self.store.join_rows(key, entry)?;
        entry.check_undamaged()?;
        let wraps = wraps(write.op.body(), &entry.state);
        let outcome = if let WriteOp::Commands(_) = write.op {
            let new = self.run_commands((key, entry), write, bounds)?;
            Ok(new.ok_or(Fault::Damaged)?)
        } else {
            let record = (&entry.state, entry.own_actor);
            self.run(key, record, write, (bounds, is_remote))?
        };
        Ok(match outcome {
            Ok(new) => {
                entry.set_state(new.state, new.own_actor);
                DecideReply::Applied(AppliedWrite {
                    state: entry.encode().1.clone(),
                    is_excerpt: false,
                    answer: new.answer,
                    siblings: entry.state.at(bounds.now).values().len(),
                    wraps,
                    returned: new.returned,
                })
            }
            Err(refused) => refused.into(),
        })
    }

    /// Decides a write on the entries that it names, and replies with them. `None` if it needs all.
    fn decide_on_excerpt(
        &mut self,
        (key, entry): (&Key, &mut StagedRecord),
        write: &DecideRequest,
        (bounds, is_remote): (Bounds, bool),
    ) -> Result<Option<DecideReply>, Stop> {
        let Some(names) = write.names() else {
            return Ok(None);
        };
        // This also reads at once the rows that commands are known to need.
        let excerpt = self.excerpt((key, entry), names)?;
        let Some((excerpt, totals)) = excerpt.zip(entry.split().map(|split| split.totals)) else {
            return Ok(None);
        };
        let (before, new) = if let WriteOp::Commands(_) = write.op {
            let Some(new) = self.run_commands((key, entry), write, bounds)? else {
                return Ok(None);
            };
            let changed = new.state.entries.excerpt.iter().flat_map(|it| &*it.names);
            let before = self.excerpt((key, entry), changed)?;
            (before.ok_or(Fault::Damaged)?, new)
        } else {
            let caller = (totals.narrow(bounds, &excerpt), is_remote);
            match self.run(key, (&excerpt, entry.own_actor), write, caller)? {
                Ok(new) if totals.is_exact(&excerpt, &new.state) => (excerpt, new),
                Err(refused) if totals.is_uniform(&excerpt) => return Ok(Some(refused.into())),
                Ok(_) | Err(_) => return Ok(None),
            }
        };
        self.replace((key, entry), &before, &new.state);
        entry.own_actor = new.own_actor;
        Ok(Some(DecideReply::Applied(AppliedWrite {
            state: encode_state(&new.state),
            is_excerpt: true,
            answer: new.answer,
            siblings: new.state.at(bounds.now).values().len(),
            wraps: false,
            returned: new.returned,
        })))
    }

    /// The actor with which this node would begin to write a record.
    fn next_actor(&mut self) -> Result<Actor, Stop> {
        let (incarnation, epoch) = (self.store.identity.incarnation, self.store.lease_epoch()?);
        Ok(Actor { incarnation, epoch })
    }

    /// Decides a write that is no list of commands, on a whole record or on an excerpt.
    fn run(
        &mut self,
        key: &Key,
        (record, own_actor): (&State, Option<Actor>),
        write: &DecideRequest,
        (bounds, is_remote): (Bounds, bool),
    ) -> Result<Result<NewState, WriteRefusal>, Stop> {
        let members = self.view.ring.iter().flat_map(|ring| &ring.members);
        let members = members.filter(|_| write.remember == Some(Reason::Keyed));
        let losses = members.filter_map(|member| self.store.health.of(&member.id).lost_since());
        let circumstances = Circumstances {
            key: key.hash(),
            bounds,
            now: self.store.age(self.now),
            is_remote,
            lost_since: losses.max().map(|lost| self.store.age(lost)),
        };
        let next = self.next_actor()?;
        let own_actor = own_actor.filter(|actor| actor.incarnation == next.incarnation);
        let (lease, requests) = (&mut self.store.lease, &mut self.store.requests);
        let open_epoch = || {
            lease.take();
            next
        };
        let decided = requests.decide((record, own_actor), write, circumstances, open_epoch);
        Ok(decided.map(|decided| NewState {
            returned: decided.returned(),
            state: decided.state,
            own_actor: decided.own_actor,
            answer: decided.answer,
        }))
    }

    /// Runs commands on a whole record, or on the rows of a split one. `None` if they need that one whole.
    fn run_commands(
        &mut self,
        (key, entry): (&Key, &mut StagedRecord),
        write: &DecideRequest,
        bounds: Bounds,
    ) -> Result<Option<NewState>, Stop> {
        let (next, mut is_opened) = (self.next_actor()?, false);
        let (ring, store) = (self.view.ring.as_ref(), &*self.store);
        let mut script = Script {
            state: known(entry.head(), write),
            own_actor: (entry.own_actor).filter(|actor| actor.incarnation == next.incarnation),
            open_epoch: &mut || {
                is_opened = true;
                next
            },
            bounds,
            rule: &|wanted| {
                ring.map_or(wanted, |it| {
                    it.expiry_of(key.as_bytes(), bounds.now, wanted)
                })
            },
            request: write.request,
        };
        let (run, mut left) = (store.scripts.run, store.scripts.allowed(self.now));
        let mut around = CommandSurroundings {
            interpreter: Some(&mut |call, now, host| run(call, (now, &mut left), host)),
            first_version: Some(&|version| store.requests.first_version(key.hash(), version)),
            ..CommandSurroundings::default()
        };
        let commands = write.op.commands();
        let returned = match entry.split().map(SplitState::without_rows) {
            Some(record) => {
                let mut rows = StagedRows::new(self, key, entry);
                script.run_on_rows(commands, &mut around, record, &mut rows)
            }
            None => Some(script.run_in(commands, &mut around)),
        };
        let (state, own_actor, restated) = (script.state, script.own_actor, around.restated);
        self.store.scripts.note(left);
        if is_opened {
            self.store.lease.take();
        }
        if let Some(versions) = restated {
            self.store.requests.note_restated(key.hash(), versions);
        }
        Ok(returned.map(|returned| NewState {
            state,
            own_actor,
            answer: Clock::default(),
            returned,
        }))
    }

    /// The limits of a record, and the cluster's time. A node that does not know the time leaves a
    /// write to the next owner if an expiry could decide it. A late change is refused.
    fn bounds(
        &self,
        key: &Key,
        entry: &StagedRecord,
        write: &DecideRequest,
    ) -> Result<Bounds, Fault> {
        let has_expiry = entry.expiry_times().next().is_some()
            || write.read.state().is_some_and(State::has_expiry);
        let (commands, mut rings) = (write.op.commands(), self.view.ring.iter());
        let has_expiry = has_expiry
            || commands.iter().any(KeyCommand::has_time)
            || write.op.change().is_some_and(names_expiry)
            || !commands.is_empty()
                && rings.any(|ring| ring.expiry_of(key.as_bytes(), 0, None).is_some());
        let time = self.store.health.time();
        let needs_time = has_expiry
            || write.op.kind() == WriteKind::Change
            || write.terms.replaces_until.is_some()
            || !entry.head().entries.lifetimes.is_empty();
        let now = needs_time.then(|| time.now()).flatten();
        if write.terms.is_too_late(now.unwrap_or(0)) {
            return Err(Fault::Overloaded);
        }
        let is_judged = write.op.kind() != WriteKind::Put
            || write.exact
            || write.terms.condition != Condition::Any;
        if has_expiry && is_judged && now.is_none() {
            return Err(Fault::NotReady);
        }
        let level = self.view.level();
        let (entries, entry_bytes) = if level >= Level::Lifetimes {
            (ENTRIES_MAX, ENTRIES_BYTES)
        } else {
            EARLIER_ENTRIES
        };
        Ok(Bounds {
            entries,
            entry_bytes,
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
