//! Redis's side of a move: lists, reads and writes its keys, and learns of their changes.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::MoveDirection;
use super::holding::{KeyHolding, MirrorWrite, MovedKey};
use crate::cli::failure::CliError;
use crate::cli::import::redis_access::RedisAccess;
use crate::cli::import::redis_health::{check_info, database_sizes, field_lifetimes, figure};
use crate::cli::import::redis_source::{RedisSource, in_time, scanned, string};
use crate::client::redis::RedisValue;
use crate::terminal::printable;

/// The statistics of the commands that change keys without naming them. Tracking misses `SWAPDB`.
const WHOLESALE: [&str; 3] = [
    "cmdstat_swapdb:calls=",
    "cmdstat_flushdb:calls=",
    "cmdstat_flushall:calls=",
];
/// This figure rises with every poll, unless the statistics were reset.
const POLLS: &str = "cmdstat_info:calls=";

const CLUSTER: &str = "this Redis is one shard of a cluster, and --follow and --to need a single server: \
    to move in, stop the programs and import from each primary without --follow";
const NO_STATISTICS: &str = "this server's INFO lacks commandstats, so a flush could go unnoticed: \
    --follow and --to need Redis or Valkey itself, without a proxy";
const IMPORT_ONCE: &str = "If the server cannot offer that, stop the programs, and run the import \
    without --follow";
const EVICTED: &str = "Redis has evicted keys during the export: raise its maxmemory";

/// Notices what happens in Redis. It fails if it may have missed something.
pub(super) struct RedisObserver {
    connection: RedisSource,
    /// Receives the names of changed keys, if Redis is the source.
    tracker: Option<RedisSource>,
    /// The last `INFO`.
    info: String,
    /// The databases that have had keys on either side. Tracking does not name a key's database.
    pub(super) databases: BTreeSet<u32>,
    pub(super) has_field_lifetimes: bool,
}

pub(super) fn expiry_command(key: &Bytes, end: u64) -> Vec<Bytes> {
    vec!["PEXPIREAT".into(), key.clone(), end.to_string().into()]
}

/// The first error in the answers to the writes of one key. Fails if the cause does not lie in the key.
fn refusal_of_key(answers: impl Iterator<Item = RedisValue>) -> Result<Option<String>, CliError> {
    let mut first = None;
    let in_transactions = |answer| {
        if let RedisValue::Array(answers) = answer {
            answers
        } else {
            vec![answer]
        }
    };
    for answer in answers.flat_map(in_transactions) {
        let RedisValue::Error(why) = answer else {
            continue;
        };
        let why = printable(why.trim_end());
        let advice = match why.split(' ').next().unwrap_or_default() {
            // Each part of a stream names its groups.
            "BUSYGROUP" => continue,
            "ERR" | "EXECABORT" | "NOGROUP" | "WRONGTYPE" => {
                first.get_or_insert(format!("skipped: Redis refuses it ({why})"));
                continue;
            }
            "OOM" => "raise its maxmemory",
            "READONLY" => "export to the primary",
            "NOPERM" => "the user needs the ACL rules ~* +@write +@transaction",
            _ => "remove the cause in Redis",
        };
        return Err(CliError::Move(format!(
            "Redis refuses a write ({why}): {advice}"
        )));
    }
    Ok(first)
}

impl RedisAccess {
    async fn connect(&self) -> Result<RedisSource, CliError> {
        let opened = RedisSource::open(self, watch::Sender::default()).await;
        opened.map_err(self.failed())
    }

    /// Opens another connection. Fails if the server's data history is no longer `history`, as after a restart.
    pub(super) async fn connect_again(&self, history: &str) -> Result<RedisSource, CliError> {
        let connection = self.connect().await?;
        if connection.history != history {
            return Err(self.failed()(io::Error::other("it has restarted")));
        }
        Ok(connection)
    }

