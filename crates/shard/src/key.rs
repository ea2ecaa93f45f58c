//! A key of a shard, as the commands of `quorate_core::executor` see it. Their writes become effects.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::dynamo::command::{
    CommandError, HeldValue, KeyCommand, KeyContent, ListCommand, ReplyTree, Returned,
};
use quorate_core::dynamo::record::list::ListEnd;
use quorate_core::dynamo::record::{
    Body, Edit, RankQuery, RankSpan, Ranked, Score, SlotEdit, ValueType,
};
use quorate_core::executor::text::whole_number;
use quorate_core::executor::{
    ContentPart, OpenKey, OrderedKey, Outcome, SteppedKey, plain_string, run_composite, run_simple,
};

use crate::collection::{ValueEntries, score_content, score_in};
use crate::data::{LoadedKey, WRITE_BITS};
use crate::effect::{HeldPop, KeyEffect, ShardEffect, ShardKeyName};
use crate::head::HeadValue;
use crate::request::{RequestStop, RunningRequest};
use crate::span_table::SpanRole;
use crate::tree::READ_ENTRY_BYTES;

const STRING_BYTES: usize = 64 << 20;

pub(crate) struct ShardKey<'a> {
    request: &'a mut RunningRequest,
    key: LoadedKey,
    /// A list only orders its names by the time, and does without it. The ids of a stream would keep a wrong one.
    needs_exact_time: bool,
}

impl RunningRequest {
    pub(crate) fn key(&mut self, name: ShardKeyName) -> ShardKey<'_> {
        self.check_reach(&name);
        let key = self.open(name);
        self.note_use(&key);
        ShardKey {
            key,
            request: self,
            needs_exact_time: false,
        }
    }

    /// Applies the effects of a transaction that the ring has committed to a key that the shard does not serve yet.
    pub(crate) fn run_on_copy(&mut self, name: ShardKeyName, commands: &[KeyCommand]) {
        let mut key = ShardKey {
            key: self.open(name),
            request: self,
            needs_exact_time: true,
        };
        for command in commands {
            // The transaction has gone on after the same error.
            drop(key.write(command));
        }
    }

    /// Whether a key has changed since [`KeyCommand::Version`] returned this.
    pub(crate) fn has_changed(&mut self, name: ShardKeyName, version: i64) -> bool {
        self.check_reach(&name);
        let key = self.open(name);
        let version = version.cast_unsigned();
        let has_existed = version % 2 == 1;
        // A recovery may have lost the watched value.
        let is_of_earlier_generation =
            (version / 2) >> WRITE_BITS < self.state.data.totals.writes >> WRITE_BITS;
        // The key may have been watched at its former home.
        let is_of_other_site = version / 2 > self.state.data.totals.writes;
        is_of_earlier_generation
            || is_of_other_site
            || has_existed != key.head.value.is_some()
            || self.state.data.last_change(&key) > version / 2
    }

    /// Ends a pop. Unless it is confirmed, its elements return to the end that they came from.
    pub(crate) fn settle(&mut self, caller: u64, id: u64, is_confirmed: bool) {
        let Some(pop) = self.state.data.held_pop(caller, id) else {
            return;
        };
        if !is_confirmed && self.role_of(&pop.list) != Some(SpanRole::Copy) {
            // An expired list is deleted by the next request that knows the time.
            let mut list = ShardKey {
                key: self.state.data.load(pop.list),
                request: self,
                needs_exact_time: false,
            };
            if list.key.head.held.is_some_and(|held| held.first <= id) {
                let push = ListCommand::Push {
                    end: pop.end,
                    values: pop.elements.into_iter().rev().collect(),
                    needs_list: false,
                    seed: id,
                };
                drop(list.step(&push.into()));
            }
        }
        self.state.emit(ShardEffect::Release(caller, id));
    }
}

