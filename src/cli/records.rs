//! Requests one key and prints its values, for `quorate get` and the verbs that write.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::NonEmptyStringValueParser;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::endpoints::{EndpointArgs, ask, positive};
use super::failure::{AnswerExt, CliError};
use crate::client::connection::segment;
use crate::client::{Answer, Request};
use crate::terminal::{OutputArgs, Streams, line, printable};
use crate::text::{hex, quoted};
use crate::wire::value::unwrapped;

/// The arguments of `get`.
#[derive(Debug, clap::Args)]
pub(super) struct Get {
    #[command(flatten)]
    pub(super) record: RecordArgs,
    /// Fail without printing anything if the key has conflicting values
    #[arg(long)]
    pub(super) one: bool,
    /// Read only this member or field of a set, map or sorted set, and exit with 3 if it is absent;
    /// may be repeated
    #[arg(long = "entry", value_name = "NAME", conflicts_with = "more")]
    entries: Vec<String>,
    /// Print before each value when it was last written, and a tab; a dash means that the time is unknown
    #[arg(long)]
    pub(super) written: bool,
}

/// The parameter that asks for the times at which the values were written.
pub(super) const WRITTEN: &str = "written=true";

/// The arguments that all commands on one key share.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct RecordArgs {
    /// The record's key
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) key: String,
    #[command(flatten)]
    pub(super) quorum: QuorumArgs,
    #[command(flatten)]
    pub(super) at: EndpointArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Which replicas must answer.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct QuorumArgs {
    /// Number of replicas that must respond [default: the cluster's quorum]
    #[arg(long, short, value_name = "N", value_parser = positive::<NonZeroU32>)]
    quorum: Option<NonZeroU32>,
    /// With strict, only the key's owners count towards the quorum
    #[arg(long, value_enum)]
    pub(super) mode: Option<Mode>,
}

/// Which replicas may serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Mode {
    /// Owners only
    Strict,
}

/// The body of a read, or of an error that includes the record.
#[derive(Debug, Deserialize)]
pub(super) struct RecordBody {
    /// Every concurrent value.
    #[serde(default)]
    pub(super) value: Vec<Box<RawValue>>,
    /// The type of a single counter, set or map.
    #[serde(rename = "type")]
    kind: Option<String>,
    /// The type of each value in a conflict; null for a plain value.
    #[serde(default)]
    types: Vec<Option<String>>,
    /// The fields of a map that have concurrent values.
    #[serde(default)]
    conflicts: BTreeMap<String, Vec<Box<RawValue>>>,
    /// The clock that covers exactly these values. It is empty if only some entries are shown.
    #[serde(default)]
    pub(super) clock: String,
    /// The number of all entries, if only some are shown.
    pub(super) entries: Option<u64>,
    /// The expiry time of each value, if any of them expires.
    #[serde(default)]
    expires: Vec<Option<String>>,
    /// The time of each value's last write, if the request has asked for it.
    #[serde(default)]
    written: Vec<Option<String>>,
}

/// The time of the value at this place and a tab, or nothing if the times were not asked for.
pub(super) fn written_column(times: &[Option<String>], place: usize) -> String {
    let time = times.get(place).map(|it| it.as_deref().unwrap_or("-"));
    time.map_or_else(String::new, |time| printable(time) + "\t")
}

/// Reads a key, and prints its values.
pub(super) async fn get(args: Get, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let entry = |name: &String| format!("entry={}", segment(name));
    let entries = args.entries.iter().map(entry);
    let parameters = entries.chain(args.written.then(|| WRITTEN.to_owned()));
    let answer = args.record.ask("GET", None, parameters, streams).await?;
    if answer.status == 404 {
        let record = &args.record;
        record.suggest_redis_key(&record.key, streams).await?;
    }
    args.record.show_refusal(&answer, streams)?;
    let found = RecordBody::of(&answer)?;
    let values = found.value.len();
    if args.one && values > 1 {
        return Err(CliError::Conflict(values));
    }
    if args.entries.is_empty() {
        return args.record.show_values(&found, &answer, streams);
    }
    let present = found.entry_names()?;
    args.record.show_values(&found, &answer, streams)?;
    let absent = args.entries.into_iter().find(|it| !present.contains(it));
    absent.map_or(Ok(()), |name| Err(CliError::NoEntry(name)))
}