    pub(super) async fn keys(
        &self,
        databases: &BTreeSet<u32>,
    ) -> Result<BTreeSet<MovedKey>, CliError> {
        let (mut connection, mut keys) = (self.connect().await?, Vec::new());
        for &database in databases {
            let exists = connection.select(database).await.map_err(self.failed())?;
            let mut cursor = exists.then(|| Bytes::from("0"));
            while let Some(at) = cursor {
                let page = connection.call(&[b"SCAN", &at, b"COUNT", b"1000"]).await;
                let (next, names) = page
                    .and_then(|page| scanned(&page))
                    .map_err(self.failed())?;
                keys.extend(names.into_iter().map(|name| MovedKey { database, name }));
                cursor = next;
            }
        }
        Ok(keys.into_iter().collect())
    }

    /// Replaces keys of one database, each at one moment. Returns those that Redis has refused, each with the reason.
    pub(super) async fn write(
        &self,
        connection: &mut RedisSource,
        writes: &[MirrorWrite<'_>],
    ) -> Result<Vec<(MovedKey, String)>, CliError> {
        if let Some((key, _)) = writes.first()
            && !connection
                .select(key.database)
                .await
                .map_err(self.failed())?
        {
            return Err(CliError::Move(format!(
                "Redis has too few databases for {key}: set `databases 16` in its configuration"
            )));
        }
        let (mut commands, mut lengths) = (Vec::<Vec<Bytes>>::new(), Vec::new());
        for (MovedKey { name, .. }, content) in writes {
            let before = commands.len();
            commands.extend([vec!["MULTI".into()], vec!["DEL".into(), name.clone()]]);
            if let Some(key) = content {
                commands.extend(key.value.commands(name.clone(), connection.dialect));
                commands.extend(key.expires.map(|end| expiry_command(name, end)));
            }
            commands.push(vec!["EXEC".into()]);
            lengths.push(commands.len() - before);
        }
        let answers = connection.each(commands.into_iter()).await;
        let (mut answers, mut refused) = (answers.map_err(self.failed())?.into_iter(), Vec::new());
        for ((key, _), length) in writes.iter().zip(lengths) {
            let why = refusal_of_key(answers.by_ref().take(length))?;
            refused.extend(why.map(|why| ((*key).clone(), why)));
        }
        Ok(refused)
    }

    /// Runs the commands of a part. Returns the reason if Redis refuses one.
    pub(super) async fn write_part(
        &self,
        connection: &mut RedisSource,
        commands: Vec<Vec<Bytes>>,
    ) -> Result<Option<String>, CliError> {
        let answers = connection.each(commands.into_iter()).await;
        refusal_of_key(answers.map_err(self.failed())?.into_iter())
    }

    async fn tracker(&self) -> Result<RedisSource, CliError> {
        let mut tracker = self.connect().await?;
        for command in ["HELLO 3", "PING", "CLIENT TRACKING ON BCAST"] {
            let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            if let RedisValue::Error(why) = tracker.call(&words).await.map_err(self.failed())? {
                return Err(CliError::Move(format!(
                    "Redis refuses {command} ({}): --follow needs Redis 6 or later, and the ACL \
                     rules +ping +client|tracking. {IMPORT_ONCE}",
                    printable(&why)
                )));
            }
        }
        Ok(tracker)
    }
}

impl RedisObserver {
    pub(super) async fn open(
        access: &RedisAccess,
        direction: MoveDirection,
    ) -> Result<Self, CliError> {
        let tracker = match direction {
            MoveDirection::FromRedis => Some(access.tracker().await?),
            MoveDirection::ToRedis => None,
        };
        let mut observer = Self {
            connection: access.connect().await?,
            tracker,
            info: String::new(),
            databases: BTreeSet::new(),
            has_field_lifetimes: false,
        };
        observer.refresh(access).await.map_err(access.failed())?;
        if figure(&observer.info, "cluster_enabled:") > 0 {
            return Err(CliError::Move(CLUSTER.to_owned()));
        }
        if figure(&observer.info, POLLS) == 0 {
            return Err(CliError::Move(match direction {
                MoveDirection::FromRedis => format!("{NO_STATISTICS}. {IMPORT_ONCE}"),
                MoveDirection::ToRedis => NO_STATISTICS.to_owned(),
            }));
        }
        Ok(observer)
    }

