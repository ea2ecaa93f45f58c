//! Reads a huge key of a cluster in parts.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::endpoints::RetryingClient;
use super::failure::{AnswerExt, CliError};
use super::pages::encoded;
use super::records::QuorumArgs;
use crate::client::connection::segment;
use crate::client::{Answer, Request};
use crate::wire::export::{ExportLine, KeyName};

/// An entry of a list with values, or a line that an undo compares with one.
pub(super) enum ListedRecord<'a> {
    Whole(ExportLine<'a>),
    /// Its entries are left out. A list may give its etag.
    Huge(KeyName, Option<String>),
}

#[derive(Deserialize)]
struct HugeEntry {
    key: KeyName,
    huge: bool,
    etag: Option<String>,
}

/// How far a key has been read.
pub(super) struct KeyParts {
    path: String,
    /// `None` after the last part.
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct NextPart {
    next: Option<String>,
}

impl<'a> ListedRecord<'a> {
    pub(super) fn of(json: &'a str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
            .map(Self::Whole)
            .or_else(|why| Self::huge(json).ok_or(why))
    }

    /// `None` unless the entry is huge.
    pub(super) fn huge(json: &str) -> Option<Self> {
        let entry: HugeEntry = serde_json::from_str(json).ok()?;
        entry.huge.then_some(Self::Huge(entry.key, entry.etag))
    }

    pub(super) fn all(entries: &[&'a RawValue]) -> serde_json::Result<Vec<Self>> {
        entries.iter().map(|it| Self::of(it.get())).collect()
    }

    pub(super) fn whole(&self) -> Option<&ExportLine<'a>> {
        match self {
            Self::Whole(line) => Some(line),
            Self::Huge(..) => None,
        }
    }

    pub(super) fn key(&self) -> &KeyName {
        match self {
            Self::Whole(line) => &line.key,
            Self::Huge(key, _) => key,
        }
    }
}

impl KeyParts {
    pub(super) fn of(key: &KeyName, quorum: &QuorumArgs) -> Self {
        let parameters: Vec<_> = quorum.parameters().chain(["part=".to_owned()]).collect();
        let path = format!("/v1/{}?{}", encoded(key), parameters.join("&"));
        Self {
            path,
            cursor: Some(String::new()),
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.cursor.is_none()
    }

    /// The next part, whose body is an [`ExportLine`]. A key that is deleted meanwhile has no further parts.
    pub(super) async fn next(
        &mut self,
        client: &mut RetryingClient,
    ) -> Result<Option<Answer>, CliError> {
        let Some(cursor) = self.cursor.take() else {
            return Ok(None);
        };
        let answer = client
            .ask(&Request::get(format!("{}{}", self.path, segment(&cursor))))
            .await?;
        if answer.status == 404 {
            return Ok(None);
        }
        let answer = answer.successful()?;
        self.cursor = serde_json::from_slice::<NextPart>(&answer.body)?.next;
        Ok(Some(answer))
    }
}
