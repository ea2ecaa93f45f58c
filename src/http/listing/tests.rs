//! What a list may be asked for, and how it is shown.

use std::sync::Arc;

use actix_web::HttpMessage;
use actix_web::test::TestRequest;
use bytes::Bytes;

use super::*;
use crate::actors::requests::request::Listed;
use crate::dynamo::key::Key;
use crate::dynamo::listing::Page;
use crate::dynamo::ring::ClusterId;
use crate::security::secret::Secret;
use crate::security::tokens::{Caller, Grant};
use crate::testing::fake::state;

fn parsed(query: &str) -> Result<List, Code> {
    let request = TestRequest::get().uri(&format!("/v1/?{query}"));
    parse(&request.to_http_request()).map_err(|error| error.code())
}

#[test]
fn a_query_says_which_keys_and_how() {
    let list = parsed("").unwrap();
    assert_eq!((list.range, list.limit), (KeyRange::default(), 1000));
    assert!(!list.with_values && !list.options.strict);
    let query = "prefix=a%2F&after=a/%FF&delimiter=/&limit=7&values=true&quorum=3&mode=strict";
    let list = parsed(query).unwrap();
    let range = KeyRange {
        prefix: Bytes::from_static(b"a/"),
        base: 2,
        after: Some(Bytes::from_static(b"a/\xff")),
        delimiter: Bytes::from_static(b"/"),
        sweep: None,
    };
    assert_eq!((list.range, list.limit), (range, 7));
    assert!(list.with_values && list.options.strict);
    assert_eq!(list.options.quorum, Some(3));
    assert_eq!(parsed("limit=99999999").unwrap().limit, 10_000);
    // As libraries write `a b+c`.
    assert_eq!(
        &parsed("prefix=a+b%2Bc").unwrap().range.prefix[..],
        b"a b+c"
    );
    assert_eq!(&parsed("prefix=&after=").unwrap().range.prefix[..], b"");
}

#[test]
fn a_caller_lists_what_it_may_read() {
    let granted = |prefixes: &[&str]| {
        let prefixes = prefixes.iter().map(|prefix| prefix.as_bytes().to_vec());
        Caller::new("shop", b"token", vec![Grant::Read], prefixes.collect()).unwrap()
    };
    let rows: [(&[&str], &str, &[&str]); 6] = [
        (&[""], "a", &["a"]),
        (&["cart/", "b/"], "", &["b/", "cart/"]),
        (&["cart/", "cart/eu/", "cart/"], "ca", &["cart/"]),
        (&["cart/", "cart/eu/"], "cart/e", &["cart/e"]),
        (&["cart/"], "b", &[]),
        (&["cart/"], "cart0", &[]),
    ];
    for (prefixes, asked, want) in rows {
        let request = TestRequest::get().uri(&format!("/v1/?prefix={asked}"));
        let request = request.to_http_request();
        request.extensions_mut().insert(Arc::new(granted(prefixes)));
        let within = parse(&request)
            .map(|list| list.within)
            .map_err(|e| e.code());
        let want: Vec<Bytes> = want.iter().map(|w| Bytes::from(*w)).collect();
        let want = if want.is_empty() {
            Err(Code::Forbidden)
        } else {
            Ok(want)
        };
        assert_eq!(within, want, "{prefixes:?} {asked}");
    }
}

#[test]
fn any_other_query_is_refused() {
    let long = format!("prefix={}", "k".repeat(1025));
    let rows = [
        ("limit=0", Code::ParameterInvalid),
        ("limit=ten", Code::ParameterInvalid),
        ("values=yes", Code::ParameterInvalid),
        ("delimiter=", Code::ParameterInvalid),
        ("mode=loose", Code::ParameterInvalid),
        ("time=now", Code::ParameterInvalid),
        ("time=optional&watch=true", Code::ParameterInvalid),
        ("quorum=0", Code::ParameterInvalid),
        ("prefix=%zz", Code::ParameterInvalid),
        (&long, Code::ParameterInvalid),
        ("prefix=a&prefix=a", Code::ParameterRepeated),
        ("clock=e30=", Code::ParameterUnknown),
        ("start=a", Code::ParameterUnknown),
    ];
    for (query, code) in rows {
        assert_eq!(parsed(query).map(|list| list.limit), Err(code), "{query}");
    }
    let delete = TestRequest::delete().uri("/v1/").to_http_request();
    let refused = parse(&delete).map(|list| list.limit).map_err(|e| e.code());
    assert_eq!(refused, Err(Code::MethodNotAllowed));
}

