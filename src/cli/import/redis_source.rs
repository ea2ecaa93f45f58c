//! Reads the keys of a running Redis as lines of an import. It only reads, and
//! in small steps, so that Redis goes on serving its other clients.

mod lengths;
mod losses;
mod parts;
mod survey;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::timeout;

pub(super) use self::losses::{FIELDS_PERMANENT, RedisTally};
pub(super) use self::parts::RedisParts;
pub(in crate::cli) use self::survey::{RedisSurvey, monitor, survey};
use super::redis_access::RedisAccess;
use super::redis_health::{
    advice, check_hello, check_info, check_refused_info, database_sizes, field_lifetimes, history,
};
use super::redis_key::{CopiedKey, CopiedValue};
use super::redis_queue::CopiedQueue;
use super::redis_stream::StreamDialect;
use crate::cli::endpoints::RetryingClient;
use crate::client::redis::{RedisClient, RedisValue};
use crate::clock::stamp;
use crate::commands::arguments::DATABASES;
use crate::commands::grants::{KEY_BYTES, prefix_of};
use crate::dynamo::record::ValueType;
use crate::limits::LONGEST_TTL;
use crate::terminal::printable;
use crate::wire::export::PartCounter;

/// The `COUNT` of every scan. The values of so many keys are in memory at once.
const COUNT: &str = "100";
/// The lifetime of a key that is absent. That of a key without an end is negative too.
const GONE: i64 = -2;

const ONE_SHARD: &str =
    "this Redis server is one shard of a cluster: import from the other primaries too";
const HIGH_DATABASE: &str = "in a database above 15";
pub(super) const SHIFTED: &str =
    "it is read in parts, and has changed meanwhile: stop the programs that use it";
const SHORTENED: &str = "lifetimes of 100 years or more were shortened";

/// A connection to Redis, and how far its keys have been read.
pub(super) struct RedisSource {
    pub(super) client: RedisClient,
    patience: Duration,
    /// The databases that are not finished. The first is being read.
    databases: VecDeque<u8>,
    /// `None` before the first scan of a database.
    cursor: Option<Bytes>,
    /// `PEXPIRETIME` came with Redis 7.0. Unlike `PTTL`, it gives the same end in every run.
    pub(super) has_expiretime: bool,
    pub(super) dialect: StreamDialect,
    /// Whether some hashes may have fields with their own lifetimes.
    checks_fields: bool,
    /// The server's [`history`] when the connection was opened.
    pub(super) history: String,
    selected: u32,
    /// The keys of the last step that were left out, each with the reason.
    pub(super) skipped: BTreeMap<Bytes, String>,
    /// The keys of the last step that exceed the limits of ordinary keys.
    too_large: Vec<SourceKey>,
    /// The one of those that is being read.
    running: Option<(RedisParts, PartCounter)>,
    tally: watch::Sender<RedisTally>,
}

/// A key of a type that is copied: a string if `of` is `None`.
#[derive(Clone)]
struct SourceKey {
    name: Bytes,
    of: Option<ValueType>,
}

impl RedisSource {
    /// Connects, logs in, and finds the databases that have keys.
    pub(super) async fn open(
        access: &RedisAccess,
        tally: watch::Sender<RedisTally>,
    ) -> io::Result<Self> {
        let opened = Self::log_in(access, tally).await;
        opened.map_err(|why| access.explained(why))
    }

    async fn log_in(access: &RedisAccess, tally: watch::Sender<RedisTally>) -> io::Result<Self> {
        let url = &access.url;
        let connecting = RedisClient::connect(&url.address, access.tls.as_ref());
        let mut source = Self {
            client: in_time(access.patience, connecting).await?,
            patience: access.patience,
            databases: url.database.into_iter().collect(),
            cursor: None,
            has_expiretime: false,
            dialect: StreamDialect::default(),
            checks_fields: false,
            history: String::new(),
            selected: 0,
            skipped: BTreeMap::new(),
            too_large: Vec::new(),
            running: None,
            tally,
        };
        if url.user.is_some() || url.password.is_some() {
            let mut auth = vec![&b"AUTH"[..]];
            auth.extend(url.user.as_deref());
            auth.push(url.password.as_deref().unwrap_or_default());
            // The error is not shown, since it may repeat the arguments.
            if let RedisValue::Error(_) = source.call(&auth).await? {
                return Err(io::Error::other(
                    "authentication failed: check the user and the password in the URL. With \
                     REDISCLI_AUTH, specify a user as redis://USER:@HOST",
                ));
            }
        }
        match source.checked_info().await? {
            Ok(info) => source.note_info(&info, url.database),
            Err(why) => {
                check_refused_info(&why, url)?;
                let probe = source.call(&[b"HPTTL", b"", b"FIELDS", b"1", b""]).await?;
                source.checks_fields = !matches!(probe, RedisValue::Error(_));
            }
        }
        if let Some(number) = url.database
            && !source.select(number.into()).await?
        {
            return Err(io::Error::other(format!(
                "it has no database {number}: name another one in the URL, or none for all"
            )));
        }
        let probe = source.call(&[b"PEXPIRETIME", b""]).await?;
        source.has_expiretime = matches!(probe, RedisValue::Integer(_));
        Ok(source)
    }

