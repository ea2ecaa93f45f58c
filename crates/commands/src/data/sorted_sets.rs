//! The commands on the members and scores of sorted sets. Those on their order are in `ranges`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::hashes::draw_pairs;
use super::moves::store_scores;
use super::ranges::members_reply;
use super::several::{count_limit, fold};
use super::strings::NO_FLOAT;
use crate::arguments::{
    KeyArguments, Parsed, SYNTAX, Translated, count, fixed, integer, is, plain, scan,
};
use crate::dynamo::command::{
    CommandError, HeldValue, KeyCommand, KeyContent, Returned, ScoreChange,
};
use crate::dynamo::record::Score;
use crate::encoder::digits;
use crate::engine::KeyAccess;
use crate::executor::text::{decimal, name_of, stored_name};
use crate::reply::RespReply;
use crate::row::{ATOMIC, NO_PLACES, ON_DATA, RespCommand, on_key, on_keys};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("zadd", -4, Write, add),
    on_key("zincrby", 4, Write, add),
    on_key("zscore", 3, Read, get),
    on_key("zmscore", -3, Read, get),
    on_key("zcard", 2, Read, get),
    on_key("zscan", -3, Read, zscan),
    on_key("zrandmember", -2, Read, zrandmember),
    on_keys!("zunion", -3, Some(Read), NO_PLACES, ON_DATA, combine).counting_keys(),
    on_keys!("zinter", -3, Some(Read), NO_PLACES, ON_DATA, combine).counting_keys(),
    on_keys!("zintercard", -3, Some(Read), NO_PLACES, ON_DATA, zintercard).counting_keys(),
    on_keys!("zdiff", -3, Some(Read), NO_PLACES, ON_DATA, combine).counting_keys(),
    on_keys!("zunionstore", -4, Some(Write), (1, 1, 1), ATOMIC, combine).counting_keys(),
    on_keys!("zinterstore", -4, Some(Write), (1, 1, 1), ATOMIC, combine).counting_keys(),
    on_keys!("zdiffstore", -4, Some(Write), (1, 1, 1), ATOMIC, combine).counting_keys(),
];

const OPTIONS: [&str; 6] = ["nx", "xx", "gt", "lt", "ch", "incr"];

/// The members of what a key holds, with their scores.
fn scores(content: Option<KeyContent>) -> Parsed<BTreeMap<Bytes, Score>> {
    match content.map(|content| content.value) {
        None => Ok(BTreeMap::new()),
        Some(HeldValue::SortedSet(all)) => Ok(all
            .iter()
            .map(|(name, score)| (name_of(name), *score))
            .collect()),
        Some(_) => Err(CommandError::WrongType.into()),
    }
}

