//! The commands on the bits of a string. Those that write replace the whole string.

use bytes::Bytes;
use futures_util::TryStreamExt;

use super::several::{read, set};
use crate::arguments::{
    KeyArguments, NO_ENTRIES, Parsed, SYNTAX, Translated, count, fixed, integer, is, plain,
};
use crate::dynamo::command::{BitAction, BitField, BitOverflow, KeyCommand, Returned};
use crate::engine::KeyAccess;
use crate::executor::string;
use crate::executor::text::whole_number;
use crate::reply::RespReply;
use crate::row::{ATOMIC, RespCommand, on_key, on_keys};
use crate::security::tokens::Grant;

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("getbit", 3, Grant::Read, bit),
    on_key("setbit", 4, Grant::Write, bit),
    on_key("bitcount", -2, Grant::Read, bitcount),
    on_key("bitpos", -3, Grant::Read, bitpos),
    on_key("bitfield", -2, Grant::Write, bitfield),
    on_key("bitfield_ro", -2, Grant::Read, bitfield),
    on_keys!("bitop", -4, Some(Grant::Write), (2, -1, 1), ATOMIC, bitop),
];

/// Redis refuses offsets from here on. A write is limited by the size of a string long before.
const OFFSETS: usize = 1 << 32;

/// Parses an offset. In a field of this width, `#` counts whole fields.
fn offset(text: &[u8], width: Option<u8>) -> Parsed<usize> {
    let (digits, unit) = text.strip_prefix(b"#").zip(width).unwrap_or((text, 1));
    let number = whole_number(digits).and_then(|number| usize::try_from(number).ok());
    let offset = number.and_then(|number| number.checked_mul(unit.into()));
    let offset = offset.filter(|offset| *offset < OFFSETS);
    offset.ok_or(fixed("ERR bit offset is not an integer or out of range"))
}

fn read_text(
    answer: impl FnOnce(Option<Bytes>) -> Parsed<RespReply> + Send + 'static,
) -> Translated {
    Translated::read_entries(&[], |content| answer(string(content.as_ref())?))
}

/// `GETBIT` and `SETBIT`.
fn bit(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let mut field = BitField {
        offset: offset(&asked.get(0), None)?,
        width: 1,
        is_signed: false,
        action: BitAction::Get,
    };
    let Some(value) = asked.rest.get(1) else {
        return Ok(read_text(move |text| {
            Ok(RespReply::Integer(field.read(&text.unwrap_or_default())))
        }));
    };
    let value = whole_number(value).filter(|value| matches!(value, 0 | 1));
    let value = value.ok_or(fixed("ERR bit is not an integer or out of range"))?;
    field.action = BitAction::Set(value, BitOverflow::Wrap);
    Ok(Translated::new(KeyCommand::Bits(vec![field]), |returned| {
        if let Returned::Numbers(old) = &returned
            && let [Some(old)] = old[..]
        {
            return Ok(RespReply::Integer(old));
        }
        plain(returned)
    }))
}

