//! The commands on the order of a sorted set.

use std::ops::Bound;

use bytes::Bytes;

use super::moves::store_scores;
use super::sets::pop_count;
use crate::arguments::{KeyArguments, Parsed, SYNTAX, Translated, count, fixed, integer, plain};
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::record::{RankQuery, RankSpan, Ranked, Score};
use crate::engine::KeyAccess;
use crate::executor::text::decimal;
use crate::reply::RespReply;
use crate::row::{ALWAYS, ATOMIC, RespCommand, on_key, on_keys};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("zcount", 4, Read, count_span),
    on_key("zlexcount", 4, Read, count_span),
    on_key("zrank", 3, Read, rank),
    on_key("zrevrank", 3, Read, rank),
    on_key("zrange", -4, Read, range),
    on_key("zrevrange", -4, Read, range),
    on_key("zrangebyscore", -4, Read, range),
    on_key("zrevrangebyscore", -4, Read, range),
    on_key("zrangebylex", -4, Read, range),
    on_key("zrevrangebylex", -4, Read, range),
    on_key("zremrangebyrank", 4, Write, remove).removing(ALWAYS),
    on_key("zremrangebyscore", 4, Write, remove).removing(ALWAYS),
    on_key("zremrangebylex", 4, Write, remove).removing(ALWAYS),
    on_key("zpopmin", -2, Write, pop).removing(ALWAYS),
    on_key("zpopmax", -2, Write, pop).removing(ALWAYS),
    on_keys!("zrangestore", -5, Some(Write), (1, 2, 1), ATOMIC, store),
];

/// What the two ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Ranks,
    Scores,
    Names,
}

impl RangeKind {
    /// The kind that a command's name states.
    fn of(name: &str) -> Self {
        match name {
            _ if name.contains("lex") => Self::Names,
            _ if name.ends_with("score") || name == "zcount" => Self::Scores,
            _ => Self::Ranks,
        }
    }

    fn span(self, low: &Bytes, high: &Bytes) -> Parsed<RankSpan> {
        match self {
            Self::Ranks => Ok(RankSpan::Ranks(integer(low)?, integer(high)?)),
            Self::Scores => {
                let bounds = score_bound(low).zip(score_bound(high));
                let (low, high) = bounds.ok_or(fixed("ERR min or max is not a float"))?;
                Ok(RankSpan::Scores(low, high))
            }
            Self::Names => {
                let bounds = name_bound(low).zip(name_bound(high));
                let (from, to) =
                    bounds.ok_or(fixed("ERR min or max not valid string range item"))?;
                let is_empty = low == "+" || high == "-";
                Ok(if is_empty {
                    RankSpan::Ranks(1, 0)
                } else {
                    RankSpan::Names(from, to)
                })
            }
        }
    }
}

/// As in Redis, nothing is 0, and a number may follow blanks.
fn score_bound(text: &[u8]) -> Option<Bound<Score>> {
    let number = |text: &[u8]| {
        if text.is_empty() {
            Some(Score::default())
        } else {
            decimal(text.trim_ascii_start()).and_then(Score::new)
        }
    };
    match text {
        [b'(', rest @ ..] => number(rest).map(Bound::Excluded),
        _ => number(text).map(Bound::Included),
    }
}

fn name_bound(text: &Bytes) -> Option<Bound<Bytes>> {
    match text[..] {
        [b'-' | b'+'] => Some(Bound::Unbounded),
        [b'(', ..] => Some(Bound::Excluded(text.slice(1..))),
        [b'[', ..] => Some(Bound::Included(text.slice(1..))),
        _ => None,
    }
}

fn asking(
    command: KeyCommand,
    answer: impl FnOnce(Ranked) -> RespReply + Send + 'static,
) -> Translated {
    Translated::new(command, |returned| {
        if let Returned::Ranked(ranked) = returned {
            return Ok(answer(ranked));
        }
        plain(returned)
    })
}

