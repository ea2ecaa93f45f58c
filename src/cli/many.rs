//! Reads and deletes several keys, many in each request: `quorate get` with several keys, and the
//! requests of `quorate delete`.

use std::io::Write;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::endpoints::{EndpointArgs, RetryingClient};
use super::failure::{AnswerExt, CliError};
use super::pages::shown;
use super::records::{self, QuorumArgs, idempotency_key, one_line, readable};
use super::writes::SiteCountArgs;
use crate::client::{Answer, Request};
use crate::terminal::{Progress, Streams, line, printable};
use crate::text::percent_encoded;
use crate::wire::export::KeyName;

/// The keys of one request. This many of the longest keys fit into a body, however they are escaped.
pub(super) const KEYS_IN_A_REQUEST: usize = 200;
/// Retries end when no key has succeeded for this long.
const RETRY_TIME: Duration = Duration::from_secs(10);

/// The arguments of `get`.
#[derive(Debug, clap::Args)]
pub(super) struct GetKeys {
    #[command(flatten)]
    first: records::Get,
    /// More keys; each value is then printed after its key and a tab
    #[arg(value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    more: Vec<String>,
}

/// What a request does with its keys. Both may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAction {
    Read,
    Delete,
}

/// Sends requests for many keys.
pub(super) struct ManyClient {
    client: RetryingClient,
    action: KeyAction,
    path: String,
    /// A header line for the next request only.
    announcement: String,
}

/// The keys that have failed, and the exit code for them.
#[derive(Debug, Default)]
pub(super) struct FailedKeys {
    count: usize,
    exit_code: u8,
}

#[derive(Deserialize)]
struct ManyAnswer<'a> {
    #[serde(borrow)]
    results: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
struct ResultFields<'a> {
    status: u16,
    #[serde(default)]
    code: String,
    #[serde(default, borrow)]
    value: Vec<&'a RawValue>,
    #[serde(default)]
    written: Vec<Option<String>>,
}

/// Prints the values of the keys, in the order in which they were given.
pub(super) async fn get(args: GetKeys, streams: &mut Streams<'_>) -> Result<(), CliError> {
    if args.more.is_empty() {
        return records::get(args.first, streams).await;
    }
    let record = &args.first.record;
    let keys = std::iter::once(record.key.clone()).chain(args.more);
    let keys: Vec<KeyName> = keys.map(KeyName::Text).collect();
    let mut client = ManyClient::new(
        KeyAction::Read,
        &record.at,
        &record.quorum,
        &Progress::begin(),
    )?;
    if args.first.written {
        client.path = format!("{}&{}", client.path, records::WRITTEN);
    }
    let mut failed = FailedKeys::default();
    let mut first_missing = None;
    for chunk in keys.chunks(KEYS_IN_A_REQUEST) {
        for (key, answer) in chunk.iter().zip(client.ask(chunk).await?) {
            let found: ResultFields<'_> = serde_json::from_slice(&answer.body)?;
            if args.first.one && found.value.len() > 1 {
                failed.add(key, &CliError::Conflict(found.value.len()), streams.stderr)?;
                continue;
            }
            if record.output.is_json() {
                line(streams.data, &answer.body)?;
            } else {
                for (place, value) in found.value.iter().enumerate() {
                    let written = records::written_column(&found.written, place);
                    let value = readable(value.get(), streams.is_terminal);
                    writeln!(streams.data, "{}\t{written}{value}", escaped(key))?;
                }
            }
            if !answer.is_success() {
                failed.add(key, &answer.refusal(), streams.stderr)?;
            }
            if let (404, KeyName::Text(key)) = (answer.status, key) {
                first_missing.get_or_insert_with(|| key.clone());
            }
        }
    }
    streams.data.flush()?;
    if let Some(key) = first_missing {
        record.suggest_redis_key(&key, streams).await?;
    }
    failed.of(keys.len())
}

/// A key in the output of `get`. Scripts rely on these escapes, which differ from those of [`shown`].
fn escaped(key: &KeyName) -> String {
    let (KeyName::Text(text) | KeyName::Bytes { encoded: text }) = key;
    printable(text)
}

/// The header that makes a node log a change of `keys` keys under `prefix`. It has no line ending.
pub(super) fn flush_header(prefix: &str, keys: usize) -> String {
    let prefix = percent_encoded(prefix.as_bytes());
    format!("x-quorate-flush: prefix={prefix}&keys={keys}")
}

