//! The end of a read.

use super::{ReadCommand, ReadPhase, ReadResult, ReadStep};
use crate::dynamo::coordinator::Knowledge;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Placement;

impl<K: Knowledge> ReadStep<'_, K> {
    /// Ends the read after its last reply, and repairs the stale replicas that got no write-back.
    pub(super) fn finish_if_drained(&mut self) {
        let read = &mut *self.read;
        let (ReadPhase::Draining(back), 0) = (&mut read.phase, read.open) else {
            return;
        };
        let back = back.take();
        read.phase = ReadPhase::Done;
        if !read.quorum.differs() {
            return;
        }
        // During a move, the owners outside this read's quorum may be as stale as those in it.
        let (asked, writers) = (read.quorum.owners(), read.placement().into_iter());
        let unread = writers
            .flat_map(Placement::writers)
            .filter(|id| !asked.contains(id));
        let unread: Vec<NodeId> = unread.cloned().collect();
        let holder = read.quorum.holder().cloned();
        let Some((mut behind, state)) = std::mem::take(&mut read.quorum).finish() else {
            return;
        };
        behind.extend(unread);
        if let Some(back) = back.filter(|back| back.merged == state) {
            behind.retain(|node| !back.missing.contains(node));
        }
        let calls = behind.into_iter().map(|node| read.call(node, read.set));
        self.out.push(ReadCommand::Repair(
            calls.collect(),
            ReadResult { state, holder },
        ));
    }
}
