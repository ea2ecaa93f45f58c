//! `quorate watch`.

use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep, timeout_at};

use super::endpoints::EndpointArgs;
use super::failure::{AnswerExt, CliError};
use super::pages::{ENCODED_KEYS, as_line, shown};
use super::records::{QuorumArgs, readable};
use crate::client::connection::segment;
use crate::client::differences::{Differences, KeyDifference};
use crate::client::events::{EventStream, StreamLost};
use crate::client::{Answer, Client};
use crate::http::api_error::Code;
use crate::terminal::{OutputArgs, Streams};
use crate::wire::export::KeyName;

/// The pause before a new connection. It doubles up to the second value while attempts fail.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// The command runs this long after a change, so that one run covers a burst of changes.
const BURST_TIME: Duration = Duration::from_millis(100);

/// The arguments of `watch`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Watch only the keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Run this shell command at the start and after changes. It gets the changes on standard input,
    /// as JSON lines
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    #[command(flatten)]
    quorum: QuorumArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    at: EndpointArgs,
}

/// The state that outlasts a connection.
struct WatchRun<'a> {
    args: &'a Args,
    differences: Differences,
    has_been_ready: bool,
    /// Whether a key was printed percent-encoded.
    has_encoded: bool,
    /// When the command is due, and its input.
    burst: Option<(Instant, Vec<u8>)>,
}

#[derive(Deserialize)]
struct WatchedValues<'a> {
    #[serde(borrow, default)]
    value: Vec<&'a RawValue>,
    /// A huge key has this number in the place of its value.
    entries: Option<u64>,
}

/// Prints the keys of a prefix and then their changes, until it is interrupted or refused. Fails if
/// no endpoint serves it at the start; later it keeps trying.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let (credentials, endpoints) = (args.at.credentials()?, &args.at.endpoints);
    let query = args.quorum.parameters().map(|one| format!("&{one}"));
    let (prefix, query) = (segment(&args.prefix), query.collect::<String>());
    let path = format!("/v1/?watch=true&prefix={prefix}{query}");
    let mut run = WatchRun {
        args: &args,
        differences: Differences::default(),
        has_been_ready: false,
        has_encoded: false,
        burst: None,
    };
    let (mut has_connected, mut pause) = (false, RETRY_PAUSE.0);
    for (attempt, endpoint) in (1..).zip(endpoints.iter().cycle()) {
        let client = Client::new(endpoint).with(&credentials);
        let lost = match EventStream::open(&client, &path, args.at.timeout.timeout).await {
            Ok(events) => {
                has_connected = true;
                let lost = run.follow(events, streams).await?;
                if run.differences.is_ready() {
                    pause = RETRY_PAUSE.0;
                }
                lost
            }
            Err(lost) => lost,
        };
        let is_last = !has_connected && attempt >= endpoints.len();
        let why = match lost {
            StreamLost::Broken(why) if is_last => {
                return Err(CliError::Unreachable(vec![(endpoint.clone(), why)]));
            }
            StreamLost::Broken(why) => why.to_string(),
            StreamLost::Refused(answer) => {
                let why = answer.refusal();
                if is_last || !matches!(answer.status, 500 | 502..) {
                    return Err(why);
                }
                with_own_status(answer).refusal().to_string()
            }
        };
        writeln!(streams.stderr, "{endpoint}: {why}; connecting again")?;
        sleep(pause).await;
        pause = RETRY_PAUSE.1.min(pause * 2);
    }
    Ok(())
}

