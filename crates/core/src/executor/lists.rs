//! The commands on lists.

use std::ops::{Bound, Range};

use bytes::Bytes;

use super::Outcome;
use super::ordered::{OrderedKey, names_in};
use super::text::{stored_field, string_of};
use crate::dynamo::command::{
    CommandError, ExpiryCondition, KeyCommand, ListCommand, ReplyTree, Returned,
};
use crate::dynamo::record::list::{ListEnd, name_between, pushed_at, pushed_names, score_of};
use crate::dynamo::record::{RankQuery, RankSpan, Ranked, ValueType};

const LIST: ValueType = ValueType::List;

/// A search reads so many elements at first, and then twice as many each time, up to a limit.
const FIRST_SEARCH: usize = 16;
const LONGEST_SEARCH: usize = 4096;

const NO_PLACE: &str =
    "UNSUPPORTED too many elements were inserted at this place of the list; rebuild it with RPUSH";

/// A list while one command runs on it.
struct OpenList<'a> {
    key: &'a mut dyn OrderedKey,
    /// The number of its elements before the command.
    length: usize,
}

pub(super) fn run(key: &mut dyn OrderedKey, command: &ListCommand) -> Outcome<Returned> {
    let mut list = OpenList { key, length: 0 };
    list.length = list.query(ListEnd::Left, 0..0)?.count;
    Ok(Returned::Tree(match command {
        ListCommand::Length => ReplyTree::count(list.length),
        ListCommand::Summary => list.summary()?,
        ListCommand::Range(from, to) => {
            let names = list.names(ListEnd::Left, list.span(*from, *to))?;
            texts(&list.contents(&names)?)
        }
        ListCommand::Find {
            value,
            rank,
            count,
            within,
        } => list.find(value, *rank, *count, *within)?,
        ListCommand::Push {
            needs_list: true, ..
        }
        | ListCommand::Insert { .. }
            if list.length == 0 =>
        {
            ReplyTree::Number(0)
        }
        ListCommand::Push {
            end, values, seed, ..
        } => list.push(*end, values, *seed)?,
        ListCommand::Insert {
            side,
            pivot,
            value,
            seed,
        } => list.insert(*side, pivot, value, *seed)?,
        ListCommand::Set(index, value) => list.set(*index, value)?,
        ListCommand::Pop(..) | ListCommand::Take(..) if list.length == 0 => ReplyTree::NoList,
        ListCommand::Pop(end, count) | ListCommand::Take(end, count) => {
            let names = list.names(*end, 0..*count)?;
            let elements = texts(&list.contents(&names)?);
            list.remove(names).map(|()| elements)?
        }
        ListCommand::Remove(count, value) => {
            let most = Some(magnitude(*count)).filter(|it| *it > 0);
            let found = list.search(
                side_of(*count),
                value,
                most.unwrap_or(usize::MAX),
                usize::MAX,
            )?;
            let removed = ReplyTree::count(found.len());
            list.remove(found.into_iter().map(|(_, name)| name).collect())?;
            removed
        }
        ListCommand::Trim(from, to) => list.trim(*from, *to).map(|()| ReplyTree::Done)?,
    }))
}

fn texts(contents: &[Bytes]) -> ReplyTree {
    let texts = contents.iter().map(string_of);
    ReplyTree::List(texts.map(ReplyTree::Text).collect())
}

/// The end from which a number counts.
fn side_of(number: i64) -> ListEnd {
    if number < 0 {
        ListEnd::Right
    } else {
        ListEnd::Left
    }
}

