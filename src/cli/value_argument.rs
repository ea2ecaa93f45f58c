//! Turns a value on the command line, or on standard input, into JSON.

use std::io::Read;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::failure::CliError;
use crate::terminal::Streams;
use crate::text::decoded;

/// Parses a value argument; `-` reads standard input. Text that is not JSON becomes a JSON string,
/// with a warning if it looks like JSON.
pub(super) fn value(argument: &str, streams: &mut Streams<'_>) -> Result<Box<RawValue>, CliError> {
    let mut text = argument.to_owned();
    if argument == "-" {
        let mut bytes = Vec::new();
        std::io::stdin().lock().read_to_end(&mut bytes)?;
        text = decoded(&bytes)?;
        if text.is_empty() {
            return Err(CliError::Usage(
                "standard input is empty: to store an empty string, pass '\"\"'",
            ));
        }
    }
    let text = text.strip_suffix('\n').unwrap_or(&text);
    if text.trim_start().starts_with(['{', '[', '"'])
        && let Err(why) = serde_json::from_str::<IgnoredAny>(text)
    {
        writeln!(
            streams.stderr,
            "the value looks like JSON but is invalid ({why}): storing it as a string"
        )?;
    }
    Ok(json_or_string(text)?)
}

fn json_or_string(text: &str) -> Result<Box<RawValue>, serde_json::Error> {
    RawValue::from_string(text.to_owned())
        .or_else(|_not_json| serde_json::value::to_raw_value(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_json_if_it_can_be_and_a_string_otherwise() {
        let rows = [
            ("7", "7"),
            (" {\"b\":1, \"a\":1e400} ", "{\"b\":1, \"a\":1e400}"),
            ("\"x\"", "\"x\""),
            ("null", "null"),
            ("Luke Skywalker", "\"Luke Skywalker\""),
            ("", "\"\""),
            ("nul", "\"nul\""),
            ("1 2", "\"1 2\""),
            ("1\u{a0}", "\"1\u{a0}\""),
            ("line\nbreak", "\"line\\nbreak\""),
        ];
        for (text, want) in rows {
            assert_eq!(json_or_string(text).unwrap().get(), want, "{text:?}");
        }
    }

    #[test]
    fn what_looks_like_json_and_is_none_is_told() {
        let rows = [
            ("{\"a\":1", Some("line 1 column 6")),
            ("{\n\"a\" 1}", Some("line 2 column 5")),
            ("[1,]", Some("line 1 column 4")),
            ("\"a\" and b", Some("line 1 column 5")),
            ("{\"a\":1}", None),
            (" [1]\n", None),
            ("\"{\"", None),
            ("plain text", None),
        ];
        for (text, note) in rows {
            let (mut data, mut stderr) = (Vec::new(), Vec::new());
            let mut streams = Streams {
                data: &mut data,
                stderr: &mut stderr,
                is_terminal: false,
            };
            assert!(value(text, &mut streams).is_ok());
            let said = String::from_utf8(stderr).unwrap();
            assert_eq!(said.is_empty(), note.is_none(), "{text}: {said}");
            assert!(said.contains(note.unwrap_or_default()), "{text}: {said}");
        }
    }
}
