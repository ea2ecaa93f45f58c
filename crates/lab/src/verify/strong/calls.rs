//! Sends one request on a strong key, and records what it asked and what the answer showed. A write stores the id of its
//! request, so every value is unique.

use std::cell::RefCell;
use std::time::Duration;

use quorate_check::history::strong::{CheckedAction, CheckedCondition, CheckedRequest, FIELDS};
use quorate_check::history::{ClientAction, ClientOutcome, HistoryLine, micros};
use quorate_core::dynamo::record::ValueType;
use serde_json::{Value, json};

use super::groups::{self, GroupCall};
use super::setting::ClientSetting;
use crate::client::connection::segment;
use crate::client::redis::RedisValue;
use crate::client::{Client, Request};
use crate::verify::answer::{ObservedAnswer, ask};
use crate::verify::fault_kind::FaultKind;
use crate::verify::recorder::Recorder;
use crate::verify::redis::{self, PREFIX, RedisCaller, Words};

/// The field of a hash that is a counter. Those before it hold padded values.
pub(super) const COUNT_FIELD: usize = FIELDS - 1;

/// The padding of a value in a hash. Three such fields are stored in rows.
const PADDING_BYTES: usize = 1500;

/// The lifetime of a lock. The clocks of nodes differ a little, so it need only last for half of that.
const LIFETIME: Duration = Duration::from_secs(1);

/// Stands for a value that no client can have written.
const FOREIGN: i64 = -1;

/// Runs the command in the further arguments if the key has the value in the first one.
const IF_EQUAL: &str = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end \
    redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3)) return 1";

/// A request on one key.
pub(super) enum ClientCall {
    Redis(RedisCall),
    /// With whether it has `?mode=strong`.
    Http(HttpCall, bool),
    /// A pipeline.
    Group(Vec<GroupCall>),
}

/// A Redis command. A number is the value that the key must have, or a field.
pub(super) enum RedisCall {
    Get,
    Set,
    Create,
    Swap(i64),
    Delete,
    Increment,
    Lock,
    Renew(i64),
    Unlock(i64),
    GetField(usize),
    GetFields,
    SetFields(Vec<usize>),
    DeleteField(usize),
    DeleteFields,
    IncrementField,
}

pub(super) enum HttpCall {
    Get,
    GetFields,
    Put,
    Create,
    /// With the clock or the `ETag` that stands for the condition.
    Replace(CheckedCondition, String),
    /// With the value that the key must have, and its `ETag`.
    Delete(Option<(i64, String)>),
    Increment,
    Lock,
}

/// What a client learns from a request.
#[derive(Default)]
pub(super) struct CallReply {
    pub(super) result: ClientOutcome,
    /// The value that it has written, or the only one that a read showed.
    pub(super) value: Option<i64>,
    pub(super) clock: Option<String>,
    pub(super) etag: Option<String>,
}

/// One client's connections to its node.
pub(super) struct StrongCaller<'a> {
    recorder: &'a RefCell<Recorder>,
    session: u32,
    has_wrong_clocks: bool,
    http: Client,
    redis: RedisCaller,
}

impl<'a> StrongCaller<'a> {
    pub(super) fn new(run: ClientSetting<'a>, session: u32) -> Self {
        let is_of_clock = |it: &FaultKind| matches!(it, FaultKind::Clock | FaultKind::ClockJump);
        Self {
            recorder: run.recorder,
            session,
            has_wrong_clocks: run.options.faults.iter().any(is_of_clock),
            http: Client::new(""),
            redis: RedisCaller::default(),
        }
    }

    pub(super) fn use_node(&mut self, endpoint: &str) {
        if self.http.endpoint != endpoint {
            self.http = Client::new(endpoint);
        }
    }