impl ManyClient {
    pub(super) fn new(
        action: KeyAction,
        at: &EndpointArgs,
        quorum: &QuorumArgs,
        progress: &Progress,
    ) -> Result<Self, CliError> {
        let route = match action {
            KeyAction::Read => "/v1/?many=read",
            KeyAction::Delete => "/v1/?many=write",
        };
        let parts = std::iter::once(route.to_owned()).chain(quorum.parameters());
        Ok(Self {
            client: RetryingClient::new(at, 0, progress.retry_notice())?,
            action,
            path: parts.collect::<Vec<_>>().join("&"),
            announcement: String::new(),
        })
    }

    /// Adds a header to the next request, which tells the node that all keys with this prefix are being deleted.
    pub(super) fn announce_flush(&mut self, prefix: &str, keys: usize) {
        self.announcement = flush_header(prefix, keys) + "\r\n";
    }

    /// Makes each delete wait for other sites.
    pub(super) fn wait_for(&mut self, sites: SiteCountArgs) {
        let parameter = sites.parameter().map(|it| format!("&{it}"));
        self.path.extend(parameter);
    }

    /// Returns the result of each key, as the answer of a single call. Keys with transient errors
    /// are retried as long as some succeed.
    pub(super) async fn ask(&mut self, keys: &[KeyName]) -> Result<Vec<Answer>, CliError> {
        let fields = idempotency_key()?;
        let (mut done, mut since) = (Vec::new(), Instant::now());
        let mut open: Vec<(usize, &KeyName)> = keys.iter().enumerate().collect();
        while !open.is_empty() {
            let mut request = self.request(open.iter().map(|(_, key)| *key));
            request.fields = fields.clone() + &std::mem::take(&mut self.announcement);
            let answer = self.client.ask(&request).await?;
            let answer = answer.successful()?;
            let ManyAnswer { results } = serde_json::from_slice(&answer.body)?;
            if results.len() != open.len() {
                let why = "it does not have one result for each key";
                return Err(CliError::Answer(serde::de::Error::custom(why)));
            }
            let (done_before, mut why) = (done.len(), String::new());
            for ((at, key), result) in std::mem::take(&mut open).into_iter().zip(results) {
                let ResultFields { status, code, .. } = serde_json::from_str(result.get())?;
                let is_transient = matches!(status, 503 | 504) || code == "answer_too_large";
                let answer = Answer::of(status, one_line(result.get()).into_bytes());
                if is_transient && since.elapsed() < RETRY_TIME {
                    why = answer.refusal().to_string();
                    open.push((at, key));
                } else {
                    done.push((at, answer));
                }
            }
            if done.len() == done_before {
                self.client.back_off(since, &why).await;
            } else {
                since = Instant::now();
            }
        }
        done.sort_by_key(|(at, _)| *at);
        Ok(done.into_iter().map(|(_, answer)| answer).collect())
    }

    fn request<'a>(&self, keys: impl Iterator<Item = &'a KeyName>) -> Request {
        let (method, body) = match self.action {
            KeyAction::Read => ("POST", json!({"keys": keys.collect::<Vec<_>>()})),
            KeyAction::Delete => {
                let writes = keys.map(|key| json!({"method": "DELETE", "key": key}));
                ("PATCH", json!({"writes": writes.collect::<Value>()}))
            }
        };
        Request::json(method, &self.path, Some(&body))
    }
}

impl FailedKeys {
    /// Reports the error of a key.
    pub(super) fn add(
        &mut self,
        key: &KeyName,
        error: &CliError,
        stderr: &mut dyn Write,
    ) -> std::io::Result<()> {
        self.count += 1;
        // A script must not take a real failure for an absent key.
        self.exit_code = match (self.exit_code, error.exit_code()) {
            (0 | 3, code) | (code, _) => code,
        };
        writeln!(stderr, "{}: {error}", shown(key))
    }

    /// The result of a command on this many keys.
    pub(super) fn of(self, all: usize) -> Result<(), CliError> {
        let Self { count, exit_code } = self;
        if count == 0 {
            return Ok(());
        }
        Err(CliError::KeysFailed {
            count,
            all,
            exit_code,
        })
    }
}
