//! The pages of a list, one after the other.

use serde::Deserialize;

use super::endpoints::{Asker, EndpointArgs};
use super::failure::CliError;
use super::records::QuorumArgs;
use crate::client::connection::segment;
use crate::client::{Answer, Request};
use crate::wire::export::KeyName;

/// Which keys, and where they are asked for.
#[derive(Debug, clap::Args)]
pub(super) struct RangeArgs {
    /// Only keys that begin so
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    at: EndpointArgs,
}

/// Asks for one page after the other.
pub(super) struct Pages {
    asker: Asker,
    query: String,
    /// Behind which key.
    after: Option<KeyName>,
    is_over: bool,
}

#[derive(Deserialize)]
struct ListBody<T> {
    keys: Vec<T>,
    next: Option<KeyName>,
}

impl RangeArgs {
    /// All pages, of so many keys each, behind a key.
    pub(super) fn pages(
        &self,
        keys: usize,
        with_values: bool,
        after: Option<KeyName>,
    ) -> Result<Pages, CliError> {
        let parts = [
            format!("limit={keys}"),
            format!("prefix={}", segment(&self.prefix)),
            format!("values={with_values}"),
        ];
        let parts: Vec<String> = parts.into_iter().chain(self.quorum.parameters()).collect();
        Ok(Pages {
            asker: Asker::new(&self.at, 0)?,
            query: parts.join("&"),
            after,
            is_over: false,
        })
    }
}

impl Pages {
    /// The next page; nothing behind the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Answer>, CliError> {
        if self.is_over {
            return Ok(None);
        }
        let after = self.after.take();
        let after = after.map(|after| format!("&after={}", encoded(&after)));
        let path = format!("/v1/?{}{}", self.query, after.unwrap_or_default());
        let answer = self.asker.ask(&Request::get(path)).await?;
        if !answer.is_success() {
            return Err(answer.refusal());
        }
        Ok(Some(answer))
    }

    /// The keys of the page that was fetched last. The next page begins behind them.
    pub(super) fn entries<'a, T: Deserialize<'a>>(
        &mut self,
        page: &'a Answer,
    ) -> Result<Vec<T>, CliError> {
        let ListBody { keys, next } = serde_json::from_slice(&page.body)?;
        (self.is_over, self.after) = (next.is_none(), next);
        Ok(keys)
    }
}

/// A key of an answer, as a path or a query has it.
pub(super) fn encoded(key: &KeyName) -> String {
    match key {
        KeyName::Text(text) => segment(text),
        KeyName::Bytes { encoded } => encoded.clone(),
    }
}
