//! The state of a key as bytes: MessagePack with named fields, so that a newer node may add some.
//!
//! Equal states have equal bytes. What is read is checked: the lists are sorted, the counts are
//! possible, every dot is in the context. Values are not copied.

mod entries;
mod excerpt;
mod ledger;
mod usual;

pub(super) use entries::{read_item, write_item};
pub use excerpt::{decode_state_or_excerpt, decode_state_or_head, has_many_entries, is_excerpt};
pub use ledger::{decode_stamp, may_have_intent};

use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memmem::Finder;

use super::pack::{Malformed, MapWriter, Unpacker, write_triple};
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{Body, Entries, Sibling, State};
use crate::dynamo::version::{Context, Dot, Reason, Remembered, RequestId, WriterId};
use crate::dynamo::version::{Ledger, TransactionMarks};
use std::sync::Arc;

/// No writer writes a record this often; beyond it the sums of the core could overflow.
const MAX_COUNT: u64 = 1 << 62;

/// Why bytes are not a state.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// Not MessagePack of the expected shape.
    #[error("not an encoded state: {0}")]
    Malformed(#[from] Malformed),
    /// Something follows the state.
    #[error("bytes after the encoded state")]
    Trailing,
    /// A list is unsorted, repeats itself, or has an entry that belongs elsewhere.
    #[error("the {0} are not in canonical order")]
    NotCanonical(&'static str),
    /// A count is zero or larger than any writer reaches.
    #[error("a write is numbered {0}")]
    ImpossibleCount(u64),
    /// A sibling, an entry or a remembered request whose write the context does not know.
    #[error("a write is not in its own context")]
    NotInContext,
}

/// The state as bytes; equal states have equal bytes.
pub fn encode_state(state: &State) -> Bytes {
    if let Some(excerpt) = &state.entries.excerpt {
        return excerpt::encode(state, excerpt);
    }
    let mut out = Vec::with_capacity(size_hint(state));
    append_state(&mut out, state);
    out.into()
}

/// A context, encoded as a state without values.
pub fn encode_context(context: &Context) -> Bytes {
    let mut out = Vec::with_capacity(32 + 28 * context.entries());
    append_parts(&mut out, context, &[], &[]);
    out.into()
}

/// The context of an encoded state, without reading its values.
pub fn decode_context(bytes: &[u8]) -> Result<Context, StateError> {
    let (mut vector, mut cloud) = (None, Vec::new());
    let read = Unpacker(bytes).map(|input, name| {
        match name {
            b"vector" => vector = Some(input.list(|i| read_dot(i).map(|d| (d.writer, d.n)))?),
            b"cloud" => cloud = input.list(read_dot)?,
            // The context stands before them.
            b"siblings" => return Err(ContextEnd::Reached),
            _ => input.skip()?,
        }
        Ok(())
    });
    let is_whole = matches!(read, Err(ContextEnd::Reached));
    context_in(vector.filter(|_| is_whole).ok_or(Malformed)?, cloud)
}

/// Why [`decode_context`] stops.
enum ContextEnd {
    Reached,
    Malformed,
}

impl From<Malformed> for ContextEnd {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// Appends what [`encode_state`] gives for a whole state. More fields may follow.
pub(super) fn append_state<'a>(out: &'a mut Vec<u8>, state: &State) -> MapWriter<'a> {
    let mut map = append_parts(out, &state.context, &state.siblings, &state.remembered);
    if let Some(ledger) = &state.ledger {
        ledger::write(&mut map, ledger);
    }
    if !state.entries.is_empty() {
        entries::write(map.map("entries"), &state.entries);
    }
    map
}

/// The same for a state without entries.
pub(super) fn append_parts<'a>(
    out: &'a mut Vec<u8>,
    context: &Context,
    siblings: &[Sibling],
    remembered: &[Remembered],
) -> MapWriter<'a> {
    let (vector, cloud) = (context.vector(), context.cloud());
    let mut map = MapWriter::new(out);
    map.list("vector", vector, |out, &(writer, n)| {
        write_triple(out, dot_out(Dot { writer, n }));
    });
    if !cloud.is_empty() {
        map.list("cloud", cloud, |out, dot| write_triple(out, dot_out(*dot)));
    }
    map.list("siblings", siblings, write_sibling);
    if !remembered.is_empty() {
        map.list("remembered", remembered, write_remembered);
    }
    map
}

