//! Performs operations on values that merge through the nodes' Redis listeners.
//!
//! A Redis client has no clock and no strict mode. So each change is sent in a MULTI block with
//! reads of its key: the one before it shows what a removal has seen, and the one after it the result.
//! Every second set or map is large. A change that removes nothing does not read it, so that only
//! the change travels.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;

use quorate_check::changes::PADDING;
use quorate_check::history::{ClientAction, ClientOutcome, Operation};
use quorate_core::dynamo::record::{Edit, SlotEdit, ValueType};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::answer::{ANSWER_TIME, CONNECT_TIME, ObservedAnswer};
use super::recorder::Recorder;
use crate::client::connection::Broken;
use crate::client::redis::{RedisClient, RedisValue};
use crate::harness::node::redis_beside;

/// The records of database 0 begin with this.
pub(super) const PREFIX: &str = "redis/0/";

/// The prefix of the workloads' keys. The run gives it an exception, since they check how ordinary keys merge.
pub(super) const ORDINARY_PREFIX: &str = "redis/0/verify-";

/// The padding of a name in a large key. Three such entries are stored in rows.
const PADDING_BYTES: usize = 1500;

/// The commands on keys with this part are sent by [`SCRIPT`].
const SCRIPTED: &str = "-w15-";

/// The keys with this part are sorted sets.
const SORTED: &str = "-w16-";

const SCRIPT: &str = "local results = {} \
    for at, words in ipairs(cjson.decode(ARGV[1])) do results[at] = redis.call(unpack(words)) end \
    return results";

/// A command with its arguments.
pub(super) type Words = Vec<String>;

/// One client's connections, by the client address of their node.
#[derive(Default)]
pub(super) struct RedisCaller(HashMap<String, RedisClient>);

/// Why commands have no results.
pub(super) struct NoRedisAnswer {
    pub(super) outcome: ClientOutcome,
    pub(super) text: String,
}

impl From<Broken> for NoRedisAnswer {
    fn from(broken: Broken) -> Self {
        let answer = ObservedAnswer::of(ClientAction::Patch, Err(broken));
        Self {
            outcome: answer.result,
            text: answer.text,
        }
    }
}

impl NoRedisAnswer {
    pub(super) fn observed(&self) -> ObservedAnswer {
        ObservedAnswer {
            text: self.text.clone(),
            result: self.outcome,
            ..ObservedAnswer::default()
        }
    }
}

impl RedisCaller {
    /// Connects to the node unless there is an open connection. Nothing is sent.
    pub(super) async fn connect(&mut self, node: &str) -> Result<(), Broken> {
        let client = self.take(node).await?;
        self.0.insert(node.to_owned(), client);
        Ok(())
    }

    async fn take(&mut self, node: &str) -> Result<RedisClient, Broken> {
        if let Some(mut client) = self.0.remove(node)
            && !client.is_spent()
        {
            return Ok(client);
        }
        let address = redis_beside(node).unwrap_or_default();
        let connected = timeout(CONNECT_TIME, RedisClient::connect(&address, None)).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        connected.map_err(Broken::Connect)
    }

    /// Sends the commands once, in one piece, and returns their replies.
    pub(super) async fn exchange(
        &mut self,
        node: &str,
        commands: &[Words],
    ) -> Result<Vec<RedisValue>, NoRedisAnswer> {
        let mut client = self.take(node).await?;
        let answers = timeout(ANSWER_TIME, client.pipeline(commands)).await;
        let answers = answers.map_or(Err(Broken::TimedOut), |it| it.map_err(Broken::Io))?;
        self.0.insert(node.to_owned(), client);
        Ok(answers.into_iter().map(|answer| answer.value).collect())
    }

    /// Sends the commands once, by a script or in a MULTI block if there are several, and returns their results.
    pub(super) async fn ask(
        &mut self,
        node: &str,
        mut commands: Vec<Words>,
    ) -> Result<Vec<RedisValue>, NoRedisAnswer> {
        let is_script = commands
            .first()
            .and_then(|words| words.get(1))
            .is_some_and(|key| key.contains(SCRIPTED));
        if is_script {
            commands = vec![script(&commands)];
        }
        let is_block = commands.len() > 1;
        if is_block {
            commands.insert(0, vec!["MULTI".to_owned()]);
            commands.push(vec!["EXEC".to_owned()]);
        }
        without_errors(match self.exchange(node, &commands).await?.pop() {
            Some(RedisValue::Array(results)) if is_block || is_script => results,
            last => Vec::from_iter(last),
        })
    }