impl RecordBody {
    /// Parses an answer. One with neither a clock nor acknowledgements is not from a node.
    pub(super) fn of(answer: &Answer) -> serde_json::Result<Self> {
        let body: Self = serde_json::from_slice(&answer.body)?;
        if body.clock.is_empty() && answer.acks.is_none() {
            return Err(serde::de::Error::missing_field("clock"));
        }
        Ok(body)
    }

    /// The type and the JSON of each value that is not plain.
    pub(super) fn typed_values(&self) -> impl Iterator<Item = (&str, &str)> {
        let values = self.types.iter().chain([&self.kind]).zip(&self.value);
        values.filter_map(|(kind, value)| Some((kind.as_deref()?, value.get())))
    }

    /// The error for a command that needs another type.
    pub(super) fn wrong_type(&self, wanted: &'static str) -> CliError {
        let found = type_names(self.kind.as_deref(), &self.types);
        CliError::WrongType { wanted, found }
    }

    /// The members and fields that are shown. Fails if no value has entries.
    fn entry_names(&self) -> Result<BTreeSet<String>, CliError> {
        let mut all = None::<BTreeSet<String>>;
        for (kind, json) in self.typed_values() {
            let names: Vec<String> = match kind {
                "set" => serde_json::from_str(json)?,
                "map" | "sorted_set" => {
                    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
                    fields.into_keys().collect()
                }
                _ => continue,
            };
            all.get_or_insert_default().extend(names);
        }
        all.ok_or_else(|| self.wrong_type("set, map or sorted set"))
    }
}

impl QuorumArgs {
    /// A quorum above N counts as N.
    pub(super) const ALL_REPLICAS: Self = Self {
        quorum: Some(NonZeroU32::MAX),
        mode: None,
    };

    pub(super) fn is_one(&self) -> bool {
        self.quorum == Some(NonZeroU32::MIN)
    }

    /// Counts only owners, unless the user has chosen a quorum.
    pub(super) fn default_to_strict(&mut self) {
        if self.quorum.is_none() {
            self.mode = Some(Mode::Strict);
        }
    }

    /// The query parameters for these options.
    pub(super) fn parameters(&self) -> impl Iterator<Item = String> {
        let quorum = self.quorum.map(|n| format!("quorum={n}"));
        let mode = self.mode.map(|Mode::Strict| "mode=strict".to_owned());
        quorum.into_iter().chain(mode)
    }
}

impl RecordArgs {
    pub(super) async fn read(&self, streams: &mut Streams<'_>) -> Result<Answer, CliError> {
        self.ask("GET", None, None, streams).await
    }

    /// Sends a request for the key, and returns any answer, also an error.
    pub(super) async fn ask(
        &self,
        method: &'static str,
        body: Option<Vec<u8>>,
        parameters: impl IntoIterator<Item = String>,
        streams: &mut Streams<'_>,
    ) -> Result<Answer, CliError> {
        let request = Request {
            method,
            path: self.path(parameters),
            fields: match method {
                "GET" => String::new(),
                // A write that is retried is then applied once.
                _ => idempotency_key()?,
            },
            body,
        };
        self.send(&request, streams).await
    }

    pub(super) async fn send(
        &self,
        request: &Request,
        streams: &mut Streams<'_>,
    ) -> Result<Answer, CliError> {
        let credentials = self.at.credentials()?;
        let how = (&credentials, self.at.timeout.timeout);
        ask(&self.at.endpoints, how, request, streams.stderr).await
    }

    /// Prints a hint if the key `missing` exists in Redis database 0, as the record `redis/0/<missing>`.
    pub(super) async fn suggest_redis_key(
        &self,
        missing: &str,
        streams: &mut Streams<'_>,
    ) -> Result<(), CliError> {
        // The token may not be allowed to read that record. A script with a token therefore skips the
        // lookup, so that it does not fill the node's log with refusals.
        let may_be_refused = self.at.token_file.is_some() && !streams.is_terminal;
        if missing.starts_with("redis/") || may_be_refused {
            return Ok(());
        }
        let key = format!("redis/0/{missing}");
        // With `entry`, a large set or map is not sent whole.
        let request = Request::get(format!("/v1/{}?entry=0", segment(&key)));
        let how = (&self.at.credentials()?, self.at.timeout.timeout);
        let answer = ask(&self.at.endpoints, how, &request, &mut std::io::sink()).await;
        if answer.is_ok_and(|answer| answer.is_success()) {
            let (missing, key) = (printable(missing), quoted(&printable(&key)));
            writeln!(
                streams.stderr,
                "Redis clients have a key {missing}; to read it: quorate get {key}"
            )?;
        }
        Ok(())
    }