/// An estimate of the encoded size that errs on the high side.
pub fn size_hint(state: &State) -> usize {
    let context = &state.context;
    let expiry = |body: &Body| if body.expires().is_some() { 20 } else { 0 };
    let written = |sibling: &Sibling| if sibling.written > 0 { 20 } else { 0 };
    let media = |body: &Body| body.media().map_or(0, |media| 12 + media.len());
    let values = (state.siblings.iter())
        .map(|s| s.body.length() + 96 + expiry(&s.body) + media(&s.body) + written(s));
    let counts = context.vector().len() + context.cloud().len();
    40 + values.sum::<usize>()
        + 28 * counts
        + 72 * state.remembered.len()
        + state.ledger.as_ref().map_or(0, |it| it.size())
        + entries::size_hint(&state.entries)
}

/// Whether an encoded state holds only a few tombstones and no intent, judged by its field names. For a scan over
/// many tombstones, this is much faster than decoding.
pub fn is_deleted(bytes: &[u8]) -> bool {
    static SIBLINGS: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\xa8siblings"));
    static VALUE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\xa5value"));
    static ENTRIES: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\xa7entries"));
    const NIL: u8 = 0xc0;
    const SHORT_LIST: u8 = 0x90;
    let behind = |name: &Finder<'_>, at: usize| at + name.needle().len();
    let list = SIBLINGS
        .find(bytes)
        .and_then(|at| bytes.get(behind(&SIBLINGS, at)..));
    let list = list.unwrap_or_default();
    let siblings = list.first().copied().unwrap_or_default();
    let mut left = siblings;
    for at in VALUE.find_iter(list) {
        if list.get(behind(&VALUE, at)) != Some(&NIL) || left == SHORT_LIST {
            return false;
        }
        left -= 1;
    }
    siblings > SHORT_LIST
        && left == SHORT_LIST
        && ENTRIES.find(list).is_none()
        && !may_have_intent(list)
}

/// Decodes the output of [`encode_state`]. Values are slices of the bytes. Unknown fields are
/// skipped.
pub fn decode_state(bytes: &Bytes) -> Result<State, StateError> {
    complete(bytes, usual::read(bytes), |input| {
        entries::read(input, bytes)
    })
}

/// The same, and whether [`encode_state`] would give these bytes again. A newer node may have added fields.
pub fn decode_canonical(bytes: &Bytes) -> Result<(State, bool), StateError> {
    let (usual, read_entries) = (usual::read(bytes), |input: &mut Unpacker<'_>| {
        entries::read(input, bytes)
    });
    let is_proven = matches!(usual, Some((_, None)));
    let state = complete(bytes, usual, read_entries)?;
    let is_canonical = is_proven || encode_state(&state) == *bytes;
    Ok((state, is_canonical))
}

/// Like [`decode_state`], without reading the entries, which stand last.
pub fn decode_without_entries(bytes: &Bytes) -> Result<State, StateError> {
    complete(bytes, usual::read(bytes), |input| {
        input.0 = &[];
        Ok(Entries::default())
    })
}

/// What is read of a state before its entries, and not checked yet.
#[derive(Default)]
struct StateParts {
    vector: Vec<(WriterId, u64)>,
    cloud: Vec<Dot>,
    siblings: Vec<Sibling>,
    remembered: Vec<Remembered>,
    ledger: Option<Arc<Ledger>>,
}

impl StateParts {
    fn checked(self, entries: Entries, rest: &[u8]) -> Result<State, StateError> {
        if !rest.is_empty() {
            return Err(StateError::Trailing);
        }
        let state = State {
            context: context_in(self.vector, self.cloud)?,
            siblings: self.siblings,
            remembered: self.remembered,
            ledger: self.ledger,
            entries,
        };
        check(&state)?;
        Ok(state)
    }
}

