//! Sends an operation to a node, and interprets the answer: outcome, values and clock.

use std::io;
use std::time::Duration;

use quorate_check::history::{ClientAction, ClientOutcome};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::timeout;

use crate::client::connection::Broken;
use crate::client::{self, Client, Request};

/// The connect timeout. It is short because the nodes are nearby.
pub(super) const CONNECT_TIME: Duration = Duration::from_secs(1);

/// Longer than the 4.5 s that an operation may take, with a margin for a busy machine.
pub(super) const ANSWER_TIME: Duration = Duration::from_secs(6);

/// The observed result of an operation.
#[derive(Debug, Default)]
pub(super) struct ObservedAnswer {
    /// The status and error code, or the connection error.
    pub(super) text: String,
    pub(super) result: ClientOutcome,
    /// Fallbacks among those that acknowledged.
    pub(super) hinted: Option<u32>,
    /// The values shown, as they were sent.
    pub(super) values: Option<Vec<Box<RawValue>>>,
    /// The concurrent values of a map's fields.
    pub(super) conflicts: Value,
    /// The clock.
    pub(super) token: Option<String>,
    pub(super) etag: Option<String>,
}

/// The fields of any body.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct AnswerBody {
    value: Vec<Box<RawValue>>,
    conflicts: Value,
    clock: Option<String>,
    code: String,
    outcome: String,
}

/// A page of a list with values.
#[derive(Deserialize)]
pub(super) struct ListedPage {
    pub(super) keys: Vec<ListedKey>,
    pub(super) next: Option<String>,
}

/// One key of such a page.
#[derive(Deserialize)]
pub(super) struct ListedKey {
    pub(super) key: String,
    pub(super) value: Vec<Box<RawValue>>,
    clock: Option<String>,
}

/// Asks once. [`Broken::Connect`] means that nothing was sent.
pub(super) async fn ask(client: &mut Client, request: &Request) -> Result<client::Answer, Broken> {
    let connected = timeout(CONNECT_TIME, client.connect()).await;
    connected.unwrap_or_else(|_| Err(Broken::Connect(io::ErrorKind::TimedOut.into())))?;
    client.ask(request, ANSWER_TIME).await
}

/// The JSON of an answer of status 200.
pub(super) async fn ask_json<T: DeserializeOwned>(
    client: &mut Client,
    request: &Request,
) -> Option<T> {
    let answer = ask(client, request).await.ok()?;
    let is_ok = answer.status == 200;
    is_ok.then(|| serde_json::from_slice(&answer.body).ok())?
}

/// The JSON of a GET on a new connection.
pub(super) async fn get_json<T: DeserializeOwned>(endpoint: &str, path: &str) -> Option<T> {
    ask_json(&mut Client::new(endpoint), &Request::get(path)).await
}

impl ObservedAnswer {
    /// Interprets the first page of the keys that begin with `key` as a read of that key.
    pub(super) fn of_page(key: &str, body: &[u8]) -> Self {
        let mut answer = Self {
            text: "200".to_owned(),
            ..Self::default()
        };
        let page = serde_json::from_slice::<ListedPage>(body).ok();
        // An empty page that is not the last one may end before the key.
        if let Some(page) = page.filter(|page| !page.keys.is_empty() || page.next.is_none()) {
            let found = page.keys.into_iter().find(|listed| listed.key == key);
            let (values, token) = found.map_or_default(|it| (it.value, it.clock));
            (answer.result, answer.values, answer.token) = (ClientOutcome::Ok, Some(values), token);
        }
        answer
    }

    /// Interprets an answer or a connection error.
    pub(super) fn of(op: ClientAction, reply: Result<client::Answer, Broken>) -> Self {
        let reply = match reply {
            Ok(reply) => reply,
            Err(broken) => {
                let unsent = matches!(broken, Broken::Connect(_));
                return Self {
                    text: broken.to_string(),
                    result: if unsent {
                        ClientOutcome::Fail
                    } else {
                        ClientOutcome::Info
                    },
                    ..Self::default()
                };
            }
        };
        let status = reply.status;
        // Without a readable body, only the status counts.
        let body: AnswerBody = serde_json::from_slice(&reply.body).unwrap_or_default();
        let absent = status == 404 && body.code == "not_found";
        let result = match status {
            200..=299 => ClientOutcome::Ok,
            _ if absent && op == ClientAction::Get => ClientOutcome::Ok,
            400..=499 => ClientOutcome::Fail,
            _ if body.outcome == "not_applied" => ClientOutcome::Fail,
            _ => ClientOutcome::Info,
        };
        let is_found = matches!(op, ClientAction::Get | ClientAction::Patch) && status == 200;
        let shows = absent || matches!(status, 409 | 412) || is_found;
        Self {
            text: format!("{status} {}", body.code).trim_end().to_owned(),
            result,
            hinted: reply.acks.as_deref().and_then(hinted),
            values: (shows && body.clock.is_some()).then_some(body.value),
            conflicts: body.conflicts,
            token: body.clock,
            etag: reply.etag,
        }
    }
}

