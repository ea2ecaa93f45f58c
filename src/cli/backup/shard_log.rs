//! Reads the committed entries of the shard for the rounds of a following backup.

use std::io;

use bytes::Bytes;

use super::round_files::StatePage;
use super::timeline::Round;
use crate::cli::endpoints::RetryingClient;
use crate::cli::failure::{AnswerExt, CliError};
use crate::client::Request;
use crate::wire::rounds::{CommittedEntries, EntriesQuery, LogSpan};

pub(super) struct ShardLogReader {
    id: u64,
    /// The latest answer in the open round. Its entries are taken out when they are handed on.
    latest: Option<CommittedEntries>,
    /// The round ends once it has the entries below this index.
    end: u64,
}

impl ShardLogReader {
    pub(super) fn new() -> Self {
        Self {
            id: fastrand::u64(..),
            latest: None,
            end: 0,
        }
    }

    /// Begins the round after `last`. Returns false if some entries since that one are lost.
    pub(super) async fn begin_round(
        &mut self,
        client: &mut RetryingClient,
        last: &Round,
    ) -> Result<bool, CliError> {
        let read = last.shard.as_ref().map(LogSpan::emptied);
        let mut answer = self.ask(client, read).await?;
        let goes_on = answer.entries.is_some();
        answer.entries.get_or_insert_default();
        (self.end, self.latest) = (answer.committed, Some(answer));
        Ok(goes_on)
    }

    /// The next entries of the open round, and the span of all so far.
    pub(super) async fn next_page(
        &mut self,
        client: &mut RetryingClient,
    ) -> Result<Option<(StatePage, LogSpan)>, CliError> {
        let Some(mut answer) = self.latest.take() else {
            return Ok(None);
        };
        if answer.entries.is_none() {
            answer = self.ask(client, Some(answer.read)).await?;
        }
        let cut = || io::Error::other("the shard has cut its log during a round");
        let entries = answer.entries.take().ok_or_else(cut)?;
        let read = answer.read.clone();
        self.latest = (read.indexes.end < self.end).then_some(answer);
        let page = entries.into_iter().map(|entry| (Bytes::new(), entry));
        Ok(Some((page.collect(), read)))
    }

    async fn ask(
        &self,
        client: &mut RetryingClient,
        read: Option<LogSpan>,
    ) -> Result<CommittedEntries, CliError> {
        let query = serde_json::to_value(EntriesQuery {
            reader: self.id,
            read,
        })?;
        let request = Request::json("POST", "/backup/entries", Some(&query));
        let answer = client.ask(&request).await?.successful()?;
        let why = |_unreadable| CliError::Answer(serde::de::Error::custom("it has no entries"));
        rmp_serde::from_slice(&answer.body).map_err(why)
    }
}
