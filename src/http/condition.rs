//! Conditional requests: `ETag`, `If-Match` and `If-None-Match`.

use actix_web::http::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::api_error::{ApiError, Code};
use crate::dynamo::version::Condition;

/// Parses the condition of a write.
pub(super) fn of_write(headers: &HeaderMap) -> Result<Condition, ApiError> {
    let invalid = |what| Err(Code::HeaderInvalid.about(what));
    match (all(headers, &IF_MATCH), all(headers, &IF_NONE_MATCH)) {
        (None, None) => Ok(Condition::Any),
        (None, Some(none)) if none == "*" => Ok(Condition::NoValue),
        (None, Some(_)) => invalid("If-None-Match of a write is *"),
        (Some(some), None) if some == "*" => Ok(Condition::SomeValue),
        (Some(some), None) => match parse(&some) {
            Some(tag) => Ok(Condition::Exactly(tag)),
            None => invalid("If-Match is the ETag of an answer, or *"),
        },
        (Some(_), Some(_)) => invalid("If-Match and If-None-Match exclude each other"),
    }
}

/// Whether `If-None-Match` matches the tag, so that the client has these values already.
pub(super) fn is_known(headers: &HeaderMap, tag: u64) -> bool {
    all(headers, &IF_NONE_MATCH).is_some_and(|known| {
        known == "*" || known.split(',').any(|known| parse(known) == Some(tag))
    })
}

/// Accepts weak tags, which load balancers produce when they compress, and tags without quotes.
fn parse(tag: &str) -> Option<u64> {
    let tag = tag.trim();
    let tag = tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"');
    let is_one = tag.len() == 16 && tag.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(tag, 16).ok().filter(|_| is_one)
}

fn all(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let values: Vec<_> = headers.get_all(name).collect();
    let texts = values
        .iter()
        .map(|value| value.to_str().unwrap_or("?").trim());
    (!values.is_empty()).then(|| texts.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn a_write_has_one_condition_or_says_what_is_wrong() {
        let (tag, tags) = ("0123456789abcdef", [IF_MATCH, IF_NONE_MATCH]);
        let exactly = Ok(Condition::Exactly(0x0123_4567_89ab_cdef));
        let refused = Err(Code::HeaderInvalid);
        let rows = [
            (vec![], Ok(Condition::Any)),
            (vec![(0, "*".to_owned())], Ok(Condition::SomeValue)),
            (vec![(1, " * ".to_owned())], Ok(Condition::NoValue)),
            (vec![(0, format!("\"{tag}\""))], exactly),
            (vec![(0, format!("W/\"{tag}\""))], exactly),
            (vec![(0, tag.to_uppercase())], exactly),
            (vec![(0, "\"\"".to_owned())], refused),
            (vec![(0, "+123456789abcdef".to_owned())], refused),
            (vec![(0, format!("\"{tag}\", \"{tag}\""))], refused),
            (vec![(1, format!("\"{tag}\""))], refused),
            (vec![(0, "*".to_owned()), (1, "*".to_owned())], refused),
        ];
        for (headers, want) in rows {
            let mut request = TestRequest::put();
            for (which, value) in &headers {
                request = request.append_header((tags[*which].clone(), &**value));
            }
            let condition = of_write(request.to_http_request().headers());
            assert_eq!(condition.map_err(|error| error.code()), want, "{headers:?}");
        }
    }
}