/// From `home=1,hinted=1`.
fn hinted(acks: &str) -> Option<u32> {
    let fields = acks.split(',').filter_map(|field| field.split_once('='));
    let mut hinted = fields.filter(|(name, _)| name.trim() == "hinted");
    hinted.next()?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUND: &str = r#"{"value":[1,{"w":"a"}],"clock":"c"}"#;
    const ABSENT: &str = r#"{"code":"not_found","outcome":"not_applied","clock":"c"}"#;
    const EXISTS: &str =
        r#"{"code":"already_exists","outcome":"not_applied","value":[1],"clock":"c"}"#;
    const DIFFERS: &str = r#"{"code":"condition_failed","value":[1],"clock":"c"}"#;
    const UNMET: &str = r#"{"code":"quorum_not_met","outcome":"unknown"}"#;
    const BUSY: &str = r#"{"code":"overloaded","outcome":"not_applied"}"#;

    #[test]
    fn an_answer_tells_what_is_known_of_the_effect_and_what_was_there() {
        let rows = [
            (ClientAction::Get, 200, FOUND, ClientOutcome::Ok, Some(2)),
            (ClientAction::Get, 404, ABSENT, ClientOutcome::Ok, Some(0)),
            (
                ClientAction::Delete,
                404,
                ABSENT,
                ClientOutcome::Fail,
                Some(0),
            ),
            (
                ClientAction::Delete,
                200,
                r#"{"clock":"c"}"#,
                ClientOutcome::Ok,
                None,
            ),
            (
                ClientAction::Put,
                200,
                r#"{"clock":"c","siblings":2}"#,
                ClientOutcome::Ok,
                None,
            ),
            (
                ClientAction::Post,
                409,
                EXISTS,
                ClientOutcome::Fail,
                Some(1),
            ),
            (
                ClientAction::Put,
                400,
                r#"{"code":"clock_invalid"}"#,
                ClientOutcome::Fail,
                None,
            ),
            (
                ClientAction::Put,
                412,
                DIFFERS,
                ClientOutcome::Fail,
                Some(1),
            ),
            (ClientAction::Patch, 200, FOUND, ClientOutcome::Ok, Some(2)),
            (ClientAction::Put, 503, UNMET, ClientOutcome::Info, None),
            (ClientAction::Put, 503, BUSY, ClientOutcome::Fail, None),
            (ClientAction::Put, 502, "<html>", ClientOutcome::Info, None),
            (ClientAction::Get, 503, UNMET, ClientOutcome::Info, None),
        ];
        for (op, status, body, result, values) in rows {
            let reply = client::Answer {
                status,
                acks: None,
                etag: None,
                body: body.as_bytes().to_vec(),
            };
            let answer = ObservedAnswer::of(op, Ok(reply));
            assert_eq!(answer.result, result, "{op:?} {status} {body}");
            assert_eq!(
                answer.values.map(|v| v.len()),
                values,
                "{op:?} {status} {body}"
            );
        }
    }

    #[test]
    fn a_page_shows_the_values_of_its_first_key_or_that_there_are_none() {
        let rows = [
            (
                r#"{"keys":[{"key":"k1","value":[1,2],"clock":"c"}]}"#,
                Some(2),
            ),
            (
                r#"{"keys":[{"key":"k10","value":[1],"clock":"c"}],"next":"k10"}"#,
                Some(0),
            ),
            (r#"{"keys":[]}"#, Some(0)),
            (r#"{"keys":[],"next":"k1"}"#, None),
        ];
        for (page, values) in rows {
            let answer = ObservedAnswer::of_page("k1", page.as_bytes());
            assert_eq!(
                answer.result == ClientOutcome::Ok,
                values.is_some(),
                "{page}"
            );
            assert_eq!(answer.token.is_some(), values == Some(2), "{page}");
            assert_eq!(answer.values.map(|shown| shown.len()), values, "{page}");
        }
    }

    #[test]
    fn only_what_was_never_sent_is_surely_not_done() {
        let refused = || std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let rows = [
            (Broken::Connect(refused()), ClientOutcome::Fail),
            (Broken::Io(refused()), ClientOutcome::Info),
            (Broken::Closed, ClientOutcome::Info),
            (Broken::TimedOut, ClientOutcome::Info),
        ];
        for (broken, want) in rows {
            let answer = ObservedAnswer::of(ClientAction::Put, Err(broken));
            assert_eq!(answer.result, want, "{}", answer.text);
        }
    }

    #[test]
    fn fallbacks_are_counted_from_the_header() {
        let rows = [
            ("home=2,hinted=0", Some(0)),
            ("home=1, hinted=1", Some(1)),
            ("home=2", None),
            ("hinted=x", None),
            ("", None),
        ];
        for (acks, want) in rows {
            assert_eq!(hinted(acks), want, "{acks}");
        }
    }
}
