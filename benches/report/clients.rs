//! The measured operations in the protocol of each store. Every answer is checked.

use std::time::Duration;

use clap::ValueEnum;
use quorate_lab::client::connection::{Connection, write_request};
use quorate_lab::client::redis::{RedisClient, RedisValue, write_command};
use tokio::time::timeout;

use super::Outcome;
use super::etcd::EtcdClient;
use super::stores::{RunningStore, StoreKind};

pub(crate) const VALUE_BYTES: usize = 100;
const PIPELINE: u32 = 16;
const JOBS: &str = "jobs";
const TWO_KEYS: &str = "redis.call('INCR',KEYS[1]) return redis.call('INCR',KEYS[2])";
const FOUR_KEYS: &str = "redis.call('HSET',KEYS[1],'data',ARGV[1]) redis.call('ZADD',KEYS[2],redis.call('INCR',KEYS[3]),'m') \
    return redis.call('INCR',KEYS[4])";
/// Longer than a node's own deadline, so that the node reports the reason.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Op {
    Set,
    Incr,
    Get,
    /// 16 SETs at once; a latency is that of all 16
    Pipeline,
    /// A script that increments two keys
    Script,
    /// A script that writes a hash, a sorted set and two counters
    LongScript,
    /// MULTI with four SETs
    Multi,
    /// MGET of four keys
    Mget,
    /// LPUSH and then RPOP, on one list that all clients share
    Job,
    /// PUT at /kv/, without a clock
    HttpPut,
    /// GET at /kv/
    HttpGet,
}

impl Op {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Incr => "INCR",
            Self::Get => "GET",
            Self::Pipeline => "SET, pipelines of 16",
            Self::Script => "script on two keys",
            Self::LongScript => "script on four keys",
            Self::Multi => "MULTI on four keys",
            Self::Mget => "MGET of four keys",
            Self::Job => "job: LPUSH, RPOP",
            Self::HttpPut => "HTTP PUT",
            Self::HttpGet => "HTTP GET",
        }
    }

    pub(crate) fn is_http(self) -> bool {
        matches!(self, Self::HttpPut | Self::HttpGet)
    }

    pub(crate) fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::Mget | Self::HttpGet)
    }

    /// The number of commands in one request.
    pub(crate) fn commands(self) -> u32 {
        if self == Self::Pipeline { PIPELINE } else { 1 }
    }
}

/// A client of one node, for operations of one protocol. It connects when it has no connection.
pub(crate) struct StoreClient {
    kind: StoreKind,
    address: String,
    /// The number of keys among which it draws.
    keys: usize,
    connection: Option<StoreConnection>,
}

enum StoreConnection {
    Redis(RedisClient),
    Http(Connection),
    Etcd(EtcdClient),
}

impl StoreClient {
    pub(crate) fn new(store: &RunningStore, address: String) -> Self {
        Self {
            kind: store.program.kind,
            address,
            keys: store.keys,
            connection: None,
        }
    }

    /// Succeeds if the node accepts a write. For Valkey, both replicas must also have synced that write.
    pub(crate) async fn check_ready(&mut self) -> Outcome<()> {
        self.perform(Op::Set, 0).await?;
        if let (StoreKind::Valkey, Some(StoreConnection::Redis(redis))) =
            (self.kind, &mut self.connection)
        {
            timeout(ANSWER_WITHIN, wait_for_syncs(redis, 2)).await??;
        }
        Ok(())
    }

    /// Performs the operation on the key with this number. Any further keys are random.
    pub(crate) async fn perform(&mut self, op: Op, key: usize) -> Outcome<()> {
        let answered = timeout(ANSWER_WITHIN, self.exchange(op, key)).await;
        answered.unwrap_or_else(|_| Err(format!("no answer in {ANSWER_WITHIN:?}").into()))
    }

    /// Performs the operation on random keys.
    pub(crate) async fn perform_on_any(&mut self, op: Op) -> Outcome<()> {
        self.perform(op, fastrand::usize(..self.keys)).await
    }

    async fn exchange(&mut self, op: Op, key: usize) -> Outcome<()> {
        let address = &self.address;
        // The connection is put back only on success, so an error or a timeout drops it.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None if op.is_http() => StoreConnection::Http(Connection::open(address, None).await?),
            None if self.kind.is_etcd() => {
                StoreConnection::Etcd(EtcdClient::connect(address).await?)
            }
            None => StoreConnection::Redis(RedisClient::connect(address, None).await?),
        };
        match &mut connection {
            StoreConnection::Redis(client) => {
                let waits = self.kind == StoreKind::Valkey && op.is_write();
                redis(client, op, key, self.keys).await?;
                if waits {
                    wait_for_syncs(client, 1).await?;
                }
                if op == Op::Job {
                    pop_job(client).await?;
                    if waits {
                        wait_for_syncs(client, 1).await?;
                    }
                }
            }
            StoreConnection::Http(client) => http(client, op, key).await?,
            StoreConnection::Etcd(client) if op.is_write() => {
                client.put(format!("s:{key}").as_bytes(), &value()).await?;
            }
            StoreConnection::Etcd(client) => client.get(format!("s:{key}").as_bytes()).await?,
        }
        self.connection = Some(connection);
        Ok(())
    }
}

