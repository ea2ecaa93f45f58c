//! Runs commands on the keys of one database, as reads and writes of the node.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::RespClient;
use super::collection::ReplyCollection;
use super::server::RespServer;
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::request::{EarlierWaits, Failure, Options, Protocol, Read, Write};
use crate::actors::shard::forwarder::ShardForwarder;
use crate::actors::sites::home_shards::HomeShards;
use crate::actors::view::off_worker::{are_many, off_worker};
use crate::commands::arguments::{NO_MEMORY, Parsed, fixed};
use crate::commands::encoder::RespVersion;
use crate::commands::failures::{UNKNOWN, failure_reply};
use crate::commands::grants::{check_key, granted_record, prefix_of};
use crate::commands::reply::RespReply;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::key::Key;
use crate::dynamo::ring::KeyEngineKind;
use crate::dynamo::sites::{KeyUse, SiteName};
use crate::dynamo::update::RefusalKind;
use crate::executor::{read, wanted, write_of};
use crate::limits::{MemoryPressure, PRESSURE_BYTES, REDIS_BUFFER_BYTES, UNCOUNTED_BYTES};

use crate::security::tokens::{Caller, Grant};
use crate::wire::trace::TraceId;

/// How long a command waits for a place among the requests in flight, or for a move.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
/// The pause before it asks again.
const PAUSE: Duration = Duration::from_millis(10);

const REVOKED: RespReply =
    fixed("NOPERM the command was stopped: its token was revoked, or has lost a grant");

/// One worker's ways to the shard of this site, and to those of the homes of shared keys.
pub struct ShardWays {
    pub own: Addr<ShardForwarder>,
    pub homes: HomeShards,
}

/// One client's access to one database.
#[derive(Clone)]
pub struct Database {
    /// The node's actors.
    pub node: Rc<NodeHandle>,
    /// This worker's way to the shard. It is `None` for commands that must run on the ring together.
    pub(super) shard: Option<Rc<ShardWays>>,
    pub(super) server: Arc<RespServer>,
    pub(super) client: Arc<RespClient>,
    pub(super) version: RespVersion,
    /// The number of the database.
    pub number: u8,
    /// The client, if the node has tokens.
    pub caller: Option<Arc<Caller>>,
    /// Follows the commands through every node and log line.
    pub trace: TraceId,
    /// The memory of the answers, if the commands are on several keys.
    pub collection: Option<Rc<ReplyCollection>>,
    /// Whether its writes are accepted even when space is short, within
    /// [an allowance](crate::dynamo::coordinator::WriteOperation::has_allowance).
    pub(super) has_allowance: bool,
}

impl Database {
    /// Runs one command on a key.
    pub(super) async fn one(&self, key: &[u8], command: KeyCommand) -> Parsed<Returned> {
        self.run(key, &[command]).await?.pop().ok_or(UNKNOWN)
    }

    /// Runs commands on a key together, if the client has the grant for them.
    pub(super) async fn run(&self, key: &[u8], commands: &[KeyCommand]) -> Parsed<Vec<Returned>> {
        if self.shard.is_some() {
            return Box::pin(self.run_in_any_engine(key, commands)).await;
        }
        let writes = commands.iter().any(KeyCommand::writes);
        let key = self.key(key, if writes { Grant::Write } else { Grant::Read })?;
        let commands = self.admit_to_queue(&key, commands)?;
        self.run_on(key, &commands).await
    }

    /// The same on any record. While the node is full, they wait.
    pub(super) async fn run_on(&self, key: Key, commands: &[KeyCommand]) -> Parsed<Vec<Returned>> {
        let only_reads = commands.iter().all(KeyCommand::is_read);
        let collection = self.collection.as_deref();
        if let Some(collection) = collection
            && !only_reads
            && (commands.iter()).any(|command| matches!(command, KeyCommand::Exchange(_)))
        {
            // Unlike a read, it cannot be repeated once the size of its result is known.
            collection.add(self.node.traffic().recent_record()).await;
        }
        let began = Instant::now();
        let (mut until, mut waited) = (began + PATIENCE, EarlierWaits::default());
        waited.queued = Some(began);
        loop {
            self.check_token()?;
            let outcome = if only_reads {
                self.read(key.clone(), commands, until, waited).await
            } else {
                self.write(key.clone(), commands, waited).await
            };
            let size =
                |results: &Vec<Returned>| results.iter().map(Returned::size).max().unwrap_or(0);
            if let Some(collection) = collection.filter(|_| only_reads)
                && !collection.try_add(outcome.as_ref().map_or(0, size))
                && outcome.is_ok()
            {
                drop(outcome);
                collection.await_overdraft().await;
                until = Instant::now() + PATIENCE;
                continue;
            }
            match outcome {
                Err(Failure::Overloaded) if Instant::now() < until => sleep(PAUSE).await,
                outcome => return outcome.map_err(|failure| failure_reply(&failure)),
            }
        }
    }

    async fn read(
        &self,
        key: Key,
        reads: &[KeyCommand],
        until: Instant,
        waited: EarlierWaits,
    ) -> Result<Vec<Returned>, Failure> {
        // The node holds back only large records, but many small ones make a large answer too.
        let answers = &self.node.traffic().answers;
        if self
            .collection
            .as_ref()
            .is_some_and(|all| all.is_large() && answers.pool.is_full())
        {
            let room = Box::pin(timeout_at(until, answers.reserve(UNCOUNTED_BYTES)));
            room.await.or(Err(Failure::Overloaded))?;
        }
        let (part, options) = (
            wanted(reads),
            Options {
                waited,

                ..self.options()
            },
        );
        let found = self
            .node
            .read(Read {
                key,
                wanted: part,
                options,
            })
            .await?;
        if !are_many(found.state.entries.items.len()) {
            return Ok(read(&found.state, reads));
        }
        let reads = reads.to_vec();
        Ok(off_worker(true, move || read(&found.state, &reads)).await)
    }

