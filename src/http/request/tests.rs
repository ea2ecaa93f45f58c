//! Requests that are taken, byte for byte, and requests that are refused.

use actix_web::http::header::{self, HeaderName, HeaderValue};

use super::*;
use crate::text::percent_decoded;

fn headers(rows: &[(HeaderName, &str)]) -> HeaderMap {
    let pair =
        |(name, value): &(HeaderName, &str)| (name.clone(), HeaderValue::from_str(value).unwrap());
    rows.iter().map(pair).collect()
}

fn json() -> HeaderMap {
    headers(&[(header::CONTENT_TYPE, "application/json")])
}

type Fields = (Option<Bytes>, Option<String>);

fn try_parse(body: impl Into<Bytes>, kind: WriteKind) -> Result<Fields, ApiError> {
    let (body, clock) = value_and_clock(kind, &json(), &body.into(), None, &Limits::default())?;
    Ok((body.value().cloned(), clock))
}

fn parse(body: impl Into<Bytes>, kind: WriteKind) -> Result<Fields, Code> {
    try_parse(body, kind).map_err(|e| e.code())
}

fn nested(depth: usize) -> String {
    // The object itself is one level.
    let (open, close) = ("[".repeat(depth - 1), "]".repeat(depth - 1));
    format!("{{\"value\":{open}{close}}}")
}

/// Seed defect 24: a missing value was stored as null, and a large body was a 500.
#[test]
fn seed_defect_24_bodies_are_one_object_with_the_fields_of_the_call() {
    let rows: &[(&[u8], Option<Code>)] = &[
        (b"{\"value\":1}", None),
        (b" {\n\"value\" :\t1 } ", None),
        (b"{\"v\\u0061lue\":1}", None),
        (b"", Some(Code::BodyInvalid)),
        (b"null", Some(Code::BodyInvalid)),
        (b"[]", Some(Code::BodyInvalid)),
        (b"\"x\"", Some(Code::BodyInvalid)),
        (b"{\"value\":1", Some(Code::BodyInvalid)),
        (b"{\"value\":1}x", Some(Code::BodyInvalid)),
        (b"{\"value\":1}{\"value\":1}", Some(Code::BodyInvalid)),
        (b"\xef\xbb\xbf{\"value\":1}", Some(Code::BodyInvalid)),
        (b"{\"value\":NaN}", Some(Code::BodyInvalid)),
        (b"{\"value\":\"\xff\"}", Some(Code::BodyInvalid)),
        (b"{\"value\":\"a\nb\"}", Some(Code::BodyInvalid)),
        (b"{\"value\":01}", Some(Code::BodyInvalid)),
        (b"{\"value\":1,}", Some(Code::BodyInvalid)),
        (b"{'value':1}", Some(Code::BodyInvalid)),
        (b"{\"value\":1,\"value\":1}", Some(Code::FieldRepeated)),
        (
            b"{\"value\":1,\"v\\u0061lue\":1}",
            Some(Code::FieldRepeated),
        ),
        (b"{\"value\":1,\"valu\":1}", Some(Code::FieldUnknown)),
        (b"{\"Value\":1}", Some(Code::FieldUnknown)),
        (b"{\"value\":1,\"clock\":\"\"}", Some(Code::FieldUnknown)),
    ];
    for (body, expected) in rows {
        let outcome = parse(body.to_vec(), WriteKind::Create).err();
        assert_eq!(outcome, *expected, "{}", body.escape_ascii());
    }
    let rows = [
        ("{}", WriteKind::Create, Err(Code::ValueRequired)),
        ("{}", WriteKind::Delete, Ok((None, None))),
        ("", WriteKind::Delete, Ok((None, None))),
        ("{\"value\":1}", WriteKind::Delete, Err(Code::FieldUnknown)),
    ];
    for (body, kind, expected) in rows {
        assert_eq!(parse(body, kind), expected, "{body}");
    }
}

#[test]
fn what_is_no_json_is_told_with_its_place() {
    let rows = [
        ("{\"value\": x}", "line 1, column 11"),
        ("{\"value\":1", "line 1, column 10"),
        ("{\n  \"value\": 1,\n}", "line 3, column 1"),
        ("[1]", "line 1, column 1"),
    ];
    for (body, place) in rows {
        let told = try_parse(body, WriteKind::Create).unwrap_err().to_string();
        assert!(told.ends_with(place), "{body}: {told}");
    }
}

