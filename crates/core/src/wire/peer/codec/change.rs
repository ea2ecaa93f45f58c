//! A change within a write to decide, as bytes.

use bytes::Bytes;

use crate::dynamo::record::{Edit, SlotEdit, ValueChange};
use crate::wire::pack::{Malformed, MapWriter, Unpacker};

pub(super) fn write(mut map: MapWriter<'_>, change: &ValueChange) {
    map.number("expires", change.expires);
    map.number("latest", change.latest);
    map.flag("renews", change.renews);
    map.value("others", change.others);
    let Some(edit) = &change.edit else { return };
    map.value("type", edit.of);
    map.list("steps", &edit.steps, |out, (name, step)| {
        let mut map = MapWriter::new(out);
        map.bytes("name", Some(name));
        match step {
            SlotEdit::Put(value) => map.bytes("put", Some(value)),
            SlotEdit::Add(amount) => map.value("add", amount),
            SlotEdit::AddScore(amount) => map.value("add_score", amount),
            SlotEdit::Remove => map.flag("remove", true),
        }
    });
}

pub(super) fn read(input: &mut Unpacker<'_>, message: &Bytes) -> Result<ValueChange, Malformed> {
    let (mut change, mut of, mut steps) = (ValueChange::default(), None, Vec::new());
    input.map(|input, name| {
        match name {
            b"expires" => change.expires = Some(input.number()?),
            b"latest" => change.latest = Some(input.number()?),
            b"renews" => change.renews = input.flag()?,
            b"others" => change.others = input.value()?,
            b"type" => of = Some(input.value()?),
            b"steps" => steps = input.list(|input| read_step(input, message))?,
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    change.edit = of
        .map(|of| Edit::of(of, steps))
        .transpose()
        .or(Err(Malformed))?;
    Ok(change)
}

fn read_step(input: &mut Unpacker<'_>, message: &Bytes) -> Result<(Bytes, SlotEdit), Malformed> {
    let (mut slot, mut step) = (None, None);
    input.map(|input, name| {
        match name {
            b"name" => slot = Some(message.slice_ref(input.bytes()?)),
            b"put" => step = Some(SlotEdit::Put(message.slice_ref(input.bytes()?))),
            b"add" => step = Some(SlotEdit::Add(input.value()?)),
            b"add_score" => step = Some(SlotEdit::AddScore(input.value()?)),
            b"remove" => step = input.flag()?.then_some(SlotEdit::Remove),
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    slot.zip(step).ok_or(Malformed)
}