    /// Performs and records a read, a delete or this edit. Returns the names of the parts that the
    /// key has afterwards.
    pub(super) async fn perform(
        &mut self,
        recorder: &RefCell<Recorder>,
        mut operation: Operation,
        edit: Option<&Edit>,
    ) -> Option<Vec<String>> {
        let of = type_of(&operation.key)?;
        (operation.redis, operation.strict) = (true, false);
        let removes = operation.op == ClientAction::Delete || !operation.removes.is_empty();
        let mut commands = commands(&operation, of, edit, removes);
        let accepts_excerpt = is_large(&operation.key) && edit.is_some() && !removes;
        commands.truncate(commands.len() - usize::from(accepts_excerpt));
        recorder.borrow_mut().begins(&mut operation);
        let results = self.ask(&operation.endpoint, commands).await;
        let mut recorder = recorder.borrow_mut();
        let answer = match results {
            Ok(_) if accepts_excerpt => ObservedAnswer {
                values: None,
                ..observed(of, None)
            },
            Ok(results) => {
                if removes {
                    let before = observed(of, results.first());
                    operation.clock = Some(recorder.found_by(&operation, &before));
                }
                observed(of, results.last())
            }
            Err(failure) => failure.observed(),
        };
        recorder.ends(operation, &answer);
        recorder.names(&answer)
    }
}

/// The call of a script that runs these commands on one key, and returns their results.
fn script(commands: &[Words]) -> Words {
    let key = commands.first().and_then(|words| words.get(1));
    let mut words = Vec::from(["EVAL", SCRIPT, "1"].map(str::to_owned));
    words.extend(key.cloned());
    words.push(serde_json::json!(commands).to_string());
    words
}

/// Whether an error says that its command was not applied. On the ring, some replicas may have stored a write that got `OOM`.
pub(super) fn is_refusal(error: &str) -> bool {
    error.starts_with("TRYAGAIN")
        || error.starts_with("LOADING")
        || error.starts_with("OOM") && error.contains("nothing was applied")
}

pub(super) fn without_errors(results: Vec<RedisValue>) -> Result<Vec<RedisValue>, NoRedisAnswer> {
    let text = results.iter().find_map(|result| {
        let RedisValue::Error(text) = result else {
            return None;
        };
        Some(text.clone())
    });
    let Some(text) = text else {
        return Ok(results);
    };
    let is_refused =
        |result: &RedisValue| matches!(result, RedisValue::Error(text) if is_refusal(text));
    let outcome = if results.iter().all(is_refused) {
        ClientOutcome::Fail
    } else {
        ClientOutcome::Info
    };
    Err(NoRedisAnswer { outcome, text })
}

/// The type of a key that Redis clients change. It follows from the number at the key's end.
pub(super) fn type_of(key: &str) -> Option<ValueType> {
    let (_, number) = key.strip_prefix(PREFIX)?.rsplit_once('-')?;
    if key.contains(SORTED) {
        return Some(ValueType::SortedSet);
    }
    let types = [ValueType::Counter, ValueType::Set, ValueType::Map];
    types.into_iter().cycle().nth(number.parse().ok()?)
}

fn is_large(key: &str) -> bool {
    key.ends_with(['0', '2', '4', '6', '8']) && type_of(key) != Some(ValueType::Counter)
}

