//! Text: UTF-8 files, percent-encoding, hexadecimal, plurals, sizes, times and words of a shell.

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use memchr::memchr2;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Reads a text file.
pub fn read(path: &Path) -> io::Result<String> {
    decoded(&std::fs::read(path)?)
}

/// Decodes UTF-8, and removes a byte order mark.
///
/// # Errors
/// If the text is not UTF-8. The error names the encoding if it is known, or else the line.
pub fn decoded(bytes: &[u8]) -> io::Result<String> {
    let bytes = without_mark(bytes)?;
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let good = bytes.iter().take(error.valid_up_to());
        let line = good.filter(|byte| **byte == b'\n').count() + 1;
        invalid(format!("line {line} is not UTF-8: save the text as UTF-8"))
    })?;
    Ok(text.to_owned())
}

/// The same bytes without the byte order mark that some editors put before UTF-8.
///
/// # Errors
/// When the mark is that of UTF-16.
pub fn without_mark(bytes: &[u8]) -> io::Result<&[u8]> {
    if let [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] = bytes {
        let why = "the text is in UTF-16: save it as UTF-8";
        return Err(invalid(why.to_owned()));
    }
    Ok(bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes))
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Decodes percent escapes; `None` if a `%` is not followed by two hex digits. A `+` stays a `+`.
pub fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    let mut bytes = text.bytes();
    let mut out = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        out.push(match byte {
            b'%' => u8::try_from(digit()? << 4 | digit()?).ok()?,
            _ => byte,
        });
    }
    Some(out)
}

/// Appends a text as a JSON string. Most have no control character, and are copied in long pieces.
#[inline]
pub fn append_string(out: &mut Vec<u8>, text: &str) {
    // A search without an early exit takes many bytes in each step.
    if text.bytes().fold(u8::MAX, u8::min) < b' ' {
        let _never_fails = serde_json::to_writer(out, text);
        return;
    }
    out.push(b'"');
    let mut rest = text.as_bytes();
    while let Some(at) = memchr2(b'"', b'\\', rest)
        && let (plain, [special, after @ ..]) = rest.split_at(at)
    {
        out.extend_from_slice(plain);
        out.extend_from_slice(&[b'\\', *special]);
        rest = after;
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}

/// Formats each byte as two hex digits.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    let digits = digits.map(|digit| char::from_digit(digit.into(), 16));
    digits.map(Option::unwrap_or_default).collect()
}

/// Formats a number as sixteen hex digits, without an allocation.
pub fn hex_digits(number: u64) -> [u8; 16] {
    std::array::from_fn(|at| {
        let digit = (number >> (60 - 4 * at) & 15) as u8;
        digit + if digit < 10 { b'0' } else { b'a' - 10 }
    })
}