fn magnitude(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

/// Finds the elements at some places, which are counted from one end.
fn query_of(from: ListEnd, places: Range<usize>) -> RankQuery {
    let present = Bound::Included(score_of(0));
    RankQuery {
        span: RankSpan::Scores(present, present),
        is_reversed: from == ListEnd::Right,
        skip: places.start,
        take: places.len(),
    }
}

impl OpenList<'_> {
    fn query(&mut self, from: ListEnd, places: Range<usize>) -> Outcome<Ranked> {
        self.key.query(LIST, &query_of(from, places))
    }

    /// The names at some places, which are counted from one end.
    fn names(&mut self, from: ListEnd, places: Range<usize>) -> Outcome<Vec<Bytes>> {
        self.query(from, places).map(names_in)
    }

    fn summary(&mut self) -> Outcome<ReplyTree> {
        let ends = [
            self.names(ListEnd::Left, 0..1)?,
            self.names(ListEnd::Right, 0..1)?,
        ];
        let oldest = ends
            .iter()
            .flatten()
            .filter_map(|name| pushed_at(name))
            .min();
        let parts = [
            ReplyTree::count(self.length),
            ReplyTree::count(oldest.unwrap_or(0)),
        ];
        Ok(ReplyTree::List(parts.into()))
    }

    fn contents(&mut self, names: &[Bytes]) -> Outcome<Vec<Bytes>> {
        let contents = self.key.contents(LIST, names)?.into_iter();
        Ok(contents.map(Option::unwrap_or_default).collect())
    }

    /// The places from one index to another, as far as the list has them.
    fn span(&self, from: i64, to: i64) -> Range<usize> {
        let place = |index: i64, beyond: usize| match side_of(index) {
            ListEnd::Left => magnitude(index).saturating_add(beyond).min(self.length),
            ListEnd::Right => (self.length + beyond).saturating_sub(magnitude(index)),
        };
        let start = place(from, 0);
        start..place(to, 1).max(start)
    }

    /// The places and names of the first `most` elements with this value, among the first `within` from one end.
    fn search(
        &mut self,
        from: ListEnd,
        value: &[u8],
        most: usize,
        within: usize,
    ) -> Outcome<Vec<(usize, Bytes)>> {
        let (mut found, mut start, end) = (Vec::new(), 0, within.min(self.length));
        while start < end && found.len() < most {
            let next = (start + (start + FIRST_SEARCH).min(LONGEST_SEARCH)).min(end);
            let names = self.names(from, start..next)?;
            let contents = self.contents(&names)?;
            let all = (start..).zip(names).zip(contents);
            found.extend(all.filter(|it| string_of(&it.1) == value).map(|it| it.0));
            start = next;
        }
        found.truncate(most);
        Ok(found)
    }

    fn find(&mut self, value: &[u8], rank: i64, count: usize, within: usize) -> Outcome<ReplyTree> {
        let (from, skipped) = (side_of(rank), magnitude(rank).saturating_sub(1));
        let found = self.search(from, value, skipped.saturating_add(count), within)?;
        let index = |(place, _): (usize, Bytes)| match from {
            ListEnd::Left => ReplyTree::count(place),
            ListEnd::Right => ReplyTree::count(self.length - 1 - place),
        };
        Ok(ReplyTree::List(
            found.into_iter().skip(skipped).map(index).collect(),
        ))
    }

    fn push(&mut self, end: ListEnd, values: &[Bytes], seed: u64) -> Outcome<ReplyTree> {
        let outermost = self.names(end, 0..1)?.pop();
        let names = pushed_names(end, outermost.as_deref(), self.key.time(), seed);
        let contents = values.iter().map(|value| Some(stored_field(value)));
        let fields: Vec<_> = names.zip(contents).collect();
        if fields.len() < values.len() {
            return Err(CommandError::Stated(NO_PLACE.to_owned()));
        }
        self.key.edit(LIST, fields)?;
        Ok(ReplyTree::count(self.length + values.len()))
    }

    fn insert(
        &mut self,
        side: ListEnd,
        pivot: &[u8],
        value: &Bytes,
        seed: u64,
    ) -> Outcome<ReplyTree> {
        let Some((pivot, _)) = self.search(ListEnd::Left, pivot, 1, usize::MAX)?.pop() else {
            return Ok(ReplyTree::Number(-1));
        };
        let place = pivot + usize::from(side == ListEnd::Right);
        let [low, high] = &self.names(ListEnd::Left, place.saturating_sub(1)..place + 1)?[..]
        else {
            return self.push(side, std::slice::from_ref(value), seed);
        };
        let name = name_between(low, high, seed);
        let name = name.ok_or_else(|| CommandError::Stated(NO_PLACE.to_owned()))?;
        self.key
            .edit(LIST, vec![(name, Some(stored_field(value)))])?;
        Ok(ReplyTree::count(self.length + 1))
    }

    fn set(&mut self, index: i64, value: &[u8]) -> Outcome<ReplyTree> {
        let Some(name) = self.names(ListEnd::Left, self.span(index, index))?.pop() else {
            return Err(match self.length {
                0 => CommandError::NoKey,
                _ => CommandError::Stated("ERR index out of range".to_owned()),
            });
        };
        self.key
            .edit(LIST, vec![(name, Some(stored_field(value)))])?;
        Ok(ReplyTree::Done)
    }

    fn trim(&mut self, from: i64, to: i64) -> Outcome<()> {
        let kept = self.span(from, to);
        if self.key.at_once().is_some() && kept.is_empty() {
            return self.key.write(&KeyCommand::Delete);
        }
        self.before_removing(self.length - kept.len())?;
        let ends = [0..kept.start, kept.end..self.length];
        (self.key).remove_found(LIST, &ends.map(|places| query_of(ListEnd::Left, places)))
    }

    fn remove(&mut self, names: Vec<Bytes>) -> Outcome<()> {
        self.before_removing(names.len())?;
        self.key
            .edit(LIST, names.into_iter().map(|name| (name, None)).collect())
    }

    /// A list that loses all its elements loses its lifetime too.
    fn before_removing(&mut self, count: usize) -> Outcome<()> {
        if count == self.length && self.key.expires() {
            (self.key).write(&KeyCommand::Expire(None, ExpiryCondition::default()))?;
        }
        Ok(())
    }
}
