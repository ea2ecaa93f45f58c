//! What a coordinator does for the read or the write of a key on the shard. It sends one request to the leader, through
//! the forwarder of its worker.

use std::cell::OnceCell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, Addr};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tokio::time::{Instant, timeout_at};

use super::calls::PendingCalls;
use super::coordinator::KeyOperation;
use super::other_sites::home_of;
use super::replica_router::ReplicaRouter;
use super::request::{AnswerTo, Applied, Failure, Read, ReadAnswer, Write, WriteAnswer};
use crate::actors::peers::client::PeerClient;
use crate::actors::shard::forwarder::{Forward, Forwarded, ShardForwarder};
use crate::actors::shard::handle::ShardHandle;
use crate::actors::view::off_worker::off_worker;
use crate::commands::reply::RespReply;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::KeyEngineKind;
use crate::dynamo::sites::KeyUse;
use crate::shard::{
    NoticePage, NoticeQuery, ShardBatch, ShardKeyName, ShardRequest, VersionedReply,
    VersionedRequest,
};
use crate::wire::home::{HomeAnswer, HomeRequest};

/// A request is cancelled so long before its deadline. The forwarder then reports one that has never been sent.
const CANCEL_TIME: Duration = Duration::from_millis(50);

/// A longer reply is decoded on another thread.
const LONG_REPLY_BYTES: usize = 32 << 10;

/// The pause before a request whose key is moving is sent again.
pub const MOVE_PAUSE: Duration = Duration::from_millis(10);

const UNKNOWN: Failure = Failure::DeadlineExceeded(Applied::Unknown);

/// One worker's way to the keys on the shard.
#[derive(Debug)]
pub struct ShardAccess {
    shard: ShardHandle,
    peers: PeerClient,
    /// It starts with the first request, since the log keeps track of each forwarder.
    forwarder: OnceCell<Addr<ShardForwarder>>,
}

/// A key on the shard, with the way to it.
pub struct KeyOnShard {
    access: Rc<ShardAccess>,
    name: ShardKeyName,
}

/// Owns one client's request on such a key. Its only call sends the answer.
struct ShardOperation(PendingCalls<()>);