    /// The server's history when the observer connected.
    pub(super) fn history(&self) -> &str {
        &self.connection.history
    }

    /// How much a source that is a replica had received from its primary at the last poll.
    pub(super) fn replica_offset(&self) -> Option<u64> {
        let is_replica = self.info.lines().any(|line| line == "role:slave");
        (is_replica && self.tracker.is_some()).then(|| figure(&self.info, "slave_repl_offset:"))
    }

    /// Adds the keys of all changes that a source has acknowledged since the last call.
    pub(super) async fn poll(
        &mut self,
        access: &RedisAccess,
        due: &mut BTreeSet<MovedKey>,
    ) -> Result<(), CliError> {
        let names = self
            .changed_names(access.patience)
            .await
            .map_err(access.failed())?;
        let names = names.ok_or(CliError::Flushed)?;
        // Read after the names, so that it lists their databases.
        let earlier = self.refresh(access).await.map_err(access.failed())?;
        let has_risen = |start| figure(&self.info, start) > figure(&earlier, start);
        if WHOLESALE.into_iter().any(has_risen) || !has_risen(POLLS) {
            return Err(CliError::Flushed);
        }
        if self.tracker.is_none() && has_risen("evicted_keys:") {
            return Err(CliError::Move(EVICTED.to_owned()));
        }
        for &database in &self.databases {
            due.extend(
                names
                    .iter()
                    .cloned()
                    .map(|name| MovedKey { database, name }),
            );
        }
        Ok(())
    }

    /// Reads `INFO`, and returns the previous one.
    async fn refresh(&mut self, access: &RedisAccess) -> io::Result<String> {
        let info =
            self.connection.info("default").await? + &self.connection.info("commandstats").await?;
        check_info(&info)?;
        let only = access.url.database;
        self.databases
            .extend(database_sizes(&info, only).map(|(number, _)| number));
        self.has_field_lifetimes = field_lifetimes(&info, only).is_some();
        Ok(std::mem::replace(&mut self.info, info))
    }

    /// `None` after a flush. Redis sends the names of earlier changes before its reply to `PING`.
    async fn changed_names(&mut self, patience: Duration) -> io::Result<Option<Vec<Bytes>>> {
        let mut names = Vec::new();
        let Some(tracker) = &mut self.tracker else {
            return Ok(Some(names));
        };
        let mut message = tracker.call(&[b"PING"]).await?;
        while let RedisValue::Array(mut push) = message {
            let Some(RedisValue::Array(keys)) = push.pop() else {
                return Ok(None);
            };
            for key in keys {
                names.push(string(key)?);
            }
            message = in_time(patience, tracker.client.receive()).await?.value;
        }
        string(message).map(|_| Some(names))
    }
}

impl RedisSource {
    /// Reads keys of one database.
    pub(super) async fn holdings(
        &mut self,
        keys: &[&MovedKey],
        checks_fields: bool,
    ) -> io::Result<Vec<KeyHolding>> {
        let names = match keys.first() {
            Some(key) if self.select(key.database).await? => {
                keys.iter().map(|key| key.name.clone()).collect()
            }
            _ => Vec::new(),
        };
        let mut values = self.read(names).await?;
        for (name, key) in values.iter_mut().filter(|_| checks_fields) {
            key.has_field_lifetimes = self.has_field_lifetimes(name, &key.value).await?;
        }
        let too_large = self.take_too_large();
        let holding = |key: &&MovedKey| match self.skipped.remove(&key.name) {
            Some(why) if too_large.contains(&key.name) => KeyHolding::TooLarge(why),
            Some(why) => KeyHolding::Unsupported(why),
            None => values
                .remove(&key.name)
                .map_or(KeyHolding::Absent, KeyHolding::Value),
        };
        Ok(keys.iter().map(holding).collect())
    }
}
