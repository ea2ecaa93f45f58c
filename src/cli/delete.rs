//! `quorate delete`: one key, several keys, or all keys with a prefix.

use std::collections::HashSet;

use clap::builder::NonEmptyStringValueParser;
use serde::Deserialize;

use super::confirm::confirm;
use super::endpoints::EndpointArgs;
use super::failure::{AnswerExt, CliError};
use super::many::{FailedKeys, KEYS_IN_A_REQUEST, KeyAction, ManyClient};
use super::pages::{PAGE_KEYS, RangeArgs, shown};
use super::records::{QuorumArgs, RecordArgs};
use super::writes::{self, SiteCountArgs};
use crate::terminal::{OutputArgs, Progress, Streams, line, printable};
use crate::text::counted;
use crate::wire::export::KeyName;

/// The arguments of `delete`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The keys to delete
    #[arg(
        value_name = "KEY",
        value_parser = NonEmptyStringValueParser::new(),
        required_unless_present_any = ["prefix", "all"],
        conflicts_with_all = ["prefix", "all"]
    )]
    keys: Vec<String>,
    /// Delete only the values that this clock covers [default: all values]
    #[arg(long, short, value_name = "CLOCK", conflicts_with_all = ["prefix", "all"])]
    clock: Option<String>,
    /// Delete all keys with this prefix; counts them and asks for confirmation first
    #[arg(long, value_parser = prefix, conflicts_with = "all")]
    prefix: Option<String>,
    /// Delete every key that the token can read; counts them and asks for confirmation first
    #[arg(long)]
    all: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    sites: SiteCountArgs,
    #[command(flatten)]
    at: EndpointArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Deserialize)]
struct ListedName {
    key: KeyName,
}

/// Rejects an empty prefix, so that an unset variable in a script cannot select every key.
pub(super) fn prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err("an empty prefix matches every key; if you mean that, use --all");
    }
    Ok(text.to_owned())
}

/// Deletes the keys.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let keys = match &args.keys[..] {
        [] => args.confirmed(streams).await?,
        [key] => {
            let record = RecordArgs {
                key: key.clone(),
                quorum: args.quorum,
                at: args.at,
                output: args.output,
            };
            return writes::delete(&record, args.clock.as_deref(), args.sites, streams).await;
        }
        _ if args.clock.is_some() => {
            return Err(CliError::Usage(
                "a clock belongs to one key: name only that key with --clock",
            ));
        }
        several => {
            let mut named = HashSet::new();
            let distinct = several.iter().filter(|key| named.insert(*key));
            distinct.cloned().map(KeyName::Text).collect()
        }
    };
    args.delete(&keys, streams).await
}

impl Args {
    /// Lists the keys of the prefix, and asks for confirmation. Keys that are created later stay.
    async fn confirmed(&self, streams: &mut Streams<'_>) -> Result<Vec<KeyName>, CliError> {
        let mut range = RangeArgs {
            prefix: self.prefix.clone().unwrap_or_default(),
            quorum: self.quorum.clone(),
            at: self.at.clone(),
        };
        range.quorum.default_to_strict();
        let (mut keys, mut progress) = (Vec::new(), Progress::begin());
        let mut pages = range.pages(PAGE_KEYS, false, None, &progress)?;
        while let Some(page) = pages.next().await? {
            keys.extend(
                pages
                    .entries(&page)?
                    .into_iter()
                    .map(|ListedName { key }| key),
            );
            let text = counted(keys.len(), "key") + " counted";
            progress.update(&text, pages.percent(), streams.stderr)?;
        }
        progress.end(streams.stderr)?;
        let scope = match &self.prefix {
            Some(prefix) => format!("with the prefix \"{}\"", printable(prefix)),
            None => "in total".to_owned(),
        };
        let names = match &keys[..] {
            [] => String::new(),
            [only] => format!(": {}", shown(only)),
            [first, .., last] => format!(", from {} to {}", shown(first), shown(last)),
        };
        writeln!(
            streams.stderr,
            "{} {scope}{names}",
            counted(keys.len(), "key")
        )?;
        match pages.restriction {
            Some(why) if !self.all => return Err(CliError::Restricted(why, "Nothing was deleted")),
            Some(why) => writeln!(streams.stderr, "{why}")?,
            None => {}
        }
        if self.yes || keys.is_empty() {
            return Ok(keys);
        }
        let question = format!("Delete {}?", counted(keys.len(), "key"));
        confirm(&question, "nothing was deleted", streams).map(|()| keys)
    }

    async fn delete(&self, keys: &[KeyName], streams: &mut Streams<'_>) -> Result<(), CliError> {
        let (mut failed, mut progress) = (FailedKeys::default(), Progress::begin());
        let mut client = ManyClient::new(KeyAction::Delete, &self.at, &self.quorum, &progress)?;
        client.wait_for(self.sites);
        if self.keys.is_empty() {
            client.announce_flush(self.prefix.as_deref().unwrap_or_default(), keys.len());
        }
        let (mut deleted, mut done) = (0, 0);
        let sent = async {
            for chunk in keys.chunks(KEYS_IN_A_REQUEST) {
                let (answers, deleted_before) = (client.ask(chunk).await?, deleted);
                for (key, answer) in chunk.iter().zip(&answers) {
                    if self.output.is_json() {
                        line(streams.data, &answer.body)?;
                    }
                    deleted += usize::from(answer.is_success());
                    // A listed key may have expired since, or another client has deleted it.
                    let is_gone = answer.status == 404 && self.keys.is_empty();
                    if !answer.is_success() && !is_gone {
                        progress.end(streams.stderr)?;
                        failed.add(key, &answer.refusal(), streams.stderr)?;
                    }
                }
                done += chunk.len();
                // Each further request would wait for its retries too.
                let unavailable = answers.iter().find(|answer| answer.status >= 500);
                if let Some(answer) = unavailable.filter(|_| deleted == deleted_before) {
                    return Err(answer.refusal());
                }
                let percent = (done * 100 / keys.len()) as u64;
                let text = format!("{deleted} of {} keys deleted", keys.len());
                progress.update(&text, Some(percent), streams.stderr)?;
            }
            Ok(streams.data.flush()?)
        };
        let sent = sent.await;
        progress.end(streams.stderr)?;
        writeln!(streams.stderr, "{} deleted", counted(deleted, "key"))?;
        sent.and_then(|()| failed.of(keys.len()))
    }
}