impl ShardKey<'_> {
    fn count_lookup(&mut self) {
        if self.request.notes.counts_lookups {
            let exists = self.key.head.value.is_some();
            self.request.hits += u64::from(exists);
            self.request.misses += u64::from(!exists);
        }
    }

    pub(crate) fn string(mut self) -> Option<Bytes> {
        self.count_lookup();
        match self.key.head.value.as_ref()? {
            HeadValue::Plain(value, media) => Some(plain_string(value, media.as_ref())),
            HeadValue::Entries(_) => None,
        }
    }

    pub(crate) fn run(mut self, command: &KeyCommand) -> Outcome<Returned> {
        self.needs_exact_time = matches!(command, KeyCommand::Stream(_));
        self.count_lookup();
        let writes = self.request.state.data.totals.writes;
        let returned = if let KeyCommand::List(command) = command
            && let ListCommand::Take(end, count) = **command
        {
            self.take(end, count)
        } else {
            self.step(command)
        };
        if returned == Err(CommandError::TooLarge) {
            self.request.stop(RequestStop::LongString);
        }
        let has_written = self.request.state.data.totals.writes > writes;
        if has_written && command.may_grow() {
            self.request.notes.adds_data = true;
            self.request.note_growth(&self.key.name);
        }
        returned
    }

    /// Pops elements, which the shard holds for the request's caller.
    fn take(&mut self, end: ListEnd, count: usize) -> Outcome<Returned> {
        let popped = self.step(&ListCommand::Pop(end, count).into())?;
        if let Returned::Tree(ReplyTree::List(items)) = &popped
            && !items.is_empty()
        {
            let text = |item: &ReplyTree| {
                let ReplyTree::Text(text) = item else {
                    return None;
                };
                Some(text.clone())
            };
            let pop = HeldPop {
                list: self.key.name.clone(),
                end,
                elements: items.iter().filter_map(text).collect(),
            };
            let hold = ShardEffect::Hold(self.request.caller, pop);
            self.request.notes.pop = Some(self.request.state.emit(hold));
        }
        Ok(popped)
    }

    /// Reads the entries of the key, if it has some. A read that takes too much memory stops the request.
    fn read<T>(&mut self, read: impl FnOnce(&mut ValueEntries<'_>) -> T) -> Option<T> {
        let room = 2 * self.request.memory.request;
        let data = &mut self.request.state.data;
        let mut entries = data.entries(self.key.name.database, self.key.head.root()?);
        entries.tree.room = room;
        let found = read(&mut entries);
        if entries.tree.room == 0 {
            self.request.stop(RequestStop::ManyEntries);
            return None;
        }
        Some(found)
    }

    fn stored(&mut self, name: &Bytes) -> Option<Bytes> {
        self.read(|entries| entries.get(name))?
    }

    /// What `read` makes of the content of each of these entries, if it is there.
    fn stored_all<'n, T: Clone>(
        &mut self,
        mut names: impl Iterator<Item = &'n Bytes>,
        read: impl Fn(&[u8]) -> T,
    ) -> Vec<Option<T>> {
        let found = self.read(|entries| entries.get_all(&mut names, read));
        found.unwrap_or_else(|| vec![None; names.count()])
    }

    fn change(&mut self, effect: KeyEffect) {
        self.request.notes.removes_data |= match &effect {
            KeyEffect::Edit(_, changes, _) => changes.iter().any(|it| it.1.is_none()),
            KeyEffect::Remove(_) | KeyEffect::Delete => true,
            KeyEffect::Put(..) | KeyEffect::Renew(_) | KeyEffect::Former(_) => false,
        };
        self.request.check_write(&self.key.name);
        self.request.change(&mut self.key, effect);
    }

    /// The content of an entry after a step.
    fn content_after(&mut self, of: ValueType, name: &Bytes, step: SlotEdit) -> Option<Bytes> {
        Some(match step {
            SlotEdit::Put(json) if of == ValueType::SortedSet => {
                score_content(Score::of_json(&json).unwrap_or_default())
            }
            SlotEdit::Put(content) => content,
            SlotEdit::Add(amount) => sum(self.stored(name).as_deref(), amount),
            SlotEdit::AddScore(amount) => {
                let old = self.stored(name).map_or(0.0, |it| score_in(&it).get());
                score_content(Score::new(old + amount.get()).unwrap_or_default())
            }
            SlotEdit::Remove => return None,
        })
    }

    /// Applies an edit. A key that it creates gets this expiry.
    fn edit_until(&mut self, Edit { of, steps }: Edit, expires: Option<u64>) {
        let mut changes = Vec::with_capacity(steps.len());
        for (name, step) in steps {
            let content = self.content_after(of, &name, step);
            changes.push((name, content));
        }
        // As in Redis, adding a member that is there already fails no WATCH.
        if matches!(of, ValueType::Set | ValueType::SortedSet) {
            let names = changes.iter().map(|(name, _)| name);
            let mut stored = self.stored_all(names, Bytes::copy_from_slice).into_iter();
            changes.retain(|(_, content)| *content != stored.next().flatten());
        }
        if !changes.is_empty() {
            self.change(KeyEffect::Edit(of, changes, self.key.head.is_absent()));
        }
        if self.key.head.value.is_some() && self.key.head.expires != expires {
            self.change(KeyEffect::Renew(expires));
        }
    }

    /// The places that a query finds in the key's order.
    fn places(&mut self, of: ValueType, query: &RankQuery) -> Outcome<Range<usize>> {
        let counting = RankQuery {
            take: 0,
            ..query.clone()
        };
        let Ranked { first, count, .. } = self.query(of, &counting)?;
        let skipped = query.skip.min(count);
        Ok(first + skipped..first + skipped + query.take.min(count - skipped))
    }
}