/// Reads what [`hex_digits`] has written.
pub fn hex_number(digits: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

/// Reads what [`hex`] has written.
pub fn hex_bytes(digits: &[u8]) -> Option<Vec<u8>> {
    let byte = |digits| u8::try_from(hex_number(digits)?).ok();
    digits.chunks(2).map(byte).collect()
}

/// Begins a name that is stored in hex digits.
const MARK: &str = "\u{fffd}";

/// The name to store for a member or a field. JSON can show it, since it is UTF-8.
pub fn stored_name(name: &[u8]) -> Bytes {
    if str::from_utf8(name).is_ok_and(|name| !name.starts_with(MARK)) {
        return Bytes::copy_from_slice(name);
    }
    (MARK.to_owned() + &hex(name)).into()
}

/// The member or field of a stored name.
pub fn name_of(stored: &Bytes) -> Bytes {
    let name = stored.strip_prefix(MARK.as_bytes()).and_then(hex_bytes);
    let name = name.filter(|name| stored_name(name) == stored);
    name.map_or_else(|| stored.clone(), Bytes::from)
}

/// Appends bytes as a JSON string. What is not UTF-8 is replaced.
pub fn write_text(out: &mut Vec<u8>, text: &[u8]) {
    append_string(out, &String::from_utf8_lossy(text));
}

/// Writes items between brackets, with commas between them.
pub fn write_all<T>(
    out: &mut Vec<u8>,
    [opening, closing]: [u8; 2],
    items: impl Iterator<Item = T>,
    write: impl Fn(&mut Vec<u8>, T),
) {
    out.push(opening);
    for (at, item) in items.enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(closing);
}

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Percent-encodes all bytes except letters, digits and `-._~`.
pub fn percent_encoded(bytes: &[u8]) -> String {
    percent_encode(bytes, RESERVED).collect()
}

/// The same, but `/` and `:` stay, for a prefix that people read.
pub fn percent_encoded_prefix(bytes: &[u8]) -> String {
    const IN_PREFIX: &AsciiSet = &RESERVED.remove(b'/').remove(b':');
    percent_encode(bytes, IN_PREFIX).collect()
}

/// A number with its noun, which gets an `s` unless the number is 1.
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// A text as one word of a shell command.
pub fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-:".contains(c);
    if text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Escapes control characters, so that foreign text cannot control the terminal.
pub fn printable(text: &str) -> String {
    let escaped = text.escape_debug().to_string();
    escaped.replace(r"\'", "'").replace(r#"\""#, "\"")
}

/// Formats a time in the largest unit of which it has at least two.
pub fn span(time: Duration) -> String {
    let units = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
    let seconds = time.as_secs();
    match units.into_iter().find(|(unit, _)| seconds >= 2 * unit) {
        Some((unit, name)) => format!("{} {name}", seconds / unit),
        None => format!("{} ms", time.as_millis()),
    }
}

/// Formats a size with a binary unit and one decimal.
pub fn bytes(count: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let Some((bits, unit)) = units.into_iter().find(|(bits, _)| count >> bits > 0) else {
        return format!("{count} B");
    };
    let tenths = (count >> (bits - 10)) * 10 / 1024;
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}

/// Formats sorted numbers, with consecutive ones as ranges.
pub fn ranges(numbers: impl Iterator<Item = u64>) -> String {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for n in numbers {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == n => *last = n,
            _ => runs.push((n, n)),
        }
    }
    let ranges = runs.into_iter().map(|(first, last)| {
        if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        }
    });
    ranges.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_told_in_the_unit_that_fits() {
        let rows = [
            (0, "0 B"),
            (1023, "1023 B"),
            (1536, "1.5 KiB"),
            (5 << 30, "5.0 GiB"),
        ];
        for (count, told) in rows {
            assert_eq!(bytes(count), told);
        }
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!(
            [0, 1, 11].map(|n| counted(n, "key")),
            ["0 keys", "1 key", "11 keys"]
        );
    }

    #[test]
    fn marks_are_no_text_and_other_encodings_are_named() {
        let rows: [(&[u8], Result<&str, &str>); 7] = [
            (b"", Ok("")),
            (b"a\r\nb\n", Ok("a\r\nb\n")),
            (b"\xEF\xBB\xBFa", Ok("a")),
            (b"a\xEF\xBB\xBF", Ok("a\u{feff}")),
            (b"\xFF\xFEa\0", Err("in UTF-16: save it as UTF-8")),
            (b"\xFE\xFF\0a", Err("in UTF-16: save it as UTF-8")),
            (b"a\nb\n\xFC\n", Err("line 3 is not UTF-8")),
        ];
        for (bytes, want) in rows {
            match (decoded(bytes), want) {
                (Ok(text), Ok(want)) => assert_eq!(text, want),
                (Err(error), Err(want)) => assert!(error.to_string().contains(want), "{error}"),
                (got, _) => panic!("{bytes:?}: {got:?}"),
            }
        }
    }

    #[test]
    fn a_word_is_quoted_only_if_a_shell_would_change_it() {
        let rows = [
            ("target/release/quorate", "target/release/quorate"),
            ("my data/ca.pem", "'my data/ca.pem'"),
            ("ada's/$x", r"'ada'\''s/$x'"),
        ];
        for (text, word) in rows {
            assert_eq!(quoted(text), word);
        }
    }
}
