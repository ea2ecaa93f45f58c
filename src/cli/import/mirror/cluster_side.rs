//! Quorate's side of a move: lists, reads and writes the keys of Redis clients over HTTP.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use super::holding::{KeyHolding, MirrorWrite, MovedKey};
use crate::cli::endpoints::RetryingClient;
use crate::cli::failure::{AnswerExt, CliError};
use crate::cli::import::redis_key::CopiedKey;
use crate::cli::import::{ImportMode, TRANSIENT, send};
use crate::cli::many::{KeyAction, ManyClient};
use crate::cli::pages::RangeArgs;
use crate::limits::Limits;
use crate::terminal::{Progress, printable};
use crate::wire::export::{Existing, ExportLine, FailedLine, KeyName};

/// The most keys in a page of a list.
const PAGE_KEYS: usize = 5_000;

const REPLACE: ImportMode = ImportMode {
    existing: Existing::Replace,
    is_dry_run: false,
};

/// Finds changes by comparing one list with the next. A watch would cost less, but it cannot tell
/// when it has reported every change.
pub(super) struct ClusterListing {
    /// A hash of each key's values, clock and lifetime; `None` if only one list is needed.
    known: Option<BTreeMap<MovedKey, u64>>,
}

#[derive(Deserialize)]
struct ListedRecordKey {
    key: KeyName,
}

/// The connections of one lane.
pub(super) struct ClusterSide {
    reader: ManyClient,
    deleter: ManyClient,
    writer: RetryingClient,
}

impl ClusterListing {
    pub(super) fn new(is_repeated: bool) -> Self {
        Self {
            known: is_repeated.then(BTreeMap::new),
        }
    }

    /// The keys that are new, changed or gone since the last call.
    pub(super) async fn changes(
        &mut self,
        range: &RangeArgs,
        progress: &Progress,
    ) -> Result<BTreeSet<MovedKey>, CliError> {
        let mut earlier = self.known.as_mut().map(std::mem::take).unwrap_or_default();
        let mut pages = range.pages(PAGE_KEYS, self.known.is_some(), None, progress)?;
        let mut changed = BTreeSet::new();
        while let Some(page) = pages.next().await? {
            for entry in pages.entries::<&RawValue>(&page)? {
                let ListedRecordKey { key } = serde_json::from_str(entry.get())?;
                let Some(key) = key.bytes().and_then(|key| MovedKey::of_record(&key)) else {
                    continue;
                };
                let hash = xxh3_64(entry.get().as_bytes());
                if earlier.remove(&key) != Some(hash) {
                    changed.insert(key.clone());
                }
                if let Some(known) = &mut self.known {
                    known.insert(key, hash);
                }
            }
        }
        changed.extend(earlier.into_keys());
        Ok(changed)
    }

    /// Notes keys that were copied. One that exists only between two lists must count as gone too.
    pub(super) fn remember(&mut self, keys: Vec<MovedKey>) {
        if let Some(known) = &mut self.known {
            for key in keys {
                known.entry(key).or_default();
            }
        }
    }
}

impl ClusterSide {
    /// `number` selects the first endpoint.
    pub(super) fn new(
        range: &RangeArgs,
        number: usize,
        progress: &Progress,
    ) -> Result<Self, CliError> {
        let mut at = range.at.clone();
        at.endpoints
            .rotate_left(number % range.at.endpoints.len().max(1));
        Ok(Self {
            reader: ManyClient::new(KeyAction::Read, &at, &range.quorum, progress)?,
            deleter: ManyClient::new(KeyAction::Delete, &at, &range.quorum, progress)?,
            writer: RetryingClient::new(&at, 0, progress.retry_notice())?,
        })
    }

    pub(super) async fn holdings(
        &mut self,
        keys: &[&MovedKey],
    ) -> Result<Vec<KeyHolding>, CliError> {
        let names = keys
            .iter()
            .filter(|key| key.fits())
            .map(|key| KeyName::of(&key.record()));
        let mut answers = self
            .reader
            .ask(&names.collect::<Vec<_>>())
            .await?
            .into_iter();
        let holding = |key: &&MovedKey| {
            let answer = key.fits().then(|| answers.next()).flatten();
            let Some(answer) = answer.filter(|answer| answer.status != 404) else {
                return Ok(KeyHolding::Absent);
            };
            let body = answer.successful()?.body;
            Ok(
                match &serde_json::from_slice::<ExportLine<'_>>(&body)?.values()[..] {
                    [only] => KeyHolding::Value(CopiedKey::of(only)?),
                    _ => KeyHolding::Conflict,
                },
            )
        };
        keys.iter().map(holding).collect()
    }

    /// Returns the keys whose values were refused, each with the reason.
    pub(super) async fn write(
        &mut self,
        writes: &[MirrorWrite<'_>],
    ) -> Result<Vec<(MovedKey, String)>, CliError> {
        let (mut lines, mut deleted, mut refused) = (Vec::new(), Vec::new(), Vec::new());
        for (number, (key, content)) in writes.iter().enumerate() {
            if let Some(CopiedKey { value, expires, .. }) = content {
                let mut line = value.line(&key.record(), *expires);
                line.push(b'\n');
                lines.push((number, line));
            } else {
                deleted.push(KeyName::of(&key.record()));
            }
        }
        for answer in self.deleter.ask(&deleted).await? {
            if answer.status != 404 {
                answer.successful()?;
            }
        }
        let (mut lines, most) = (lines.iter().peekable(), Limits::default().body_bytes());
        while let Some(first) = lines.next() {
            let (mut request, mut bytes) = (vec![first], first.1.len());
            while let Some(next) = lines.next_if(|(_, line)| bytes + line.len() <= most) {
                bytes += next.1.len();
                request.push(next);
            }
            for failed in send(&mut self.writer, request, REPLACE).await?.failed {
                let why = reason(&failed)?;
                refused.extend(
                    writes
                        .get(failed.line)
                        .map(|(key, _)| ((*key).clone(), why)),
                );
            }
        }
        Ok(refused)
    }
}

/// Why one key was refused. Fails if the cause does not lie in the key.
fn reason(failed: &FailedLine) -> Result<String, CliError> {
    let (message, code) = (printable(&failed.message), printable(&failed.code));
    let status = match &*code {
        "forbidden" => 403,
        "storage_full" => 507,
        code if TRANSIENT.contains(&code) => 503,
        _ => return Ok(format!("skipped: {message} ({code})")),
    };
    Err(CliError::Refused {
        status,
        code,
        message,
        may_appear: false,
    })
}
