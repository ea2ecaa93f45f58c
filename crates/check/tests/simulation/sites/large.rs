//! The excerpts and patches of a large set. Each must have the effect of the whole state that it stands for,
//! whenever it arrives and whatever base its sender has assumed.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use quorate_core::decision::fixture::MemoryRecord;
use quorate_core::decision::{LargeRecordCache, RecordEditor};
use quorate_core::dynamo::fixture::seeds;
use quorate_core::dynamo::key::Key;
use quorate_core::dynamo::record::{EntryTotals, SlotEdit, State, ValueType, sync};
use quorate_core::dynamo::sites::{Envelope, RecordPatch, SiteBases};
use quorate_core::dynamo::update::{DecideRequest, Decided};
use quorate_core::dynamo::version::{Clock, Context, RequestId};
use quorate_core::wire::split::RowSizes;

use super::{Heard, SiteWorkload, SiteWorld, edit};

static KEY: LazyLock<Key> = LazyLock::new(|| Key::new("set".into()).unwrap());
/// A set of two members is large.
const SIZES: RowSizes = RowSizes {
    large: 1,
    row: 100,
    ..RowSizes::DEFAULT
};

/// What the sending sites remember about the large set, and their calls in flight.
#[derive(Default)]
pub(super) struct LargeTraffic {
    caches: [LargeRecordCache; 3],
    /// Each sender's guess of what a receiver has, indexed by the sending site and then by the receiving site.
    bases: [[SiteBases; 3]; 3],
    flying: Vec<PartialCall>,
    /// The outcomes so far.
    counts: PartialCounts,
}

#[derive(Debug, Default)]
struct PartialCounts {
    merged_excerpts: usize,
    refused_excerpts: usize,
    merged_patches: usize,
    repeated_patches: usize,
}

#[derive(Clone)]
struct PartialCall {
    from: usize,
    to: usize,
    envelope: Envelope,
    whole: Heard,
    form: PartialForm,
}

#[derive(Clone)]
enum PartialForm {
    Excerpt(State),
    /// A patch, given by the writes that the receiver is assumed to know and the buckets that it has found to differ.
    Patch(Context, BTreeSet<usize>),
}