    /// Fails unless the server has current data. Returns its `INFO`, or its refusal of that command.
    async fn checked_info(&mut self) -> io::Result<Result<String, String>> {
        let info = self.call(&[b"INFO"]).await?;
        if let RedisValue::Error(why) = info {
            return check_hello(&self.call(&[b"HELLO", b"2"]).await?).map(|()| Err(why));
        }
        let info = String::from_utf8_lossy(&string(info)?).into_owned();
        check_info(&info).map(|()| Ok(info))
    }

    /// Returns whether the server has this database.
    pub(super) async fn select(&mut self, database: u32) -> io::Result<bool> {
        // A connection begins in database 0, and some proxies have no `SELECT`.
        if database != self.selected {
            let answer = self
                .call(&[b"SELECT", database.to_string().as_bytes()])
                .await?;
            if matches!(&answer, RedisValue::Error(why) if why.contains("DB index")) {
                return Ok(false);
            }
            string(answer)?;
            self.selected = database;
        }
        Ok(true)
    }

    /// Notes the databases to read, and what a copy will lack.
    fn note_info(&mut self, info: &str, only: Option<u8>) {
        self.history = history(info);
        self.dialect = StreamDialect::of_server(info);
        self.checks_fields = field_lifetimes(info, only).is_some();
        self.tally.send_modify(|tally| {
            let is_cluster = info.contains("cluster_enabled:1");
            tally.notes.extend(is_cluster.then_some(ONE_SHARD));
            tally.notes.extend(field_lifetimes(info, only));
            for (number, keys) in database_sizes(info, only) {
                if let Some(number) = u8::try_from(number).ok().filter(|n| *n < DATABASES) {
                    tally.total += keys;
                    self.databases.extend(only.is_none().then_some(number));
                } else {
                    let reason = HIGH_DATABASE.to_owned();
                    tally.left_out.entry(reason).or_default().keys += keys;
                }
            }
            // Not every server that speaks like Redis counts its keys.
            if self.databases.is_empty() {
                self.databases
                    .extend(0..if is_cluster { 1 } else { DATABASES });
            }
        });
    }

    /// The lines of the next keys, which may be none; `None` after the last database.
    pub(super) async fn next_lines(
        &mut self,
        cluster: &mut RetryingClient,
    ) -> io::Result<Option<Vec<Vec<u8>>>> {
        if self.running.is_some() || !self.too_large.is_empty() {
            let line = self.next_part_line(cluster).await?;
            self.note_skipped();
            return Ok(Some(line.into_iter().collect()));
        }
        let Some(&database) = self.databases.front() else {
            // A replica may have lost its primary during the import.
            return self.checked_info().await.map(|_| None);
        };
        let (next, keys) = self.next_keys(database).await?;
        let mut lines = Vec::new();
        for (name, key) in self.values(&keys).await? {
            self.note_field_lifetimes(&name, &key.value).await?;
            lines.push(
                key.value
                    .line(&[prefix_of(database), name].concat(), key.expires),
            );
        }
        self.note_skipped();
        self.cursor = next;
        if self.cursor.is_none() {
            self.databases.pop_front();
        }
        Ok(Some(lines))
    }

    /// The next keys that Quorate may be able to hold, and the cursor after them.
    async fn next_keys(&mut self, database: u8) -> io::Result<(Option<Bytes>, Vec<SourceKey>)> {
        if !self.select(database.into()).await? {
            return Ok((None, Vec::new()));
        }
        let cursor = self.cursor.take().unwrap_or("0".into());
        let (next, names) = scanned(
            &self
                .call(&[b"SCAN", &cursor, b"COUNT", COUNT.as_bytes()])
                .await?,
        )?;
        self.tally
            .send_modify(|tally| tally.seen += names.len() as u64);
        Ok((next, self.typed(names).await?))
    }