    async fn write(
        &self,
        key: Key,
        commands: &[KeyCommand],
        waited: EarlierWaits,
    ) -> Result<Vec<Returned>, Failure> {
        let home = self.home_of(&key).map(|home| (home, key.detached()));
        let (mut operation, options) = (
            write_of(key, commands),
            Options {
                waited,

                ..self.options()
            },
        );
        operation.has_allowance = self.has_allowance;
        let is_plain = operation.op.commands().is_empty();
        let outcome = self.node.write(Write { operation, options }).await;
        if let Some((home, key)) = home.filter(|_| outcome.is_ok()) {
            self.client
                .state()
                .homes
                .insert((home, KeyEngineKind::Ring), (key, 0));
        }
        match outcome {
            Ok(_) if is_plain => Ok(vec![Returned::Number(1)]),
            Err(Failure::Refused(refusal, _))
                if matches!(refusal.kind, RefusalKind::NotFound(_)) =>
            {
                Ok(vec![Returned::Number(0)])
            }
            outcome => outcome.map(|answer| answer.returned),
        }
    }

    /// The other site that decides the writes of a record.
    pub(super) fn home_of(&self, key: &Key) -> Option<SiteName> {
        let view = self.server.view.load();
        view.linking()?
            .route(key.as_bytes(), KeyUse::Write)
            .ok()?
            .cloned()
    }

    /// Checks the size of an answer that is being collected, with the earlier ones of its transaction.
    pub(super) fn check_answer(&self, bytes: usize, too_large: RespReply) -> Parsed<()> {
        let earlier = self.collection.as_ref().map(|all| all.answered.get());
        match earlier.unwrap_or(0) + bytes {
            all if bytes > 0 && all > REDIS_BUFFER_BYTES => Err(too_large),
            all => self.check_memory(all),
        }
    }

    /// Refuses to add to an answer of this size if the node has no memory for it.
    pub(super) fn check_memory(&self, answered: usize) -> Parsed<()> {
        if answered > PRESSURE_BYTES && self.node.traffic().pressure() == MemoryPressure::Critical {
            return Err(NO_MEMORY);
        }
        Ok(())
    }

    /// The record of a key, if the client has the grant for it.
    pub(super) fn key(&self, key: &[u8], grant: Grant) -> Parsed<Key> {
        granted_record(self.caller.as_deref(), self.number, key, grant)
    }

    /// The same for any grant.
    pub(super) fn granted_key(&self, key: &[u8]) -> Parsed<Key> {
        (self.key(key, Grant::Write)).or_else(|_| self.key(key, Grant::Read))
    }

    /// Like [`Self::key`], but builds the record only if a grant or a limit could refuse it.
    pub(super) fn check(&self, key: &[u8], grant: Grant) -> Parsed<()> {
        check_key(self.caller.as_deref(), self.number, key, grant)
    }

    /// Refuses to go on once the token that the commands were accepted with grants less.
    pub(super) fn check_token(&self) -> Parsed<()> {
        match (&self.server.tokens, &self.caller) {
            (Some(tokens), Some(caller)) if !tokens.now().upholds(caller) => Err(REVOKED),
            _ => Ok(()),
        }
    }

    /// The same for a command without a natural end, which CLIENT KILL stops too.
    pub(super) fn check_client(&self) -> Parsed<()> {
        if self.client.is_killed.load(Relaxed) {
            return Err(fixed("ERR the command was stopped by CLIENT KILL"));
        }
        self.check_token()
    }

    /// Whether the client has this grant for all records with a prefix.
    pub(super) fn may(&self, grant: Grant, prefix: &[u8]) -> bool {
        self.caller.iter().all(|caller| caller.may(grant, prefix))
    }

    /// What the records of this database begin with.
    pub(super) fn prefix(&self) -> Bytes {
        prefix_of(self.number)
    }

    pub(super) fn options(&self) -> Options {
        Options {
            quorum: None,
            strict: false,
            needs_strong: false,
            has_met_move: false,
            monotonic: true,
            sites: 1,
            protocol: Protocol::Redis,
            trace: self.trace,
            connection: Some(self.client.id),
            waited: EarlierWaits::default(),
            user: self.caller.as_ref().map(|caller| caller.name.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::requests::admission::tests::node_handle;
    use crate::testing::fake::Stage;

    #[actix::test]
    async fn a_large_answer_is_refused_for_now_only_under_critical_pressure() {
        let database = Database {
            node: node_handle(&Stage::new(&["a"], None)).into(),
            server: RespServer::for_tests(crate::connections::Connections::at_most(1)).into(),
            shard: None,
            client: Arc::default(),
            version: RespVersion::Two,
            number: 0,
            caller: None,
            trace: TraceId::given_or_new(None),
            collection: None,
            has_allowance: false,
        };
        let traffic = database.node.traffic();
        let rows = [
            (traffic.room(), REDIS_BUFFER_BYTES, ""),
            (u64::MAX, PRESSURE_BYTES, ""),
            (u64::MAX, PRESSURE_BYTES + 1, "TRYAGAIN"),
            (u64::MAX, REDIS_BUFFER_BYTES + 1, "ERR"),
        ];
        for (resident, bytes, code) in rows {
            traffic.saw_resident(resident);
            let refusal = match database.check_answer(bytes, fixed("ERR too large")) {
                Err(RespReply::Error(text)) => text,
                Ok(()) | Err(_) => "".into(),
            };
            assert_eq!(refusal.split(' ').next(), Some(code), "{bytes}");
        }
    }
}
