//! Quorate's side of a move: lists, reads and writes the keys of Redis clients over HTTP.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde::Deserialize;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use super::holding::{KeyHolding, MirrorWrite, MovedKey};
use crate::cli::change_feed::{CHANGES_PATH, ChangeFeed};
use crate::cli::endpoints::RetryingClient;
use crate::cli::failure::{AnswerExt, CliError};
use crate::cli::import::parts::KeyRoom;
use crate::cli::import::redis_key::CopiedKey;
use crate::cli::import::{ImportMode, TRANSIENT, send};
use crate::cli::key_parts::KeyParts;
use crate::cli::many::{KeyAction, ManyClient};
use crate::cli::pages::{PAGE_RECORDS, RangeArgs};
use crate::cli::records::QuorumArgs;
use crate::client::Answer;
use crate::limits::Limits;
use crate::terminal::{Progress, printable};
use crate::wire::clock::{Hex64, describe};
use crate::wire::export::{Existing, ExportLine, FailedLine, KeyName};
use crate::wire::rounds::CursorToken;

const REPLACE: ImportMode = ImportMode::new(Existing::Replace, false);

const OTHER_CLUSTER: &str = "another Quorate cluster answers at these endpoints now, as after a \
    start without its data, so the copy has ended. Redis is left as it is: do not switch to this \
    cluster, and do not export it with --overwrite";

/// Finds the keys that have changed. If the change feed cannot report all of them, it lists the keys
/// and compares that list with the previous one.
pub(super) struct ClusterListing {
    /// `None` if only one list is needed, or the feed is unavailable.
    feed: Option<ChangeFeed>,
    /// A hash of each key's values, clock and lifetime; `None` if only one list is needed.
    known: Option<BTreeMap<MovedKey, u64>>,
    /// A message that says which keys were listed, if the token may not read all keys.
    pub(super) restriction: Option<String>,
}

#[derive(Deserialize)]
struct ListedRecordKey {
    key: KeyName,
}

#[derive(Deserialize)]
struct AnsweredClock {
    clock: Option<String>,
}

/// The connections of one lane.
pub(super) struct ClusterSide {
    reader: ManyClient,
    deleter: ManyClient,
    writer: RetryingClient,
    quorum: QuorumArgs,
    /// The cluster that has answered the first read of any lane.
    cluster: Rc<OnceCell<Hex64>>,
    /// A key that this lane has read. `check_cluster` reads it again to learn the cluster's id.
    sample: Option<KeyName>,
}

impl ClusterListing {
    pub(super) fn new(
        is_repeated: bool,
        range: &RangeArgs,
        progress: &Progress,
    ) -> Result<Self, CliError> {
        let client = RetryingClient::new(&range.at, 0, progress.retry_notice())?;
        let (prefix, start) = (range.prefix.clone(), CursorToken::default());
        Ok(Self {
            feed: is_repeated.then(|| ChangeFeed::start(client, CHANGES_PATH, prefix, start)),
            known: is_repeated.then(BTreeMap::new),
            restriction: None,
        })
    }

    /// The keys that are new, changed or gone since the last call, and maybe others.
    pub(super) async fn changes(
        &mut self,
        range: &RangeArgs,
        progress: &Progress,
    ) -> Result<BTreeSet<MovedKey>, CliError> {
        let Some(feed) = &self.feed else {
            return self.differences(range, progress).await;
        };
        match feed.take().await {
            // A member that has stopped answering may have reported a write that only it had. The read of that key may
            // then have missed the write. So, as after a gap, the key lists are compared.
            Ok(changed) if changed.has_gap || changed.has_lost_a_member => {}
            Ok(changed) => {
                let keys = changed.keys.iter();
                return Ok(keys.filter_map(|key| MovedKey::of_record(key)).collect());
            }
            // Silent members can cause a 503. The next attempt of the copy tries the feed again.
            Err(CliError::Refused { status: 503, .. }) => self.feed = None,
            Err(why) => return Err(why),
        }
        self.differences(range, progress).await
    }