#[test]
fn a_value_is_kept_byte_for_byte() {
    for value in [
        "null",
        "\"\"",
        "0",
        "false",
        "{}",
        "[]",
        "1e400",
        "18446744073709551617",
        "0.1",
        "-0",
        "0.10",
        "1E+2",
        "{ \"b\" : 1,\t\"a\":[ ] }",
        "\"\\u00e9\\ud83d\\n\"",
        "\"é\"",
        "{\"a\":1,\"a\":2}",
    ] {
        let body = format!("{{\"value\":  {value} \n}}");
        let (kept, _) = parse(body, WriteKind::Create).unwrap();
        assert_eq!(kept.as_deref(), Some(value.as_bytes()));
    }
}

#[test]
fn the_first_stranger_is_named() {
    let body = Bytes::from_static(b"{\"colo\\u0000ur\":1,\"value\":1,\"x\":2}");
    let refused = try_parse(body, WriteKind::Create).unwrap_err();
    assert_eq!(refused.to_string(), "Unknown field: colo\\x00ur");
}

#[test]
fn depth_counts_brackets_outside_of_texts() {
    let brackets = format!("{{\"value\":\"\\\"{}\"}}", "[".repeat(1000));
    let rows = [
        (nested(127), None),
        (nested(128), None),
        (nested(129), Some(Code::BodyTooDeep)),
        (nested(100_000), Some(Code::BodyTooDeep)),
        (
            format!("{{\"value\":{}", "[".repeat(100_000)),
            Some(Code::BodyTooDeep),
        ),
        (brackets, None),
    ];
    for (i, (body, expected)) in rows.into_iter().enumerate() {
        assert_eq!(parse(body, WriteKind::Create).err(), expected, "row {i}");
    }
}

#[test]
fn a_clock_is_a_text_and_a_put_may_say_that_it_has_none() {
    let (none, invalid) = (Ok(None), Err(Code::ClockInvalid));
    let text = |clock: &str| Ok(Some(clock.to_owned()));
    let rows = [
        ("", none.clone(), none.clone()),
        (",\"clock\":null", none.clone(), invalid.clone()),
        (",\"clock\":\"\"", none, text("")),
        (",\"clock\":\"e3\\u0030=\"", text("e30="), text("e30=")),
        (",\"clock\":7", invalid.clone(), invalid.clone()),
        (",\"clock\":{\"node\":1}", invalid.clone(), invalid.clone()),
        (",\"clock\":\"\\ud800\"", invalid.clone(), invalid),
    ];
    for (clock, of_put, of_delete) in rows {
        let put = parse(format!("{{\"value\":1{clock}}}"), WriteKind::Put);
        assert_eq!(put.map(|(_, clock)| clock), of_put, "{clock}");
        let body = format!("{{{}}}", clock.trim_start_matches(','));
        let delete = parse(body, WriteKind::Delete);
        assert_eq!(delete.map(|(_, clock)| clock), of_delete, "{clock}");
    }
}

#[test]
fn a_delete_has_one_clock_in_its_body_or_in_its_query() {
    let rows = [
        ("", Some("a"), Ok(Some("a"))),
        ("{\"clock\":\"a\"}", Some("a"), Ok(Some("a"))),
        ("{\"clock\":\"a\"}", None, Ok(Some("a"))),
        ("{\"clock\":\"a\"}", Some("b"), Err(Code::ClockInvalid)),
        ("{}", None, Ok(None)),
    ];
    for (body, in_query, expected) in rows {
        let (body, in_query) = (Bytes::from(body), in_query.map(str::to_owned));
        let limits = Limits::default();
        let parsed = value_and_clock(WriteKind::Delete, &json(), &body, in_query, &limits);
        let clock = parsed.map(|(_, clock)| clock).map_err(|e| e.code());
        assert_eq!(clock, expected.map(|clock| clock.map(str::to_owned)));
    }
}

