//! Brings a change of a large record to a replica that lacks earlier ones. Changes overtake each other
//! on their ways, and a replica that was away has missed some. One that lacks much of a huge record gets its head,
//! and pulls the rest by itself.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::actors::requests::memory::OperationMemory;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::view::replica::{ReadReply, ReplicaContext, ReplicaRead, ReplicaWrite};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::OwnerSet;
use crate::wire::state::decode_context;

/// How long one catch-up may take. It outlasts its request, since it may need the whole record.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

/// The pause between attempts to reach an owner that has missed changes.
const RETURN_PAUSE: Duration = Duration::from_secs(1);

/// A worker waits for the return of owners for so many keys, and so many pauses. Anti-entropy does the rest.
const MAX_OWED: usize = 10_000;
const MAX_PAUSES: usize = 3600;

/// The way of a state to one replica.
#[derive(Clone)]
pub(super) struct ReplicaDelivery {
    pub(super) router: ReplicaRouter,
    pub(super) key: Key,
    pub(super) to: NodeId,
    pub(super) context: ReplicaContext,
    /// For an excerpt: a replica that has the rest, and its role.
    pub(super) source: Option<(NodeId, OwnerSet)>,
}

impl ReplicaDelivery {
    /// Has the replica merge a state or an excerpt, durably.
    pub(super) async fn send(&self, state: Bytes) -> Result<(), Fault> {
        let mut pause = Duration::ZERO;
        loop {
            match self.write(state.clone()).await {
                Err(Fault::Behind) if Instant::now() + pause < self.context.deadline => {}
                outcome => return outcome,
            }
            // The source may still be syncing what the replica lacks.
            if !pause.is_zero() {
                sleep(pause).await;
            }
            pause = 2 * pause + Duration::from_millis(1);
            match timeout_at(self.context.deadline, Box::pin(self.catch_up())).await {
                Ok(Ok(())) => {}
                Ok(Err(Fault::Pulling)) => return Err(Fault::Pulling),
                Ok(Err(_)) | Err(_) => return Err(Fault::Behind),
            }
        }
    }

    /// Catches an owner up once it is back. A hint would have to hold the whole record.
    pub(super) async fn send_on_return(mut self) {
        let (router, id) = (self.router.clone(), (self.key.detached(), self.to.clone()));
        for _ in 0..MAX_PAUSES {
            if router.catch_ups().owed.len() >= MAX_OWED
                || !router.catch_ups().owed.insert(id.clone())
            {
                return;
            }
            sleep(RETURN_PAUSE).await;
            // A write that fails from now on may be newer than what is sent.
            router.catch_ups().owed.remove(&id);
            let view = self.router.view();
            self.context.epoch = view.epoch();
            let partition = self.key.hash().partition();
            let is_owner =
                (view.ring.iter()).any(|ring| ring.placement(partition).involves(&self.to));
            if !is_owner || self.router.reaches(&self.to) && self.transfer().await.is_ok() {
                return;
            }
        }
    }

    fn write(&self, state: Bytes) -> impl Future<Output = Result<(), Fault>> {
        let (key, context) = (self.key.clone(), self.context);
        let write = ReplicaWrite {
            key,
            state,
            context,
        };
        let taken = self.router.replica(&self.to).write.send(write);
        taken.map(|outcome| outcome.unwrap_or(Err(Fault::Broken)))
    }

    /// Starts a catch-up, or joins the running one.
    async fn catch_up(&self) -> Result<(), Fault> {
        let id = (self.key.clone(), self.to.clone());
        let start = || {
            let ((done, outcome), this) = (watch::channel(None), self.clone());
            let id = id.clone();
            actix::spawn(async move {
                let outcome = this.transfer().await;
                this.router.catch_ups().running.remove(&id);
                done.send_replace(Some(outcome));
            });
            outcome
        };
        let mut outcome = (self
            .router
            .catch_ups()
            .running
            .entry(id.clone())
            .or_insert_with(start))
        .clone();
        let outcome = outcome.wait_for(Option::is_some).await.ok();
        outcome.and_then(|it| *it).unwrap_or(Err(Fault::Broken))
    }

    /// Asks the replica what it has, and sends it what the source has beyond that.
    async fn transfer(&self) -> Result<(), Fault> {
        let (mut this, memory) = (self.clone(), OperationMemory::default());
        this.context.deadline = Instant::now() + CATCH_UP_TIME;
        this.context.claimant = None;
        let (source, set) = self.source.as_ref().ok_or(Fault::Behind)?;
        // A fallback answers with its hints for all owners, but merges into that for one.
        let known = match this.context.set {
            OwnerSet::Fallback(_) => None,
            own @ (OwnerSet::Current | OwnerSet::Incoming) => {
                this.read((&self.to, own), Wanted::Base, &memory).await?
            }
        };
        let known = known.and_then(|state| decode_context(&state).ok());
        let since = Wanted::Since(known.unwrap_or_default());
        let missing = this.read((source, *set), since, &memory).await?;
        this.write(missing.ok_or(Fault::Behind)?).await
    }

    async fn read(
        &self,
        (node, set): (&NodeId, OwnerSet),
        wanted: Wanted,
        memory: &OperationMemory,
    ) -> Result<ReadReply, Fault> {
        let (key, context) = (
            self.key.clone(),
            ReplicaContext {
                set,
                ..self.context
            },
        );
        (self.router)
            .read_within(
                node,
                ReplicaRead {
                    key,
                    wanted,
                    context,
                },
                memory,
            )
            .await
    }
}