/// A JSON string of random letters.
fn value() -> [u8; VALUE_BYTES] {
    let mut value = [0; VALUE_BYTES];
    fastrand::fill(&mut value);
    value = value.map(|byte| b'a' + (byte & 15));
    value[0] = b'"';
    value[VALUE_BYTES - 1] = b'"';
    value
}

/// Sends the commands in one write.
async fn redis(client: &mut RedisClient, op: Op, key: usize, keys: usize) -> Outcome<()> {
    let random_key = || fastrand::usize(..keys);
    let four_strings = || [(); 4].map(|()| format!("s:{}", random_key()));
    let mut out = Vec::with_capacity(256);
    let keys = std::iter::once(key).chain(std::iter::repeat_with(random_key));
    for (_, key) in (0..op.commands()).zip(keys) {
        match op {
            Op::Set | Op::Pipeline | Op::HttpPut => {
                let key = format!("s:{key}");
                write_command(&mut out, &[b"SET", key.as_bytes(), &value()]);
            }
            Op::Get | Op::HttpGet => write_command(&mut out, &["GET", &format!("s:{key}")]),
            Op::Incr => write_command(&mut out, &["INCR", &format!("c:{key}")]),
            Op::Job => write_command(&mut out, &[b"LPUSH", JOBS.as_bytes(), &value()]),
            Op::Script => {
                let keys = [format!("a:{key}"), format!("b:{}", random_key())];
                write_command(&mut out, &["EVAL", TWO_KEYS, "2", &keys[0], &keys[1]]);
            }
            Op::LongScript => {
                let [a, b, c, d] = ["h", "z", "a", "b"].map(|it| format!("{it}:{}", random_key()));
                let data = String::from_utf8_lossy(&value()).into_owned();
                write_command(&mut out, &["EVAL", FOUR_KEYS, "4", &a, &b, &c, &d, &data]);
            }
            Op::Multi => {
                write_command(&mut out, &["MULTI"]);
                for key in four_strings() {
                    write_command(&mut out, &[b"SET", key.as_bytes(), &value()]);
                }
                write_command(&mut out, &["EXEC"]);
            }
            Op::Mget => {
                let [a, b, c, d] = four_strings();
                write_command(&mut out, &["MGET", &a, &b, &c, &d]);
            }
        }
    }
    client.send(&out).await?;
    // The reply to EXEC is an error unless these are OK and QUEUED.
    for _ in 0..if op == Op::Multi { 5 } else { 0 } {
        client.receive().await?;
    }
    for _ in 0..op.commands() {
        match (op, client.receive().await?.value) {
            (Op::Set | Op::Pipeline, RedisValue::Simple(_))
            | (Op::Incr | Op::Script | Op::LongScript | Op::Job, RedisValue::Integer(_)) => {}
            (Op::Multi | Op::Mget, RedisValue::Array(all))
                if all.len() == 4
                    && all
                        .iter()
                        .all(|it| matches!(it, RedisValue::Simple(_) | RedisValue::Bulk(_))) => {}
            (Op::Get, RedisValue::Bulk(value)) if value.len() == VALUE_BYTES => {}
            (_, RedisValue::Error(why)) => return Err(why.into()),
            (_, other) => return Err(format!("unexpected reply {other:?}").into()),
        }
    }
    Ok(())
}

/// Every client pushes before it pops, so the list is never empty here.
async fn pop_job(client: &mut RedisClient) -> Outcome<()> {
    let reply = client.call(&["RPOP", JOBS]).await?.value;
    let is_job = matches!(&reply, RedisValue::Bulk(job) if job.len() == VALUE_BYTES);
    is_job
        .then_some(())
        .ok_or_else(|| format!("unexpected reply {reply:?}").into())
}

/// Waits until the primary and `replicas` replicas have synced the writes of this connection.
///
/// `WAITAOF` is sent only after the reply to the write has arrived. If both commands are sent together,
/// a lone client waits up to a second for each write, until the next periodic report of a replica. With
/// separate sends, that wait is rare.
async fn wait_for_syncs(client: &mut RedisClient, replicas: i64) -> Outcome<()> {
    let command = ["WAITAOF", "1", &replicas.to_string(), "0"];
    let reply = client.call(&command).await?.value;
    if let RedisValue::Array(counts) = &reply
        && let [RedisValue::Integer(1), RedisValue::Integer(synced)] = counts[..]
        && synced >= replicas
    {
        return Ok(());
    }
    Err(format!("unexpected reply to WAITAOF: {reply:?}").into())
}

async fn http(connection: &mut Connection, op: Op, key: usize) -> Outcome<()> {
    let value = op.is_write().then(value);
    let method = if op.is_write() { "PUT" } else { "GET" };
    let body = value.as_ref().map(|value| &value[..]);
    let mut out = Vec::with_capacity(256);
    write_request(&mut out, method, &format!("/kv/h{key}"), "node", "", body);
    let answer = connection.exchange(&out).await?;
    if (200..300).contains(&answer.status) {
        return Ok(());
    }
    let body = String::from_utf8_lossy(answer.body);
    Err(format!("status {}: {body}", answer.status).into())
}
