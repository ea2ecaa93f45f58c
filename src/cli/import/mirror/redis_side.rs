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
use crate::cli::import::redis_key::CopiedValue;
use crate::cli::import::redis_source::{RedisSource, in_time, scanned, string, unexpected};
use crate::client::redis::RedisValue;
use crate::dynamo::record::ValueType;
use crate::executor::text::name_of;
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

    /// Replaces keys of one database, each at one moment.
    pub(super) async fn write(
        &self,
        connection: &mut RedisSource,
        writes: &[MirrorWrite<'_>],
    ) -> Result<(), CliError> {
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
        let mut commands: Vec<Vec<Bytes>> = Vec::new();
        for (MovedKey { name, .. }, content) in writes {
            commands.extend([vec!["MULTI".into()], vec!["DEL".into(), name.clone()]]);
            commands.extend(
                content
                    .iter()
                    .flat_map(|key| key.value.commands(name.clone())),
            );
            let end = content.and_then(|key| key.expires);
            commands.extend(
                end.map(|end| vec!["PEXPIREAT".into(), name.clone(), end.to_string().into()]),
            );
            commands.push(vec!["EXEC".into()]);
        }
        self.run(connection, commands).await
    }

    /// Runs writes. The parts of a stream each name its groups, so a group may exist already.
    pub(super) async fn run(
        &self,
        connection: &mut RedisSource,
        commands: Vec<Vec<Bytes>>,
    ) -> Result<(), CliError> {
        for answer in connection
            .each(commands.into_iter())
            .await
            .map_err(self.failed())?
        {
            if let RedisValue::Error(why) = answer
                && !why.starts_with("BUSYGROUP")
            {
                return Err(CliError::Move(format!(
                    "Redis refuses a write ({}): it must be a primary with enough memory, and the \
                     user needs the ACL rules +@write +@transaction",
                    printable(&why)
                )));
            }
        }
        Ok(())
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

    pub(super) async fn has_field_lifetimes(
        &mut self,
        key: &[u8],
        value: &CopiedValue,
    ) -> io::Result<bool> {
        let fields: Vec<_> = match value {
            CopiedValue::Entries {
                of: ValueType::Map,
                entries,
                ..
            } if !entries.is_empty() => entries.keys().map(name_of).collect(),
            CopiedValue::Entries { .. }
            | CopiedValue::InParts(_)
            | CopiedValue::Queue(_)
            | CopiedValue::String(_) => {
                return Ok(false);
            }
        };
        let count = fields.len().to_string();
        let mut command = vec![&b"HPTTL"[..], key, b"FIELDS", count.as_bytes()];
        command.extend(fields.iter().map(|field| &field[..]));
        let answer = self.call(&command).await?;
        let RedisValue::Array(times) = &answer else {
            return Err(unexpected(&answer));
        };
        Ok(times
            .iter()
            .any(|time| matches!(time, RedisValue::Integer(0..))))
    }
}
