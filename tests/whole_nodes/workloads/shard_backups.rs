//! Backups and undos of keys on the shard. Each transaction appends its number to a list, and sets a string to it. Again
//! and again, the client takes a base, follows the log, deletes both keys, and imports them as they were at some moment.
//!
//! The base and each moment must have every transaction whole, and all that were acknowledged before them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::actors::shard::saver::StoredRows;
use quorate::client::redis::RedisValue;
use quorate::client::{Client, Request};
use quorate::shard::{ShardArchive, ShardKeyName, entry_time};
use quorate::storage::ShardDisk;
use quorate::wire::backup::{BackupDecoder, StoredItem};
use quorate::wire::rounds::LogSpan;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::shard_log::next_entries;
use super::{ANSWER_TIME, FurtherWorkload, REPAIR_TIME, Stage, ask, ask_redis, until_right};

const DATABASE: u8 = 11;

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "backups of the shard",
    prefixes: &["redis/11/"],
    run: |stage| Box::pin(run(stage)),
};

/// The id under which the replicas keep their logs for this client.
const READER: u64 = 2;

/// One backup and its undo. Each has keys of its own, since a request without an answer may take effect much later.
struct UndoTrial<'a> {
    stage: &'a Stage,
    list: String,
    last: String,
    sent: u32,
    acknowledged: Vec<String>,
}

async fn run(stage: Stage) -> Vec<String> {
    while !stage.is_over() {
        UndoTrial::new(&stage).run().await;
        sleep(Duration::from_millis(fastrand::u64(500..3000))).await;
    }
    stage.until_settled().await;
    let last = async || {
        let ended = UndoTrial::new(&stage).run().await;
        (ended.is_none()).then(|| "no backup and undo succeeds".to_owned())
    };
    Vec::from_iter(until_right(REPAIR_TIME, last).await)
}

/// `None` unless the whole snapshot has arrived from a node that leads.
async fn base_of(admin: &str) -> Option<ShardArchive> {
    let (_, held) = ask(admin, "POST", "/backup", None).await?;
    let path = format!("/backup/{}", held["hold"].as_str()?);
    let mut download = Client::new(admin).download(&path).await.ok()?.ok()?;
    let (mut decoder, mut rows) = (BackupDecoder::default(), BTreeMap::<_, Vec<u8>>::new());
    while let Some(piece) = download.next().await.ok()? {
        for item in decoder.push(&piece).ok()? {
            if let StoredItem::ShardRow(name, part) = item {
                rows.entry(name).or_default().extend(part);
            }
        }
    }
    decoder.finish().ok().filter(|(head, _)| head.has_shard)?;
    let stored = ShardDisk::in_memory().rows;
    let rows = rows.iter().map(|it| (&it.0[..], Some(&it.1[..])));
    stored.commit(&Vec::from_iter(rows)).unwrap();
    let stored = StoredRows::new(stored, Arc::new(|why: &str| panic!("in a base, {why}")));
    Some(ShardArchive::open(Box::new(stored), 0))
}

fn apply(archive: &mut ShardArchive, entries: &[Bytes]) {
    for entry in entries {
        archive.apply(entry);
    }
}

/// The JSON of a key, or null.
fn value_in(archive: &mut ShardArchive, key: &str) -> Value {
    let name = ShardKeyName {
        database: DATABASE,
        key: key.to_owned().into(),
    };
    let state = archive.part(name, Bytes::new()).unwrap();
    let json = (state.values().first()).map(|it| quorate::wire::value::json(it.shape));
    json.map_or_default(|it| serde_json::from_slice(&it).unwrap())
}

impl<'a> UndoTrial<'a> {
    fn new(stage: &'a Stage) -> Self {
        let id = fastrand::u32(..);
        Self {
            stage,
            list: format!("list-{id}"),
            last: format!("last-{id}"),
            sent: 0,
            acknowledged: Vec::new(),
        }
    }

