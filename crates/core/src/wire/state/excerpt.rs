//! An excerpt as bytes. It is a row and no map, so that [`decode_state`] refuses it: merged as a whole
//! state, it would remove the entries that it leaves out.

use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memmem::Finder;

use super::{StateError, append_state, decode_context, decode_state, encode_context, size_hint};
use crate::dynamo::record::{Excerpt, LONG_REQUEST_STEPS, State};
use crate::wire::pack::{Malformed, RowWriter, Unpacker, is_row};

/// The base, the number of omitted entries, the names, the answers to queries, and the state.
const PARTS: u8 = 5;

/// Finds the name of the state's further field `huge`, or a value that looks like it. Other excerpts are read only once.
static HUGE_FIELD: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\xa4huge"));

pub(super) fn encode(state: &State, excerpt: &Excerpt) -> Bytes {
    let mut out = Vec::with_capacity(128 + size_hint(state));
    RowWriter::new(&mut out, PARTS)
        .bytes(&encode_context(&excerpt.base))
        .number(excerpt.omitted as u64)
        .list(&excerpt.names)
        .value(&excerpt.ranked);
    let mut fields = append_state(&mut out, state);
    if let Some(mark) = &excerpt.huge {
        fields.value("huge", mark);
    }
    out.into()
}

/// Whether an encoded state is an excerpt.
pub fn is_excerpt(bytes: &[u8]) -> bool {
    is_row(bytes, PARTS)
}

/// Whether the merge of an encoded state or excerpt is a long write. It reads only the first bytes.
pub fn has_many_entries(bytes: &[u8]) -> bool {
    let is_many = |count| count as usize > LONG_REQUEST_STEPS;
    bytes.len() > LONG_REQUEST_STEPS && count_entries(bytes).is_ok_and(is_many)
}

/// The number of an excerpt's names, or of the items of a state that has no plain values.
fn count_entries(bytes: &[u8]) -> Result<u32, Malformed> {
    let (mut input, mut items) = (Unpacker(bytes), Err(Malformed));
    if is_excerpt(bytes) {
        let _before_names = (input.row()?, input.bytes()?, input.number()?);
        return input.row();
    }
    let _ended_early = input.map(|input, name| match name {
        b"siblings" => (input.row()? == 0).then_some(()).ok_or(Malformed),
        // The items stand first.
        b"entries" => input.map(|input, _| {
            items = input.row();
            Err(Malformed)
        }),
        _ => input.skip(),
    });
    items
}

/// Like [`decode_state`], for a caller that can take an excerpt too.
pub fn decode_state_or_excerpt(bytes: &Bytes) -> Result<State, StateError> {
    if !is_excerpt(bytes) {
        return decode_state(bytes);
    }
    let mut input = Unpacker(bytes);
    input.row()?;
    let mut excerpt = Excerpt {
        base: decode_context(input.bytes()?)?,
        omitted: usize::try_from(input.number()?).or(Err(Malformed))?,
        names: (input.list(|input| input.bytes().map(|name| bytes.slice_ref(name)))?).into(),
        ranked: input.value()?,
        huge: None,
    };
    if HUGE_FIELD.find(input.0).is_some() {
        Unpacker(input.0).map(|input, name| match name {
            b"huge" => input.value().map(|it| excerpt.huge = Some(it)),
            _ => input.skip(),
        })?;
    }
    let mut state = decode_state(&bytes.slice_ref(input.0))?;
    let (items, _) = state.entries.named();
    if !excerpt.names.is_sorted() || !items.iter().all(|item| excerpt.shows(&item.slot.name)) {
        return Err(StateError::NotCanonical("names"));
    }
    state.entries.excerpt = Some(Box::new(excerpt));
    Ok(state)
}

/// Like [`decode_state`], for a caller that can take the head of a huge record in its place.
pub fn decode_state_or_head(bytes: &Bytes) -> Result<State, StateError> {
    let state = decode_state_or_excerpt(bytes)?;
    if state.is_excerpt() && state.withheld().is_none() {
        return Err(Malformed.into());
    }
    Ok(state)
}