    fn begin(&self, key: &str, invoked: u64) -> CheckedRequest {
        CheckedRequest {
            id: self.recorder.borrow_mut().next_id(),
            session: self.session,
            endpoint: self.http.endpoint.clone(),
            key: key.to_owned(),
            fields: vec![0],
            invoked,
            ..CheckedRequest::default()
        }
    }

    /// Sends the request once, and records it.
    pub(super) async fn perform(&mut self, key: &str, call: ClientCall) -> CallReply {
        let invoked = self.recorder.borrow().now();
        let mut request = self.begin(key, invoked);
        let answer = match call {
            ClientCall::Redis(call) => self.ask_redis(&mut request, call).await,
            ClientCall::Group(calls) => return self.perform_pipeline(key, calls).await,
            ClientCall::Http(call, requires_rule) => {
                let sent = http_request(&mut request, call, requires_rule);
                let reply = ask(&mut self.http, &sent).await;
                let answer = ObservedAnswer::of(ClientAction::Patch, reply);
                note_http_answer(&mut request, &answer);
                answer
            }
        };
        request.completed = self.recorder.borrow().now();
        self.end(request, answer)
    }

    fn end(&self, mut request: CheckedRequest, answer: ObservedAnswer) -> CallReply {
        request.answer = answer.text;
        if request.action == CheckedAction::Read && request.result == ClientOutcome::Info {
            request.result = ClientOutcome::Fail;
        }
        if self.has_wrong_clocks {
            request.lasts_until = request.lasts_until.map(|_| 0);
        }
        let value = match request.shown.first().map(Vec::as_slice) {
            _ if request.refused => None,
            Some(&[only]) => Some(only),
            Some(_) | None => request.value,
        };
        let reply = CallReply {
            result: request.result,
            value,
            clock: answer.token,
            etag: answer.etag,
        };
        let line = HistoryLine::Strong(request);
        self.recorder.borrow_mut().record(line);
        reply
    }

    async fn ask_redis(&mut self, request: &mut CheckedRequest, call: RedisCall) -> ObservedAnswer {
        let words = redis_command(request, call);
        let answer = match self.redis.ask(&request.endpoint, vec![words]).await {
            Ok(results) => {
                let result = results.first().unwrap_or(&RedisValue::Null);
                if request.action == CheckedAction::Write {
                    let is_nothing = matches!(result, RedisValue::Null | RedisValue::Integer(0));
                    request.refused = request.condition.is_some() && is_nothing;
                } else {
                    request.shown = shown(request, &[redis::json(ValueType::Map, result)]);
                }
                redis::observed(ValueType::Map, None)
            }
            Err(failure) => failure.observed(),
        };
        request.result = answer.result;
        answer
    }

    /// Sends a pipeline, and records each of its commands as a request. Returns the reply to the last one.
    async fn perform_pipeline(&mut self, key: &str, calls: Vec<GroupCall>) -> CallReply {
        let invoked = self.recorder.borrow().now();
        let mut requests = Vec::from_iter(calls.iter().map(|_| self.begin(key, invoked)));
        let commands = groups::pipeline(key, calls, &mut requests);
        let replies = self.redis.exchange(&self.http.endpoint, &commands).await;
        let completed = self.recorder.borrow().now();
        let mut reply = CallReply::default();
        let mut last_answered = None;
        for (mut request, place) in requests.into_iter().zip(1..) {
            let answer = match &replies {
                Ok(all) => note_group_reply(&mut request, all.get(place)),
                Err(failure) => failure.observed(),
            };
            request.result = answer.result;
            request.completed = completed;
            if answer.result == ClientOutcome::Ok {
                request.after = last_answered.replace(request.id);
            }
            reply = self.end(request, answer);
        }
        reply
    }
}

