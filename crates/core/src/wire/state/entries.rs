//! The entries of a state as bytes. A record may have thousands, so items are rows without names.

use bytes::Bytes;

use super::{StateError, dot_out, read_dot};
use crate::dynamo::record::{
    BEFORE_INTERVALS, Content, CounterShare, Entries, Item, ItemSlot, Lifetime, Offset, ValueType,
};
use crate::dynamo::version::{Context, Dot};
use crate::wire::pack::{Malformed, MapWriter, RowWriter, Unpacker, write_triple};

/// The parts of an item that holds a value: type, name, dot, time and value.
const VALUE_PARTS: u8 = 5;
/// A share has its run and its sum in the place of the value.
const SHARE_PARTS: u8 = 6;
/// The parts of an offset: type, name, dot, run and sum.
const OFFSET_PARTS: u8 = 5;
/// Added to the type of an item that has one more part after its time: how much earlier it was born.
const HAS_AGE: u64 = 0x10;

pub(super) fn write(mut map: MapWriter<'_>, entries: &Entries) {
    map.list("items", &entries.items, write_item);
    map.list("lifetimes", &entries.lifetimes, |out, lifetime| {
        let mut map = MapWriter::new(out);
        map.triple("dot", dot_out(lifetime.dot));
        map.number("expires", lifetime.expires);
        let renewed = lifetime.renewed.iter().flat_map(|id| id.to_be_bytes());
        map.bytes(
            "renewed",
            Some(renewed.collect::<Vec<u8>>()).filter(|ids| !ids.is_empty()),
        );
        map.number("since", Some(lifetime.since).filter(|since| *since > 0));
        map.flag("restated", lifetime.is_restated);
        if !lifetime.includes.is_empty() {
            map.list(
                "includes",
                lifetime.includes.vector(),
                |out, &(writer, n)| {
                    write_triple(out, dot_out(Dot { writer, n }));
                },
            );
        }
    });
    // Earlier releases refuse a longer list of offsets, and a merge does not know the feature level.
    let (latest, older) = entries.offsets_by_age();
    for (name, offsets) in [("offsets", latest), ("older_offsets", older)] {
        if !offsets.is_empty() {
            map.list(name, &offsets, |out, offset| {
                let row = write_slot(RowWriter::new(out, OFFSET_PARTS), &offset.slot, 0);
                write_share(row.triple(dot_out(offset.dot)), offset.share);
            });
        }
    }
}