impl WatchRun<'_> {
    /// Reports the differences of one connection, and returns why it has ended.
    async fn follow(
        &mut self,
        mut events: EventStream,
        streams: &mut Streams<'_>,
    ) -> Result<StreamLost, CliError> {
        self.differences.restart();
        loop {
            let due = self.burst.as_ref().filter(|_| self.differences.is_ready());
            let event = match due.map(|(at, _)| *at) {
                None => Some(events.next().await),
                Some(at) if at <= Instant::now() => None,
                Some(at) => timeout_at(at, events.next()).await.ok(),
            };
            let Some(event) = event else {
                self.execute(streams)?;
                continue;
            };
            let event = event.map_err(StreamLost::from);
            match event.and_then(|event| self.differences.apply(event)) {
                Ok(found) => (found.iter()).try_for_each(|one| self.report(one, streams))?,
                Err(lost) => return Ok(lost),
            }
            streams.data.flush()?;
        }
    }

    fn report(&mut self, one: &KeyDifference, streams: &mut Streams<'_>) -> Result<(), CliError> {
        let json = match one {
            KeyDifference::Put { entry, .. } => entry.replacen('{', r#"{"event":"put","#, 1),
            KeyDifference::Delete { key } => format!(r#"{{"event":"delete","key":{key}}}"#),
            KeyDifference::Ready if std::mem::replace(&mut self.has_been_ready, true) => {
                return Ok(());
            }
            KeyDifference::Ready => r#"{"event":"ready"}"#.to_owned(),
        };
        if self.args.exec.is_some() {
            let first = || (Instant::now() + BURST_TIME, Vec::new());
            let (_, input) = self.burst.get_or_insert_with(first);
            if *one != KeyDifference::Ready {
                writeln!(input, "{json}")?;
            }
        }
        match one {
            _ if self.args.output.is_json() => writeln!(streams.data, "{json}")?,
            KeyDifference::Put { key, entry } => {
                let WatchedValues { value, entries } = serde_json::from_str(entry)?;
                // A tab in JSON stands between tokens, like a space.
                let values = value
                    .iter()
                    .map(|one| readable(one.get(), streams.is_terminal));
                let values = values.map(|one| one.replace('\t', " "));
                let huge = entries.map(|count| format!("({count} entries, too many to show)"));
                let values = values.chain(huge).collect::<Vec<_>>().join("\t");
                let key = self.name(key, streams)?;
                writeln!(streams.data, "put\t{key}\t{values}")?;
            }
            KeyDifference::Delete { key } => {
                let key = self.name(key, streams)?;
                writeln!(streams.data, "delete\t{key}")?;
            }
            KeyDifference::Ready => {}
        }
        Ok(())
    }

    /// A key in JSON as it is printed. The first one that is percent-encoded is explained.
    fn name(&mut self, key: &str, streams: &mut Streams<'_>) -> Result<String, CliError> {
        let key: KeyName = serde_json::from_str(key)?;
        if as_line(&key).is_none() && !std::mem::replace(&mut self.has_encoded, true) {
            writeln!(streams.stderr, "{ENCODED_KEYS}")?;
        }
        Ok(shown(&key))
    }

    /// Runs the command and waits for it. Its failure does not end the watch.
    fn execute(&mut self, streams: &mut Streams<'_>) -> io::Result<()> {
        let (Some(command), Some((_, input))) = (&self.args.exec, self.burst.take()) else {
            return Ok(());
        };
        let mut shell = Command::new("sh");
        let mut child = shell.args(["-c", command]).stdin(Stdio::piped()).spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            let _need_not_be_read = stdin.write_all(&input);
        }
        let status = child.wait()?;
        if !status.success() {
            writeln!(
                streams.stderr,
                "the command of --exec failed ({status}); it runs again at the next change"
            )?;
        }
        Ok(())
    }
}

/// An `error` event has no status. It counts as 503, so that the next connection decides, but is
/// printed with the status of its code.
fn with_own_status(mut answer: Answer) -> Answer {
    let name = answer.code();
    if let Some(code) = Code::ALL.iter().find(|code| code.as_str() == name) {
        answer.status = code.status().as_u16();
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_event_is_printed_with_the_status_of_its_code() {
        for (code, status) in [("unauthorized", 401), ("forbidden", 403), ("newer", 503)] {
            let event = Answer::of(503, format!(r#"{{"code":"{code}"}}"#).into());
            let text = with_own_status(event).refusal().to_string();
            assert!(text.ends_with(&format!("({code}, {status})")), "{text}");
        }
    }
}