    /// `None` if a fault has ended it early.
    async fn run(&mut self) -> Option<()> {
        let (leader, first) = next_entries(self.stage, READER, None).await?;
        self.write().await;
        let mut archive = timeout(ANSWER_TIME, base_of(&leader)).await.ok()??;
        let in_base = self.whole_list(&mut archive, &self.acknowledged);
        let (mut read, mut later) = (first.read, Vec::new());
        self.write().await;
        apply(&mut archive, &self.round(&mut read).await?);
        let before_moment = self.acknowledged.clone();
        for _ in 0..2 {
            self.write().await;
            later.extend(self.round(&mut read).await?);
        }
        let moment = fastrand::choice(&later).and_then(|it| entry_time(it));
        let end = later.iter().position(|it| entry_time(it) > moment);
        let (earlier, rest) = later.split_at(end.unwrap_or(later.len()));
        apply(&mut archive, earlier);
        let wanted = self.whole_list(&mut archive, &before_moment);
        apply(&mut archive, rest);
        let latest = self.whole_list(&mut archive, &self.acknowledged);
        assert!(
            wanted.starts_with(&in_base) && latest.starts_with(&wanted),
            "a backup has {in_base:?}, then {wanted:?}, and then {latest:?}"
        );
        self.undo(&wanted).await
    }

    async fn say(&self, commands: &[&str]) -> Option<RedisValue> {
        let select = format!("SELECT {DATABASE}");
        let commands = [&[select.as_str()], commands].concat();
        let replies = ask_redis(&self.stage.any_endpoint(), &commands).await;
        replies
            .filter(|it| it[0] == RedisValue::Simple("OK".into()))?
            .pop()
    }

    /// Sends a few transactions.
    async fn write(&mut self) {
        for _ in 0..2 {
            self.sent += 1;
            let number = format!("n{}", self.sent);
            let push = format!("RPUSH {} {number}", self.list);
            let set = format!("SET {} {number}", self.last);
            if let Some(RedisValue::Array(_)) = self.say(&["MULTI", &push, &set, "EXEC"]).await {
                self.acknowledged.push(number);
            }
            sleep(Duration::from_millis(fastrand::u64(..200))).await;
        }
    }

    /// The entries from the last round up to now. `None` also at a gap.
    async fn round(&self, read: &mut LogSpan) -> Option<Vec<Bytes>> {
        let (mut entries, mut end) = (Vec::new(), None);
        *read = read.emptied();
        while end.is_none_or(|end| read.indexes.end < end) {
            let (_, answer) = next_entries(self.stage, READER, Some(read)).await?;
            end.get_or_insert(answer.committed);
            entries.extend(answer.entries?);
            *read = answer.read;
        }
        Some(entries)
    }

    /// The list in a backup, which must have these numbers, and agree with the string.
    fn whole_list(&self, archive: &mut ShardArchive, owed: &[String]) -> Vec<String> {
        let list = serde_json::from_value::<Option<Vec<String>>>(value_in(archive, &self.list));
        let (list, string) = (
            list.unwrap().unwrap_or_default(),
            value_in(archive, &self.last),
        );
        assert!(
            json!(list.last()) == string && owed.iter().all(|it| list.contains(it)),
            "a backup has {list:?} and {string}, after {owed:?} were acknowledged"
        );
        list
    }

    /// Deletes the keys, and imports the list and its last number.
    async fn undo(&self, wanted: &[String]) -> Option<()> {
        let delete = format!("DEL {} {}", self.list, self.last);
        let deleted = self.say(&[&delete]).await;
        deleted.filter(|it| matches!(it, RedisValue::Integer(_)))?;
        let record = |key: &str| format!("redis/{DATABASE}/{key}");
        let list = json!({"key": record(&self.list), "value": [wanted], "type": "list"});
        let string = json!({"key": record(&self.last), "value": [wanted.last()?]});
        let request = Request {
            body: Some(format!("{list}\n{string}\n").into()),
            ..Request::json("POST", "/v1/?import=keep&ignore_expiry_rules=true", None)
        };
        let mut client = Client::new(self.stage.any_endpoint());
        let answer = client.ask(&request, ANSWER_TIME).await.ok()?;
        let report: Value = serde_json::from_slice(&answer.body).ok()?;
        (report["failed"] == json!([])).then_some(())?;
        let RedisValue::Array(found) = self.say(&[&format!("LRANGE {} 0 -1", self.list)]).await?
        else {
            return None;
        };
        let wanted = wanted.iter().map(|it| RedisValue::Bulk(it.clone().into()));
        // A transaction without an answer may have come after the deletion.
        let has_open = self.acknowledged.len() < self.sent as usize;
        assert!(
            has_open || (report["created"] == 2 && found.iter().cloned().eq(wanted)),
            "after an undo with the report {report}, the list has {found:?}"
        );
        Some(())
    }
}
