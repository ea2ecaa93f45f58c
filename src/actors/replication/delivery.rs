//! Finds out whether this node still holds a write that the owners of its key may lack.

use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::Settle;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::View;
use crate::dynamo::terms::RuleProgress;

/// The hints that are read at once.
const PAGE: usize = 256;

/// [`RuleProgress::Delivered`] if every write of an affected key that this node has taken under an earlier ring is at an
/// owner.
pub(crate) async fn delivery(
    node: &NodeContext,
    view: &View,
    is_affected: impl Fn(&[u8]) -> bool,
) -> Result<RuleProgress, Fault> {
    if view.ring.as_ref().is_some_and(|it| it.is_moving()) {
        return Ok(RuleProgress::Moving);
    } else if view.has_losses() || view.retired().any(|(_, is_unsent)| is_unsent) {
        return Ok(RuleProgress::Recovering);
    }
    // The store refuses calls under earlier rings, and this ends those that it has accepted.
    node.store.send(Settle).await.or(Err(Fault::Broken))?;
    for target in node.records.hint_targets().iter() {
        let mut after = None;
        loop {
            let page = node.records.hints(target, after.as_ref(), PAGE)?;
            if page.entries.iter().any(|it| is_affected(it.0.as_bytes())) {
                return Ok(RuleProgress::Hinting);
            }
            after = page.next_after;
            if after.is_none() {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
    Ok(RuleProgress::Delivered)
}