/// The commands have checked that the JSON is a number, and that the sum fits.
fn sum(json: Option<&[u8]>, amount: i64) -> Bytes {
    let sum = json
        .and_then(|json| whole_number(json.trim_ascii()))
        .unwrap_or(0)
        .wrapping_add(amount);
    Bytes::copy_from_slice(itoa::Buffer::new().format(sum).as_bytes())
}

impl OpenKey for ShardKey<'_> {
    fn now(&self) -> u64 {
        self.request.time()
    }

    fn string_bytes(&self) -> usize {
        STRING_BYTES
    }

    fn ruled(&mut self, wanted: Option<u64>) -> Option<u64> {
        self.request.ruled(&self.key.name, wanted)
    }

    fn expiry(&self) -> Option<u64> {
        let head = &self.key.head;
        (head.value.as_ref()).map(|_| head.expires.unwrap_or(u64::MAX))
    }

    fn holds(&self, wanted: Option<ValueType>) -> Outcome<bool> {
        let exists = self.key.head.value.is_some();
        if exists && self.key.head.root().map(|root| root.of) != wanted {
            return Err(CommandError::WrongType);
        }
        Ok(exists)
    }

    /// It names the present moment, and says whether the key exists.
    fn version(&self) -> i64 {
        let exists = u64::from(self.key.head.value.is_some());
        (2 * self.request.state.data.totals.writes + exists).cast_signed()
    }

    fn content(&mut self, part: ContentPart<'_>) -> Option<KeyContent> {
        let mut next_page = None;
        let (value, omitted) = match self.key.head.value.as_ref()? {
            HeadValue::Plain(value, media) => {
                (HeldValue::Plain(value.clone(), media.clone()), None)
            }
            HeadValue::Entries(_) => self.read(|entries| {
                let found = match part {
                    ContentPart::Whole => entries.at(0..usize::MAX),
                    ContentPart::Named(names) => entries.named(names),
                    ContentPart::Sample(sample) => {
                        let (found, next) = entries.sample(sample);
                        next_page = next;
                        found
                    }
                };
                let omitted = entries.count() - found.len();
                (
                    entries.held_value(found),
                    Some(omitted).filter(|it| *it > 0),
                )
            })?,
        };
        let expires = self.key.head.expires;
        Some(KeyContent {
            value,
            expires,
            read_at: expires.map(|_| self.now()),
            omitted,
            at_once: None,
            next_page,
        })
    }

    fn present(&mut self, _: ValueType, names: &mut dyn Iterator<Item = &Bytes>) -> Vec<bool> {
        let found = self.stored_all(names, |_| ());
        found.iter().map(Option::is_some).collect()
    }

    fn field(&mut self, name: &Bytes) -> Option<Bytes> {
        self.stored(name)
    }

    fn scores(&mut self, names: &mut dyn Iterator<Item = &Bytes>) -> Vec<Option<Score>> {
        self.stored_all(names, score_in)
    }

    fn put(&mut self, body: Body) -> Outcome<()> {
        let expires = body.expires();
        if expires.is_some_and(|expiry| expiry <= self.now()) {
            return self.remove();
        }
        let value = body.value().cloned().unwrap_or_default();
        self.change(KeyEffect::Put(value, body.media().cloned(), expires, None));
        Ok(())
    }

    fn put_entries(&mut self, edit: Edit, expires: Option<u64>) -> Outcome<()> {
        self.remove().map(|()| self.edit_until(edit, expires))
    }

    /// It also discards the held elements of an empty list.
    fn remove(&mut self) -> Outcome<()> {
        if self.key.head.value.is_some() || self.key.head.held.is_some() {
            self.change(KeyEffect::Delete);
        }
        Ok(())
    }

    fn renew(&mut self, expires: Option<u64>) -> Outcome<()> {
        self.change(KeyEffect::Renew(expires));
        Ok(())
    }

    fn apply(&mut self, edit: Edit) -> Outcome<()> {
        let expires = match self.expiry() {
            Some(expiry) => self.allowed(expiry),
            None => self.ruled(None),
        };
        if let (ValueType::Counter, [(_, SlotEdit::Add(amount))]) = (edit.of, &edit.steps[..]) {
            let json = match &self.key.head.value {
                Some(HeadValue::Plain(json, _)) => Some(&json[..]),
                Some(HeadValue::Entries(_)) | None => None,
            };
            self.change(KeyEffect::Put(sum(json, *amount), None, expires, None));
        } else {
            self.edit_until(edit, expires);
        }
        Ok(())
    }
}

