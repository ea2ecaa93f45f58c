//! The commands on the consumer groups of a stream. `XREADGROUP` is in `stream_reads`.

use bytes::Bytes;

use super::streams::{at_least_zero, highest_id, id, id_or_limit, ids, lowest_id};
use crate::arguments::{
    KeyArguments, Parsed, SYNTAX, Translated, fixed, integer, is, plain, shown,
};
use crate::dynamo::command::{
    ClaimTerms, CommandError, DeliveryTime, GroupCommand, IdRange, Returned, StreamCommand,
};
use crate::executor::text::whole_number;
use crate::reply::RespReply;
use crate::row::{ALWAYS, RespCommand, on_key};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("xack", -4, Write, acknowledge).removing(ALWAYS),
    on_key("xpending", -3, Read, pending),
    on_key("xclaim", -6, Write, claim),
    on_key("xautoclaim", -6, Write, auto_claim),
    on_key("xgroup", -2, Write, manage).after_subcommand(),
    on_key("xinfo", -2, Read, describe).after_subcommand(),
];

/// The longest name of a group or a consumer.
const NAME_BYTES: usize = 512;

const NEEDS_KEY: RespReply = fixed(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
);

/// The name of a group or a consumer that a command may create.
pub(super) fn new_name(name: Bytes) -> Parsed<Bytes> {
    (name.len() <= NAME_BYTES).then_some(name).ok_or_else(|| {
        RespReply::error(format!(
            "UNSUPPORTED the name of a group or a consumer has at most {NAME_BYTES} bytes"
        ))
    })
}

pub(super) fn no_key_or_group(key: &[u8], group: &[u8], context: &str) -> RespReply {
    let (key, group) = (shown(key), shown(group));
    RespReply::error(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}'{context}"
    ))
}

/// A command on the group that follows its key. `absent` has the replies if the key is absent, and if only the group is.
/// Redis gives those before an error of the further arguments.
fn in_group(
    asked: KeyArguments<'_>,
    command: Parsed<GroupCommand>,
    [no_key, no_group]: [RespReply; 2],
) -> Translated {
    let error = command.as_ref().err().cloned();
    let command = StreamCommand::InGroup(asked.get(0), command.unwrap_or(GroupCommand::Exists));
    Translated::new(command.into(), |returned| {
        if returned == Returned::Refused(CommandError::NoKey) {
            Ok(no_key)
        } else if returned == Returned::Refused(CommandError::NoGroup) {
            Ok(no_group)
        } else {
            plain(returned).map(|reply| error.unwrap_or(reply))
        }
    })
}

/// The same for the commands that have one error for both.
fn in_known_group(asked: KeyArguments<'_>, command: Parsed<GroupCommand>) -> Translated {
    let key = asked.words.get(1).map_or(&[][..], |it| it);
    let absent = no_key_or_group(key, &asked.get(0), "");
    in_group(asked, command, [absent.clone(), absent])
}

/// The error of `XGROUP` and `XINFO`.
fn no_group(asked: KeyArguments<'_>) -> RespReply {
    let key = shown(asked.words.get(2).map_or(&[][..], |it| it));
    RespReply::error(format!(
        "NOGROUP No such consumer group '{}' for key name '{key}'",
        shown(&asked.get(0))
    ))
}

/// The subcommand in lower case, and the error for wrong arguments of it.
fn subcommand(asked: KeyArguments<'_>) -> (Vec<u8>, RespReply) {
    let word = asked.words.get(1).cloned().unwrap_or_default();
    let error = format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
        shown(&word),
        asked.name.to_uppercase()
    );
    (word.to_ascii_lowercase(), RespReply::error(error))
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn acknowledge(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let command = ids(asked.from(1)).map(GroupCommand::Acknowledge);
    Ok(in_group(asked, command, [0, 0].map(RespReply::Integer)))
}

fn pending(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (least_idle, words) = match asked.from(1) {
        [] => return Ok(in_known_group(asked, Ok(GroupCommand::PendingSummary))),
        words if !(3..=6).contains(&words.len()) => return Err(SYNTAX),
        [name, time, rest @ ..] if is(name, "idle") => (at_least_zero(time)? as u64, rest),
        words => (0, words),
    };
    let [low, high, count, consumer @ ..] = words else {
        return Err(SYNTAX);
    };
    let ids = IdRange {
        count: at_least_zero(count)?,
        low: lowest_id(low)?,
        high: highest_id(high)?,
    };
    let consumer = consumer.first().cloned();
    Ok(in_known_group(
        asked,
        Ok(GroupCommand::Pending {
            ids,
            least_idle,
            consumer,
        }),
    ))
}

/// The consumer and the least idle time of a claim.
fn claim_terms(asked: KeyArguments<'_>) -> Parsed<ClaimTerms> {
    let least_idle = at_least_zero(&asked.get(2)).map_err(|_no_number| {
        RespReply::error(format!(
            "ERR Invalid min-idle-time argument for {}",
            asked.name.to_uppercase()
        ))
    })?;
    Ok(ClaimTerms {
        consumer: new_name(asked.get(1))?,
        least_idle: least_idle as u64,
        ..ClaimTerms::default()
    })
}

