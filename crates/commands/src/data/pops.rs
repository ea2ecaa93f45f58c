//! The pops that choose among several lists or sorted sets, the moves between lists, and their blocking forms.
//!
//! In a transaction or a script nothing waits, and every pop is final.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};

use super::lists::{end_in, first_of, pop_of};
use crate::dynamo::command::{KeyCommand, ListCommand, Returned};
use crate::dynamo::record::list::ListEnd;
use crate::executor::text::{decimal, whole_number};
use crate::row::{ATOMIC, NO_PLACES, ON_DATA, RespCommand, counted_at, on_keys, with_keys};

use crate::arguments::{NO_ENTRIES, Parsed, SYNTAX, content, fixed, is, plain};
use crate::engine::{BlockedCommand, KEYS_AT_ONCE, KeyAccess, QueueTry, WaitKind};
use crate::failures::UNKNOWN;
use crate::reply::RespReply;
use crate::security::tokens::Grant::{Read, Write};

/// All words but the name and the timeout are keys.
const BEFORE_TIMEOUT: (i32, i32, i32) = (1, -2, 1);

/// A try of a blocking move runs the words of its command with this row.
pub const MOVE: RespCommand = on_keys!("lmove", 5, Some(Write), (1, 2, 1), ATOMIC, move_now);

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_keys!("brpop", -3, Some(Write), BEFORE_TIMEOUT, ON_DATA, pop_now).alone(with_keys!(pop_alone)),
    on_keys!("blpop", -3, Some(Write), BEFORE_TIMEOUT, ON_DATA, pop_now).alone(with_keys!(pop_alone)),
    on_keys!("bzpopmin", -3, Some(Write), BEFORE_TIMEOUT, ON_DATA, pop_now).alone(with_keys!(pop_alone)),
    on_keys!("bzpopmax", -3, Some(Write), BEFORE_TIMEOUT, ON_DATA, pop_now).alone(with_keys!(pop_alone)),
    on_keys!("lmpop", -4, Some(Write), NO_PLACES, ON_DATA, pop_now).counting_keys().alone(with_keys!(pop_alone)),
    on_keys!("zmpop", -4, Some(Write), NO_PLACES, ON_DATA, pop_now).counting_keys(),
    on_keys!("blmpop", -5, Some(Write), NO_PLACES, ON_DATA, pop_now).finding_keys(counted_at::<2>).alone(with_keys!(pop_alone)),
    on_keys!("bzmpop", -5, Some(Write), NO_PLACES, ON_DATA, pop_now).finding_keys(counted_at::<2>).alone(with_keys!(pop_alone)),
    MOVE,
    on_keys!("rpoplpush", 3, Some(Write), (1, 2, 1), ATOMIC, move_now),
    on_keys!("blmove", 6, Some(Write), (1, 2, 1), ATOMIC, move_now).alone(with_keys!(move_alone)),
    on_keys!("brpoplpush", 4, Some(Write), (1, 2, 1), ATOMIC, move_now).alone(with_keys!(move_alone)),
];

/// A pop from the first of some keys that has an element.
struct PopChoice {
    keys: Vec<Bytes>,
    command: KeyCommand,
    /// Whether the reply has a list of elements.
    is_counted: bool,
    timeout: Option<Duration>,
}

/// Parses a timeout in seconds.
fn timeout(text: &[u8]) -> Parsed<Duration> {
    let millis =
        (decimal(text).ok_or(fixed("ERR timeout is not a float or out of range"))? * 1000.0).ceil();
    if millis < 0.0 {
        return Err(fixed("ERR timeout is negative"));
    }
    let time = Duration::try_from_secs_f64(millis.abs() / 1000.0).ok();
    time.filter(|_| millis < 9.2e18)
        .ok_or(fixed("ERR timeout is out of range"))
}

fn end_named(word: &[u8]) -> Parsed<ListEnd> {
    (is(word, "left") || is(word, "right"))
        .then(|| end_in(word))
        .ok_or(SYNTAX)
}

