//! The headers of conditional requests: `If-Match`, `If-None-Match` and `x-quorate-clock`. A request
//! honours each condition that it carries, or is refused.

use actix_web::dev::RequestHead;
use actix_web::http::Method;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};

use super::api_error::{ApiError, Code, excerpt};
use super::plain;
use crate::dynamo::record::Condition;

/// The value of `If-Match` or `If-None-Match`.
enum TagList {
    /// `*`.
    Every,
    /// The listed tags that a node may have made. Foreign ones match nothing, and are left out.
    These(Vec<u64>),
}

const PLACES: &str = "A request for one key takes If-Match and If-None-Match, and its PUT or DELETE \
    takes x-quorate-clock. A write among many keys takes the fields if_match, if_none_match and \
    clock, and a line of an import takes if_match";

/// Refuses a request with a header that looks like a condition, unless its route judges that
/// header. Every request passes here, so a new route ignores no condition.
pub(super) fn refuse_misplaced(head: &RequestHead) -> Result<(), ApiError> {
    let (path, method) = (head.uri.path(), &head.method);
    let key = (path.strip_prefix("/v1/")).or_else(|| path.strip_prefix(plain::PATH));
    let is_for_one_key = key.is_some_and(|key| !key.is_empty());
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    let is_misplaced = |name: &&HeaderName| match name.as_str() {
        // These only let a cache save a transfer, so the whole answer is never wrong.
        "if-none-match" | "if-modified-since" | "if-range" if is_read => false,
        "if-match" | "if-none-match" => !is_for_one_key,
        plain::CLOCK => !(is_for_one_key && matches!(*method, Method::PUT | Method::DELETE)),
        "x-quorate-flush" => false,
        "if" | "etag" => true,
        other => {
            other.starts_with("if-")
                || other.starts_with("if_")
                || other.ends_with("clock")
                || key.is_some() && other.starts_with("x-quorate-")
        }
    };
    head.headers
        .keys()
        .find(is_misplaced)
        .map_or(Ok(()), |name| {
            let name = excerpt(name.as_str().as_bytes());
            let why = format!("this request would ignore {name}, so nothing was done");
            Err(Code::HeaderInvalid.about(why).with("hint", PLACES))
        })
}

/// The clock token of a write, from its headers or from its query.
pub(super) fn clock(
    headers: &HeaderMap,
    in_query: Option<String>,
) -> Result<Option<String>, ApiError> {
    let mut lines = headers.get_all(plain::CLOCK);
    lines.try_fold(in_query, |clock, line| {
        let line = line.to_str().or(Err(Code::ClockInvalid))?;
        same_clock(clock, Some(line.to_owned()))
    })
}

/// The clock of a write that has two places for one.
pub(super) fn same_clock(
    one: Option<String>,
    other: Option<String>,
) -> Result<Option<String>, ApiError> {
    if one.is_some() && other.is_some() && one != other {
        let why = "the request has different clocks in its body, query or headers; send only one";
        return Err(Code::ClockInvalid.about(why));
    }
    Ok(one.or(other))
}

/// Parses the condition of a write.
pub(super) fn of_write(headers: &HeaderMap) -> Result<Condition, ApiError> {
    let (wanted, unwanted) = (list(headers, &IF_MATCH)?, list(headers, &IF_NONE_MATCH)?);
    Ok(combined(wanted, unwanted))
}

/// Parses the condition of a read: its `If-Match`.
pub(super) fn of_read(headers: &HeaderMap) -> Result<Condition, ApiError> {
    Ok(combined(list(headers, &IF_MATCH)?, None))
}

/// Whether `If-None-Match` matches the tag, so that the client has these values already.
pub(super) fn is_known(headers: &HeaderMap, tag: u64) -> bool {
    match list(headers, &IF_NONE_MATCH) {
        Ok(Some(TagList::Every)) => true,
        Ok(Some(TagList::These(tags))) => tags.contains(&tag),
        // The whole answer is never wrong.
        Ok(None) | Err(_) => false,
    }
}