    pub(super) fn path(&self, parameters: impl IntoIterator<Item = String>) -> String {
        let query: Vec<String> = self.quorum.parameters().chain(parameters).collect();
        let mark = if query.is_empty() { "" } else { "?" };
        format!("/v1/{}{mark}{}", segment(&self.key), query.join("&"))
    }

    /// Prints each value as one line of JSON, or the whole answer with `-o json`. The type, the
    /// clock and hints on conflicts go to standard error.
    pub(super) fn show_values(
        &self,
        found: &RecordBody,
        answer: &Answer,
        streams: &mut Streams<'_>,
    ) -> Result<(), CliError> {
        if self.output.is_json() {
            return Ok(line(streams.data, &answer.body)?);
        }
        for (place, value) in found.value.iter().enumerate() {
            writeln!(
                streams.data,
                "{}{}",
                written_column(&found.written, place),
                readable(value.get(), streams.is_terminal)
            )?;
        }
        streams.data.flush()?;
        let texts = found.value.iter().filter_map(|value| as_text(value.get()));
        for (media, _) in texts.filter(|_| streams.is_terminal) {
            writeln!(streams.stderr, "content type: {}", printable(&media))?;
        }
        if let values @ 2.. = found.value.len() {
            writeln!(
                streams.stderr,
                "{values} values are in conflict, one per line; to merge them, write a \
                 replacement: quorate put KEY VALUE --clock CLOCK"
            )?;
        }
        for (name, values) in &found.conflicts {
            let values: Vec<String> = values.iter().map(|one| one_line(one.get())).collect();
            writeln!(
                streams.stderr,
                "the field {name:?} has concurrent values, and the latest is shown: {}; to choose \
                 one: quorate field set KEY NAME VALUE",
                values.join(", ")
            )?;
        }
        if found.kind.is_some() || !found.types.is_empty() {
            let names = type_names(found.kind.as_deref(), &found.types);
            writeln!(streams.stderr, "type: {names}")?;
        }
        if let Some(entries) = found.entries {
            writeln!(streams.stderr, "entries: {entries}")?;
        }
        if !found.clock.is_empty() {
            writeln!(streams.stderr, "clock: {}", found.clock)?;
        }
        for expires in found.expires.iter().flatten() {
            writeln!(streams.stderr, "expires: {}", printable(expires))?;
        }
        show_acks(answer, streams)
    }

    /// Fails if the answer is an error. With `-o json`, prints its body first.
    pub(super) fn show_refusal(
        &self,
        answer: &Answer,
        streams: &mut Streams<'_>,
    ) -> Result<(), CliError> {
        if answer.is_success() {
            return Ok(());
        }
        if self.output.is_json() {
            line(streams.data, &answer.body)?;
            streams.data.flush()?;
        }
        Err(answer.refusal())
    }
}

/// Names the `type` of an answer, or its `types` in the order of its values.
pub(super) fn type_names(kind: Option<&str>, types: &[Option<String>]) -> String {
    let name = |kind: Option<&str>| printable(kind.unwrap_or("plain"));
    if types.is_empty() {
        return name(kind);
    }
    let names: Vec<String> = types.iter().map(|kind| name(kind.as_deref())).collect();
    names.join(",")
}

/// Parses a time of at least one second, into seconds.
pub(super) fn ttl(text: &str) -> Result<u64, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match text.strip_prefix(number).unwrap_or_default() {
        "" | "s" => Some(1),
        "m" | "min" => Some(60),
        "h" => Some(3_600),
        "d" => Some(86_400),
        _ => None,
    };
    let seconds = number.trim_end().parse::<u64>().ok();
    let seconds = seconds.zip(unit).and_then(|(n, unit)| n.checked_mul(unit));
    let seconds = seconds.filter(|seconds| *seconds > 0);
    seconds.ok_or("must be a number of seconds, or a duration such as 30m, 12h or 7d")
}

