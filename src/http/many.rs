//! Parses a request for many keys into the single calls that it stands for.

use std::collections::HashMap;

use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use bytes::Bytes;
use serde_json::value::RawValue;

use super::api_error::{ApiError, Code, excerpt};
use super::body;
use super::change::CHANGE_FIELDS;
use super::request::{KeyRequest, Query, WRITTEN_FORM, WriteParts};
use super::request_parts::{default_options, idempotency_key, key_of, parameters, positive};
use crate::actors::requests::request::{Options, Read};
use crate::dynamo::key::Key;
use crate::dynamo::record::Condition;
use crate::dynamo::update::WriteKind;
use crate::limits::{Limits, MANY_KEYS};
use crate::text::percent_encoded;
use crate::text::write_all;
use crate::wire::export::KeyName;
use crate::wire::request_id::id_of;

/// The fields of a write that stand for the method, path, query and headers of a single call.
const HEAD_FIELDS: [&str; 5] = ["method", "key", "ttl", "if_match", "if_none_match"];

const KEY_FORMS: &str = r#"key must be a string that is not empty, or {"encoded":"a%FF"}"#;
const TTL_FORMS: &str = "ttl must be a positive number of seconds, at most a hundred years, or \
    \"none\" for PATCH; DELETE takes no ttl";

type ItemFields<'a> = [(String, &'a RawValue)];

/// One key of a request.
#[derive(Debug)]
pub(super) struct ManyItem {
    /// Its position in the request.
    pub(super) at: usize,
    /// `None` if the item has no valid key.
    pub(super) key: Option<Key>,
    /// The single call, or why it is refused.
    pub(super) call: Result<KeyRequest, ApiError>,
}

/// Parses the request into groups. A group has the items of one key, in the request's order.
pub(super) fn parse(
    request: &HttpRequest,
    body: &Bytes,
    limits: &Limits,
) -> Result<Vec<Vec<ManyItem>>, ApiError> {
    let (headers, is_read) = (request.headers(), request.method() == Method::POST);
    let (options, id) = (options(request, is_read)?, idempotency_key(headers)?);
    body::check_declared(headers)?;
    let (mut groups, mut places) = (Vec::<Vec<ManyItem>>::new(), HashMap::new());
    let items = list(body, if is_read { "keys" } else { "writes" })?;
    for (at, item) in items.into_iter().enumerate() {
        let key = if is_read {
            named_key(Some(item))
        } else {
            named_key(field(&body::all_fields(item).unwrap_or_default(), "key"))
        };
        let place = key.as_ref().map_or(groups.len(), |key| {
            *places.entry(key.clone()).or_insert(groups.len())
        });
        let call = key.clone().and_then(|key| {
            let options = options.clone();
            if is_read {
                return Ok(KeyRequest::Read(Read::whole(key, options), Condition::Any));
            }
            let (parts, headers) = write(item, key, id)?;
            parts.parse(&headers, options, limits)
        });
        let key = key.ok();
        let item = ManyItem { at, key, call };
        match groups.get_mut(place) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    for group in &mut groups {
        identify(group);
    }
    Ok(groups)
}

fn options(request: &HttpRequest, is_read: bool) -> Result<Options, ApiError> {
    let (mut options, mut given) = (default_options(request), Vec::new());
    for parameter in parameters(request.query_string()) {
        let (name, value) = parameter?;
        match (&name[..], &value[..]) {
            _ if given.contains(&name) => {
                return Err(Code::ParameterRepeated.about(excerpt(&name)));
            }
            (b"many", b"read") | (b"written", b"true" | b"false") if is_read => {}
            (b"many", b"write") if !is_read => {}
            (b"many", _) => return Err(Code::ParameterInvalid.about(super::listing::MANY_USAGE)),
            (b"quorum", _) => options.quorum = Some(positive("quorum", &value)?),
            (b"sites", _) if !is_read => options.sites = positive("sites", &value)?,
            (b"written", _) if is_read => return Err(Code::ParameterInvalid.about(WRITTEN_FORM)),
            (b"mode", b"strict") => options.strict = true,
            (b"mode", _) => return Err(Code::ParameterInvalid.about("mode must be strict")),
            (other, _) => return Err(Code::ParameterUnknown.about(excerpt(other))),
        }
        given.push(name);
    }
    Ok(options)
}

/// The list that is the only field of the body.
fn list<'a>(body: &'a [u8], name: &str) -> Result<Vec<&'a RawValue>, ApiError> {
    let form = format!(r#"Send {{"{name}":[…]}}"#);
    let fields = body::fields(body, |given| given == name);
    let fields = fields.map_err(|error| error.with("hint", &*form))?;
    let items = field(&fields, name).and_then(|list| serde_json::from_str(list.get()).ok());
    let items: Vec<&RawValue> = items.ok_or_else(|| Code::BodyInvalid.saying(form))?;
    if items.len() > MANY_KEYS {
        let why = format!("send at most {MANY_KEYS} {name}, got {}", items.len());
        return Err(Code::BodyTooLarge.about(why));
    }
    Ok(items)
}