pub(super) fn read(input: &mut Unpacker<'_>, whole: &Bytes) -> Result<Entries, Malformed> {
    let (mut entries, mut older) = (Entries::default(), Vec::new());
    input.map(|input, name| {
        match name {
            b"items" => entries.items = input.list(|input| read_item(input, whole))?,
            b"lifetimes" => entries.lifetimes = input.list(read_lifetime)?,
            b"offsets" => entries.offsets = input.list(|input| read_offset(input, whole))?,
            b"older_offsets" => older = input.list(|input| read_offset(input, whole))?,
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    if !older.is_empty() {
        entries.offsets.extend(older);
        entries.offsets.sort_by(|a, b| a.place().cmp(&b.place()));
    }
    Ok(entries)
}

/// An estimate of the encoded size that errs on the high side.
pub(super) fn size_hint(entries: &Entries) -> usize {
    let content = |item: &Item| match &item.content {
        Content::Value(value) => value.len(),
        Content::Share(_) => 24,
    };
    let items = (entries.items.iter()).map(|item| 57 + item.slot.name.len() + content(item));
    let lifetimes = (entries.lifetimes.iter())
        .map(|one| 140 + 16 * one.renewed.len() + 28 * one.includes.entries());
    let offsets = entries.offsets.iter().map(|one| 72 + one.slot.name.len());
    items.chain(lifetimes).chain(offsets).sum()
}

pub(super) fn check(entries: &Entries) -> Result<(), StateError> {
    let Entries {
        items,
        lifetimes,
        offsets,
        ..
    } = entries;
    let is_canonical = items.is_sorted_by(|a, b| (&a.slot, a.dot) < (&b.slot, b.dot))
        && lifetimes.is_sorted_by(|a, b| a.place() < b.place())
        && offsets.is_sorted_by(|a, b| a.place() < b.place());
    is_canonical
        .then_some(())
        .ok_or(StateError::NotCanonical("entries"))
}

fn write_slot<'a>(row: RowWriter<'a>, slot: &ItemSlot, flags: u64) -> RowWriter<'a> {
    row.number(slot.of as u64 | flags).bytes(&slot.name)
}

fn read_slot(of: u64, input: &mut Unpacker<'_>, whole: &Bytes) -> Result<ItemSlot, Malformed> {
    let of = usize::try_from(of)
        .ok()
        .and_then(|of| ValueType::ALL.get(of));
    let of = *of.ok_or(Malformed)?;
    let name = whole.slice_ref(input.bytes()?);
    Ok(ItemSlot { of, name })
}

fn write_share(row: RowWriter<'_>, share: CounterShare) -> RowWriter<'_> {
    row.number(share.run).bytes(&share.sum.to_be_bytes())
}

fn read_share(input: &mut Unpacker<'_>) -> Result<CounterShare, Malformed> {
    let run = input.number()?;
    let sum = i128::from_be_bytes(input.bytes()?.try_into().or(Err(Malformed))?);
    Ok(CounterShare { run, sum })
}

pub(in crate::wire) fn write_item(out: &mut Vec<u8>, item: &Item) {
    let begin = |out, parts| {
        let has_age = item.born != BEFORE_INTERVALS;
        let row = RowWriter::new(out, parts + u8::from(has_age));
        let row = write_slot(row, &item.slot, if has_age { HAS_AGE } else { 0 });
        let row = row.triple(dot_out(item.dot)).number(item.written);
        if has_age {
            row.number(item.written.wrapping_sub(item.born))
        } else {
            row
        }
    };
    match &item.content {
        Content::Value(value) => begin(out, VALUE_PARTS).bytes(value),
        Content::Share(share) => write_share(begin(out, SHARE_PARTS), *share),
    };
}

pub(in crate::wire) fn read_item(
    input: &mut Unpacker<'_>,
    whole: &Bytes,
) -> Result<Item, Malformed> {
    let (parts, of) = (input.row()?, input.number()?);
    let (has_age, slot) = (of & HAS_AGE != 0, read_slot(of & !HAS_AGE, input, whole)?);
    let (dot, written) = (read_dot(input)?, input.number()?);
    Ok(Item {
        slot,
        dot,
        written,
        born: if has_age {
            written.wrapping_sub(input.number()?)
        } else {
            BEFORE_INTERVALS
        },
        content: match u8::try_from(parts.saturating_sub(has_age.into())) {
            Ok(VALUE_PARTS) => Content::Value(whole.slice_ref(input.bytes()?)),
            Ok(SHARE_PARTS) => Content::Share(read_share(input)?),
            Ok(_) | Err(_) => return Err(Malformed),
        },
    })
}

fn read_offset(input: &mut Unpacker<'_>, whole: &Bytes) -> Result<Offset, Malformed> {
    if input.row()? != u32::from(OFFSET_PARTS) {
        return Err(Malformed);
    }
    Ok(Offset {
        slot: read_slot(input.number()?, input, whole)?,
        dot: read_dot(input)?,
        share: read_share(input)?,
    })
}

fn read_lifetime(input: &mut Unpacker<'_>) -> Result<Lifetime, Malformed> {
    let (mut dot, mut expires, mut renewed) = (None, None, &[][..]);
    let (mut since, mut is_restated, mut includes) = (0, false, Vec::new());
    input.map(|input, name| {
        match name {
            b"dot" => dot = Some(read_dot(input)?),
            b"expires" => expires = Some(input.number()?),
            b"since" => since = input.number()?,
            b"restated" => is_restated = input.flag()?,
            b"includes" => includes = input.list(|i| read_dot(i).map(|d| (d.writer, d.n)))?,
            b"renewed" => renewed = input.bytes()?,
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    let renewed = renewed.as_chunks().0.iter().copied();
    Ok(Lifetime {
        dot: dot.ok_or(Malformed)?,
        since,
        expires,
        is_restated,
        renewed: renewed.map(u128::from_be_bytes).collect(),
        includes: Context::from_parts(includes, Vec::new()),
    })
}