fn combined(wanted: Option<TagList>, unwanted: Option<TagList>) -> Condition {
    use TagList::{Every, These};
    match (wanted, unwanted) {
        (None, None) => Condition::Any,
        (None, Some(Every)) => Condition::NoValue,
        (None, Some(These(tags))) => Condition::Except(tags),
        (Some(Every), None) => Condition::SomeValue,
        (Some(Every), Some(These(tags))) => Condition::SomeValueExcept(tags),
        (Some(These(tags)), None) => Condition::Exactly(tags),
        (Some(These(mut tags)), Some(These(unwanted))) => {
            tags.retain(|tag| !unwanted.contains(tag));
            Condition::Exactly(tags)
        }
        (Some(_), Some(Every)) => Condition::Exactly(Vec::new()),
    }
}

/// Parses all lines of a header as one list; `None` if there is no such line.
fn list(headers: &HeaderMap, name: &HeaderName) -> Result<Option<TagList>, ApiError> {
    let lines = headers.get_all(name).map(HeaderValue::as_bytes);
    let lines: Vec<&[u8]> = lines.collect();
    if lines.is_empty() {
        return Ok(None);
    }
    let text = lines.join(&b',');
    let parsed = parse(&String::from_utf8_lossy(&text));
    parsed.map(Some).ok_or_else(|| {
        let got = excerpt(&text);
        Code::HeaderInvalid.about(format_args!(
            "{name} must be * or a list of ETags in double quotes, got \"{got}\""
        ))
    })
}

/// A weak tag counts as the strong one, since load balancers weaken tags when they compress. A
/// node's own tag needs no quotes.
fn parse(text: &str) -> Option<TagList> {
    const GAP: [char; 3] = [',', ' ', '\t'];
    if text.trim() == "*" {
        return Some(TagList::Every);
    }
    let (mut rest, mut tags) = (text.trim_start_matches(GAP), Vec::new());
    loop {
        rest = rest.strip_prefix("W/").unwrap_or(rest);
        let (tag, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => Some(rest.split_once(GAP).unwrap_or((rest, "")))
                .filter(|(bare, _)| own(bare).is_some())?,
        };
        tags.extend(own(tag));
        rest = after.trim_start_matches(GAP);
        if rest.is_empty() {
            return Some(TagList::These(tags));
        }
    }
}

/// The number of a tag that has the form of a node's tags.
pub(super) fn own(tag: &str) -> Option<u64> {
    let is_one = tag.len() == 16 && tag.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(tag, 16).ok().filter(|_| is_one)
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn a_list_has_the_own_tags_among_its_members_or_is_refused() {
        const TAG: u64 = 0x0123_4567_89ab_cdef;
        let rows: [(&[&str], Option<&[u64]>); 14] = [
            (&["\"0123456789abcdef\""], Some(&[TAG])),
            (&["W/\"0123456789abcdef\""], Some(&[TAG])),
            (&["0123456789ABCDEF"], Some(&[TAG])),
            (&[", \"x\",,\t0123456789abcdef ,"], Some(&[TAG])),
            (
                &["\"0000000000000001\"", "0123456789abcdef"],
                Some(&[1, TAG]),
            ),
            (&["\"\""], Some(&[])),
            (&["\"\u{e4}\", W/\"*\""], Some(&[])),
            (&["\"a,0123456789abcdef,b\""], Some(&[])),
            (&["\"0123456789abcdef-gzip\""], Some(&[])),
            (&[""], None),
            (&["5"], None),
            (&["+123456789abcdef"], None),
            (&["\"0123456789abcdef"], None),
            (&["*", "\"x\""], None),
        ];
        for (lines, want) in rows {
            let add = |request: TestRequest, line: &&str| {
                request.append_header((IF_MATCH, line.as_bytes()))
            };
            let request = lines.iter().fold(TestRequest::put(), add);
            let condition = of_write(request.to_http_request().headers());
            let want = want.map(|tags| Condition::Exactly(tags.to_vec()));
            let want = want.ok_or(Code::HeaderInvalid);
            assert_eq!(condition.map_err(|error| error.code()), want, "{lines:?}");
        }
    }
}
