//! Finds out whether this node still holds a write that the owners of its key may lack.

use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::Settle;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::View;

/// The hints that are read at once.
const PAGE: usize = 256;

/// How far a node is with the delivery of the writes that it has taken under earlier rings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeliveryProgress {
    #[default]
    Begun,
    Moving,
    /// It has lost records, or has those of a former partition that their owners may lack.
    Recovering,
    Hinting,
    Delivered,
}

impl DeliveryProgress {
    /// What the node must still do, as the end of "waiting for n2 to ...".
    pub(crate) fn remaining(self) -> Option<&'static str> {
        Some(match self {
            Self::Begun => "take the new ring",
            Self::Moving => "finish the move of partitions",
            Self::Recovering => "finish its recovery",
            Self::Hinting => "deliver its hints",
            Self::Delivered => return None,
        })
    }
}

/// [`DeliveryProgress::Delivered`] if every write of an affected key that this node has taken under an earlier ring is at an
/// owner.
pub(crate) async fn delivery(
    node: &NodeContext,
    view: &View,
    is_affected: impl Fn(&[u8]) -> bool,
) -> Result<DeliveryProgress, Fault> {
    if view.ring.as_ref().is_some_and(|it| it.is_moving()) {
        return Ok(DeliveryProgress::Moving);
    } else if view.has_losses() || view.retired().any(|(_, is_unsent)| is_unsent) {
        return Ok(DeliveryProgress::Recovering);
    }
    // The store refuses calls under earlier rings, and this ends those that it has accepted.
    node.store.send(Settle).await.or(Err(Fault::Broken))?;
    for target in node.records.hint_targets().iter() {
        let mut after = None;
        loop {
            let page = node.records.hints(target, after.as_ref(), PAGE)?;
            if page.entries.iter().any(|it| is_affected(it.0.as_bytes())) {
                return Ok(DeliveryProgress::Hinting);
            }
            after = page.next_after;
            if after.is_none() {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
    Ok(DeliveryProgress::Delivered)
}
