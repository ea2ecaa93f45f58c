//! Runs a transaction's commands on the two ends of a long list or stream.
//!
//! The owner sends the ends with the key's lock. Pushes, pops, appends and short trims need nothing else, so they cost no
//! call to the owner, and many transactions can share one commit. A command that looks further runs at the owner.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use bytes::Bytes;

use super::ordered::{OrderedKey, names_in};
use super::{Outcome, lists, streams};
use crate::dynamo::command::{
    CommandError, KeyCommand, ListCommand, RecordEnds, Returned, StreamCommand,
};
use crate::dynamo::record::list::score_of;
use crate::dynamo::record::stream::{ENTRIES, HEAD};
use crate::dynamo::record::{RankQuery, RankSpan, Ranked, Score, SlotEdit, ValueType};

/// The most entries of one end, and the most bytes of their contents.
const END_ENTRIES: usize = 32;
pub const END_BYTES: usize = 4 << 10;

/// The most bytes of effects on a key's ends. An owner sends ends only for a key that has room for more than that.
const EFFECT_BYTES: usize = 64 << 10;

/// Stops a command that needs more than the ends. No client sees it.
const BEYOND: CommandError = CommandError::TooMuchReturned;

fn end_of(span: RankSpan, take: usize, is_reversed: bool) -> RankQuery {
    RankQuery {
        span,
        is_reversed,
        skip: 0,
        take,
    }
}

/// Reads the ends of a list or a stream. At least one entry stays between them, so no command on them empties the key.
pub(super) fn read(key: &mut dyn OrderedKey, of: ValueType) -> Outcome<RecordEnds> {
    let (mut known, mut gap, mut returns) = (Vec::new(), [Bytes::new(), Bytes::new()], None);
    let span = if of == ValueType::List {
        let taken = RankSpan::Scores(Excluded(score_of(0)), Unbounded);
        let first = key.query(of, &end_of(taken, 1, false))?.members.pop();
        returns = first.map(|(_, until)| until);
        RankSpan::Scores(Included(score_of(0)), Included(score_of(0)))
    } else {
        let head = key.contents(of, &[HEAD.into()])?.pop().flatten();
        known.push((HEAD.into(), Some(head.ok_or(BEYOND)?)));
        RankSpan::Names(
            Included(ENTRIES.into()),
            Excluded(format!("{ENTRIES}~").into()),
        )
    };
    let count = key.query(of, &end_of(span.clone(), 0, false))?.count;
    let take = END_ENTRIES.min(count.saturating_sub(1) / 2);
    for (innermost, is_reversed) in gap.iter_mut().zip([false, true]) {
        let names = names_in(key.query(of, &end_of(span.clone(), take, is_reversed))?);
        innermost.clone_from(names.last().ok_or(BEYOND)?);
        // Appends and trims read no entry of a stream.
        let wanted = if of == ValueType::List {
            &names[..]
        } else {
            &[]
        };
        let mut bytes = 0;
        let contents = key.contents(of, wanted)?.into_iter().take_while(|content| {
            bytes += content.as_ref().map_or(0, Bytes::len);
            bytes <= END_BYTES
        });
        known.extend(names.into_iter().zip(contents.chain(repeat_n(None, take))));
    }
    Ok(RecordEnds {
        of,
        known,
        gap,
        hidden: count - 2 * take,
        returns,
    })
}

/// Runs commands at the time `at`, after the `earlier` effects of their transactions. Returns their results and their
/// effects, or `None` if they need more than the ends.
pub fn run_on_ends(
    ends: &RecordEnds,
    (earlier, commands): (&[KeyCommand], &[KeyCommand]),
    at: u64,
) -> Option<(Vec<Returned>, Vec<KeyCommand>)> {
    let known = ends.known.iter().cloned().collect();
    let mut copy = EndsCopy {
        ends,
        known,
        at,
        effects: Vec::new(),
        bytes: 0,
    };
    earlier.iter().try_for_each(|it| copy.apply(it)).ok()?;
    let results = commands.iter().map(|command| match copy.run(command) {
        Err(BEYOND) => None,
        returned => Some(returned.unwrap_or_else(Returned::Refused)),
    });
    Some((results.collect::<Option<_>>()?, copy.effects))
}