#[test]
fn a_body_is_declared_as_plain_json() {
    type Row<'a> = (&'a [(HeaderName, &'a str)], Option<Code>);
    let body = Bytes::from_static(b"{\"value\":1}");
    let limits = Limits::default();
    let rows: &[Row<'_>] = &[
        (&[(header::CONTENT_TYPE, "application/json")], None),
        (
            &[(header::CONTENT_TYPE, "Application/JSON; charset=utf-8")],
            None,
        ),
        (
            &[(header::CONTENT_TYPE, "application/json;charset=\"UTF-8\"")],
            None,
        ),
        (&[(header::CONTENT_TYPE, "application/json;")], None),
        (
            &[(header::CONTENT_TYPE, "application/json ; Charset = utf8 ;")],
            None,
        ),
        (
            &[(header::CONTENT_TYPE, "application/json; charset='us-ascii'")],
            None,
        ),
        (
            &[(header::CONTENT_TYPE, "application/json; version=1")],
            None,
        ),
        (
            &[(header::CONTENT_TYPE, "application/json; v=1; charset=")],
            Some(Code::ContentTypeUnsupported),
        ),
        (&[], Some(Code::ContentTypeUnsupported)),
        (
            &[(header::CONTENT_TYPE, "text/plain")],
            Some(Code::ContentTypeUnsupported),
        ),
        (
            &[(header::CONTENT_TYPE, "application/json; charset=utf-16")],
            Some(Code::ContentTypeUnsupported),
        ),
        (
            &[(header::CONTENT_TYPE, "multipart/form-data; boundary=x")],
            Some(Code::ContentTypeUnsupported),
        ),
        (
            &[
                (header::CONTENT_TYPE, "application/json"),
                (header::CONTENT_ENCODING, "gzip"),
            ],
            Some(Code::ContentEncodingUnsupported),
        ),
        (
            &[
                (header::CONTENT_TYPE, "application/json"),
                (header::CONTENT_ENCODING, "identity"),
            ],
            None,
        ),
    ];
    for (rows, expected) in rows {
        let outcome = value_and_clock(WriteKind::Create, &headers(rows), &body, None, &limits);
        assert_eq!(outcome.err().map(|e| e.code()), *expected, "{rows:?}");
    }
}

#[test]
fn a_value_over_the_limit_is_refused() {
    let limit = Limits::default().value_bytes;
    for (length, expected) in [(limit, None), (limit + 1, Some(Code::ValueTooLarge))] {
        let body = format!("{{\"value\":\"{}\"}}", "x".repeat(length - 2));
        assert_eq!(parse(body, WriteKind::Create).err(), expected, "{length}");
    }
}

/// Seed defect 22: `quorum=abc` was a 500, and `quorum=0` could crash the process.
#[test]
fn seed_defect_22_a_quorum_is_a_positive_integer_or_refused() {
    for (raw, expected) in [
        ("quorum=1", 1),
        ("quorum=9", 9),
        ("quorum=002", 2),
        ("%71uorum=%32", 2),
        ("quorum=1000000000000000000000000000000", usize::MAX),
    ] {
        let query = Query::parse(Some(raw), None).unwrap();
        assert_eq!(query.quorum, Some(expected), "{raw}");
    }
    for raw in [
        "0", "000", "-1", "+1", "abc", "1.5", "", "%D9%A3", "0x2", "1%20", "1e3", "%zz",
    ] {
        let outcome = Query::parse(Some(&format!("quorum={raw}")), None);
        let code = outcome.map_err(|e| e.code());
        assert_eq!(code, Err(Code::ParameterInvalid), "{raw}");
    }
}

#[test]
fn unknown_and_repeated_parameters_are_named() {
    let rows: &[(&str, ApiError)] = &[
        ("quorum=1&quorum=1", Code::ParameterRepeated.about("quorum")),
        (
            "mode=strict&mode=strict",
            Code::ParameterRepeated.about("mode"),
        ),
        (
            "mode=fast",
            Code::ParameterInvalid.about("mode must be strict or strong"),
        ),
        ("Quorum=1", Code::ParameterUnknown.about("Quorum")),
        ("quorum=1&", Code::ParameterUnknown.about("")),
        ("clock=e30%3D", Code::ParameterUnknown.about("clock")),
    ];
    for (raw, expected) in rows {
        let outcome = Query::parse(Some(raw), None).unwrap_err();
        assert_eq!(outcome.to_string(), expected.to_string(), "{raw}");
        assert_eq!(outcome.code(), expected.code(), "{raw}");
    }
}

#[test]
fn a_clock_keeps_its_plus_signs() {
    let query = Query::parse(Some("clock=a+b/c%3D&mode=strict"), Some(WriteKind::Put)).unwrap();
    assert_eq!(query.clock.as_deref(), Some("a+b/c="));
    assert_eq!(query.mode, Some(RequestMode::Strict));
    assert_eq!(
        Query::parse(Some(""), Some(WriteKind::Put)).unwrap(),
        Query::default()
    );
    assert_eq!(
        Query::parse(None, Some(WriteKind::Put)).unwrap(),
        Query::default()
    );
}

/// Seed defect 10: the decoded key was pasted into another URL. Here it is bytes from the first
/// line on, and distinct escapes stay distinct keys.
#[test]
fn seed_defect_10_a_path_names_one_key_or_none() {
    let long = format!("/v1/{}", "%6B".repeat(1024));
    let too_long = format!("/v1/{}", "k".repeat(1025));
    let k = "k".repeat(1024);
    let rows: &[(&str, Result<&[u8], Code>)] = &[
        ("/v1/luke", Ok(b"luke")),
        ("/v1/a%2Fb", Ok(b"a/b")),
        ("/v1/a%252Fb", Ok(b"a%2Fb")),
        ("/v1/a/b", Ok(b"a/b")),
        ("/v1//a/", Ok(b"/a/")),
        ("/v1/", Err(Code::NoSuchResource)),
        ("/v1", Err(Code::NoSuchResource)),
        ("/%76%31/luke", Err(Code::NoSuchResource)),
        (
            "/v1/data%3Ffrom%3D0%26to%3D1023",
            Ok(b"data?from=0&to=1023"),
        ),
        ("/v1/%FF", Ok(b"\xff")),
        ("/v1/%C0%AF", Ok(b"\xc0\xaf")),
        ("/v1/%ED%A0%80", Ok(b"\xed\xa0\x80")),
        ("/v1/%00", Ok(b"\0")),
        ("/v1/a+b", Ok(b"a+b")),
        ("/v1/..", Ok(b"..")),
        ("/v1/%2e%2e", Ok(b"..")),
        ("/v1/..%2f..%2fetc", Ok(b"../../etc")),
        ("/v1/%zz", Err(Code::KeyInvalid)),
        ("/v1/%", Err(Code::KeyInvalid)),
        ("/v1/%2", Err(Code::KeyInvalid)),
        (&long, Ok(k.as_bytes())),
        (&too_long, Err(Code::KeyTooLong)),
    ];
    for (path, expected) in rows {
        let outcome = key_below("/v1/", path);
        let outcome = outcome.as_ref().map(|key| key.as_bytes().as_ref());
        assert_eq!(outcome.map_err(ApiError::code), *expected, "{path}");
    }
}

#[test]
fn composed_and_decomposed_letters_are_two_keys() {
    let of = |path| key_below("/v1/", path).unwrap();
    assert_ne!(of("/v1/%C3%A9"), of("/v1/e%CC%81"));
}

#[test]
fn escapes_decode_once_and_broken_ones_not_at_all() {
    let rows: &[(&str, Option<&[u8]>)] = &[
        ("plain", Some(b"plain")),
        ("", Some(b"")),
        ("a%2Fb", Some(b"a/b")),
        ("a%2fb", Some(b"a/b")),
        ("a%252Fb", Some(b"a%2Fb")),
        ("%FF%00%0d", Some(b"\xff\0\r")),
        ("a+b", Some(b"a+b")),
        ("%", None),
        ("%2", None),
        ("a%zz", None),
        ("%+1", None),
        ("%%41", None),
    ];
    for (text, expected) in rows {
        assert_eq!(percent_decoded(text).as_deref(), *expected, "{text}");
    }
}

#[test]
fn an_idempotency_key_is_short_and_visible() {
    let named = |keys: &[&str]| {
        let name = HeaderName::from_static("idempotency-key");
        headers(
            &keys
                .iter()
                .map(|key| (name.clone(), *key))
                .collect::<Vec<_>>(),
        )
    };
    for good in ["a", "7f3c-42~!", &"x".repeat(128)] {
        let outcome = idempotency_key(&named(&[good]));
        assert!(outcome.unwrap().is_some(), "{good}");
    }
    let twice = named(&["a", "a"]);
    let bad = ["", "a b", "\u{e4}", &"x".repeat(129)].map(|v| named(&[v]));
    for headers in bad.into_iter().chain([twice]) {
        let outcome = idempotency_key(&headers).map_err(|e| e.code());
        assert_eq!(outcome, Err(Code::HeaderInvalid), "{headers:?}");
    }
    assert_eq!(idempotency_key(&HeaderMap::new()).unwrap(), None);
}

#[test]
fn a_request_is_named_by_all_that_it_asks_for() {
    let name = |kind, json: &[u8], clock| {
        AskedWrite {
            kind,
            json,
            clock: Some(clock),
            ttl: None,
        }
        .identified(7)
    };
    let first = name(WriteKind::Put, b"1", "e30=");
    assert_eq!(first, name(WriteKind::Put, b"1", "e30="));
    assert_eq!(first.id, 7);
    for other in [
        name(WriteKind::Create, b"1", "e30="),
        name(WriteKind::Put, b"2", "e30="),
        name(WriteKind::Put, b"1", "e31="),
        name(WriteKind::Put, b"e30=", "1"),
    ] {
        assert_ne!(first.fingerprint, other.fingerprint);
    }
}