#[test]
fn a_refusal_names_the_method_or_the_value_to_use() {
    let rows = [
        ("many=read", "use POST with many=read"),
        ("import=keep", "use POST"),
        ("mode=a", "mode must be strict"),
        ("values=1", "values must be true or false"),
    ];
    for (query, advice) in rows {
        let request = TestRequest::get().uri(&format!("/v1/?{query}"));
        let refused = parse(&request.to_http_request()).unwrap_err().to_string();
        assert!(refused.contains(advice), "{refused}");
    }
}

fn page(keys: &[&'static [u8]], next: Option<&'static [u8]>) -> ListAnswer {
    let listed = |key: &&'static [u8]| Listed {
        expiries: Vec::new(),
        key: Key::new(Bytes::from_static(key)).unwrap(),
        siblings: 1,
        bytes: 3,
        state: None,
        types: Vec::new(),
    };
    Page {
        estimate: None,
        keys: keys.iter().map(listed).collect(),
        prefixes: vec![Bytes::from_static(b"a/")],
        next: next.map(Bytes::from_static),
        next_position: None,
    }
}

fn codec() -> ClockCodec {
    ClockCodec::new(&[Secret::development()], ClusterId(1))
}

#[test]
fn a_page_shows_its_keys_and_where_the_next_one_begins() {
    let page = page(&[b"a"], Some(b"a/"));
    let rows = [
        (
            false,
            r#"{"keys":[{"key":"a","siblings":1,"bytes":3}],"next":"a/"}"#,
        ),
        (
            true,
            r#"{"keys":[{"key":"a","siblings":1,"bytes":3}],"prefixes":["a/"],"next":"a/"}"#,
        ),
    ];
    for (with_prefixes, want) in rows {
        let body = shown(&page, (with_prefixes, false), &codec()).finish();
        assert_eq!(body, format!("{want}\n"));
    }
    let empty = shown(&ListAnswer::default(), (true, false), &codec()).finish();
    assert_eq!(empty, "{\"keys\":[],\"prefixes\":[]}\n");
}

#[test]
fn values_are_shown_as_a_get_of_the_key_shows_them() {
    let mut page = page(&[b"k"], None);
    page.keys[0].state = Some(state(&[7]));
    let body = shown(&page, (false, false), &codec()).finish();
    let body: Value = serde_json::from_slice(&body).unwrap();
    let key = &body["keys"][0];
    assert_eq!(key["value"], json!(["7"]));
    let clock = codec().decode(&page.keys[0].key, key["clock"].as_str().unwrap());
    assert_eq!(clock.unwrap(), Clock::of(&state(&[7])));
}

#[test]
fn every_key_can_be_given_back_exactly() {
    let rows: [(&'static [u8], Value); 6] = [
        (b"cart/1", json!("cart/1")),
        ("käse 100%".as_bytes(), json!("käse 100%")),
        (b"a\n\0", json!("a\n\0")),
        (b"%FF", json!("%FF")),
        (b"a/\xff+ %", json!({"encoded": "a%2F%FF%2B%20%25"})),
        (b"\xed\xa0\x80", json!({"encoded": "%ED%A0%80"})),
    ];
    for (key, want) in rows {
        let body = shown(&page(&[key], Some(key)), (false, false), &codec()).finish();
        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!((&body["keys"][0]["key"], &body["next"]), (&want, &want));
        // A text is encoded by the client, as any parameter.
        let given = want["encoded"].as_str().map(str::to_owned);
        let given = given.unwrap_or_else(|| percent_encoded(want.as_str().unwrap().as_bytes()));
        let after = parsed(&format!("after={given}")).unwrap().range.after;
        assert_eq!(after.as_deref(), Some(key));
    }
}
