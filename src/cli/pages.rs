//! Fetches a key list page by page.

use serde::Deserialize;

use super::endpoints::{EndpointArgs, RetryingClient};
use super::failure::{AnswerExt, CliError};
use super::records::QuorumArgs;
use crate::client::connection::segment;
use crate::client::{Answer, Request};
use crate::terminal::{Progress, printable};
use crate::wire::export::KeyName;

/// The largest page that a node allows.
pub(super) const PAGE_KEYS: usize = 10_000;
/// The keys in a page with values. A node sends fewer if the values are large.
pub(super) const PAGE_RECORDS: usize = 5_000;

/// The key prefix, the quorum and the endpoints of a list.
#[derive(Debug, clap::Args)]
pub(super) struct RangeArgs {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    #[command(flatten)]
    pub(super) quorum: QuorumArgs,
    #[command(flatten)]
    pub(super) at: EndpointArgs,
}

/// A cursor over the pages of a list.
pub(super) struct Pages {
    client: RetryingClient,
    query: String,
    /// The next page begins after this key.
    after: Option<KeyName>,
    is_over: bool,
    /// The number of keys listed so far.
    listed: u64,
    /// The estimated total of keys, once a node has sent it.
    estimate: Option<u64>,
    is_estimated: bool,
    /// Whether a node has answered without knowing the cluster time. Its page may have values that have expired.
    pub(super) was_time_unknown: bool,
    /// Names the prefixes that were listed, if the token may not read the whole range.
    pub(super) restriction: Option<String>,
}

#[derive(Deserialize)]
struct ListBody<T> {
    keys: Vec<T>,
    next: Option<KeyName>,
    estimate: Option<u64>,
    #[serde(default)]
    time_unknown: bool,
    within: Option<Vec<KeyName>>,
}

impl RangeArgs {
    /// Creates a cursor with `keys` keys in a page, starting after the key `after`.
    pub(super) fn pages(
        &self,
        keys: usize,
        with_values: bool,
        after: Option<KeyName>,
        progress: &Progress,
    ) -> Result<Pages, CliError> {
        let parts = [
            format!("limit={keys}"),
            format!("prefix={}", segment(&self.prefix)),
            format!("values={with_values}"),
        ];
        let mut parts: Vec<String> = parts.into_iter().chain(self.quorum.parameters()).collect();
        // A node that does not know the cluster time then answers anyway.
        parts.extend(with_values.then(|| "time=optional".to_owned()));
        Ok(Pages {
            client: RetryingClient::new(&self.at, 0, progress.retry_notice())?,
            query: parts.join("&"),
            after,
            is_over: false,
            listed: 0,
            estimate: None,
            is_estimated: false,
            was_time_unknown: false,
            restriction: None,
        })
    }
}

impl Pages {
    /// Asks for the tag of each key's values too.
    pub(super) fn with_etags(mut self) -> Self {
        self.query += "&etags=true";
        self
    }

    /// Fetches the next page; `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Answer>, CliError> {
        if self.is_over {
            return Ok(None);
        }
        let mut path = format!("/v1/?{}", self.query);
        path.extend(self.position().map(|after| format!("&after={after}")));
        if self.listed > 0 && !std::mem::replace(&mut self.is_estimated, true) {
            path += "&estimate=true";
        }
        let answer = self.client.ask(&Request::get(path)).await?;
        answer.successful().map(Some)
    }

    /// Parses a page, and moves the cursor past it.
    pub(super) fn entries<'a, T: Deserialize<'a>>(
        &mut self,
        page: &'a Answer,
    ) -> Result<Vec<T>, CliError> {
        let body: ListBody<T> = serde_json::from_slice(&page.body)?;
        (self.is_over, self.after) = (body.next.is_none(), body.next);
        self.was_time_unknown |= body.time_unknown;
        if let Some(prefixes) = body.within {
            let quoted = |prefix: &KeyName| format!("\"{}\"", shown(prefix));
            let prefixes: Vec<String> = prefixes.iter().map(quoted).collect();
            self.restriction = Some(format!(
                "this covers only the keys under {}, since the token may not read others",
                prefixes.join(", ")
            ));
        }
        let total = body.estimate.map(|left| self.listed + left);
        self.estimate = self.estimate.or(total);
        self.listed += body.keys.len() as u64;
        Ok(body.keys)
    }

    /// The key after which the next page begins, percent-encoded.
    pub(super) fn position(&self) -> Option<String> {
        self.after.as_ref().map(encoded)
    }

    /// The estimated percentage of keys listed.
    pub(super) fn percent(&self) -> Option<u64> {
        Some((self.listed * 100).checked_div(self.estimate?)?.min(99))
    }
}

/// Explains [`shown`] to somebody who has not named the key.
pub(super) const ENCODED_KEYS: &str =
    "keys that are not one line of text are printed percent-encoded; -o json identifies them";

/// The key, if it can be printed as it is.
pub(super) fn as_line(key: &KeyName) -> Option<&str> {
    match key {
        KeyName::Text(text) if !text.contains(char::is_control) => Some(text),
        KeyName::Text(_) | KeyName::Bytes { .. } => None,
    }
}

/// The key as lists and messages show it: percent-encoded if it is not one line of text.
pub(super) fn shown(key: &KeyName) -> String {
    as_line(key).map_or_else(|| printable(&encoded(key)), str::to_owned)
}

/// Percent-encodes a key for a path or a query.
pub(super) fn encoded(key: &KeyName) -> String {
    match key {
        KeyName::Text(text) => segment(text),
        KeyName::Bytes { encoded } => encoded.clone(),
    }
}
