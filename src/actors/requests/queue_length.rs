//! Reads the length of a list or a stream, and the age of its oldest element.

use tokio::time::timeout;

use crate::actors::peers::call::SURVEY_TIME;
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::request::{Options, Write};
use crate::dynamo::command::{
    IdRange, KeyCommand, ListCommand, ReplyTree, Returned, StreamCommand,
};
use crate::dynamo::key::Key;
use crate::dynamo::record::stream::StreamId;
use crate::executor::write_of;
use crate::wire::trace::TraceId;

/// September 2001. An earlier time comes from an import, or from an id that a client has chosen.
const LEAST_TIME_MS: u64 = 1_000_000_000_000;

/// The length, and the age of the oldest element in milliseconds if that is known. `None` if the key has another type,
/// or is not read in time.
pub async fn measure(node: &NodeHandle, key: Key, trace: TraceId) -> Option<(i64, Option<u64>)> {
    let (length, pushed) = timeout(SURVEY_TIME, summary(node, key, trace))
        .await
        .ok()??;
    let age = node.time().estimate().saturating_sub(pushed);
    Some((length, (pushed >= LEAST_TIME_MS).then_some(age)))
}

/// The length, and the time of the oldest element or 0. The commands of the wrong type are refused.
async fn summary(node: &NodeHandle, key: Key, trace: TraceId) -> Option<(i64, u64)> {
    let ids = IdRange {
        count: 1,
        ..IdRange::ALL
    };
    let commands: [KeyCommand; 3] = [
        ListCommand::Summary.into(),
        StreamCommand::Length.into(),
        StreamCommand::Range {
            ids,
            is_reversed: false,
        }
        .into(),
    ];
    let write = Write {
        operation: write_of(key, &commands),
        options: Options::new(trace),
    };
    let returned = node.write(write).await.ok()?.returned;
    if let [Returned::Tree(list), ..] = &returned[..]
        && let [ReplyTree::Number(length), ReplyTree::Number(time)] = list.items()
    {
        return Some((*length, time.unsigned_abs()));
    }
    let [
        _,
        Returned::Tree(ReplyTree::Number(length)),
        Returned::Tree(entries),
    ] = &returned[..]
    else {
        return None;
    };
    let Some([ReplyTree::Text(id), ..]) = entries.items().first().map(ReplyTree::items) else {
        return Some((*length, 0));
    };
    let id = StreamId::try_from(String::from_utf8_lossy(id).into_owned()).ok()?;
    Some((*length, id.0))
}
