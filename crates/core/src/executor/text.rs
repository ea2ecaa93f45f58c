//! The strings of Redis clients, which are any bytes, in stored form and back. REST shows them as a
//! reader expects: a whole number as a number, other UTF-8 as a string, the rest as bytes.

use bytes::Bytes;
use memchr::memchr;

use crate::dynamo::record::{Body, Shape};
use crate::limits::VALUE_BYTES;
use crate::text::append_string;
pub use crate::text::{name_of, stored_name};
use crate::wire::value::{json, unwrapped};

const BYTES: &[u8] = b"application/octet-stream";

/// Room for the quotes and the escapes of a JSON string.
const USUAL_MARKS: usize = 16;

/// The value to store for a string.
pub fn stored_string(text: Bytes) -> Body {
    if whole_number(&text).is_some() {
        return Body::Value(text);
    }
    let short = (text.len() <= VALUE_BYTES).then(|| str::from_utf8(&text).ok());
    let json = short.flatten().map(|text| {
        let mut json = Vec::with_capacity(text.len() + USUAL_MARKS);
        append_string(&mut json, text);
        json
    });
    match json.filter(|json| json.len() <= VALUE_BYTES) {
        Some(json) => Body::Value(json.into()),
        None => Body::Value(text).with_media(Some(Bytes::from_static(BYTES))),
    }
}

/// The JSON to store for the value of a field.
pub fn stored_field(text: &[u8]) -> Bytes {
    json(Shape::Plain(&stored_string(Bytes::copy_from_slice(text))))
}

/// The string of stored JSON: the content of a string, the bytes of their longer form, or else the
/// JSON itself.
pub fn string_of(json: &Bytes) -> Bytes {
    let text = match json.trim_ascii() {
        [b'"', plain @ .., b'"'] if memchr(b'\\', plain).is_none() => Some(json.slice_ref(plain)),
        [b'"', escaped @ .., b'"'] if let Some(text) = without_backslashes(escaped) => Some(text),
        [b'"', ..] => serde_json::from_slice::<String>(json).ok().map(Bytes::from),
        [b'{', ..] => unwrapped(json).map(|(_, bytes)| bytes),
        _ => None,
    };
    text.unwrap_or_else(|| json.clone())
}

/// The content of a JSON string whose only escapes are those of quotes and backslashes, as in a stored JSON document.
fn without_backslashes(mut escaped: &[u8]) -> Option<Bytes> {
    let mut text = Vec::with_capacity(escaped.len());
    while let Some(at) = memchr(b'\\', escaped) {
        let (plain, [_, special @ (b'"' | b'\\'), rest @ ..]) = escaped.split_at(at) else {
            return None;
        };
        text.extend_from_slice(plain);
        text.push(*special);
        escaped = rest;
    }
    text.extend_from_slice(escaped);
    Some(text.into_boxed_slice().into())
}

/// Parses a 64-bit number in its only form: no plus, no leading zero, no white space.
pub fn whole_number(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'0'] => return Some(0),
        [b'1'..=b'9', ..] => (1, text),
        [b'-', digits @ ..] if matches!(digits, [b'1'..=b'9', ..]) => (-1, digits),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |sum, byte| {
        let digit = i64::from(char::from(*byte).to_digit(10)?);
        sum.checked_mul(10)?.checked_add(sign * digit)
    })
}

/// Parses a decimal number or the word for infinity; `None` also for a number that is too large or
/// too near to zero for 64 bits.
pub fn decimal(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text).ok()?;
    let number: f64 = text.parse().ok()?;
    let mut mantissa = text.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_lost =
        (number == 0.0 || number.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!number.is_nan() && !is_lost).then_some(number)
}