/// Repeats a read while it meets a move, until the deadline.
pub async fn despite_moves<T>(
    deadline: Instant,
    ask: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    loop {
        match ask().await {
            Err(Failure::Moved) if Instant::now() + 5 * MOVE_PAUSE < deadline => {
                sleep(MOVE_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

impl ShardAccess {
    pub fn new(shard: ShardHandle, peers: PeerClient) -> Self {
        Self {
            shard,
            peers,
            forwarder: OnceCell::new(),
        }
    }

    /// `None` for a key on the ring.
    pub fn key(self: &Rc<Self>, view: &View, key: &Key) -> Result<Option<KeyOnShard>, Failure> {
        let engine = view.engine_of(key.as_bytes());
        let is_here = engine.ok_or(Failure::Moved)? == KeyEngineKind::Shard;
        Ok(is_here.then(|| KeyOnShard {
            access: self.clone(),
            name: ShardKeyName::of_record(key.as_bytes()),
        }))
    }

    /// The id of the shard's generation. A node that does not know it yet waits for the first leader.
    pub async fn id(&self, deadline: Instant) -> Result<u64, Failure> {
        if let Some(id) = self.shard.id() {
            return Ok(id);
        }
        let mut leadership = self.shard.leadership();
        drop(timeout_at(deadline, leadership.wait_for(Option::is_some)).await);
        self.shard.id().ok_or_else(|| self.no_leader())
    }

    pub fn leader(&self) -> Option<NodeId> {
        let leadership = self.shard.leadership();
        leadership.borrow().as_ref().map(|it| it.node.clone())
    }

    /// The failure of a request that has not run, and never will.
    fn no_leader(&self) -> Failure {
        let needed = self.shard.majority();
        Failure::NoMajority(
            Shortfall { needed, got: 0 },
            Applied::No,
            self.shard.silent(),
        )
    }

    /// A request that waits at the leader ends early when `cancel` is ready.
    async fn send(
        &self,
        request: ShardRequest,
        deadline: Instant,
        cancel: impl Future<Output = ()>,
    ) -> Result<Bytes, Failure> {
        let forwarder = self.forwarder.get_or_init(|| {
            // No request of this forwarder pops elements.
            let open_pops = watch::Sender::new(());
            ShardForwarder::new(self.shard.clone(), self.peers.clone(), open_pops).start()
        });
        let (done, mut outcome) = oneshot::channel();
        let (waiting, waits_until) = oneshot::channel();
        forwarder.do_send(Forward {
            batch: ShardBatch::of(request).into(),
            done,
            waits_until: Some(waits_until),
        });
        let ended = tokio::select! {
            biased;
            ended = &mut outcome => Ok(ended),
            _ = timeout_at(deadline - CANCEL_TIME, cancel) => {
                drop(waiting);
                timeout_at(deadline, outcome).await
            }
        };
        match ended {
            Ok(Ok(Forwarded::Replies(mut answer))) => match answer.replies.pop() {
                Some(RespReply::Encoded(reply)) => Ok(reply),
                Some(_) => Err(UNKNOWN),
                None => Err(self.no_leader()),
            },
            Ok(Ok(Forwarded::NoLeader(_))) => Err(self.no_leader()),
            Ok(Ok(Forwarded::Unknown) | Err(_)) | Err(_) => Err(UNKNOWN),
        }
    }

    /// Asks which keys have changed. A query that waits is answered early when `cancel` is ready.
    pub async fn notices(
        &self,
        query: NoticeQuery,
        deadline: Instant,
        cancel: impl Future<Output = ()>,
    ) -> Result<NoticePage, Failure> {
        let reply = self
            .send(ShardRequest::Notices(query), deadline, cancel)
            .await;
        let page = reply.and_then(|it| rmp_serde::from_slice(&it).or(Err(UNKNOWN)));
        page.map_err(Failure::without_effect)
    }

    /// Runs commands on a key, each as a request of its own. The answer has only their results.
    async fn run_each(
        &self,
        name: ShardKeyName,
        commands: &[KeyCommand],
        deadline: Instant,
    ) -> Result<WriteAnswer, Failure> {
        let mut answer = WriteAnswer::default();
        for command in commands {
            let request = ShardRequest::OnKey(name.clone(), command.clone().into());
            (answer.returned).push(self.ask(request, deadline, |it, _| Ok(it)).await?);
        }
        Ok(answer)
    }

    /// Runs a request, and makes the answer from its reply.
    pub async fn ask<R: DeserializeOwned, T: Send + 'static>(
        &self,
        request: ShardRequest,
        deadline: Instant,
        answer: impl FnOnce(R, Acks) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let reply = self.send(request, deadline, pending()).await?;
        let acks = Acks {
            home: self.shard.majority(),
            ..Acks::default()
        };
        off_worker(reply.len() > LONG_REPLY_BYTES, move || {
            answer(rmp_serde::from_slice(&reply).or(Err(UNKNOWN))?, acks)
        })
        .await
    }
}

impl KeyOnShard {
    /// Reads it here or at its home, without a place among the requests in flight.
    pub async fn read_anywhere(
        self,
        router: &ReplicaRouter,
        read: Read,
        deadline: Instant,
    ) -> Result<ReadAnswer, Failure> {
        let (reply, found) = oneshot::channel();
        let home = home_of(&router.view(), &read.key, KeyUse::FreshRead, &read.options);
        match (home.map_err(Failure::Site)?, router.sites().get()) {
            (Some(home), Some(sites)) => {
                let request = (
                    home,
                    HomeRequest::Read(read.key, read.wanted),
                    &read.options,
                );
                sites.forward(request, deadline, HomeAnswer::of_read, reply.into());
            }
            _ => self.read(read, deadline, reply.into()),
        }
        found
            .await
            .unwrap_or(Err(Failure::DeadlineExceeded(Applied::No)))
    }

    pub(super) fn read(self, read: Read, deadline: Instant, ends: AnswerTo<ReadAnswer>) {
        let Self { access, name } = self;
        let wanted = read.wanted;
        let reading = async move {
            let request = VersionedRequest::read(name, access.id(deadline).await?, &wanted);
            let request = ShardRequest::Versioned(request.into());
            let found = access
                .ask(request, deadline, VersionedReply::into_read)
                .await;
            found.map_err(Failure::without_effect)
        };
        ShardOperation::run(reading, ends);
    }

    pub(super) fn write(self, write: Write, deadline: Instant, ends: AnswerTo<WriteAnswer>) {
        let Self { access, name } = self;
        let operation = write.operation;
        let writing = async move {
            if let commands @ [_, ..] = operation.op.commands() {
                return access.run_each(name, commands, deadline).await;
            }
            let request = VersionedRequest::write(name, access.id(deadline).await?, &operation)?;
            let answer = move |reply: VersionedReply, acks| reply.into_write(&operation, acks);
            let request = ShardRequest::Versioned(request.into());
            access.ask(request, deadline, answer).await
        };
        ShardOperation::run(writing, ends);
    }
}

impl ShardOperation {
    fn run<T: 'static>(
        call: impl Future<Output = Result<T, Failure>> + 'static,
        ends: AnswerTo<T>,
    ) {
        let mut calls = PendingCalls::new();
        calls.add(Box::pin(async move { ends.send(call.await) }));
        Self(calls).start();
    }
}

impl KeyOperation for ShardOperation {
    type Event = ();

    fn begin(&mut self) {}

    fn calls(&mut self) -> &mut PendingCalls<()> {
        &mut self.0
    }

    fn handle(&mut self, (): ()) {}

    fn is_done(&self) -> bool {
        self.0.is_empty()
    }
}