fn note_group_reply(request: &mut CheckedRequest, reply: Option<&RedisValue>) -> ObservedAnswer {
    let numbers = |value| {
        let value = Some(redis::json(ValueType::Map, value)).filter(|it| !it.is_null());
        Vec::from_iter(value.map(|it| number(&it).unwrap_or(FOREIGN)))
    };
    if let Some(RedisValue::Array(values)) = reply {
        request.shown = values.iter().map(numbers).collect();
    }
    match redis::without_errors(Vec::from_iter(reply.cloned())) {
        Ok(_) => redis::observed(ValueType::Map, None),
        Err(failure) => failure.observed(),
    }
}

/// Notes that the request writes its id under this condition, and returns the value.
fn writes(request: &mut CheckedRequest, condition: Option<CheckedCondition>) -> String {
    deletes(request, condition);
    request.value = i64::try_from(request.id).ok();
    format!("v{}", request.id)
}

fn deletes(request: &mut CheckedRequest, condition: Option<CheckedCondition>) {
    request.action = CheckedAction::Write;
    request.condition = condition;
}

fn expires(request: &mut CheckedRequest) {
    request.lasts_until = Some(request.invoked + micros(LIFETIME / 2));
}

/// The words of the command. Notes in `request` what they ask for.
fn redis_command(request: &mut CheckedRequest, call: RedisCall) -> Words {
    let (absent, millis) = (Some(CheckedCondition::Absent), LIFETIME.as_millis());
    let is = |value| Some(CheckedCondition::Is(value));
    let line = match call {
        RedisCall::Get => "GET".to_owned(),
        RedisCall::Set => format!("SET {}", writes(request, None)),
        RedisCall::Create => format!("SET {} NX", writes(request, absent)),
        RedisCall::Swap(seen) => format!("EVAL v{seen} SET {}", writes(request, is(seen))),
        RedisCall::Delete => {
            deletes(request, Some(CheckedCondition::Present));
            "DEL".to_owned()
        }
        RedisCall::Increment => {
            request.action = CheckedAction::Increment;
            "INCR".to_owned()
        }
        RedisCall::Lock => {
            expires(request);
            format!("SET {} NX PX {millis}", writes(request, absent))
        }
        RedisCall::Renew(token) => {
            expires(request);
            writes(request, is(token));
            request.value = Some(token);
            format!("EVAL v{token} PEXPIRE {millis}")
        }
        RedisCall::Unlock(token) => {
            deletes(request, is(token));
            format!("EVAL v{token} DEL")
        }
        RedisCall::GetField(field) => {
            request.fields = vec![field];
            format!("HGET f{field}")
        }
        RedisCall::GetFields => {
            request.fields = (0..FIELDS).collect();
            "HGETALL".to_owned()
        }
        RedisCall::SetFields(fields) => {
            let value = writes(request, None) + &".".repeat(PADDING_BYTES);
            let pairs: Vec<_> = fields.iter().map(|it| format!("f{it} {value}")).collect();
            request.fields = fields;
            format!("HSET {}", pairs.join(" "))
        }
        RedisCall::DeleteField(field) => {
            deletes(request, None);
            request.fields = vec![field];
            format!("HDEL f{field}")
        }
        RedisCall::DeleteFields => {
            deletes(request, None);
            request.fields = (0..FIELDS).collect();
            "DEL".to_owned()
        }
        RedisCall::IncrementField => {
            request.action = CheckedAction::Increment;
            request.fields = vec![COUNT_FIELD];
            format!("HINCRBY f{COUNT_FIELD} 1")
        }
    };
    with_key(request, &line)
}

/// Splits a command line, and inserts the key, and for `EVAL` the script.
fn with_key(request: &mut CheckedRequest, line: &str) -> Words {
    let mut words = line.split(' ');
    let name = words.next().unwrap_or_default();
    name.clone_into(&mut request.command);
    let script = [IF_EQUAL, "1"].into_iter().filter(|_| name == "EVAL");
    let start = [name].into_iter().chain(script);
    let all = start.chain([request.key.trim_start_matches(PREFIX)]);
    all.chain(words).map(str::to_owned).collect()
}