struct EndsCopy<'a> {
    ends: &'a RecordEnds,
    known: BTreeMap<Bytes, Option<Bytes>>,
    at: u64,
    effects: Vec<KeyCommand>,
    /// The size of all effects, also of the earlier ones.
    bytes: usize,
}

impl EndsCopy<'_> {
    fn run(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        use StreamCommand::{Add, LastId, Length, Trim};
        if let KeyCommand::List(it) = command
            && !matches!(**it, ListCommand::Take(..) | ListCommand::Settle(_))
        {
            lists::run(self, it)
        } else if let KeyCommand::Stream(it) = command
            && matches!(**it, Add { .. } | Trim(_) | Length | LastId)
        {
            streams::run(self, it).map(Returned::Tree)
        } else {
            Err(BEYOND)
        }
    }

    /// Fails if the key may have an entry of this name that was not sent.
    fn check(&self, of: ValueType, name: &Bytes) -> Outcome<()> {
        let [low, high] = &self.ends.gap;
        let is_hidden = of != self.ends.of || low < name && name < high;
        (!is_hidden).then_some(()).ok_or(BEYOND)
    }

    fn apply(&mut self, effect: &KeyCommand) -> Outcome<()> {
        self.bytes += effect.size();
        let (KeyCommand::Edit(edit), ..=EFFECT_BYTES) = (effect, self.bytes) else {
            return Err(BEYOND);
        };
        for (name, step) in &edit.steps {
            self.check(edit.of, name)?;
            match step {
                SlotEdit::Put(content) => self.known.insert(name.clone(), Some(content.clone())),
                SlotEdit::Remove => self.known.remove(name),
                SlotEdit::Add(_) | SlotEdit::AddScore(_) => return Err(BEYOND),
            };
        }
        Ok(())
    }

    /// The names that bound a span, if it has all hidden entries. A list's span of present elements has no bounds.
    fn bounds<'s>(&self, span: &'s RankSpan) -> Option<[Bound<&'s Bytes>; 2]> {
        let [low, high] = &self.ends.gap;
        if let RankSpan::Names(Included(from), Included(to)) = span {
            return (from <= low && high <= to).then_some([Included(from), Included(to)]);
        }
        matches!(span, RankSpan::Scores(Included(_), _)).then_some([Unbounded, Unbounded])
    }
}

impl OrderedKey for EndsCopy<'_> {
    fn time(&self) -> u64 {
        self.at
    }

    /// An owner sends no ends of a key that expires.
    fn expires(&self) -> bool {
        false
    }

    fn query(&mut self, of: ValueType, query: &RankQuery) -> Outcome<Ranked> {
        self.check(of, &Bytes::new())?;
        // A pop asks for the taken elements that are overdue.
        if let RankSpan::Scores(Excluded(_), Included(now)) = query.span {
            let is_overdue = self.ends.returns.is_some_and(|first| first <= now);
            return (!is_overdue).then(Ranked::default).ok_or(BEYOND);
        }
        let ([from, to], [low, high]) = (self.bounds(&query.span).ok_or(BEYOND)?, &self.ends.gap);
        let side = |bounds| self.known.range::<Bytes, _>(bounds).map(|it| Some(it.0));
        let (left, right) = (side((from, Included(low))), side((Included(high), to)));
        let count = left.clone().count() + self.ends.hidden + right.clone().count();
        let all = left.chain(repeat_n(None, self.ends.hidden)).chain(right);
        let member = |name: Option<&Bytes>| Some((name?.clone(), Score::default()));
        let members: Option<_> = if query.is_reversed {
            all.rev()
                .skip(query.skip)
                .take(query.take)
                .map(member)
                .collect()
        } else {
            all.skip(query.skip).take(query.take).map(member).collect()
        };
        Ok(Ranked {
            first: 0,
            count,
            members: members.ok_or(BEYOND)?,
        })
    }

    fn contents(&mut self, of: ValueType, names: &[Bytes]) -> Outcome<Vec<Option<Bytes>>> {
        let content = |name| {
            self.check(of, name)?;
            let known = self.known.get(name).cloned();
            known.map(|content| content.ok_or(BEYOND)).transpose()
        };
        names.iter().map(content).collect()
    }

    fn write(&mut self, command: &KeyCommand) -> Outcome<()> {
        self.apply(command)?;
        self.effects.push(command.clone());
        Ok(())
    }
}
