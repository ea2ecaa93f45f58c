//! Parses the body of `PATCH /v1/{key}`, and the values of an import that merge.

use actix_web::http::header::HeaderMap;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::api_error::{ApiError, Code, excerpt};
use super::body;
use crate::dynamo::record::{Edit, Score, SlotEdit, ValueChange, ValueType};
use crate::limits::Limits;

/// The fields that the body of a change may have.
pub(super) const CHANGE_FIELDS: [&str; 5] = ["add", "insert", "remove", "fields", "scores"];

const FORMS: &str = r#"Send {"add":1}, {"insert":["a"],"remove":["b"]}, {"fields":{"name":{"set":"Ada"}}} or {"scores":{"ada":{"add":1}}}, or {} with ?ttl= to renew the key"#;
const FIELD_FORMS: &str = r#"one of {"set":…}, {"add":1} and {"remove":true}"#;

type Steps = Vec<(Bytes, SlotEdit)>;

/// The change that a body asks for. An empty one is a renewal, and needs a lifetime.
pub(super) fn parse(
    headers: &HeaderMap,
    body: &Bytes,
    has_ttl: bool,
    limits: &Limits,
) -> Result<ValueChange, ApiError> {
    let mut fields = Vec::new();
    if !body.is_empty() {
        body::check_declared(headers)?;
        body::check_depth(body, limits.body_depth)?;
        let is_known = |name: &str| CHANGE_FIELDS.contains(&name);
        fields = body::fields(body, is_known).map_err(|error| error.with("hint", FORMS))?;
    }
    let field = |wanted| {
        fields
            .iter()
            .find(|(name, _)| name == wanted)
            .map(|(_, raw)| *raw)
    };
    let edit = match (
        field("add"),
        field("fields"),
        field("insert"),
        field("remove"),
    ) {
        (None, None, None, None) if field("scores").is_some() => field("scores")
            .map(|scores| named(ValueType::SortedSet, "scores", scores, score_edit))
            .transpose()?,
        _ if field("scores").is_some() => return Err(Code::BodyInvalid.saying(FORMS.to_owned())),
        (None, None, None, None) if has_ttl => None,
        (Some(amount), None, None, None) => Some(Edit::add(whole_number("add", amount)?)),
        (None, Some(fields), None, None) => {
            Some(named(ValueType::Map, "fields", fields, field_edit)?)
        }
        (None, None, inserted, removed) if inserted.or(removed).is_some() => {
            let mut steps = members("insert", inserted, &SlotEdit::Put(Bytes::new()))?;
            steps.extend(members("remove", removed, &SlotEdit::Remove)?);
            Some(set(steps)?)
        }
        _ => return Err(Code::BodyInvalid.saying(FORMS.to_owned())),
    };
    Ok(ValueChange {
        edit,
        ..ValueChange::default()
    })
}

/// The edit that makes a value of this type from nothing.
pub(super) fn making(of: ValueType, value: &RawValue) -> Result<Edit, ApiError> {
    match of {
        ValueType::Counter => Ok(Edit::add(whole_number("a counter", value)?)),
        ValueType::Set => set(members("a set", Some(value), &SlotEdit::Put(Bytes::new()))?),
        ValueType::Map => named(of, "a map", value, |_, json| Ok(put(json))),
        ValueType::SortedSet => named(of, "a sorted set", value, |name, json| {
            Ok(SlotEdit::Put(score(name, json)?.json()))
        }),
        ValueType::List | ValueType::Stream => {
            let read = of
                .form()
                .read_json
                .map_or(Ok(Vec::new()), |read| read(value.get()));
            let fields = read.map_err(|why| {
                Code::FieldInvalid.about(format_args!("invalid {}: {why}", of.as_str()))
            })?;
            let steps = fields
                .into_iter()
                .map(|(name, json)| (name, SlotEdit::Put(json)));
            Ok(Edit {
                of,
                steps: steps.collect(),
            })
        }
    }
}

fn whole_number(what: &str, json: &RawValue) -> Result<i64, ApiError> {
    json.get().parse().map_err(|_no_number| {
        let text = json.get();
        let got = if text.starts_with('"') {
            "a string".to_owned()
        } else {
            excerpt(text.as_bytes())
        };
        Code::FieldInvalid.about(format_args!(
            "{what} must be a signed 64-bit integer, got {got}"
        ))
    })
}

fn members(what: &str, json: Option<&RawValue>, step: &SlotEdit) -> Result<Steps, ApiError> {
    let members: Vec<String> =
        serde_json::from_str(json.map_or("[]", RawValue::get)).map_err(|_no_list| {
            Code::FieldInvalid.about(format_args!(
                "{what} must be a list of valid Unicode strings"
            ))
        })?;
    Ok(members
        .into_iter()
        .map(|one| (one.into(), step.clone()))
        .collect())
}

fn set(steps: Steps) -> Result<Edit, ApiError> {
    Edit::of(ValueType::Set, steps).map_err(|member| {
        let member = excerpt(&member);
        Code::FieldInvalid.about(format_args!("\"{member}\" is in both insert and remove"))
    })
}

fn named(
    of: ValueType,
    what: &str,
    json: &RawValue,
    step: impl Fn(&str, &RawValue) -> Result<SlotEdit, ApiError>,
) -> Result<Edit, ApiError> {
    let fields = body::all_fields(json)
        .ok_or_else(|| Code::FieldInvalid.about(format_args!("{what} must be an object")))?;
    let mut steps = Vec::with_capacity(fields.len());
    for (name, json) in fields {
        let step = step(&name, json)?;
        steps.push((name.into(), step));
    }
    Edit::of(of, steps).map_err(|name| Code::FieldRepeated.about(excerpt(&name)))
}

fn field_edit(name: &str, json: &RawValue) -> Result<SlotEdit, ApiError> {
    let name = || excerpt(name.as_bytes());
    match body::all_fields(json).as_deref() {
        Some([(how, value)]) if how == "set" => Ok(put(value)),
        Some([(how, amount)]) if how == "add" => {
            whole_number(&format!("add of \"{}\"", name()), amount).map(SlotEdit::Add)
        }
        Some([(how, flag)]) if how == "remove" && flag.get() == "true" => Ok(SlotEdit::Remove),
        Some(_) | None => {
            Err(Code::FieldInvalid.about(format_args!("\"{}\" needs {FIELD_FORMS}", name())))
        }
    }
}

fn score_edit(name: &str, json: &RawValue) -> Result<SlotEdit, ApiError> {
    match body::all_fields(json).as_deref() {
        Some([(how, value)]) if how == "set" => Ok(SlotEdit::Put(score(name, value)?.json())),
        Some([(how, amount)]) if how == "add" => score(name, amount).map(SlotEdit::AddScore),
        Some(_) | None => field_edit(name, json),
    }
}

fn score(name: &str, json: &RawValue) -> Result<Score, ApiError> {
    Score::of_json(json.get().as_bytes()).ok_or_else(|| {
        let (name, got) = (excerpt(name.as_bytes()), excerpt(json.get().as_bytes()));
        Code::FieldInvalid.about(format_args!(
            r#"the score of "{name}" must be a number, "inf" or "-inf", got {got}"#
        ))
    })
}

fn put(json: &RawValue) -> SlotEdit {
    SlotEdit::Put(Bytes::copy_from_slice(json.get().as_bytes()))
}
