//! Copies the former strong keys that one write cannot take: huge ones, and those of an unfinished transaction.
//!
//! No node writes these keys at the level of the shard, so their highest stamps stay as they are.

use bytes::Bytes;

use super::copier::KeyCopier;
use super::members::CALL_TIME;
use super::obstacle::MoveObstacle;
use crate::dynamo::command::{KeyCommand, MovedValues};
use crate::dynamo::key::KeyHash;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::record::State;
use crate::executor::former::{intended_commands, part_values};
use crate::executor::moved_values;
use crate::shard::{KeyInTransit, MoveStep};
use crate::wire::state::decode_state_or_excerpt;

/// Takes a key and a cursor, and answers with the next part of the member's huge record.
pub const PART_PATH: &str = "/peer/v1/move/part";

impl KeyCopier {
    /// `state` is the merge of the key's copies, or the head of that.
    pub(super) async fn copy_former(
        &self,
        record: Bytes,
        state: State,
        now: u64,
    ) -> Result<(), MoveObstacle> {
        let committed = self.committed_commands(&state).await?;
        // The transaction may have renewed a key that has expired since.
        let time = committed.as_ref().map_or(now, |it| it.1);
        if state.huge().is_some() {
            self.copy_parts(&record, &state, time).await?;
        } else {
            self.replace(&record, moved_values(&state.at(time))).await?;
        }
        if let Some((commands, at)) = committed {
            self.ask_shard(MoveStep::Run(record, commands, at)).await?;
        }
        Ok(())
    }

    /// The commands of a state's intent and their time, if its anchor says that it has committed.
    async fn committed_commands(
        &self,
        state: &State,
    ) -> Result<Option<(Vec<KeyCommand>, u64)>, MoveObstacle> {
        let Some(intent) = state.intent() else {
            return Ok(None);
        };
        let anchor = self.states([&intent.anchor].into_iter()).await?.pop();
        let ledger = anchor.ok_or(MoveObstacle::Damage)?.ledger;
        if !ledger.is_some_and(|it| it.marks.has_verdict(intent.id)) {
            return Ok(None);
        }
        let commands = intended_commands(&intent.effects).ok_or(MoveObstacle::Damage)?;
        Ok(Some((commands, intent.at)))
    }

    async fn replace(&self, record: &Bytes, values: MovedValues) -> Result<(), MoveObstacle> {
        let key = KeyInTransit::of(record, values);
        self.ask_shard(MoveStep::Write(vec![key])).await.map(drop)
    }

    /// Reads the key from an owner that has the stamp of `head`.
    async fn copy_parts(
        &self,
        record: &Bytes,
        head: &State,
        time: u64,
    ) -> Result<(), MoveObstacle> {
        let mut outcome = Err(MoveObstacle::Damage);
        for owner in &self.ring.placement(KeyHash::of(record).partition()).owners {
            outcome = self.copy_parts_of(owner, record, head, time).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    async fn copy_parts_of(
        &self,
        owner: &NodeId,
        record: &Bytes,
        head: &State,
        time: u64,
    ) -> Result<(), MoveObstacle> {
        let (node, mut cursor, mut is_first) = (self.node(), Some(Bytes::new()), true);
        while let Some(after) = cursor {
            let call = (record.clone(), after);
            let part = if *owner == node.me() {
                node.records.stored_part(call).await.ok()
            } else {
                let asked = node.ask((&self.ring, owner), PART_PATH, &call, CALL_TIME);
                asked.await.ok()
            };
            let part = (part.flatten())
                .and_then(|it| decode_state_or_excerpt(&it).ok())
                .filter(|it| it.stamp() == head.stamp())
                .ok_or_else(|| MoveObstacle::Member(owner.clone(), "send a huge key"))?;
            cursor = part.huge().and_then(|it| it.next.clone());
            let mut values = part_values(part, time);
            if is_first {
                is_first = values.0.is_empty();
                self.replace(record, values).await?;
            } else if let Some((entries, _)) = values.0.pop() {
                self.ask_shard(MoveStep::Extend(record.clone(), entries))
                    .await?;
            }
        }
        Ok(())
    }
}