/// The commands of an operation. The last one shows the key's value.
fn commands(
    operation: &Operation,
    of: ValueType,
    edit: Option<&Edit>,
    removes: bool,
) -> Vec<Words> {
    let key = operation.key.trim_start_matches(PREFIX);
    let command = |name: &str, args: &[&str]| -> Words {
        let words = [name, key].into_iter().chain(args.iter().copied());
        words.map(str::to_owned).collect()
    };
    let read = match of {
        ValueType::Counter => command("GET", &[]),
        ValueType::Set => command("SMEMBERS", &[]),
        ValueType::Map => command("HGETALL", &[]),
        ValueType::List => command("LRANGE", &["0", "-1"]),
        ValueType::Stream => command("XRANGE", &["-", "+"]),
        ValueType::SortedSet => command("ZRANGE", &["0", "-1", "WITHSCORES"]),
    };
    let mut commands = Vec::from_iter(removes.then(|| read.clone()));
    if operation.op == ClientAction::Delete {
        commands.push(command("DEL", &[]));
    }
    for (name, step) in edit.iter().flat_map(|edit| &edit.steps) {
        let padding = PADDING.repeat(PADDING_BYTES * usize::from(is_large(&operation.key)));
        let name = &*format!("{}{padding}", String::from_utf8_lossy(name));
        commands.push(match (of, step) {
            // A number of Lua has too few digits for the sum.
            (ValueType::Counter, SlotEdit::Add(amount)) if key.contains(SCRIPTED) => {
                command("INCRBY", &[&amount.to_string()])
            }
            (_, SlotEdit::AddScore(amount)) => {
                command("ZINCRBY", &[&amount.get().to_string(), name])
            }
            (ValueType::SortedSet, SlotEdit::Put(json)) => {
                command("ZADD", &[&String::from_utf8_lossy(json), name])
            }
            (ValueType::SortedSet, SlotEdit::Remove) => command("ZREM", &[name]),
            (ValueType::Counter, SlotEdit::Add(amount)) => {
                return vec![command("INCRBY", &[&amount.to_string()])];
            }
            (_, SlotEdit::Add(amount)) => command("HINCRBY", &[name, &amount.to_string()]),
            (ValueType::Set, SlotEdit::Put(_)) => command("SADD", &[name]),
            (ValueType::Set, SlotEdit::Remove) => command("SREM", &[name]),
            (_, SlotEdit::Put(json)) => {
                let text = String::from_utf8_lossy(json);
                command("HSET", &[name, text.trim_matches('"')])
            }
            (_, SlotEdit::Remove) => command("HDEL", &[name]),
        });
    }
    commands.push(read);
    commands
}

/// A result that shows a key, as the answer to a GET.
pub(super) fn observed(of: ValueType, result: Option<&RedisValue>) -> ObservedAnswer {
    let value = result.map(|result| json(of, result));
    let value = value.filter(|value| !value.is_null());
    let value: Option<Box<RawValue>> = value.and_then(|value| to_raw_value(&value).ok());
    ObservedAnswer {
        text: "OK".to_owned(),
        result: ClientOutcome::Ok,
        values: Some(Vec::from_iter(value)),
        ..ObservedAnswer::default()
    }
}

/// A result as REST shows the same value; null if the key is absent.
pub(super) fn json(of: ValueType, result: &RedisValue) -> Value {
    match result {
        RedisValue::Null => Value::Null,
        RedisValue::Integer(number) => (*number).into(),
        RedisValue::Bulk(bytes) => {
            let text = String::from_utf8_lossy(bytes);
            text.parse::<i64>()
                .map_or_else(|_| text.into(), Value::from)
        }
        RedisValue::Array(items) if items.is_empty() => Value::Null,
        RedisValue::Array(items) if matches!(of, ValueType::Map | ValueType::SortedSet) => {
            let (mut items, mut fields) = (items.iter().map(|item| json(of, item)), Map::new());
            while let Some((name, value)) = items.next().zip(items.next()) {
                fields.insert(name.as_str().unwrap_or_default().to_owned(), value);
            }
            fields.into()
        }
        RedisValue::Array(items) => items.iter().map(|item| json(of, item)).collect(),
        // No read gives these in RESP2. The checker reports the text as a value that nobody wrote.
        RedisValue::Simple(_) | RedisValue::Error(_) | RedisValue::Set(_) | RedisValue::Map(_) => {
            format!("{result:?}").into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_were_all_refused_are_surely_not_applied() {
        let error = |text: &str| RedisValue::Error(text.to_owned());
        let rows = [
            (vec![RedisValue::Integer(1)], ClientOutcome::Ok),
            (
                vec![error("TRYAGAIN a"), error("LOADING b")],
                ClientOutcome::Fail,
            ),
            (
                vec![error("TRYAGAIN a"), RedisValue::Null],
                ClientOutcome::Info,
            ),
            (
                vec![error("OOM a, and nothing was applied")],
                ClientOutcome::Fail,
            ),
            (vec![error("OOM the disks are full")], ClientOutcome::Info),
            (
                vec![error("ERR the outcome is unknown")],
                ClientOutcome::Info,
            ),
        ];
        for (results, want) in rows {
            let outcome =
                without_errors(results).map_or_else(|it| it.outcome, |_| ClientOutcome::Ok);
            assert_eq!(outcome, want);
        }
    }
}
