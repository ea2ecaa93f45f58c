//! Catches this node up on huge keys. It replays another replica's log, and copies the record if no log leads on from
//! its own state.
//!
//! The record is a true state of its key throughout: a replayed change takes it to a later one, and a copy is stored
//! beside it until one commit swaps the two. So it serves and counts as before, and a pull may be given up at any time.

mod source;

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use slog::{debug, info};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

pub use self::source::AnswerKeyPull;
use self::source::ServedCopies;
use super::exchange::ExchangeError;
use crate::actors::peers::call::AskError;
use crate::actors::requests::action_log::nanos;
use crate::actors::ring::node_context::{NodeContext, as_owner};
use crate::actors::store::merging::apply;
use crate::actors::store::store_keeper::{BeginCopy, DropCopy, StoreCopied, StoreOp, SwapCopy};
use crate::actors::view::background::WorkKind;
use crate::actors::view::replica::ReplicaWrite;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::version::{Context as KnownWrites, WriteStamp};
use crate::logging::shown_hash;
use crate::wire::pulls::{KEY_PULL_PATH, KeyPullCall, KeyPullReply, KeyPullStep};
use crate::wire::split::{CopyCheck, LoggedChanges, SplitState};
use crate::wire::state::encode_context;

/// How long one call may take, and one that only asks for a stamp.
const CALL_TIME: Duration = Duration::from_secs(10);
const STAMP_TIME: Duration = Duration::from_secs(1);
/// The pause before a pull that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A node receives so many copies at once, and serves as many.
const COPIES_AT_ONCE: usize = 2;

/// Runs this node's pulls, and answers those of other nodes.
pub struct KeyPuller {
    node: NodeContext,
    served: Rc<ServedCopies>,
}

/// The pull of one key.
pub(super) struct KeyPull<'a> {
    pub(super) node: &'a NodeContext,
    pub(super) key: &'a Key,
}

impl KeyPuller {
    pub fn new(node: NodeContext) -> Self {
        Self {
            node,
            served: Rc::default(),
        }
    }
}

impl Actor for KeyPuller {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let (node, turns) = (self.node.clone(), Rc::new(Semaphore::new(COPIES_AT_ONCE)));
        let pulling = async move {
            loop {
                let (key, node, turns) = (
                    node.records.pulls().next().await,
                    node.clone(),
                    turns.clone(),
                );
                actix::spawn(async move {
                    KeyPull {
                        node: &node,
                        key: &key,
                    }
                    .run(&turns)
                    .await;
                });
            }
        };
        ctx.spawn(pulling.into_actor(self));
        ctx.run_interval(Duration::from_secs(1), |this, _| this.served.close_idle());
    }
}