impl OrderedKey for ShardKey<'_> {
    fn time(&self) -> u64 {
        if self.needs_exact_time {
            return self.now();
        }
        self.request.known_time().unwrap_or(0)
    }

    /// No list keeps a lifetime without elements, so none needs it removed.
    fn expires(&self) -> bool {
        false
    }

    fn query(&mut self, of: ValueType, query: &RankQuery) -> Outcome<Ranked> {
        self.holds(Some(of))?;
        Ok(self
            .read(|entries| entries.answer(query))
            .unwrap_or_default())
    }

    fn contents(&mut self, of: ValueType, names: &[Bytes]) -> Outcome<Vec<Option<Bytes>>> {
        self.holds(Some(of))?;
        let found = self.read(|entries| {
            let content = |name| {
                let content = (entries.tree.room > 0).then(|| entries.get(name))??;
                let bytes = READ_ENTRY_BYTES + content.len();
                entries.tree.room = entries.tree.room.saturating_sub(bytes);
                Some(content)
            };
            names.iter().map(content).collect()
        });
        Ok(found.unwrap_or_else(|| vec![None; names.len()]))
    }

    fn write(&mut self, command: &KeyCommand) -> Outcome<()> {
        if let KeyCommand::Edit(edit) = command {
            return self.apply(edit.clone());
        }
        self.step(command).map(drop)
    }

    fn remove_found(&mut self, of: ValueType, queries: &[RankQuery]) -> Outcome<()> {
        let all: Outcome<Vec<_>> = queries.iter().map(|it| self.places(of, it)).collect();
        for places in all?.into_iter().rev().filter(|it| !it.is_empty()) {
            self.change(KeyEffect::Remove(places));
        }
        Ok(())
    }
}

impl SteppedKey for ShardKey<'_> {
    fn step(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        run_composite(self, command).unwrap_or_else(|| run_simple(self, command))
    }

    fn remove_span(&mut self, span: &RankSpan) -> Outcome<Returned> {
        let places = self.places(ValueType::SortedSet, &RankQuery::all(span.clone()))?;
        let removed = places.len();
        if self.read(|entries| entries.count()) == Some(removed) {
            self.change(KeyEffect::Delete);
        } else if removed > 0 {
            self.change(KeyEffect::Remove(places));
        }
        Ok(Returned::Number(removed.try_into().unwrap_or(i64::MAX)))
    }
}