fn positive(text: &[u8], error: &'static str) -> Parsed<usize> {
    let number = whole_number(text).and_then(|it| usize::try_from(it).ok());
    number.filter(|it| *it > 0).ok_or(fixed(error))
}

impl PopChoice {
    fn parse(args: &[Bytes], takes: bool) -> Parsed<Self> {
        let (name, rest) = args.split_first().ok_or(SYNTAX)?;
        let name = name.to_ascii_lowercase();
        let (blocks, kind) = (
            name.starts_with(b"b"),
            name.strip_prefix(b"b").unwrap_or(&name),
        );
        if !kind.ends_with(b"mpop") {
            let (time, keys) = rest.split_last().ok_or(SYNTAX)?;
            let command = match kind {
                [b'z', ..] => KeyCommand::PopRanks(1, kind.ends_with(b"max")),
                _ => pop_of(end_in(kind), 1, takes).into(),
            };
            return Ok(Self {
                keys: keys.to_vec(),
                command,
                is_counted: false,
                timeout: Some(timeout(time)?),
            });
        }
        let (time, [number, rest @ ..]) = rest.split_at(blocks.into()) else {
            return Err(SYNTAX);
        };
        let number = positive(number, "ERR numkeys should be greater than 0")?;
        let Some((keys, [side, options @ ..])) = rest.split_at_checked(number) else {
            return Err(SYNTAX);
        };
        let count = || match options {
            [] => Ok(1),
            [word, count, more @ ..] if is(word, "count") => {
                let count = positive(count, "ERR count should be greater than 0")?;
                more.is_empty().then_some(count).ok_or(SYNTAX)
            }
            _ => Err(SYNTAX),
        };
        let command = match kind {
            [b'l', ..] => pop_of(end_named(side)?, count()?, takes).into(),
            _ if is(side, "min") || is(side, "max") => {
                KeyCommand::PopRanks(count()?, is(side, "max"))
            }
            _ => return Err(SYNTAX),
        };
        let timeout = time.first().map(|it| timeout(it)).transpose()?;
        Ok(Self {
            keys: keys.to_vec(),
            command,
            is_counted: true,
            timeout,
        })
    }