    /// The keys that are new, changed or gone since the last list.
    async fn differences(
        &mut self,
        range: &RangeArgs,
        progress: &Progress,
    ) -> Result<BTreeSet<MovedKey>, CliError> {
        let mut earlier = self.known.as_mut().map_or_default(std::mem::take);
        let mut pages = range.pages(PAGE_RECORDS, self.known.is_some(), None, progress)?;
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
        self.restriction = pages.restriction;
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
        cluster: Rc<OnceCell<Hex64>>,
    ) -> Result<Self, CliError> {
        let mut at = range.at.clone();
        at.endpoints
            .rotate_left(number % range.at.endpoints.len().max(1));
        Ok(Self {
            reader: ManyClient::new(KeyAction::Read, &at, &range.quorum, progress)?,
            deleter: ManyClient::new(KeyAction::Delete, &at, &range.quorum, progress)?,
            writer: RetryingClient::new(&at, 0, progress.retry_notice())?,
            quorum: range.quorum.clone(),
            cluster,
            sample: None,
        })
    }

    /// Reads keys. Fails if the answer comes from a different cluster than the first read did, because
    /// every key would seem to be missing there.
    async fn read(&mut self, keys: Vec<KeyName>) -> Result<Vec<Answer>, CliError> {
        let answers = self.reader.ask(&keys).await?;
        self.sample = keys.into_iter().next().or(self.sample.take());
        if let Some(answer) = answers.last()
            && let Some(clock) = serde_json::from_slice::<AnsweredClock>(&answer.body)?.clock
            && let Ok(claims) = describe(&clock)
            && *self.cluster.get_or_init(|| claims.cluster) != claims.cluster
        {
            return Err(CliError::MoveUnsafe(OTHER_CLUSTER.to_owned()));
        }
        Ok(answers)
    }

    /// Checks that the cluster is still the one whose keys were compared.
    pub(super) async fn check_cluster(&mut self) -> Result<(), CliError> {
        self.read(Vec::from_iter(self.sample.clone()))
            .await
            .map(drop)
    }

    pub(super) async fn holdings(
        &mut self,
        keys: &[&MovedKey],
    ) -> Result<Vec<KeyHolding>, CliError> {
        let names = keys
            .iter()
            .filter(|key| key.fits())
            .map(|key| KeyName::of(&key.record()));
        let mut answers = self.read(names.collect()).await?.into_iter();
        let holding = |key: &&MovedKey| {
            let answer = key.fits().then(|| answers.next()).flatten();
            let Some(answer) = answer.filter(|answer| answer.status != 404) else {
                return Ok(KeyHolding::Absent);
            };
            if answer.code() == "huge_key" {
                return Ok(KeyHolding::TooLarge(String::new()));
            }
            let body = answer.successful()?.body;
            Ok(
                match &serde_json::from_slice::<ExportLine<'_>>(&body)?.values()[..] {
                    [only] => KeyHolding::Value(CopiedKey::of(only)?),
                    all => CopiedKey::union_of(all).map_or(KeyHolding::Conflict, KeyHolding::Value),
                },
            )
        };
        keys.iter().map(holding).collect()
    }

    pub(super) fn parts_of(&self, key: &MovedKey) -> KeyParts {
        KeyParts::of(&KeyName::of(&key.record()), &self.quorum)
    }

    pub(super) async fn next_part(
        &mut self,
        parts: &mut KeyParts,
    ) -> Result<Option<CopiedKey>, CliError> {
        let Some(answer) = parts.next(&mut self.writer).await? else {
            return Ok(None);
        };
        let values = serde_json::from_slice::<ExportLine<'_>>(&answer.body)?.values();
        Ok(values.first().map(CopiedKey::of).transpose()?)
    }

    pub(super) async fn room_of(&mut self, key: &MovedKey) -> Result<KeyRoom, CliError> {
        KeyRoom::ask(&mut self.writer, &key.record()).await
    }

    /// Returns the reason if the line is refused.
    pub(super) async fn write_part(&mut self, line: Vec<u8>) -> Result<Option<String>, CliError> {
        let report = send(&mut self.writer, vec![&(0, line)], REPLACE).await?;
        report.failed.first().map(reason).transpose()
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
