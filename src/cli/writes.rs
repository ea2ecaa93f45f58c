//! The verbs that write one key whole: `quorate create`, `put` and `delete`.

use std::num::NonZeroU32;

use serde::Deserialize;

use super::endpoints::positive;
use super::failure::CliError;
use super::records::{RecordArgs, RecordBody, readable, show_acks};
use super::typed::time_to_live;
use super::value_argument::value;
use crate::client::{Answer, write_body};
use crate::terminal::{Streams, line, printable};

/// The arguments of `create`.
#[derive(Debug, clap::Args)]
pub(super) struct Create {
    #[command(flatten)]
    record: RecordArgs,
    /// JSON value; other input is stored as a JSON string; - reads standard input
    #[arg(allow_hyphen_values = true)]
    value: String,
    #[command(flatten)]
    write: WriteArgs,
}

/// The arguments of `put`.
#[derive(Debug, clap::Args)]
pub(super) struct Put {
    #[command(flatten)]
    record: RecordArgs,
    /// JSON value; other input is stored as a JSON string; - reads standard input
    #[arg(allow_hyphen_values = true)]
    value: String,
    /// Clock of the read that the value is based on [default: read the key, and replace its values]
    #[arg(long, short, value_name = "CLOCK")]
    clock: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

/// The options of `create` and `put`.
#[derive(Debug, clap::Args)]
struct WriteArgs {
    /// The value expires after this time: 90 or 90s, 30m, 12h, 7d [default: it does not expire]
    #[arg(long, value_name = "TIME", value_parser = time_to_live)]
    ttl: Option<u64>,
    #[command(flatten)]
    sites: SiteCountArgs,
}

/// `--sites`.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct SiteCountArgs {
    /// Wait until this many sites hold the write, including this one; a timeout does not undo it
    #[arg(long, value_name = "N", default_value = "1", value_parser = positive::<NonZeroU32>)]
    sites: NonZeroU32,
}

/// The body of the answer to a write.
#[derive(Debug, Deserialize)]
struct Written {
    message: String,
    clock: String,
    #[serde(default)]
    siblings: u64,
}

/// Creates a key, and prints the clock. If the key exists, prints its values.
pub(super) async fn create(args: Create, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let value = value(&args.value, streams)?;
    let body = write_body(Some(value.get()), None);
    let answer = args
        .record
        .ask("POST", body, args.write.parameters(), streams);
    let answer = answer.await?;
    if answer.status == 409 && !args.record.output.is_json() {
        let found = RecordBody::of(&answer)?;
        for value in &found.value {
            let value = readable(value.get(), streams.is_terminal);
            writeln!(streams.stderr, "existing value: {value}")?;
        }
        writeln!(streams.stderr, "clock: {}", found.clock)?;
    }
    args.record.show_write(&answer, streams)
}

/// Writes a key; prints the clock.
pub(super) async fn put(args: Put, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let value = value(&args.value, streams)?;
    let clock = match args.clock {
        Some(clock) => clock,
        None => current_clock(&args.record, streams).await?,
    };
    let body = write_body(Some(value.get()), Some(&clock));
    let answer = args
        .record
        .ask("PUT", body, args.write.parameters(), streams);
    args.record.show_write(&answer.await?, streams)
}

/// The clock that replaces what the key has now. A missing key has one too.
async fn current_clock(record: &RecordArgs, streams: &mut Streams<'_>) -> Result<String, CliError> {
    let answer = record.read(streams).await?;
    if answer.status == 503 {
        // A read needs one of the key's owners, and a write does not.
        return Ok("latest".to_owned());
    } else if answer.status != 404 {
        record.show_refusal(&answer, streams)?;
    }
    let found = RecordBody::of(&answer)?;
    if let n @ 2.. = found.value.len() {
        writeln!(
            streams.stderr,
            "the key has {n} siblings: this value replaces them all"
        )?;
    }
    // The clock of a counter, set or map is a condition, which a busy key would always fail.
    let is_typed = found.typed_values().next().is_some();
    Ok(if is_typed {
        "latest".to_owned()
    } else {
        found.clock
    })
}

/// Deletes a key; prints the clock.
pub(super) async fn delete(
    record: &RecordArgs,
    clock: Option<&str>,
    sites: SiteCountArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let answer = record.ask(
        "DELETE",
        write_body(None, clock),
        sites.parameter(),
        streams,
    );
    record.show_write(&answer.await?, streams)
}

impl SiteCountArgs {
    /// The query parameter. The default is left out.
    pub(super) fn parameter(self) -> Option<String> {
        (self.sites.get() > 1).then(|| format!("sites={}", self.sites))
    }
}

impl WriteArgs {
    fn parameters(&self) -> impl Iterator<Item = String> {
        let ttl = self.ttl.map(|ttl| format!("ttl={ttl}"));
        ttl.into_iter().chain(self.sites.parameter())
    }
}

impl RecordArgs {
    /// Prints the new clock to standard output, and the details to standard error.
    fn show_write(&self, answer: &Answer, streams: &mut Streams<'_>) -> Result<(), CliError> {
        self.show_refusal(answer, streams)?;
        let written: Written = serde_json::from_slice(&answer.body)?;
        writeln!(streams.stderr, "{}", printable(&written.message))?;
        if let n @ 2.. = written.siblings {
            writeln!(streams.stderr, "the key now has {n} siblings")?;
        }
        show_acks(answer, streams)?;
        let clock = written.clock.as_bytes();
        let data = if self.output.is_json() {
            &answer.body
        } else {
            clock
        };
        Ok(line(streams.data, data)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_holds_only_what_is_given() {
        let body = |value, clock| String::from_utf8(write_body(value, clock).unwrap()).unwrap();
        assert_eq!(body(Some("1.0"), None), "{\"value\":1.0}");
        assert_eq!(
            body(Some("1.0"), Some("c")),
            "{\"value\":1.0,\"clock\":\"c\"}"
        );
        assert_eq!(body(None, Some("c")), "{\"clock\":\"c\"}");
        assert_eq!(body(None, Some("\"")), r#"{"clock":"\""}"#);
        assert_eq!(write_body(None, None), None);
    }
}
