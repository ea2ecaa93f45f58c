//! Converts the output of `consul kv export` and of `etcdctl get -w json`. Their values are bytes,
//! and are stored as those of a Redis are.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::converted::{Converted, Unreadable, quoted};
use super::json::syntax;
use crate::executor::text::stored_field;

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
    lease: Option<IgnoredAny>,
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
    let (mut folders, mut flagged) = (0, 0);
    for ConsulEntry { key, flags, value } in entries {
        let value = bytes(value.as_deref(), || {
            format!("the value of {}", quoted(&key))
        })?;
        if value.is_empty() && key.ends_with('/') {
            folders += 1;
            continue;
        }
        flagged += usize::from(flags != 0);
        records.add(key.as_bytes(), &stored_field(&value));
    }
    note_count(records, "folders left out", folders);
    note_count(records, "keys imported without their flags", flagged);
    Ok(())
}

pub(super) fn convert_etcd(text: &str, records: &mut Converted) -> Result<(), Unreadable> {
    check_options(records)?;
    let (mut leased, mut has_values) = (0, false);
    for range in serde_json::Deserializer::from_str(text).into_iter::<EtcdRange>() {
        let range = range.map_err(|error| syntax(&error))?;
        if range.more {
            records.note("etcd has more keys than this file: run etcdctl without a limit for all");
        }
        for entry in range.kvs {
            let key = bytes(Some(&entry.key), || {
                format!("the key {}", quoted(&entry.key))
            })?;
            let name = || format!("the value of {}", quoted(&String::from_utf8_lossy(&key)));
            let value = bytes(entry.value.as_deref(), name)?;
            leased += usize::from(entry.lease.is_some());
            has_values |= !value.is_empty();
            records.add(&key, &stored_field(&value));
        }
    }
    if !has_values && !records.lines.is_empty() {
        records.note("all values are empty, as if etcdctl was asked for the keys only");
    }
    note_count(
        records,
        "keys that have a lease in etcd and do not expire here",
        leased,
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