/// Reads what [`usual::read`] has left.
fn complete(
    bytes: &Bytes,
    usual: Option<(StateParts, Option<&[u8]>)>,
    read_entries: impl Fn(&mut Unpacker<'_>) -> Result<Entries, Malformed>,
) -> Result<State, StateError> {
    match usual {
        Some((parts, None)) => parts.checked(Entries::default(), &[]),
        Some((parts, Some(rest))) => {
            let mut input = Unpacker(rest);
            parts.checked(read_entries(&mut input)?, input.0)
        }
        None => read_any(bytes, read_entries),
    }
}

fn read_any(
    bytes: &Bytes,
    read_entries: impl Fn(&mut Unpacker<'_>) -> Result<Entries, Malformed>,
) -> Result<State, StateError> {
    let mut input = Unpacker(bytes);
    let (mut vector, mut siblings) = (None, None);
    let (mut stamp, mut horizon, mut receipts) = (None, None, None);
    let mut marks = TransactionMarks::default();
    let (mut cloud, mut remembered, mut entries) = (Vec::new(), Vec::new(), Entries::default());
    input.map(|input, name| {
        match name {
            b"vector" => vector = Some(input.list(|i| read_dot(i).map(|d| (d.writer, d.n)))?),
            b"cloud" => cloud = input.list(read_dot)?,
            b"siblings" => siblings = Some(input.list(|input| read_sibling(input, bytes))?),
            b"remembered" => remembered = input.list(read_remembered)?,
            b"stamp" => stamp = Some(input.triple()?),
            b"horizon" => horizon = Some(input.bytes()?),
            b"receipts" => receipts = Some(input.bytes()?),
            b"marks" => marks = ledger::read_marks(input, bytes)?,
            b"entries" => entries = read_entries(input)?,
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    let ledger = stamp.map(|it| ledger::of(bytes, it, horizon, receipts?, marks));
    let parts = StateParts {
        vector: vector.ok_or(Malformed)?,
        cloud,
        siblings: siblings.ok_or(Malformed)?,
        remembered,
        ledger: ledger.map(|it| it.ok_or(Malformed)).transpose()?,
    };
    parts.checked(entries, input.0)
}

fn check(state: &State) -> Result<(), StateError> {
    if !state.siblings.is_sorted_by(|a, b| a.dot < b.dot) {
        return Err(StateError::NotCanonical("siblings"));
    }
    let (remembered, mut is_known) = (&state.remembered, true);
    if !remembered.is_sorted_by(|a, b| (a.dot, a.reason) < (b.dot, b.reason)) {
        return Err(StateError::NotCanonical("remembered requests"));
    }
    for own in remembered.chunk_by(|a, b| a.dot.writer == b.dot.writer) {
        let is_crowded = |reason: Reason| {
            own.len() > reason.most()
                && own.iter().filter(|r| r.reason == reason).count() > reason.most()
        };
        if Reason::ALL.into_iter().any(is_crowded) {
            return Err(StateError::NotCanonical("remembered requests"));
        }
        // Without a cloud, a context that knows a write knows the earlier ones.
        let skipped = if state.context.cloud().is_empty() {
            own.len() - 1
        } else {
            0
        };
        is_known &= own.first().is_some_and(|r| r.dot.n > 0)
            && own
                .iter()
                .skip(skipped)
                .all(|r| state.context.covers(r.dot));
    }
    entries::check(&state.entries)?;
    let mut dots = state
        .siblings
        .iter()
        .map(|s| s.dot)
        .chain(state.entries.dots());
    if !is_known || !dots.all(|dot| dot.n > 0 && state.context.covers(dot)) {
        return Err(StateError::NotInContext);
    }
    Ok(())
}

fn context_in(vector: Vec<(WriterId, u64)>, cloud: Vec<Dot>) -> Result<Context, StateError> {
    let mut counts = (vector.iter().map(|entry| entry.1)).chain(cloud.iter().map(|dot| dot.n));
    if let Some(n) = counts.find(|n| !(1..=MAX_COUNT).contains(n)) {
        return Err(StateError::ImpossibleCount(n));
    }
    let sorted = vector.is_sorted_by(|a, b| a.0 < b.0) && cloud.is_sorted();
    let lengths = (vector.len(), cloud.len());
    let context = Context::from_parts(vector, cloud);
    // `from_parts` drops duplicates and folds dots into the vector, which changes a length.
    if !sorted || (context.vector().len(), context.cloud().len()) != lengths {
        return Err(StateError::NotCanonical("context's entries"));
    }
    Ok(context)
}

fn dot_out(dot: Dot) -> [u64; 3] {
    [dot.writer.incarnation.0, dot.writer.ordinal, dot.n]
}

#[inline]
fn read_dot(input: &mut Unpacker<'_>) -> Result<Dot, Malformed> {
    input.triple().map(dot_in)
}

#[inline]
fn dot_in([incarnation, ordinal, n]: [u64; 3]) -> Dot {
    let incarnation = Incarnation(incarnation);
    let writer = WriterId {
        incarnation,
        ordinal,
    };
    Dot { writer, n }
}

/// The two halves of the id, and the fingerprint.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the two halves of the number"
)]
pub(super) fn request_out(RequestId { id, fingerprint }: RequestId) -> [u64; 3] {
    [(id >> 64) as u64, id as u64, fingerprint]
}

#[inline]
fn request_in([high, low, fingerprint]: [u64; 3]) -> RequestId {
    let id = (u128::from(high) << 64) | u128::from(low);
    RequestId { id, fingerprint }
}

/// A tombstone's value is nil and never left out, so that a sibling of an unknown kind is not read as one.
fn write_sibling(out: &mut Vec<u8>, sibling: &Sibling) {
    let mut map = MapWriter::new(out);
    map.triple("dot", dot_out(sibling.dot));
    match sibling.body.value() {
        None => map.value("value", ()),
        value => map.bytes("value", value),
    }
    map.triple("request", request_out(sibling.request));
    map.number("expires", sibling.body.expires());
    map.bytes("media", sibling.body.media());
    map.number("written", (sibling.written > 0).then_some(sibling.written));
}

fn read_sibling(input: &mut Unpacker<'_>, whole: &Bytes) -> Result<Sibling, Malformed> {
    let (mut dot, mut value, mut request, mut expires) = (None, None, None, None);
    let (mut media, mut written) = (None, 0);
    input.map(|input, name| {
        match name {
            b"dot" => dot = Some(read_dot(input)?),
            b"value" => value = Some(input.optional(Unpacker::bytes)?),
            b"request" => request = Some(request_in(input.triple()?)),
            b"expires" => expires = input.optional(Unpacker::number)?,
            b"media" => media = Some(whole.slice_ref(input.bytes()?)),
            b"written" => written = input.number()?,
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    let value = value.ok_or(Malformed)?.map(|value| whole.slice_ref(value));
    Ok(Sibling {
        dot: dot.ok_or(Malformed)?,
        body: Body::of(value, expires).with_media(media),
        written,
        request: request.ok_or(Malformed)?,
    })
}

fn write_remembered(out: &mut Vec<u8>, remembered: &Remembered) {
    let (mut map, reason) = (MapWriter::new(out), remembered.reason);
    map.triple("dot", dot_out(remembered.dot));
    map.triple("request", request_out(remembered.request));
    map.flag("brief", matches!(reason, Reason::Remote | Reason::Retried));
    map.flag(
        "doubtful",
        matches!(reason, Reason::Doubtful | Reason::Retried),
    );
    map.flag("late", reason == Reason::Late);
}

fn read_remembered(input: &mut Unpacker<'_>) -> Result<Remembered, Malformed> {
    let (mut dot, mut request) = (None, None);
    let (mut brief, mut doubtful, mut late) = (false, false, false);
    input.map(|input, name| {
        match name {
            b"dot" => dot = Some(read_dot(input)?),
            b"request" => request = Some(request_in(input.triple()?)),
            b"brief" => brief = input.flag()?,
            b"doubtful" => doubtful = input.flag()?,
            b"late" => late = input.flag()?,
            _ => input.skip()?,
        }
        Ok::<_, Malformed>(())
    })?;
    Ok(Remembered {
        dot: dot.ok_or(Malformed)?,
        reason: match (brief, doubtful) {
            (true, true) => Reason::Retried,
            (false, true) => Reason::Doubtful,
            (true, false) => Reason::Remote,
            (false, false) if late => Reason::Late,
            (false, false) => Reason::Keyed,
        },
        request: request.ok_or(Malformed)?,
    })
}

#[cfg(test)]
pub(crate) mod tests;
