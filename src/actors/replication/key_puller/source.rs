//! Answers the pulls of other nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use actix::{Context, Handler, Message, ResponseFuture};
use bytes::Bytes;
use tokio::time::Instant;
use tokio::time::timeout;

use super::CALL_TIME;
use super::{COPIES_AT_ONCE, KeyPuller};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::local_reader::OpenedCopy;
use crate::actors::view::background::WorkKind;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::ReplicaState;
use crate::wire::pulls::{KeyPullCall, KeyPullReply, KeyPullStep};
use crate::wire::state::decode_context;

/// A copy is closed after this time without a call, since its cursor keeps memory and files.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// Another node's call.
#[derive(Debug, Message)]
#[rtype(result = "Result<KeyPullReply, Fault>")]
pub struct AnswerKeyPull(pub KeyPullCall);

/// The copies that this node serves, by their receivers and keys.
#[derive(Default)]
pub(super) struct ServedCopies(RefCell<BTreeMap<(NodeId, Key), ServedCopy>>);

struct ServedCopy {
    generation: u64,
    /// `None` while it is read, and after its last piece.
    opened: Option<OpenedCopy>,
    /// The number of the next piece, and the piece before it.
    next: u64,
    last: Vec<(u64, Bytes)>,
    used: Instant,
}

impl ServedCopies {
    pub(super) fn close_idle(&self) {
        self.0
            .borrow_mut()
            .retain(|_, it| it.used.elapsed() < IDLE_TIME);
    }

    async fn open(
        &self,
        node: &NodeContext,
        id: (NodeId, Key),
        generation: u64,
    ) -> Result<Bytes, Fault> {
        let key = id.1.clone();
        let opened = node
            .records
            .in_pool(move |records| records.open_copy(&key))
            .await?;
        let (opened, mut all) = (opened.ok_or(Fault::Behind)?, self.0.borrow_mut());
        all.remove(&id);
        all.retain(|(receiver, _), _| !node.boards.health().of(receiver).is_lost());
        if all.len() >= COPIES_AT_ONCE {
            return Err(Fault::Overloaded);
        }
        let head = opened.head.clone();
        all.insert(
            id,
            ServedCopy {
                generation,
                opened: Some(opened),
                next: 0,
                last: Vec::new(),
                used: Instant::now(),
            },
        );
        Ok(head)
    }

    async fn piece(
        &self,
        node: &NodeContext,
        id: (NodeId, Key),
        (generation, number): (u64, u64),
    ) -> Result<Vec<(u64, Bytes)>, Fault> {
        let mut opened = {
            let mut all = self.0.borrow_mut();
            let copy = all
                .get_mut(&id)
                .filter(|it| it.generation == generation)
                .ok_or(Fault::Broken)?;
            if number + 1 == copy.next {
                return Ok(copy.last.clone());
            }
            copy.opened
                .take_if(|_| number == copy.next)
                .ok_or(Fault::Broken)?
        };
        let read = node
            .records
            .in_pool(move |records| Ok((records.next_piece(&mut opened)?, opened)))
            .await;
        let mut all = self.0.borrow_mut();
        let copy = all
            .extract_if(&id..=&id, |_, it| it.generation == generation)
            .next();
        let (rows, opened) = read?;
        if let Some((id, copy)) = copy.filter(|_| !rows.is_empty()) {
            let (opened, last) = (Some(opened), rows.clone());
            all.insert(
                id,
                ServedCopy {
                    opened,
                    last,
                    next: number + 1,
                    used: Instant::now(),
                    ..copy
                },
            );
        }
        Ok(rows)
    }
}

/// Refuses a call about a record that may be older than a tombstone which was reaped.
fn check(node: &NodeContext, epoch: u64, key: &Key) -> Result<(), Fault> {
    let (view, partition) = (node.view.load(), key.hash().partition());
    view.check_epoch(epoch)?;
    let is_current = match view.replica(partition) {
        ReplicaState::Held(..) => !view.has_old_copy(partition),
        ReplicaState::Retired { unsent } => unsent,
        ReplicaState::Absent => false,
    };
    (is_current && !view.stranger && !view.doubtful)
        .then_some(())
        .ok_or(Fault::NotReady)
}

impl Handler<AnswerKeyPull> for KeyPuller {
    type Result = ResponseFuture<Result<KeyPullReply, Fault>>;

    fn handle(
        &mut self,
        AnswerKeyPull(call): AnswerKeyPull,
        _: &mut Context<Self>,
    ) -> Self::Result {
        let (node, served) = (self.node.clone(), self.served.clone());
        Box::pin(async move {
            let key = Key::new(call.key).or(Err(Fault::Broken))?;
            if !matches!(call.step, KeyPullStep::Piece(..)) {
                check(&node, call.epoch, &key)?;
            }
            Ok(match call.step {
                KeyPullStep::Stamp => KeyPullReply::Stamp(
                    node.records.in_pool(move |it| it.version_of(&key)).await?.0,
                ),
                KeyPullStep::Changes(stamp, known) => {
                    let known = decode_context(&known).or(Err(Fault::Broken))?;
                    let changes = node
                        .records
                        .in_pool(move |it| it.changes_after(&key, (stamp, &known)));
                    changes
                        .await?
                        .map_or(KeyPullReply::NeedsCopy, KeyPullReply::Changes)
                }
                KeyPullStep::Open(receiver, generation) => {
                    KeyPullReply::Head(served.open(&node, (receiver, key), generation).await?)
                }
                KeyPullStep::Piece(receiver, generation, number, is_paced) => {
                    let rows = served
                        .piece(&node, (receiver, key), (generation, number))
                        .await?;
                    // A receiver that recovers has no clients yet, so it would not notice that the copy slows them down.
                    if is_paced {
                        let bytes = rows.iter().map(|(_, row)| row.len() as u64).sum();
                        drop(
                            timeout(
                                CALL_TIME / 2,
                                node.background.turn(WorkKind::Transfers, bytes),
                            )
                            .await,
                        );
                    }
                    KeyPullReply::Piece(rows)
                }
            })
        })
    }
}