/// `ZADD` and `ZINCRBY`.
fn add(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let is_option = |word: &&Bytes| OPTIONS.iter().any(|option| is(word, option));
    let (words, rest) = asked
        .rest
        .split_at(asked.rest.iter().take_while(is_option).count());
    let [nx, xx, gt, lt, ch, incr] =
        OPTIONS.map(|option| words.iter().any(|word| is(word, option)));
    let (pairs @ [_, ..], []) = rest.as_chunks() else {
        return Err(SYNTAX);
    };
    if nx && xx {
        return Err(fixed(
            "ERR XX and NX options at the same time are not compatible",
        ));
    } else if gt && lt || nx && (gt || lt) {
        return Err(fixed(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    } else if incr && pairs.len() > 1 {
        return Err(fixed(
            "ERR INCR option supports a single increment-element pair",
        ));
    }
    // Adding 0 turns -0 into 0, as Redis stores it.
    let member =
        |[text, name]: &[Bytes; 2]| Some((stored_name(name), Score::new(decimal(text)? + 0.0)?));
    let command = KeyCommand::Score(ScoreChange {
        members: pairs
            .iter()
            .map(member)
            .collect::<Option<_>>()
            .ok_or(NO_FLOAT)?,
        exists: (nx || xx).then_some(xx),
        higher: (gt || lt).then_some(gt),
        counts_changes: ch,
        adds: incr || asked.name == "zincrby",
    });
    Ok(Translated::new(command, |returned| {
        if let Returned::Refused(CommandError::NoNumber | CommandError::Overflow) = returned {
            return Err(fixed("ERR resulting score is not a number (NaN)"));
        }
        plain(returned)
    }))
}

/// `ZSCORE`, `ZMSCORE` and `ZCARD`.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn get(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (command, names) = (asked.name, asked.rest.to_vec());
    Ok(Translated::read_entries(asked.rest, move |content| {
        let length = content.as_ref().map_or(0, KeyContent::count);
        let scores = scores(content)?;
        let found = names.iter().map(|name| scores.get(name).copied());
        let mut found = found.map(|score| score.map_or(RespReply::Null, RespReply::Double));
        Ok(match command {
            "zscore" => found.next().unwrap_or(RespReply::Null),
            "zmscore" => RespReply::Array(found.collect()),
            _ => count(length),
        })
    }))
}

fn zscan(asked: KeyArguments<'_>) -> Parsed<Translated> {
    scan(asked, |content| {
        let members = ordered(scores(Some(content))?).into_iter();
        Ok(members
            .map(|(name, score)| vec![name, digits(score).into()])
            .collect())
    })
}

fn zrandmember(asked: KeyArguments<'_>) -> Parsed<Translated> {
    draw_pairs(asked, "withscores", |content| {
        let members = scores(content)?.into_iter();
        Ok(members
            .map(|(name, score)| (RespReply::Bulk(name), RespReply::Double(score)))
            .collect())
    })
}

fn ordered(members: BTreeMap<Bytes, Score>) -> Vec<(Bytes, Score)> {
    let mut members = Vec::from_iter(members);
    members.sort_by_key(|(_, score)| *score);
    members
}

/// The options of `ZUNION`, `ZINTER` and `ZDIFF`.
struct Aggregation {
    weights: Vec<f64>,
    combine: fn(f64, f64) -> f64,
    with_scores: bool,
}

impl Aggregation {
    fn parse(mut words: &[Bytes], keys: usize, command: &str) -> Parsed<Self> {
        let has_weights = !command.starts_with("zdiff");
        let mut options = Self {
            weights: vec![1.0; keys],
            combine: |a, b| a + b,
            with_scores: false,
        };
        while let [word, rest @ ..] = words {
            words = rest;
            if is(word, "withscores") && !command.ends_with("store") {
                options.with_scores = true;
            } else if has_weights && is(word, "weights") {
                let weights = words
                    .split_off(..keys)
                    .ok_or(SYNTAX)?
                    .iter()
                    .map(|text| decimal(text));
                let weights = weights.collect::<Option<_>>();
                options.weights = weights.ok_or(fixed("ERR weight value is not a float"))?;
            } else {
                let name = words
                    .split_off_first()
                    .filter(|_| has_weights && is(word, "aggregate"));
                options.combine = match &name.ok_or(SYNTAX)?.to_ascii_lowercase()[..] {
                    b"sum" => |a, b| a + b,
                    b"min" => f64::min,
                    b"max" => f64::max,
                    _ => return Err(SYNTAX),
                };
            }
        }
        Ok(options)
    }
}

/// The name in lower case, the keys and the options of a command that counts its keys.
fn counted_keys(args: &[Bytes]) -> Parsed<(String, &[Bytes], &[Bytes])> {
    let name = String::from_utf8_lossy(args.first().ok_or(SYNTAX)?).to_lowercase();
    let Some([number, rest @ ..]) = args.get(1 + usize::from(name.ends_with("store"))..) else {
        return Err(SYNTAX);
    };
    let number = usize::try_from(integer(number)?)
        .ok()
        .filter(|number| *number > 0);
    let number = number.ok_or_else(|| {
        RespReply::error(format!(
            "ERR at least 1 input key is needed for '{name}' command"
        ))
    })?;
    let (keys, words) = rest.split_at_checked(number).ok_or(SYNTAX)?;
    Ok((name, keys, words))
}

/// `ZUNION`, `ZINTER` and `ZDIFF`, and their `STORE` forms. NaN counts as 0.
async fn combine(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let (name, keys, words) = counted_keys(&args)?;
    // As in Redis, a key of the wrong type is reported before a wrong option.
    let (options, refusal) = match Aggregation::parse(words, keys.len(), &name) {
        Ok(options) => (options, None),
        Err(refusal) => (Aggregation::parse(&[], keys.len(), &name)?, Some(refusal)),
    };
    let target = args.get(1).filter(|_| name.ends_with("store"));
    let name = name.trim_end_matches("store").to_owned();
    let (with_scores, options) = (options.with_scores, Arc::new((name, options)));
    let step = move |all: &mut BTreeMap<Bytes, Score>, at, content| {
        let ((name, options), mut bytes) = (&*options, 0);
        let (other, weight) = (
            scores_or_members(content)?,
            options.weights.get(at).unwrap_or(&1.0),
        );
        if name != "zunion" {
            all.retain(|member, _| other.contains_key(member) == (name == "zinter"));
        }
        for (member, score) in other {
            let score = or_zero(weight * score.get());
            if let Some(sum) = all.get_mut(&member) {
                *sum = or_zero((options.combine)(sum.get(), score.get()));
            } else if at == 0 || name == "zunion" {
                bytes += 96 + member.len();
                all.insert(Bytes::copy_from_slice(&member), score);
            }
        }
        Ok(bytes)
    };
    let all = fold(&db, keys, step).await?;
    refusal.map_or(Ok(()), Err)?;
    if let Some(to) = target {
        return store_scores(&db, to, all.into_iter()).await;
    }
    db.work_on(all.len(), move || members_reply(ordered(all), with_scores))
        .await
}

async fn zintercard(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let (_, keys, words) = counted_keys(&args)?;
    let step = |all: &mut BTreeMap<Bytes, Score>, at, content| {
        let other = scores_or_members(content)?;
        if at == 0 {
            *all = other;
        } else {
            all.retain(|member, _| other.contains_key(member));
        }
        Ok(0)
    };
    let all = fold(&db, keys, step).await?;
    // Freeing many members is long work too.
    let found = db.work_on(all.len(), move || all.len()).await?;
    // As in Redis, a key of the wrong type is reported before a wrong option.
    Ok(count(found.min(count_limit(words)?)))
}

fn or_zero(number: f64) -> Score {
    Score::new(number).unwrap_or_default()
}

/// Like [`scores`], but it also takes a set, whose members have the score 1.
fn scores_or_members(content: Option<KeyContent>) -> Parsed<BTreeMap<Bytes, Score>> {
    let Some(HeldValue::Set(names)) = content.as_ref().map(|it| &it.value) else {
        return scores(content);
    };
    Ok(names
        .iter()
        .map(|name| (name_of(name), or_zero(1.0)))
        .collect())
}