/// The value of a field. `null` counts as absent.
fn field<'a>(fields: &ItemFields<'a>, wanted: &str) -> Option<&'a RawValue> {
    let found = fields.iter().find(|(name, _)| name == wanted);
    found.map(|(_, raw)| *raw).filter(|raw| raw.get() != "null")
}

fn text(json: &RawValue) -> Option<String> {
    serde_json::from_str(json.get()).ok()
}

fn named_key(json: Option<&RawValue>) -> Result<Key, ApiError> {
    let invalid = || Code::FieldInvalid.about(KEY_FORMS);
    // A struct can also be parsed from a list.
    let json = json.filter(|json| !json.get().starts_with('['));
    let name = json.and_then(|json| serde_json::from_str::<KeyName>(json.get()).ok());
    let bytes = name.ok_or_else(invalid)?.bytes();
    key_of(bytes.ok_or(Code::KeyInvalid)?, invalid)
}

/// Gives each write of a key its own id, made of the request's id, the key, and the number of the
/// key's later writes. A retry that leaves out the finished writes then has the same ids.
fn identify(group: &mut [ManyItem]) {
    let calls = group.iter_mut().filter_map(|item| item.call.as_mut().ok());
    for (later, call) in (0_u64..).zip(calls.rev()) {
        if let KeyRequest::Write(write, _) = call
            && let Some(request) = &mut write.operation.request
        {
            let (id, later) = (request.id.to_be_bytes(), later.to_be_bytes());
            request.id = id_of(&[&id[..], &later, write.operation.key.as_bytes()].concat());
        }
    }
}

fn is_of_body(field: &str) -> bool {
    matches!(field, "value" | "clock") || CHANGE_FIELDS.contains(&field)
}

/// Converts an item to the parts and the headers of a single call.
fn write(item: &RawValue, key: Key, id: Option<u128>) -> Result<(WriteParts, HeaderMap), ApiError> {
    let is_known = |name: &str| HEAD_FIELDS.contains(&name) || is_of_body(name);
    let fields = body::fields(item.get().as_bytes(), is_known)?;
    let method = field(&fields, "method").and_then(text).unwrap_or_default();
    let kind = match &*method.to_ascii_uppercase() {
        "POST" => WriteKind::Create,
        "PUT" => WriteKind::Put,
        "PATCH" => WriteKind::Change,
        "DELETE" => WriteKind::Delete,
        _ => return Err(Code::FieldInvalid.about("method must be POST, PUT, PATCH or DELETE")),
    };
    let ttl = field(&fields, "ttl").map(|ttl| text(ttl).unwrap_or_else(|| ttl.get().to_owned()));
    let ttl = ttl.map(|ttl| format!("ttl={}", percent_encoded(ttl.as_bytes())));
    let query = Query::parse(ttl.as_deref(), Some(kind));
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    for (name, header) in [("if_match", IF_MATCH), ("if_none_match", IF_NONE_MATCH)] {
        if let Some(json) = field(&fields, name) {
            let value = text(json).and_then(|tags| HeaderValue::try_from(tags).ok());
            let why = || Code::FieldInvalid.about(format_args!("{name} must be \"*\" or an etag"));
            headers.insert(header, value.ok_or_else(why)?);
        }
    }
    let of_body = fields.iter().filter(|(name, _)| is_of_body(name));
    let mut body = Vec::with_capacity(item.get().len());
    write_all(&mut body, *b"{}", of_body, |out, (name, json)| {
        for part in ["\"", name, "\":", json.get()] {
            out.extend_from_slice(part.as_bytes());
        }
    });
    let parts = WriteParts {
        key,
        kind,
        query: query.map_err(|_of_query| Code::FieldInvalid.about(TTL_FORMS))?,
        body: body.into(),
        id,
        is_plain: false,
    };
    Ok((parts, headers))
}