/// Parses a time like `ttl`, and returns it as a `Duration`.
pub(super) fn duration(text: &str) -> Result<Duration, &'static str> {
    ttl(text).map(Duration::from_secs)
}

/// An `Idempotency-Key` header line with a random key.
pub(super) fn idempotency_key() -> Result<String, CliError> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)?;
    Ok(format!("idempotency-key: {}\r\n", hex(&id)))
}

/// Prints how many replicas acknowledged the request.
pub(super) fn show_acks(answer: &Answer, streams: &mut Streams<'_>) -> Result<(), CliError> {
    if let Some(acks) = &answer.acks {
        writeln!(streams.stderr, "acks: {acks}")?;
    }
    Ok(())
}

/// A value as one line of JSON. On a terminal, bytes that are text become a string instead of base64.
pub(super) fn readable(json: &str, is_terminal: bool) -> String {
    match is_terminal.then(|| as_text(json)).flatten() {
        Some((_, text)) => serde_json::Value::from(text).to_string(),
        None => one_line(json),
    }
}

/// The media type and the content of bytes that are printable text.
fn as_text(json: &str) -> Option<(String, String)> {
    let (media, bytes) = unwrapped(json.as_bytes())?;
    let is_binary = |one: char| one.is_control() && !"\t\r\n".contains(one);
    let text = str::from_utf8(&bytes)
        .ok()
        .filter(|text| !text.contains(is_binary))?;
    Some((
        String::from_utf8_lossy(&media).into_owned(),
        text.to_owned(),
    ))
}

/// Puts JSON on one line. This is safe because a line break in JSON is always white space.
pub(super) fn one_line(json: &str) -> String {
    json.replace(['\n', '\r'], " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        record: RecordArgs,
        parameters: Vec<String>,
    }

    #[test]
    fn a_time_is_seconds_or_has_its_unit() {
        let rows = [
            ("90", Some(90)),
            ("90s", Some(90)),
            (" 30M ", Some(1_800)),
            ("5 min", Some(300)),
            ("12h", Some(43_200)),
            ("7d", Some(604_800)),
            ("0", None),
            ("1.5h", None),
            ("-1", None),
            ("1w2", None),
            ("h", None),
            ("", None),
            ("99999999999999999999", None),
            ("9999999999999999999d", None),
        ];
        for (text, seconds) in rows {
            assert_eq!(ttl(text).ok(), seconds, "{text}");
        }
    }

    #[test]
    fn a_key_and_its_options_become_a_path() {
        let rows: [(&[&str], &str); 5] = [
            (&["a/b"], "/v1/a%2Fb"),
            (&["k", "ttl=7200", "-q", "1"], "/v1/k?quorum=1&ttl=7200"),
            (&["k", "--quorum", "3"], "/v1/k?quorum=3"),
            (
                &["k", "-q", "1", "--mode", "strict"],
                "/v1/k?quorum=1&mode=strict",
            ),
            (&["--", "-k"], "/v1/-k"),
        ];
        for (args, want) in rows {
            let line = Line::try_parse_from([&["get"], args].concat()).unwrap();
            assert_eq!(line.record.path(line.parameters), want);
        }
    }

    #[test]
    fn zero_is_refused_in_plain_words() {
        let refused = Line::try_parse_from(["get", "k", "-q", "0"]).err().unwrap();
        assert!(refused.to_string().contains("must be a positive integer"));
    }

    #[test]
    fn only_a_terminal_gets_bytes_as_text() {
        let rows = [
            ("aGkKw6Q=", Some(r#""hi\nä""#)),
            ("/w==", None),
            ("G1sySg==", None),
            ("wps=", None),
        ];
        for (base64, text) in rows {
            let json = format!(r#"{{"type":"text/plain","base64":"{base64}"}}"#);
            assert_eq!(readable(&json, true), text.unwrap_or(&json));
            assert_eq!(readable(&json, false), json);
        }
    }

    #[test]
    fn a_value_of_several_lines_becomes_one() {
        assert_eq!(
            one_line("{\n\"a\": 1,\r\n\"b\": \"\\n\"}"),
            "{ \"a\": 1,  \"b\": \"\\n\"}"
        );
    }
}