fn parse_claim(asked: KeyArguments<'_>) -> Parsed<GroupCommand> {
    let mut terms = claim_terms(asked)?;
    let ids: Vec<_> = asked.from(3).iter().map_while(|it| id(it).ok()).collect();
    let mut words = asked.from(3 + ids.len());
    while let Some(word) = words.split_off_first() {
        let name = String::from_utf8_lossy(word).to_uppercase();
        let number = |text| {
            let error =
                || RespReply::error(format!("ERR Invalid {name} option argument for XCLAIM"));
            whole_number(text)
                .ok_or_else(error)
                .map(|it| u64::try_from(it).ok())
        };
        match (&*name, words.first()) {
            ("FORCE", _) => terms.forces = true,
            ("JUSTID", _) => terms.returns_only_ids = true,
            ("IDLE", Some(time)) => terms.delivered = number(time)?.map(DeliveryTime::Ago),
            ("TIME", Some(time)) => terms.delivered = number(time)?.map(DeliveryTime::At),
            ("RETRYCOUNT", Some(count)) => terms.deliveries = number(count)?,
            ("LASTID", Some(last)) => terms.last_id = id(last)?,
            _ => {
                return Err(RespReply::error(format!(
                    "ERR Unrecognized XCLAIM option '{}'",
                    shown(word)
                )));
            }
        }
        if name != "FORCE" && name != "JUSTID" {
            words.split_off_first();
        }
    }
    Ok(GroupCommand::Claim(ids, terms))
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn claim(asked: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(in_known_group(asked, parse_claim(asked)))
}

fn auto_claim(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (mut terms, start) = (claim_terms(asked)?, lowest_id(&asked.get(3))?);
    let (mut words, mut count) = (asked.from(4), 100);
    while let Some(word) = words.split_off_first() {
        if is(word, "justid") {
            terms.returns_only_ids = true;
            continue;
        }
        let number = words
            .split_off_first()
            .filter(|_| is(word, "count"))
            .ok_or(SYNTAX)?;
        let number = whole_number(number).filter(|it| (1..=i64::MAX / 16).contains(it));
        count = number
            .and_then(|it| usize::try_from(it).ok())
            .ok_or(fixed("ERR COUNT must be > 0"))?;
    }
    Ok(in_known_group(
        asked,
        Ok(GroupCommand::AutoClaim(start, count, terms)),
    ))
}

/// `XGROUP`.
fn manage(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let ((name, misuse), argument) = (subcommand(asked), asked.get(1));
    let (mut words, mut makes_stream, mut entries_read) = (asked.from(2), false, None);
    while let Some(word) = words.split_off_first() {
        if name == b"create" && is(word, "mkstream") {
            makes_stream = true;
            continue;
        }
        let number = words.split_off_first().filter(|_| is(word, "entriesread"));
        entries_read = match integer(number.ok_or_else(|| misuse.clone())?)? {
            ..-1 => return Err(fixed("ERR value for ENTRIESREAD must be positive or -1")),
            number => u64::try_from(number).ok(),
        };
    }
    let start = Some(&argument).filter(|it| *it != "$");
    let command = match &name[..] {
        b"create" => {
            let start = if asked.rest.len() > 5 {
                Err(misuse)
            } else {
                start.map(|it| id(it)).transpose()
            };
            let (group, error) = (new_name(asked.get(0))?, start.as_ref().err().cloned());
            let create = |start| StreamCommand::CreateGroup {
                group,
                start,
                entries_read,
                makes_stream,
            };
            let command = start.map_or(StreamCommand::LastId, create);
            return Ok(Translated::new(command.into(), move |returned| {
                let lacks_key = returned == Returned::Refused(CommandError::NoKey);
                let reply = if lacks_key {
                    RespReply::Null
                } else {
                    plain(returned)?
                };
                if reply == RespReply::Null && !makes_stream {
                    return Err(NEEDS_KEY);
                }
                error.map_or(Ok(reply), Err)
            }));
        }
        b"setid" if asked.rest.len() > 4 => Err(misuse),
        b"setid" => (start.map(|it| id_or_limit(it, 0)).transpose())
            .map(|it| GroupCommand::SetId(it, entries_read)),
        b"destroy" => {
            return Ok(in_group(
                asked,
                Ok(GroupCommand::Destroy),
                [NEEDS_KEY, RespReply::Integer(0)],
            ));
        }
        b"createconsumer" => new_name(argument).map(GroupCommand::CreateConsumer),
        b"delconsumer" => Ok(GroupCommand::DeleteConsumer(argument)),
        _ => return Err(misuse),
    };
    Ok(in_group(asked, command, [NEEDS_KEY, no_group(asked)]))
}

/// `XINFO`.
fn describe(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (name, misuse) = subcommand(asked);
    Ok(match (&name[..], asked.rest) {
        (b"consumers", [_]) => in_group(
            asked,
            Ok(GroupCommand::Consumers),
            [CommandError::NoKey.into(), no_group(asked)],
        ),
        (b"groups", []) => Translated::plain(StreamCommand::Groups),
        (b"stream", []) => Translated::plain(StreamCommand::Info),
        (b"stream", [word, ..]) if is(word, "full") => {
            return Err(fixed(
                "ERR Quorate lacks XINFO STREAM FULL; use XRANGE, XINFO GROUPS and XPENDING",
            ));
        }
        _ => Translated::new(StreamCommand::Groups.into(), |found| {
            plain(found).and(Err(misuse))
        }),
    })
}
