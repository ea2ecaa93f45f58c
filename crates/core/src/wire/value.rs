//! Values as JSON, as answers, exports and imports have them.
//!
//! JSON cannot hold bytes, so a value of another media type appears as an object with that type and
//! the bytes in base64. Releases before 0.3.0 stored it in this form too, so every
//! object of exactly this form is such a value. `clients/stored-values.json` has the cases of this
//! rule, for the server, the console and the clients.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::dynamo::record::{Body, Entries, FieldValue, Shape};
use crate::limits::{MEDIA_BYTES, VALUE_BYTES};
use crate::text::{write_all, write_text};

/// A value is longer than [`VALUE_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooLong;

/// The fields of bytes as JSON. Parsing any other object ends at its first other field.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
enum WrappedField {
    Type,
    Base64,
}

/// The value to store for bytes of a media type.
pub fn of_bytes(media: Bytes, bytes: Bytes) -> Result<Body, TooLong> {
    let fits = bytes.len() <= VALUE_BYTES;
    let body = Body::Value(bytes).with_media(Some(media));
    fits.then_some(body).ok_or(TooLong)
}

/// The value to store for valid JSON.
pub fn of_json(json: Bytes) -> Result<Body, TooLong> {
    of_json_within(json, VALUE_BYTES)
}

/// The same with another limit. Bytes in their longer form are stored as bytes, if they will be shown as the same text or
/// are too long otherwise.
pub fn of_json_within(json: Bytes, most_bytes: usize) -> Result<Body, TooLong> {
    let is_too_long = json.len() > most_bytes;
    let may_be_bytes = is_too_long || json.starts_with(b"{\"type\":");
    if let Some((media, bytes)) = may_be_bytes.then(|| unwrapped(&json)).flatten()
        && (is_too_long || wrapped(&media, &bytes) == json)
    {
        let fits = bytes.len() <= most_bytes;
        return fits
            .then(|| Body::Value(bytes).with_media(Some(media)))
            .ok_or(TooLong);
    }
    (!is_too_long).then_some(Body::Value(json)).ok_or(TooLong)
}

/// A value as JSON. A plain one keeps its text, and the white space around it.
pub fn json(shape: Shape<'_>) -> Bytes {
    let mut out = Vec::new();
    match shape {
        Shape::Plain(Body::Raw { media, bytes, .. }) => return wrapped(media, bytes),
        Shape::Plain(body) => return body.value().cloned().unwrap_or_default(),
        Shape::Counter(sum) => FieldValue::Sum(sum).write_json(&mut out),
        Shape::Entries(of, entries) => (of.form().write_json)(entries, &mut out),
    }
    out.into()
}

/// The size of a value in a list: its bytes, or those of its JSON.
pub fn length(shape: Shape<'_>) -> u64 {
    match shape {
        Shape::Plain(body) => body.length() as u64,
        Shape::Counter(_) | Shape::Entries(..) => json(shape).len() as u64,
    }
}

/// The fields of the map that have concurrent values, as an object of lists; `None` if none has.
pub fn conflicts(entries: &Entries) -> Option<Vec<u8>> {
    let mut fields = entries
        .fields()
        .filter(|(_, values)| values.len() > 1)
        .peekable();
    fields.peek()?;
    let mut out = Vec::new();
    write_all(&mut out, *b"{}", fields, |out, (name, values)| {
        write_text(out, name);
        out.push(b':');
        write_all(out, *b"[]", values.into_iter(), |out, it| {
            it.write_json(out);
        });
    });
    Some(out)
}

/// The media type and the bytes, if the JSON has their longer form.
pub fn unwrapped(json: &[u8]) -> Option<(Bytes, Bytes)> {
    // Of a repeated field the last one counts, as in the parsers of the clients.
    let fields: BTreeMap<WrappedField, &RawValue> = serde_json::from_slice(json).ok()?;
    let text = |field| serde_json::from_str::<String>(fields.get(&field)?.get()).ok();
    let media = text(WrappedField::Type).filter(|media| is_media(media))?;
    let bytes = STANDARD.decode(text(WrappedField::Base64)?).ok()?;
    Some((media.into(), bytes.into()))
}

/// Whether the text has a slash, and passes through a header unchanged.
pub fn is_media(text: &str) -> bool {
    let is_printable = |byte| matches!(byte, b'\t' | b' '..=b'~');
    let fits = text.len() <= MEDIA_BYTES && text.bytes().all(is_printable);
    fits && text.contains('/') && text.trim_ascii() == text
}

fn wrapped(media: &[u8], bytes: &[u8]) -> Bytes {
    let mut head = b"{\"type\":".to_vec();
    write_text(&mut head, media);
    let base64 = STANDARD.encode(bytes);
    [&head[..], b",\"base64\":\"", base64.as_bytes(), b"\"}"]
        .concat()
        .into()
}