/// A number as C's `%g` prints it with so many significant digits.
pub fn general(number: f64, digits: usize) -> String {
    let rounded = format!("{number:.*e}", digits - 1);
    let Some((mantissa, Ok(exponent))) =
        (rounded.split_once('e')).map(|(m, e)| (m, e.parse::<isize>()))
    else {
        return rounded.to_lowercase();
    };
    let trimmed = |text: &str| match text.split_once('.') {
        Some(_) => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        None => text.to_owned(),
    };
    match (digits - 1)
        .checked_add_signed(-exponent)
        .filter(|_| exponent >= -4)
    {
        Some(places) => trimmed(&format!("{number:.places$}")),
        None => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}

/// The exact sum of two numbers without exponents, if it fits into 38 digits.
fn exact_sum(a: &[u8], b: &[u8]) -> Option<String> {
    let parts = |text| {
        Some(str::from_utf8(text).ok()?).map(|text| text.split_once('.').unwrap_or((text, "")))
    };
    let (a, b) = parts(a).zip(parts(b))?;
    let places = Some(a.1.len().max(b.1.len())).filter(|places| *places <= 17)?;
    let scaled = |(whole, fraction)| format!("{whole}{fraction:0<places$}").parse::<i128>().ok();
    let sum = scaled(a)?.checked_add(scaled(b)?)?;
    let digits = format!("{:0>width$}", sum.unsigned_abs(), width = places + 1);
    let (whole, fraction) = digits.split_at_checked(digits.len() - places)?;
    let text = format!("{}{whole}.{fraction}", if sum < 0 { "-" } else { "" });
    Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}

/// The sum of two decimal numbers, so that 0.1 and 0.2 give 0.3. Where it cannot be exact, it is
/// rounded to 15 digits. `None` if it is not finite.
pub fn decimal_sum(a: &[u8], b: &[u8]) -> Option<String> {
    if let Some(sum) = decimal(a).and(decimal(b)).and_then(|_| exact_sum(a, b)) {
        return Some(sum);
    }
    let (a, b) = decimal(a).zip(decimal(b))?;
    // The digits of the larger number count, or 10.1 - 10 would show the error of its last bit.
    let scale = format!("{:e}", a.abs().max(b.abs()));
    let exponent: i32 = scale.split_once('e')?.1.parse().ok()?;
    let places = usize::try_from(14 - exponent).unwrap_or(0).min(17);
    let sum: f64 = format!("{:.places$}", a + b).parse().ok()?;
    sum.is_finite().then(|| (sum + 0.0).to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_oneof, proptest};

    use super::*;

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            any::<Vec<u8>>(),
            any::<String>().prop_map(Vec::from),
            "\u{fffd}?[-0-9a-f\"\\\\ ]{0,6}".prop_map(Vec::from),
        ]
    }

    proptest! {
        #[test]
        fn any_bytes_come_back_and_are_valid_in_json(bytes in bytes()) {
            let (field, name) = (stored_field(&bytes), stored_name(&bytes));
            assert!(serde_json::from_slice::<serde_json::Value>(&field).is_ok());
            assert!(str::from_utf8(&name).is_ok());
            assert_eq!([string_of(&field), name_of(&name)], [&bytes[..], &bytes]);
        }

        #[test]
        fn a_text_is_escaped_as_serde_json_does_and_comes_back(text in r#"["\\a/é]{0,40}\n?"#) {
            let mut json = Vec::new();
            append_string(&mut json, &text);
            assert_eq!(&json, &serde_json::to_vec(&text).unwrap());
            assert_eq!(string_of(&json.into()), text);
        }

        #[test]
        fn a_whole_number_is_what_rust_prints(text in "[-+ ]?(922337203685477580|[0-9]{0,21})[0-9x]?") {
            let printed = text.parse::<i64>().ok().filter(|it| it.to_string() == text);
            assert_eq!(whole_number(text.as_bytes()), printed);
        }
    }

    #[test]
    fn numbers_are_printed_as_c_prints_them() {
        let rows = [
            (1.1, "1.1000000000000001"),
            (-0.0, "-0"),
            (100.0, "100"),
            (0.0001, "0.0001"),
            (0.00001, "1.0000000000000001e-05"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (number, text) in rows {
            assert_eq!(general(number, 17), text);
        }
    }

    #[test]
    fn decimal_sums_look_as_people_add_them() {
        let rows = [
            ("0.1", "0.2", Some("0.3")),
            ("12345678901234.56", "0.01", Some("12345678901234.57")),
            ("99.5", "+.5", Some("100")),
            ("-.25", "0.2", Some("-0.05")),
            ("10.1", "-10", Some("0.1")),
            ("5.0e3", "2.0e2", Some("5200")),
            ("-0.5", "0.5", Some("0")),
            ("9007199254740993", "2", Some("9007199254740995")),
            ("1", "inf", None),
            ("1e308", "1e308", None),
            ("1", "1e-5000", None),
            ("1", "0e-5000", Some("1")),
        ];
        for (a, b, sum) in rows {
            assert_eq!(
                decimal_sum(a.as_bytes(), b.as_bytes()).as_deref(),
                sum,
                "{a} + {b}"
            );
        }
    }
}