    /// Tries all keys, or the one at this place.
    async fn attempt(&self, db: &KeyAccess, place: Option<usize>) -> Parsed<Option<RespReply>> {
        let keys = place
            .and_then(|at| self.keys.get(at..=at))
            .unwrap_or(&self.keys);
        for key in keys {
            db.check(key, Write).and_then(|()| db.check(key, Read))?;
        }
        // The keys are read at once, since most are empty.
        let exists = async |key| match keys {
            [_, _, ..] if db.reads_ahead() => {
                Ok(content(db.one(key, NO_ENTRIES).await?)?.is_some())
            }
            _ => Parsed::Ok(true),
        };
        let found: Vec<_> = stream::iter(keys)
            .map(|key| exists(key))
            .buffered(KEYS_AT_ONCE)
            .collect()
            .await;
        for (key, exists) in keys.iter().zip(found) {
            if exists? && let Some(reply) = self.pop(db, key).await? {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    async fn pop(&self, db: &KeyAccess, key: &Bytes) -> Parsed<Option<RespReply>> {
        let returned = db.one(key, self.command.clone()).await?;
        let reply = db.holding(key, returned, &|returned| {
            let mut items = if let Returned::Ranked(ranked) = returned {
                let pair = |(name, score)| vec![RespReply::Bulk(name), RespReply::Double(score)];
                let pairs = ranked.members.into_iter().map(pair);
                if self.is_counted {
                    pairs.map(RespReply::Array).collect()
                } else {
                    pairs.flatten().collect()
                }
            } else if let RespReply::Array(elements) = plain(returned)? {
                elements
            } else {
                Vec::new()
            };
            if items.is_empty() {
                return Ok(RespReply::NullArray);
            } else if self.is_counted {
                items = vec![RespReply::Array(items)];
            }
            items.insert(0, RespReply::Bulk(key.clone()));
            Ok(RespReply::Array(items))
        })?;
        Ok(Some(reply).filter(|it| *it != RespReply::NullArray))
    }
}

async fn pop_now(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let reply = PopChoice::parse(&args, false)?.attempt(&db, None).await?;
    Ok(reply.unwrap_or(RespReply::NullArray))
}

async fn pop_alone(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let choice = Rc::new(PopChoice::parse(&args, true)?);
    let Some(timeout) = choice.timeout else {
        return Ok(choice
            .attempt(&db, None)
            .await?
            .unwrap_or(RespReply::NullArray));
    };
    let attempt = &|db: KeyAccess, place| -> QueueTry {
        let choice = choice.clone();
        Box::pin(async move { choice.attempt(&db, place).await })
    };
    let kind = if choice.command.pops_list() {
        WaitKind::Take
    } else {
        WaitKind::Pop
    };
    db.wait_for(BlockedCommand {
        kind,
        keys: &choice.keys,
        words: &|| args.clone(),
        timeout,
        attempt,
    })
    .await
}

/// The end of the source, the end of the target, and the timeout of a move.
fn parse_move(args: &[Bytes]) -> Parsed<(ListEnd, ListEnd, Duration)> {
    let (from, to, time) = match args {
        [_, _, _, from, to, time @ ..] => (end_named(from)?, end_named(to)?, time.first()),
        _ => (ListEnd::Right, ListEnd::Left, args.get(3)),
    };
    Ok((from, to, time.map_or(Ok(Duration::ZERO), |it| timeout(it))?))
}

pub(crate) async fn move_now(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let ([_, source, target, ..], (from, to, _)) = (&args[..], parse_move(&args)?) else {
        return Err(SYNTAX);
    };
    db.check(source, Write)?;
    db.check(target, Write)?;
    db.check(source, Read)?;
    db.check_move(source, target)?;
    // A push that fails must find the element still in its list, and a list that is rotated must keep its lifetime.
    let nothing = ListCommand::Push {
        end: to,
        values: Vec::new(),
        needs_list: true,
        seed: 0,
    };
    let is_plain = source != target && plain(db.one(target, nothing.into()).await?).is_ok();
    let index = if from == ListEnd::Left { 0 } else { -1 };
    let (pop, look) = (
        |count| KeyCommand::from(ListCommand::Pop(from, count)),
        ListCommand::Range(index, index),
    );
    let commands = if is_plain {
        vec![pop(1)]
    } else {
        vec![pop(0), look.into()]
    };
    let found = db.run(source, &commands).await?.pop().ok_or(UNKNOWN)?;
    let RespReply::Bulk(element) = first_of(plain(found)?) else {
        return Ok(RespReply::Null);
    };
    let push = ListCommand::Push {
        end: to,
        values: vec![element.clone()],
        needs_list: false,
        seed: db.next_seed(),
    };
    plain(
        db.for_move(source, target)?
            .one(target, push.into())
            .await?,
    )?;
    if !is_plain {
        db.one(source, pop(1)).await?;
    }
    Ok(RespReply::Bulk(element))
}

async fn move_alone(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let (_, _, timeout) = parse_move(&args)?;
    let attempt = &|db: KeyAccess, _| -> QueueTry {
        let words = args.clone();
        Box::pin(async move {
            match db.try_move(words).await? {
                error if error.is_error() => Err(error),
                reply => Ok(Some(reply).filter(|it| *it != RespReply::Null)),
            }
        })
    };
    let keys = args.get(1..2).ok_or(SYNTAX)?;
    db.wait_for(BlockedCommand {
        kind: WaitKind::Move,
        keys,
        words: &|| args.clone(),
        timeout,
        attempt,
    })
    .await
}
