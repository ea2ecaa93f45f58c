//! The answers to reads of some entries of a key: by their names, or in parts.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse};

use super::quorum_answer;
use crate::actors::requests::request::ReadAnswer;
use crate::actors::view::off_worker::off_worker;
use crate::dynamo::key::Key;
use crate::dynamo::record::{ValueType, Wanted};
use crate::http::answer::Object;
use crate::http::api_error::{ApiError, Code};
use crate::http::listing;

/// Answers such a read of a key that has a value.
pub(super) async fn answer_in_part(
    key: &Key,
    wanted: Wanted,
    ReadAnswer { state, acks, .. }: ReadAnswer,
    request: &HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let queue = state
        .types()
        .into_iter()
        .flatten()
        .find(|of| [ValueType::List, ValueType::Stream].contains(of));
    let body = if let Wanted::Part(after) = wanted {
        if queue.is_none() && !after.iter().all(u8::is_ascii_digit) {
            return Err(Code::ParameterInvalid
                .about("`part` must be empty, or the `next` of this key's last part"));
        }
        let named = Object::default().with("key", listing::name(key.as_bytes()));
        off_worker(true, move || named.with_part(&state, &after)).await
    } else if let (Wanted::Entries(names), None) =
        (wanted, queue.filter(|_| state.huge().is_some()))
    {
        let body = Object::default().with_entries(&state, &names);
        body.with_written(listing::has_written(request), &state, &names)
    } else {
        // Names select nothing of a list or a stream, so it would be shown whole.
        return Err(ApiError::from(Code::HugeKey).with("type", queue.map(ValueType::as_str)));
    };
    Ok(quorum_answer(StatusCode::OK, acks, None).body(body.finish()))
}
