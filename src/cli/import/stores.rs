//! Converts the output of `consul kv export` and of `etcdctl get -w json`. Their values are bytes,
//! and are stored as those of a Redis are.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::converted::{Converted, LeasedKeys, Unreadable, listed, quoted};
use super::json::syntax;
use crate::executor::text::stored_field;
use crate::text::counted;

const HAS_MORE: &str = "etcd has more keys than this file: run etcdctl without --limit, or remove the \
    field \"more\" to import only these";

/// An entry of `consul kv export`. Consul's HTTP API has the same fields with capitals.
#[derive(Deserialize)]
struct ConsulEntry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags")]
    flags: u64,
    /// Required, though it may be null.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
    /// The session that has locked the key.
    #[serde(alias = "Session")]
    session: Option<String>,
}

/// etcd leaves out every field that is empty or zero.
#[derive(Deserialize)]
struct EtcdRange {
    #[serde(rename = "header")]
    _header: EtcdHeader,
    #[serde(default)]
    kvs: Vec<EtcdEntry>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct EtcdHeader {
    #[serde(rename = "cluster_id")]
    _cluster: IgnoredAny,
    #[serde(rename = "member_id")]
    _member: IgnoredAny,
}

#[derive(Deserialize)]
struct EtcdEntry {
    key: String,
    value: Option<String>,
    lease: Option<serde_json::Value>,
}

pub(super) fn is_consul(text: &str) -> bool {
    let is_of_objects = text
        .trim_start()
        .trim_start_matches('[')
        .trim_start()
        .starts_with('{');
    is_of_objects && serde_json::from_str::<Vec<ConsulEntry>>(text).is_ok()
}

/// Looks at the first document only, so that the output of several calls is recognised too.
pub(super) fn is_etcd(text: &str) -> bool {
    let mut ranges = serde_json::Deserializer::from_str(text).into_iter::<EtcdRange>();
    ranges.next().is_some_and(|range| range.is_ok())
}

/// Adds every entry but the folders, which are empty keys that end with a slash.
pub(super) fn convert_consul(text: &str, records: &mut Converted) -> Result<(), Unreadable> {
    check_options(records)?;
    let entries: Vec<ConsulEntry> = serde_json::from_str(text).map_err(|error| syntax(&error))?;
    let (mut folders, mut flagged, mut held) = (0, Vec::new(), Vec::new());
    for ConsulEntry {
        key,
        flags,
        value,
        session,
    } in entries
    {
        let value = bytes(value.as_deref(), || {
            format!("the value of {}", quoted(&key))
        })?;
        let is_held = session.is_some_and(|id| !id.is_empty());
        if is_held {
            add_leased(key.as_bytes(), &value, &mut held, records);
        } else if value.is_empty() && key.ends_with('/') && flags == 0 {
            folders += 1;
        } else {
            records.add(key.as_bytes(), &stored_field(&value));
        }
        let is_skipped = is_held && matches!(records.options.leased, Some(LeasedKeys::Skip));
        flagged.extend((flags != 0 && !is_skipped).then_some(key));
    }
    note_count(records, "folders left out", folders);
    check_leased(&held, "a session", records)?;
    if !flagged.is_empty() && !records.options.drop_flags {
        return Err(format!(
            "Quorate cannot store the flags of {}: {}. Add --drop-flags to import the values alone",
            counted(flagged.len(), "key"),
            listed(&flagged)
        ));
    }
    note_count(records, "keys imported without their flags", flagged.len());
    Ok(())
}

/// The file may have the output of several calls, of which each but the last has a limit.
pub(super) fn convert_etcd(text: &str, records: &mut Converted) -> Result<(), Unreadable> {
    check_options(records)?;
    let (mut leased, mut has_values, mut has_more) = (Vec::new(), false, false);
    for range in serde_json::Deserializer::from_str(text).into_iter::<EtcdRange>() {
        let range = range.map_err(|error| syntax(&error))?;
        has_more = range.more;
        for entry in range.kvs {
            let key = bytes(Some(&entry.key), || {
                format!("the key {}", quoted(&entry.key))
            })?;
            let name = || format!("the value of {}", quoted(&String::from_utf8_lossy(&key)));
            let value = bytes(entry.value.as_deref(), name)?;
            has_values |= !value.is_empty();
            if entry.lease.is_some_and(|id| id != 0) {
                add_leased(&key, &value, &mut leased, records);
            } else {
                records.add(&key, &stored_field(&value));
            }
        }
    }
    if has_more {
        return Err(HAS_MORE.to_owned());
    }
    if !has_values && !records.lines.is_empty() {
        records.note("all values are empty, as if etcdctl was asked for the keys only");
    }
    check_leased(&leased, "a lease", records)
}

/// Adds a key as `--leased` says, and its name to `leased`.
fn add_leased(key: &[u8], value: &[u8], leased: &mut Vec<String>, records: &mut Converted) {
    leased.push(String::from_utf8_lossy(key).into_owned());
    let end = match records.options.leased {
        None | Some(LeasedKeys::Skip) => return,
        Some(LeasedKeys::Permanent) => None,
        Some(LeasedKeys::Until(end)) => Some(end),
    };
    records.add_until(key, &stored_field(value), end);
}

/// Refuses the keys with a lease or a session, unless the user has said what becomes of them.
fn check_leased(leased: &[String], what: &str, records: &mut Converted) -> Result<(), Unreadable> {
    let fate = match records.options.leased {
        _ if leased.is_empty() => return Ok(()),
        Some(LeasedKeys::Skip) => "are left out".to_owned(),
        Some(LeasedKeys::Permanent) => "do not expire here".to_owned(),
        Some(LeasedKeys::Until(end)) => format!("expire at {end}"),
        None => {
            return Err(format!(
                "the file has {} with {what}, and does not say when that ends: {}. Add --leased skip, \
                 --leased permanent, or a lifetime such as --leased 10m",
                counted(leased.len(), "key"),
                listed(leased)
            ));
        }
    };
    note_count(
        records,
        &format!("keys with {what}, which {fate}"),
        leased.len(),
    );
    Ok(())
}

fn check_options(records: &Converted) -> Result<(), Unreadable> {
    if records.options.names_fields() {
        return Err("this format has no columns: leave out --key and --value".to_owned());
    }
    Ok(())
}

fn bytes(base64: Option<&str>, what: impl Fn() -> String) -> Result<Vec<u8>, Unreadable> {
    STANDARD
        .decode(base64.unwrap_or_default())
        .map_err(|_invalid| {
            format!(
                "{} is not base64. Export it again, or use --format json for plain JSON",
                what()
            )
        })
}

fn note_count(records: &mut Converted, what: &str, count: usize) {
    if count > 0 {
        records.note(&format!("{what}: {count}"));
    }
}