pub(super) fn members_reply(members: Vec<(Bytes, Score)>, with_scores: bool) -> RespReply {
    let pairs = members
        .into_iter()
        .map(|(name, score)| (RespReply::Bulk(name), RespReply::Double(score)));
    if with_scores {
        RespReply::Pairs(pairs.collect())
    } else {
        RespReply::Array(pairs.map(|(name, _)| name).collect())
    }
}

/// `ZRANGE` and its older forms.
fn range(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (mut kind, mut is_reversed) = (RangeKind::of(asked.name), asked.name.starts_with("zrev"));
    let (mut words, mut with_scores, mut limit) = (asked.from(2), false, (0, -1));
    while let Some(word) = words.split_off_first() {
        let is_free = matches!(asked.name, "zrange" | "zrangestore");
        match (&word.to_ascii_lowercase()[..], words) {
            (b"withscores", _) if asked.name != "zrangestore" => with_scores = true,
            (b"limit", [skip, take, rest @ ..]) => {
                (limit, words) = ((integer(skip)?, integer(take)?), rest);
            }
            (b"rev", _) if is_free && !is_reversed => is_reversed = true,
            (b"byscore", _) if is_free && kind == RangeKind::Ranks => kind = RangeKind::Scores,
            (b"bylex", _) if is_free && kind == RangeKind::Ranks => kind = RangeKind::Names,
            _ => return Err(SYNTAX),
        }
    }
    let (mut low, mut high) = (asked.get(0), asked.get(1));
    match kind {
        RangeKind::Ranks if limit.1 != -1 => {
            return Err(fixed(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        RangeKind::Ranks => limit.0 = 0,
        RangeKind::Names if with_scores => {
            return Err(fixed(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        RangeKind::Scores | RangeKind::Names if is_reversed => (low, high) = (high, low),
        RangeKind::Scores | RangeKind::Names => {}
    }
    let [skip, take] =
        [limit.0, limit.1].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
    let span = kind.span(&low, &high)?;
    let query = RankQuery {
        span,
        is_reversed,
        skip,
        take,
    };
    Ok(asking(KeyCommand::Rank(query), move |ranked| {
        members_reply(ranked.members, with_scores)
    }))
}

/// `ZCOUNT` and `ZLEXCOUNT`.
fn count_span(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let mut query = RankQuery::all(RangeKind::of(asked.name).span(&asked.get(0), &asked.get(1))?);
    query.take = 0;
    Ok(Translated::plain(KeyCommand::Rank(query)))
}

/// `ZRANK` and `ZREVRANK`.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn rank(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let mut query = RankQuery::all(RankSpan::Member(asked.get(0)));
    (query.is_reversed, query.take) = (asked.name == "zrevrank", 0);
    Ok(asking(KeyCommand::Rank(query), |ranked| {
        match ranked.count {
            0 => RespReply::Null,
            _ => count(ranked.first),
        }
    }))
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
fn remove(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let span = RangeKind::of(asked.name).span(&asked.get(0), &asked.get(1))?;
    Ok(Translated::plain(KeyCommand::RemoveSpan(span)))
}

async fn store(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [_, to, from, rest @ ..] = &args[..] else {
        return Err(SYNTAX);
    };
    let (name, now, seed) = ("zrangestore", &|| None, 0);
    let found = db
        .one(
            from,
            range(KeyArguments {
                name,
                words: &args,
                rest,
                now,
                seed,
            })?
            .command,
        )
        .await?;
    let Returned::Ranked(ranked) = found else {
        return plain(found);
    };
    store_scores(&db, to, ranked.members.into_iter()).await
}

/// `ZPOPMIN` and `ZPOPMAX`.
fn pop(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let wanted = pop_count(asked.rest)?;
    let command = KeyCommand::PopRanks(wanted.unwrap_or(1), asked.name == "zpopmax");
    Ok(asking(command, move |Ranked { members, .. }| {
        if wanted.is_some() {
            return members_reply(members, true);
        }
        let pair = |(name, score)| [RespReply::Bulk(name), RespReply::Double(score)];
        RespReply::Array(members.into_iter().flat_map(pair).collect())
    }))
}