    /// Reads keys of the selected database. Those that it does not return are absent or `skipped`.
    pub(super) async fn read(
        &mut self,
        names: Vec<Bytes>,
    ) -> io::Result<BTreeMap<Bytes, CopiedKey>> {
        let keys = self.typed(names).await?;
        self.values(&keys).await
    }

    /// The keys whose names, types and lengths Quorate can hold.
    async fn typed(&mut self, names: Vec<Bytes>) -> io::Result<Vec<SourceKey>> {
        self.skipped.clear();
        self.too_large.clear();
        let types = self
            .each(names.iter().map(|name| vec![&b"TYPE"[..], name]))
            .await?;
        let mut keys = Vec::new();
        for (name, answer) in names.into_iter().zip(types) {
            let of = match &string(answer)?[..] {
                b"none" => continue,
                b"string" => None,
                known
                    if let Some(of) = (ValueType::ALL.into_iter())
                        .find(|of| of.form().redis_name.as_bytes() == known) =>
                {
                    Some(of)
                }
                other => {
                    let other = printable(&String::from_utf8_lossy(other));
                    self.leave_out(format!("of type {other}"), &name);
                    continue;
                }
            };
            if self.selected >= DATABASES.into() {
                self.leave_out(HIGH_DATABASE.to_owned(), &name);
            } else if name.len() > KEY_BYTES {
                self.leave_out(format!("keys over {KEY_BYTES} bytes"), &name);
            } else {
                keys.push(SourceKey { name, of });
            }
        }
        let keys = self.without_long_queues(keys).await?;
        self.without_long_strings(keys).await
    }

    async fn values(&mut self, keys: &[SourceKey]) -> io::Result<BTreeMap<Bytes, CopiedKey>> {
        let commands = keys
            .iter()
            .flat_map(|key| [key.read_from(b"0"), self.lifetime_of(key)]);
        let (commands, now): (Vec<_>, _) = (commands.collect(), stamp().0);
        let (mut answers, mut values) = (
            self.each(commands.into_iter()).await?.into_iter(),
            BTreeMap::new(),
        );
        for (key, (first, end)) in keys
            .iter()
            .zip(std::iter::from_fn(|| answers.next().zip(answers.next())))
        {
            if end == RedisValue::Integer(GONE) {
                continue;
            }
            let expires = self.expiry_in(&end, now)?;
            match self.value(key, first).await? {
                Some(value) if value.fits() => {
                    values.insert(
                        key.name.clone(),
                        CopiedKey {
                            value,
                            expires,
                            has_field_lifetimes: false,
                        },
                    );
                }
                Some(_) => self.too_large(key),
                None => {}
            }
        }
        Ok(values)
    }