/// `BITFIELD` and `BITFIELD_RO`.
fn bitfield(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (mut fields, mut overflow, mut words) = (Vec::new(), BitOverflow::Wrap, asked.rest);
    while let [word, rest @ ..] = words {
        let word = word.to_ascii_lowercase();
        let length = match &word[..] {
            b"overflow" => 1,
            b"get" => 2,
            b"set" | b"incrby" => 3,
            _ => return Err(SYNTAX),
        };
        let (own, later) = rest.split_at_checked(length).ok_or(SYNTAX)?;
        match own {
            [kind] if is(kind, "wrap") => overflow = BitOverflow::Wrap,
            [kind] if is(kind, "sat") => overflow = BitOverflow::Saturate,
            [kind] if is(kind, "fail") => overflow = BitOverflow::Fail,
            [kind, at, value @ ..] => {
                let mut field = field(kind, at)?;
                if let Some(value) = value.first().map(|value| integer(value)).transpose()? {
                    let action = if word == b"set" {
                        BitAction::Set
                    } else {
                        BitAction::Add
                    };
                    field.action = action(value, overflow);
                }
                fields.push(field);
            }
            _ => return Err(fixed("ERR Invalid OVERFLOW type specified")),
        }
        words = later;
    }
    if fields.iter().all(|field| field.action == BitAction::Get) {
        return Ok(read_text(move |text| {
            let text = text.unwrap_or_default();
            plain(Returned::Numbers(
                fields.iter().map(|field| Some(field.read(&text))).collect(),
            ))
        }));
    } else if asked.name == "bitfield_ro" {
        return Err(fixed("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    Ok(Translated::plain(KeyCommand::Bits(fields)))
}

fn field(kind: &[u8], at: &[u8]) -> Parsed<BitField> {
    let width = kind
        .get(1..)
        .and_then(whole_number)
        .and_then(|bits| u8::try_from(bits).ok());
    let (is_signed, width) = match (kind.first(), width) {
        (Some(b'i'), Some(width @ 1..=64)) => (true, width),
        (Some(b'u'), Some(width @ 1..=63)) => (false, width),
        _ => {
            return Err(fixed(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            ));
        }
    };
    let (offset, action) = (offset(at, Some(width))?, BitAction::Get);
    Ok(BitField {
        offset,
        width,
        is_signed,
        action,
    })
}

/// The bytes of a string within a range, each with the mask of its bits that are in it.
fn masked<'a>(
    text: &'a [u8],
    range: &[Bytes],
) -> Parsed<impl Iterator<Item = (usize, u8, u8)> + use<'a>> {
    let number = |at: usize, absent| range.get(at).map_or(Ok(absent), |text| integer(text));
    let (first, unit) = (
        number(0, 0)?,
        match range.get(2..) {
            None | Some([]) => 8,
            Some([unit]) if is(unit, "byte") => 8,
            Some([unit]) if is(unit, "bit") => 1,
            Some(_) => return Err(SYNTAX),
        },
    );
    let length = text.len() * 8 / unit;
    let place = |at: i64| {
        let distance = usize::try_from(at.unsigned_abs()).unwrap_or(usize::MAX);
        if at < 0 {
            length.saturating_sub(distance)
        } else {
            distance
        }
    };
    let (from, to) = (
        place(first).min(length) * unit,
        place(number(1, -1)?).saturating_add(1).min(length) * unit,
    );
    let bytes = text.iter().enumerate().take(to.div_ceil(8)).skip(from / 8);
    Ok(bytes.filter(move |_| from < to).map(move |(at, byte)| {
        let before =
            |bit: usize| (0xff00_u16 >> bit.saturating_sub(8 * at).min(8)).to_le_bytes()[0];
        (at, *byte, before(to) & !before(from))
    }))
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn bitcount(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let range = asked.rest.to_vec();
    Ok(read_text(move |text| {
        // Redis looks at the range only if the key is there.
        let Some(text) = text else {
            return Ok(count(0));
        };
        match &range[..] {
            [_] | [_, _, _, _, ..] => return Err(SYNTAX),
            [first, last, ..]
                if (integer(last)?.saturating_add(1)..0).contains(&integer(first)?) =>
            {
                return Ok(count(0));
            }
            _ => {}
        }
        let ones =
            masked(&text, &range)?.map(|(_, byte, mask)| i64::from((byte & mask).count_ones()));
        Ok(RespReply::Integer(ones.sum()))
    }))
}

fn bitpos(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (bit, range) = (asked.integer(0)?, asked.from(1).to_vec());
    if !matches!(bit, 0 | 1) {
        return Err(fixed("ERR The bit argument must be 1 or 0."));
    }
    Ok(read_text(move |text| {
        let Some(text) = text else {
            return Ok(RespReply::Integer(-bit));
        };
        let mut bytes = masked(&text, &range)?.peekable();
        // Without an end of the range, zeros follow the string.
        let beyond =
            (bit == 0 && range.len() < 2 && bytes.peek().is_some()).then(|| 8 * text.len());
        let found = bytes.find_map(|(at, byte, mask)| {
            let fitting = mask & if bit == 1 { byte } else { !byte };
            (fitting != 0).then(|| 8 * at + fitting.leading_zeros() as usize)
        });
        Ok(found.or(beyond).map_or(RespReply::Integer(-1), count))
    }))
}

async fn bitop(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [_, name, to, keys @ ..] = &args[..] else {
        return Err(SYNTAX);
    };
    let combine: fn(u8, u8) -> u8 = match &name.to_ascii_lowercase()[..] {
        b"and" => |a, b| a & b,
        b"or" => |a, b| a | b,
        b"xor" => |a, b| a ^ b,
        b"not" if keys.len() == 1 => |a, _| a,
        b"not" => {
            return Err(fixed(
                "ERR BITOP NOT must be called with a single source key.",
            ));
        }
        _ => return Err(SYNTAX),
    };
    db.check(to, Grant::Write)?;
    let mut found = std::pin::pin!(read(&db, keys, NO_ENTRIES));
    let mut all = string(found.try_next().await?.flatten().as_ref())?
        .unwrap_or_default()
        .to_vec();
    while let Some(content) = found.try_next().await? {
        let text = string(content.as_ref())?.unwrap_or_default();
        all.resize(all.len().max(text.len()), 0);
        for (own, other) in all.iter_mut().zip(text.iter().chain(std::iter::repeat(&0))) {
            *own = combine(*own, *other);
        }
    }
    let all: Bytes = all
        .into_iter()
        .map(|byte| if is(name, "not") { !byte } else { byte })
        .collect();
    let command = if all.is_empty() {
        KeyCommand::Delete
    } else {
        set(&all, false)
    };
    plain(db.one(to, command).await?).map(|_| count(all.len()))
}