impl KeyPull<'_> {
    /// Pulls until the record has every stamp that was posted, or no replica that answers has a higher one. Such a stamp
    /// may be that of a lost write.
    async fn run(&self, turns: &Semaphore) {
        let (board, mut copies) = (self.node.records.pulls(), 0);
        while let Some(wanted) = board.wanted(self.key) {
            match self.attempt(wanted, turns, &mut copies).await {
                Ok(reached) if board.end(self.key, wanted.max(reached)) => return,
                Ok(_) => {}
                Err(why) => {
                    debug!(self.node.log, "pull of a huge key postponed"; "error.message" => %why);

                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Returns the stamp that the record has afterwards.
    async fn attempt(
        &self,
        wanted: WriteStamp,
        turns: &Semaphore,
        copies: &mut u32,
    ) -> Result<WriteStamp, ExchangeError> {
        let view = self.node.view.load();
        let may_store =
            view.admit_write(self.key.hash().partition(), view.epoch(), OwnerSet::Current);
        let (mut own, mut known) = match self.version().await {
            // The repair of a damaged record makes its own copy.
            Err(Fault::Damaged) => return Ok(WriteStamp::NONE),
            Ok(_) if self.node.records.damage().is_closed(self.key) => return Ok(WriteStamp::NONE),
            Ok((own, _)) if may_store.is_err() || own >= wanted => return Ok(own),
            version => version?,
        };
        let Some(source) = self.best_source(own, wanted).await else {
            return Ok(own);
        };
        loop {
            let has_more = match self
                .ask(&source, KeyPullStep::Changes(own, encode_context(&known)))
                .await?
            {
                KeyPullReply::Changes(changes) => self.replay(changes).await?,
                KeyPullReply::NeedsCopy => {
                    let _turn = turns.acquire().await;
                    *copies += 1;
                    // A further copy is due to writes that have outrun the log during the last one.
                    self.copy(&source, false, *copies > 1)
                        .await
                        .map(|()| true)?
                }
                KeyPullReply::Stamp(_) | KeyPullReply::Head(_) | KeyPullReply::Piece(_) => {
                    return Err(AskError::Damaged.into());
                }
            };
            let before = own;
            (own, known) = self.version().await?;
            if !has_more || own <= before {
                return Ok(own);
            }
        }
    }

    async fn version(&self) -> Result<(WriteStamp, KnownWrites), Fault> {
        let key = self.key.clone();
        self.node
            .records
            .in_pool(move |records| records.version_of(&key))
            .await
    }

    /// The node with the highest stamp above `own`. Other members are asked only if no owner has the wanted one, since a
    /// former owner may have writes that it could not hand over.
    async fn best_source(&self, own: WriteStamp, wanted: WriteStamp) -> Option<NodeId> {
        let view = self.node.view.load();
        let (ring, mut best) = (view.ring.as_ref()?, None);
        let row = ring.placement(self.key.hash().partition());
        for are_owners in [true, false] {
            let members = ring.members.iter().map(|it| &it.id);
            let asked = members.filter(|id| **id != view.me && row.involves(id) == are_owners);
            let asked = asked
                .filter(|id| !self.node.boards.health().of(id).is_lost())
                .map(async |id| {
                    let KeyPullReply::Stamp(stamp) = self.ask(id, KeyPullStep::Stamp).await.ok()?
                    else {
                        return None;
                    };
                    Some((stamp, id))
                });
            let mut asked: FuturesUnordered<_> = asked.collect();
            // A node that hangs must not delay a holder that waits for this pull.
            while best.is_none_or(|(stamp, _)| stamp < wanted)
                && let Some(found) = asked.next().await
            {
                best = best.max(found);
            }
        }
        best.filter(|(stamp, _)| *stamp > own)
            .map(|(_, id)| id.clone())
    }

    async fn ask(&self, source: &NodeId, step: KeyPullStep) -> Result<KeyPullReply, ExchangeError> {
        let ring = self.node.view.load().ring.clone().ok_or(Fault::NotReady)?;
        let time = if step == KeyPullStep::Stamp {
            STAMP_TIME
        } else {
            CALL_TIME
        };
        let call = KeyPullCall {
            epoch: ring.epoch,
            key: self.key.as_bytes().clone(),
            step,
        };
        Ok(self
            .node
            .ask((&ring, source), KEY_PULL_PATH, &call, time)
            .await?)
    }

    /// Returns whether more changes follow. What a replica pulls is second-hand.
    async fn replay(&self, changes: LoggedChanges) -> Result<bool, ExchangeError> {
        let bytes = changes.state.as_ref().map_or(0, |it| it.len() as u64);
        self.node
            .records
            .pulls()
            .counts()
            .replayed_bytes
            .fetch_add(bytes, Relaxed);
        let context = as_owner(self.node.view.load().epoch(), CALL_TIME);
        let op = |state| {
            StoreOp::Write(
                ReplicaWrite {
                    key: self.key.clone(),
                    state,
                    context,
                }
                .into(),
            )
        };
        apply(
            &self.node.store,
            changes.state.into_iter().map(op).collect(),
        )
        .await?;
        Ok(changes.has_more)
    }

    /// Copies the source's record beside this node's, and swaps the two. See [`SwapCopy::is_repair`].
    pub(super) async fn copy(
        &self,
        source: &NodeId,
        is_repair: bool,
        is_urgent: bool,
    ) -> Result<(), ExchangeError> {
        let (store, began) = (&self.node.store, Instant::now());
        let generation = store
            .send(BeginCopy(self.key.clone()))
            .await
            .or(Err(Fault::Broken))??;
        let fetched = self.fetch(source, generation, is_urgent).await;
        let head = fetched.inspect_err(|_| store.do_send(DropCopy(generation)))?;
        store
            .send(SwapCopy {
                generation,
                head,
                is_repair,
            })
            .await
            .or(Err(Fault::Broken))??;
        self.node
            .records
            .pulls()
            .counts()
            .copies
            .fetch_add(1, Relaxed);
        info!(self.node.log, "huge key copied"; "event.action" => "key-copied", "quorate.peer" => %source,
            "quorate.key.hash" => shown_hash(self.key.hash()), 
            "event.duration" => nanos(began.elapsed()));
        Ok(())
    }

    /// Stores the rows of a copy, and returns its head. Each piece is fetched while the one before is stored.
    async fn fetch(
        &self,
        source: &NodeId,
        generation: u64,
        is_urgent: bool,
    ) -> Result<Box<SplitState>, ExchangeError> {
        let (node, me) = (self.node, self.node.me());
        let KeyPullReply::Head(head) = self
            .ask(source, KeyPullStep::Open(me.clone(), generation))
            .await?
        else {
            return Err(AskError::Damaged.into());
        };
        let head = Box::new(SplitState::decode(&head).or(Err(AskError::Damaged))?);
        let (mut check, mut rows) = (CopyCheck::default(), Vec::<(u64, Bytes)>::new());
        for number in 0.. {
            let is_paced = !is_urgent && !self.do_writes_wait();
            let next = self.ask(
                source,
                KeyPullStep::Piece(me.clone(), generation, number, is_paced),
            );
            let (next, stored) = join(next, node.store.send(StoreCopied(generation, rows))).await;
            stored.or(Err(Fault::Broken))??;
            let KeyPullReply::Piece(next) = next? else {
                return Err(AskError::Damaged.into());
            };
            if next.is_empty() {
                break;
            }
            rows = next;
            for (number, row) in &rows {
                check
                    .add(&head, *number, row.clone())
                    .or(Err(AskError::Damaged))?;
            }
            let bytes = rows.iter().map(|(_, row)| row.len() as u64).sum();

            node.records
                .pulls()
                .counts()
                .copied_bytes
                .fetch_add(bytes, Relaxed);
            if is_paced {
                // The source closes a copy that is idle for long.
                drop(timeout(CALL_TIME, node.background.turn(WorkKind::Transfers, bytes)).await);
            }
        }
        check.finish(&head).or(Err(AskError::Damaged))?;
        Ok(head)
    }

    /// Whether the key's other owners are too few for its requests.
    fn do_writes_wait(&self) -> bool {
        let view = self.node.view.load();
        view.ring.iter().any(|ring| {
            let row = ring.placement(self.key.hash().partition());
            let serves = |id: &NodeId| {
                let health = self.node.boards.health().of(id);
                !health.is_lost() && !health.has_losses()
            };
            // An incoming owner acknowledges writes while it copies.
            !row.has_majority(|id| {
                if *id == view.me {
                    row.is_gained_by(id)
                } else {
                    serves(id)
                }
            })
        })
    }
}