impl SiteWorld {
    /// Runs a job on a copy of a site's record in rows. Returns its result, and the new state.
    pub(super) fn edit_record<T>(
        &self,
        at: usize,
        job: impl FnOnce(&mut RecordEditor<'_>) -> T,
    ) -> (T, State) {
        let cache = &self.large.caches[at];
        let mut record = MemoryRecord::default();
        record.edit(&KEY, SIZES, cache, |it| {
            it.record
                .set_state(self.sites[at].heard.state.clone(), None);
        });
        (record.edit(&KEY, SIZES, cache, job), record.state)
    }

    /// Notes a decision as the store does.
    pub(super) fn note_decision(&mut self, at: usize, decided: &Decided) {
        self.edit_record(at, |it| {
            it.join().unwrap();
            it.set_decided(decided.state.clone(), decided.own_writer);
        });
        let after = &decided.state.context;
        let changes = self.large.caches[at].changes();
        let before = changes.before_write(&KEY, after, decided.dot.writer);
        for bases in &mut self.large.bases[at] {
            bases.note_decision(&KEY, before, after);
        }
    }

    fn remove_member(&mut self, at: usize) {
        let members = self.alive(&self.sites[at].heard.operations);
        let Some(&member) = members.iter().nth_back(self.dice.below(2)) else {
            return;
        };
        let op = edit(
            ValueType::Set,
            (member.to_string().into(), SlotEdit::Remove),
        );
        let request = RequestId {
            id: self.number().into(),
            fingerprint: 0,
        };
        assert!(self.decide(at, &DecideRequest::new(op, Clock::default(), request)));
        self.note_removal(at, [member].into());
        self.check(&self.sites[at].heard);
    }

    /// Sends an excerpt with the changes that the receiver lacks. Its base is either the sender's guess or the
    /// receiver's actual context. If the sender does not remember those changes, it sends a patch instead.
    fn send_part(&mut self, from: usize, to: usize) {
        let guess = self.large.bases[from][to].guess(&KEY);
        let guess = guess.filter(|_| self.dice.hits(50));
        let known = guess.unwrap_or_else(|| self.sites[to].heard.state.context.clone());
        let whole = self.sites[from].heard.clone();
        let state = &whole.state;
        let changes = (self.large.caches[from].changes()).since(&KEY, &known, &state.context);
        let items = &state.entries.items;
        let form = match changes {
            Some((base, names)) => {
                let excerpt = state.excerpt(&EntryTotals::of(items), names, items.iter());
                PartialForm::Excerpt(excerpt.based_on(base))
            }
            None => PartialForm::Patch(known, BTreeSet::new()),
        };
        if items.len() > 1 {
            let envelope = self.envelope(from, to);
            self.large.flying.push(PartialCall {
                from,
                to,
                envelope,
                whole,
                form,
            });
        }
    }

    fn receive_part(&mut self, mut call: PartialCall) {
        let own = &self.sites[call.to].heard.state;
        let sent = &call.whole.state;
        match &mut call.form {
            PartialForm::Excerpt(excerpt) => {
                let (outcome, merged) = self.edit_record(call.to, |it| it.merge(excerpt));
                if outcome.is_err() {
                    self.large.counts.refused_excerpts += 1;
                    return;
                }
                assert_eq!(merged, sync(own, sent), "an excerpt lacks a change");
                self.sites[call.to].heard.state = merged;
                self.large.counts.merged_excerpts += 1;
            }
            PartialForm::Patch(known, differing) => {
                match RecordPatch::of(sent, known, differing).complete(own) {
                    Ok(whole) => assert_eq!(whole, *sent, "a patch gives another state"),
                    Err(buckets) => {
                        assert!(buckets.into_iter().all(|it| differing.insert(it)));
                        self.large.counts.repeated_patches += 1;
                        return self.large.flying.push(call);
                    }
                }
                self.large.counts.merged_patches += 1;
            }
        }
        self.merge(call.to, &call.whole);
        self.large.bases[call.from][call.to].note_arrival(&KEY, &call.whole.state.context);
    }

    fn step_of_parts(&mut self) {
        let at = self.dice.below(3);
        let other = (at + 1 + self.dice.below(2)) % 3;
        match self.dice.below(100) {
            0..20 => self.write(at, false),
            20..30 => self.remove_member(at),
            30..60 => self.send_part(at, other),
            60..99 if !self.large.flying.is_empty() => {
                let place = self.dice.below(self.large.flying.len());
                let call = self.large.flying[place].clone();
                if self.dice.hits(80) {
                    self.large.flying.swap_remove(place);
                }
                if self.admits(call.to, &call.envelope) {
                    self.receive_part(call);
                }
            }
            // The node restarts.
            99 => {
                self.large.caches[at].forget_all();
                self.large.bases[at] = Default::default();
            }
            _ => {}
        }
    }
}

#[test]
fn p17_an_excerpt_or_a_patch_has_the_effect_of_the_whole_set() {
    let mut counts = PartialCounts::default();
    for seed in seeds(400) {
        let mut world = SiteWorld::new(SiteWorkload::LargeSet, seed);
        world.large.counts = counts;
        let run = catch_unwind(AssertUnwindSafe(move || {
            for _ in 0..150 {
                world.step();
                world.step_of_parts();
                world.step_of_parts();
            }
            world.converge();
            world.large.counts
        }));
        counts = run.unwrap_or_else(|_| panic!("seed {seed}"));
    }
    let least = (counts.merged_excerpts.min(counts.refused_excerpts))
        .min(counts.merged_patches.min(counts.repeated_patches));
    assert!(least > 30, "{counts:?}");
}