    fn lifetime_of<'a>(&self, key: &'a SourceKey) -> Vec<&'a [u8]> {
        vec![
            if self.has_expiretime {
                b"PEXPIRETIME"
            } else {
                b"PTTL"
            },
            &key.name,
        ]
    }

    /// Takes the answer to that command, which was sent at `now`.
    fn expiry_in(&self, answer: &RedisValue, now: u64) -> io::Result<Option<u64>> {
        let RedisValue::Integer(end) = answer else {
            return Err(unexpected(answer));
        };
        // A day of margin allows for clocks that differ.
        let latest = now + (LONGEST_TTL - 86_400) * 1000;
        let base = if self.has_expiretime { 0 } else { now };
        let end = u64::try_from(*end).ok().map(|end| end.saturating_add(base));
        if end > Some(latest) {
            (self.tally).send_modify(|tally| tally.notes.extend([SHORTENED]));
        }
        Ok(end.map(|end| end.min(latest)))
    }

    /// Reads the rest of a value, or enough to show that it is too large. `None` if the key is gone,
    /// or has another type now.
    async fn value(
        &mut self,
        key: &SourceKey,
        mut answer: RedisValue,
    ) -> io::Result<Option<CopiedValue>> {
        let mut entries = key.of.map(CopiedValue::empty);
        loop {
            if matches!(&answer, RedisValue::Error(why) if why.starts_with("WRONGTYPE")) {
                self.leave_out("changed their type during the import".to_owned(), &key.name);
                return Ok(None);
            }
            if let Some(of) = key.of.filter(|_| key.whole_read().is_some()) {
                let is_gone = matches!(&answer, RedisValue::Error(why) if why == "ERR no such key")
                    || answer == RedisValue::Array(Vec::new());
                let queue =
                    || CopiedQueue::of_answer(of, &answer).ok_or_else(|| unexpected(&answer));
                return (!is_gone)
                    .then(|| queue().map(CopiedValue::Queue))
                    .transpose();
            }
            let Some(value) = &mut entries else {
                let text = (answer != RedisValue::Null).then(|| string(answer));
                return Ok(text.transpose()?.map(CopiedValue::String));
            };
            let (next, items) = scanned(&answer)?;
            value.extend(items);
            match next.filter(|_| value.fits()) {
                Some(cursor) => answer = self.call(&key.read_from(&cursor)).await?,
                None => return Ok(entries),
            }
        }
    }

    /// One section of `INFO`.
    pub(super) async fn info(&mut self, section: &str) -> io::Result<String> {
        let info = string(self.call(&[b"INFO", section.as_bytes()]).await?)?;
        Ok(String::from_utf8_lossy(&info).into_owned())
    }

    pub(super) async fn call(&mut self, command: &[&[u8]]) -> io::Result<RedisValue> {
        Ok(in_time(self.patience, self.client.call(command))
            .await?
            .value)
    }

    pub(super) async fn each(
        &mut self,
        commands: impl Iterator<Item = Vec<impl AsRef<[u8]>>>,
    ) -> io::Result<Vec<RedisValue>> {
        let commands: Vec<_> = commands.collect();
        let answers = in_time(self.patience, self.client.pipeline(&commands)).await?;
        Ok(answers.into_iter().map(|answer| answer.value).collect())
    }
}

impl SourceKey {
    /// The command that reads the value, or its entries from a cursor on.
    fn read_from<'a>(&'a self, cursor: &'a [u8]) -> Vec<&'a [u8]> {
        let scan =
            |command: &'a [u8]| vec![command, &self.name, cursor, b"COUNT", COUNT.as_bytes()];
        match self.of {
            None => vec![b"GET", &self.name],
            Some(ValueType::Map) => scan(b"HSCAN"),
            Some(ValueType::SortedSet) => scan(b"ZSCAN"),
            Some(_) => self.whole_read().unwrap_or_else(|| scan(b"SSCAN")),
        }
    }

    /// The command that reads a list or a stream.
    fn whole_read(&self) -> Option<Vec<&[u8]>> {
        CopiedQueue::read_command(self.of?, &self.name)
    }

    /// The command that counts the entries.
    fn count_entries(&self) -> Vec<&[u8]> {
        let of = self.of.unwrap_or(ValueType::Counter);
        vec![of.form().redis_count.as_bytes(), &self.name]
    }
}

pub(super) async fn in_time<T>(
    time: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_elapsed| Err(io::Error::other("no answer in time; increase --timeout"));
    timeout(time, step).await.unwrap_or_else(late)
}

/// The answer to a scan: the next cursor unless it is the last answer, and the items.
pub(super) fn scanned(answer: &RedisValue) -> io::Result<(Option<Bytes>, Vec<Bytes>)> {
    if let RedisValue::Array(parts) = answer
        && let [RedisValue::Bulk(cursor), RedisValue::Array(items)] = &parts[..]
    {
        let items = items
            .iter()
            .cloned()
            .map(string)
            .collect::<Result<_, _>>()?;
        return Ok(((cursor != "0").then(|| cursor.clone()), items));
    }
    Err(unexpected(answer))
}

pub(super) fn string(answer: RedisValue) -> io::Result<Bytes> {
    if let RedisValue::Simple(word) = answer {
        Ok(word.into())
    } else if let RedisValue::Bulk(text) = answer {
        Ok(text)
    } else {
        Err(unexpected(&answer))
    }
}

pub(super) fn unexpected(answer: &RedisValue) -> io::Error {
    if let RedisValue::Error(why) = answer {
        let advice = advice(why).map(|advice| format!("; {advice}"));
        let (why, advice) = (printable(why), advice.unwrap_or_default());
        return io::Error::other(format!("it answered: {why}{advice}"));
    }
    io::Error::other("its response is not in the Redis protocol")
}