/// The HTTP request. Notes in `request` what it asks for.
fn http_request(request: &mut CheckedRequest, call: HttpCall, requires_rule: bool) -> Request {
    let mut query = Vec::from_iter(requires_rule.then(|| "mode=strong".to_owned()));
    let mut fields = vec![format!("x-correlation-id: verify-{}\r\n", request.id)];
    let (method, body) = match call {
        HttpCall::Get => ("GET", None),
        HttpCall::GetFields => {
            request.fields = (0..FIELDS).collect();
            ("GET", None)
        }
        HttpCall::Put => {
            query.push("clock=latest".to_owned());
            ("PUT", Some(json!({"value": writes(request, None)})))
        }
        HttpCall::Create | HttpCall::Lock => {
            if matches!(call, HttpCall::Lock) {
                expires(request);
                query.push(format!("ttl={}", LIFETIME.as_secs()));
            }
            let value = writes(request, Some(CheckedCondition::Absent));
            ("POST", Some(json!({"value": value})))
        }
        HttpCall::Replace(condition @ CheckedCondition::Covers(_), clock) => {
            let value = writes(request, Some(condition));
            ("PUT", Some(json!({"value": value, "clock": clock})))
        }
        HttpCall::Replace(condition, etag) => {
            fields.push(format!("if-match: {etag}\r\n"));
            let value = writes(request, Some(condition));
            ("PUT", Some(json!({"value": value})))
        }
        HttpCall::Delete(None) => {
            deletes(request, Some(CheckedCondition::Present));
            ("DELETE", None)
        }
        HttpCall::Delete(Some((value, etag))) => {
            fields.push(format!("if-match: {etag}\r\n"));
            deletes(request, Some(CheckedCondition::Is(value)));
            ("DELETE", None)
        }
        HttpCall::Increment => {
            request.action = CheckedAction::Increment;
            ("PATCH", Some(json!({"add": 1})))
        }
    };
    method.clone_into(&mut request.command);
    let path = format!("/v1/{}?{}", segment(&request.key), query.join("&"));
    Request {
        fields: fields.concat(),
        ..Request::json(method, path.trim_end_matches('?'), body.as_ref())
    }
}

/// Notes the outcome of an HTTP request, and the values that its answer shows.
fn note_http_answer(request: &mut CheckedRequest, answer: &ObservedAnswer) {
    let is_absent = answer.text == "404 not_found";
    let is_conflict = answer.text == "409 already_exists" || answer.text.starts_with("412");
    request.refused = request.condition.is_some() && (is_absent || is_conflict);
    let is_served = request.refused || is_absent && request.action == CheckedAction::Read;
    request.result = if is_served {
        ClientOutcome::Ok
    } else {
        answer.result
    };
    let values = answer.values.iter().flatten();
    let values: Vec<Value> = values
        .filter_map(|it| serde_json::from_str(it.get()).ok())
        .collect();
    let shows_key = request.action != CheckedAction::Write || is_absent || !values.is_empty();
    if request.result == ClientOutcome::Ok && shows_key {
        request.shown = shown(request, &values);
    }
}

/// The numbers that these values of the key show for each field of the request.
fn shown(request: &CheckedRequest, values: &[Value]) -> Vec<Vec<i64>> {
    let of_field = |field: &usize| {
        let parts = values.iter().filter_map(|value| match value.as_object() {
            Some(fields) => fields.get(&format!("f{field}")),
            None => Some(value).filter(|it| !it.is_null()),
        });
        parts.map(|it| number(it).unwrap_or(FOREIGN)).collect()
    };
    request.fields.iter().map(of_field).collect()
}

/// The sum of a counter, or the id in a value.
fn number(value: &Value) -> Option<i64> {
    let Some(text) = value.as_str() else {
        return value.as_i64();
    };
    let name = text.strip_suffix(&".".repeat(PADDING_BYTES));
    name.unwrap_or(text).strip_prefix('v')?.parse().ok()
}
