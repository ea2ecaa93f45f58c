//! The fields of a strong key's state: `stamp`, `horizon` and `receipts`, and the `marks` of transactions.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use memchr::memmem::Finder;

use crate::dynamo::version::{AnchorVerdict, Intent, Ledger, Term, TransactionMarks, WriteStamp};
use crate::wire::pack::{Malformed, MapWriter, RowWriter, Unpacker};

pub(in crate::wire) fn stamp_out(WriteStamp { term, count }: WriteStamp) -> [u64; 3] {
    [term.era, term.number, count]
}

pub(in crate::wire) fn stamp_in([era, number, count]: [u64; 3]) -> WriteStamp {
    let term = Term { era, number };
    WriteStamp { term, count }
}

pub(super) fn write(map: &mut MapWriter<'_>, ledger: &Ledger) {
    map.triple("stamp", stamp_out(ledger.stamp));
    map.bytes(
        "horizon",
        (ledger.horizon > 0).then_some(ledger.horizon.to_be_bytes()),
    );
    map.bytes("receipts", Some(&ledger.receipts));
    if ledger.marks != TransactionMarks::default() {
        write_marks(map.map("marks"), &ledger.marks);
    }
}

fn write_marks(mut map: MapWriter<'_>, marks: &TransactionMarks) {
    if let Some(intent) = &marks.intent {
        map.row("intent", 4)
            .bytes(&intent.id.to_be_bytes())
            .bytes(&intent.anchor)
            .number(intent.at)
            .bytes(&intent.effects);
    }
    map.list("verdicts", &marks.verdicts, |out, it| {
        RowWriter::new(out, 2)
            .bytes(&it.id.to_be_bytes())
            .list(&it.others);
    });
    map.number("aborts", marks.aborts);
}

/// Reads the field `marks` of the encoded state `whole`.
pub(super) fn read_marks(
    input: &mut Unpacker<'_>,
    whole: &Bytes,
) -> Result<TransactionMarks, Malformed> {
    let part = |input: &mut Unpacker<'_>| input.bytes().map(|it| whole.slice_ref(it));
    // Both kinds of row begin with the transaction's id.
    let begin = |input: &mut Unpacker<'_>, parts| {
        let (found, id) = (input.row()?, input.bytes()?.try_into().ok());
        id.filter(|_| found == parts)
            .map(u128::from_be_bytes)
            .ok_or(Malformed)
    };
    let mut marks = TransactionMarks::default();
    input.map(|input, name| {
        match name {
            b"intent" => {
                marks.intent = Some(Intent {
                    id: begin(input, 4)?,
                    anchor: part(input)?,
                    at: input.number()?,
                    effects: part(input)?,
                });
            }
            b"verdicts" => {
                marks.verdicts = input.list(|input| {
                    Ok::<_, Malformed>(AnchorVerdict {
                        id: begin(input, 2)?,
                        others: input.list(part)?,
                    })
                })?;
            }
            b"aborts" => marks.aborts = input.number()?,
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    Ok(marks)
}

/// Whether an encoded state may have an intent, judged by its field names. A value can make the answer wrongly `true`.
pub fn may_have_intent(bytes: &[u8]) -> bool {
    static INTENT: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\xa6intent"));
    INTENT.find(bytes).is_some()
}

/// The ledger with these fields of the encoded state `whole`.
pub(super) fn of(
    whole: &Bytes,
    stamp: [u64; 3],
    horizon: Option<&[u8]>,
    receipts: &[u8],
    marks: TransactionMarks,
) -> Option<Arc<Ledger>> {
    let horizon = match horizon {
        Some(bytes) => Some(u128::from_be_bytes(bytes.try_into().ok()?)).filter(|it| *it > 0)?,
        None => 0,
    };
    Some(Arc::new(Ledger {
        stamp: stamp_in(stamp),
        horizon,
        receipts: whole.slice_ref(receipts),
        marks,
    }))
}

/// The stamp of an encoded state, excerpt or head, without reading its values. Bytes that are none of these have none.
pub fn decode_stamp(bytes: &[u8]) -> WriteStamp {
    let (mut input, mut stamp) = (Unpacker(bytes), WriteStamp::NONE);
    // An excerpt and a head are rows that end with the state.
    if let Ok(parts) = Unpacker(bytes).row() {
        let _checked_below = input
            .row()
            .and_then(|_| (1..parts).try_for_each(|_| input.skip()));
    }
    let _ended_early = input.map(|input, name| match name {
        b"stamp" => {
            stamp = stamp_in(input.triple()?);
            Err(Malformed)
        }
        b"entries" => Err(Malformed),
        _ => input.skip(),
    });
    stamp
}
