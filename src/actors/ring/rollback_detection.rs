//! Detects rollbacks of a store. The other members check this node's boot number, and this node
//! checks theirs.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::Addr;
use slog::{Logger, warn};

use crate::actors::store::store_keeper::{SaveMeta, StoreKeeper};
use crate::dynamo::membership::lifecycle::Copied;
use crate::dynamo::membership::rollback_detection::{Boot, BootOrder, KnownBoots};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::storage::identity::{self, META_COPIED};
use crate::storage::{Engine, EngineError, META_BOOTS};

/// How long a restarted node waits for silent nodes to check it for a rollback. A later verdict
/// still counts, but writes decided and old records replicated meanwhile are at risk
/// (docs/consistency.md, Deletes).
const VERDICT_TIME: Duration = Duration::from_secs(2);

/// The state of this node's rollback check, and the boot numbers of the other nodes.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a fact of its own, and they come about in any order"
)]
pub struct RollbackDetector {
    own: Boot,
    seen: KnownBoots,
    vouched_by: BTreeSet<NodeId>,
    /// Whether this is the first start, which needs no check.
    is_first: bool,
    /// Whether a rollback was detected since this start.
    is_rolled_back: bool,
    /// A member has confirmed that this node was removed, and decided about its data.
    dismissed: bool,
    renewing: bool,
    /// When another node last doubted this process's identity.
    contested: Duration,
    settled: bool,
    /// How the data directory was copied. Cleared once all members have checked this start.
    copied: Option<Copied>,
    log: Logger,
}

impl RollbackDetector {
    /// Loads the known starts of other nodes. A first start needs no check.
    pub fn restore(engine: &dyn Engine, own: Boot, log: Logger) -> Result<Self, EngineError> {
        let stored: Option<Vec<(u64, Boot)>> = engine.note(META_BOOTS)?;
        let copied = identity::copied(engine).map_err(|why| EngineError::Broken(Box::new(why)))?;
        // A restored backup starts with the number of its original, which may be 1.
        let is_first = own.number <= 1 && copied.is_none();
        Ok(Self {
            own,
            seen: KnownBoots::from_parts(stored.unwrap_or_default()),
            vouched_by: BTreeSet::new(),
            is_first,
            is_rolled_back: false,
            dismissed: false,
            renewing: false,
            contested: Duration::ZERO,
            settled: is_first,
            copied,
            log,
        })
    }

    /// Whether the other nodes have yet to check this start.
    pub fn is_doubtful(&self) -> bool {
        !self.settled
    }

    /// This node's current boot number.
    pub(crate) fn own(&self) -> Boot {
        self.own
    }

    /// The last known start of a data directory.
    pub(crate) fn last_of(&self, data_id: u64) -> Option<Boot> {
        self.seen.of(data_id)
    }

    /// How this node's data directory was copied.
    pub(crate) fn copied(&self) -> Option<Copied> {
        self.copied
    }

    /// Whether a later start of this data directory is known.
    pub(crate) fn is_older(&self, data_id: u64, boot: Boot) -> bool {
        matches!(self.seen.order(data_id, boot), BootOrder::RolledBack(_))
    }

    /// Saves the status of this copied data directory.
    pub(crate) fn note_copied(&mut self, copied: Option<Copied>, store: &Addr<StoreKeeper>) {
        if std::mem::replace(&mut self.copied, copied) != copied {
            let value = identity::copied_bytes(copied);
            store.do_send(SaveMeta(vec![(META_COPIED, value)]));
        }
    }

    /// Whether all other members have checked this start and found no rollback.
    pub(crate) fn is_known_to_all(&self, me: &NodeId, ring: &Ring) -> bool {
        let mut others = ring.members.iter().filter(|member| member.id != *me);
        others.all(|member| self.vouched_by.contains(&member.id))
    }

    /// Restarts the wait for verdicts, because another node is still identifying this process.
    pub(crate) fn contested(&mut self, since_start: Duration) {
        self.contested = since_start;
    }

    /// Records another node's start. After a rollback, returns the higher boot number seen before.
    pub(crate) fn note(
        &mut self,
        data_id: u64,
        boot: Boot,
        store: &Addr<StoreKeeper>,
    ) -> Option<u64> {
        match self.seen.note(data_id, boot) {
            BootOrder::Before => None,
            BootOrder::RolledBack(seen) => Some(seen),
            BootOrder::Later => {
                let parts: Vec<(u64, Boot)> = self.seen.parts().collect();
                if let Ok(value) = rmp_serde::to_vec_named(&parts) {
                    store.do_send(SaveMeta(vec![(META_BOOTS, value.into())]));
                }
                None
            }
        }
    }

    /// Records a verdict on this start. After a rollback, returns the boot number to continue with.
    pub(crate) fn on_verdict(
        &mut self,
        by: NodeId,
        boot: Boot,
        rolled_back: Option<u64>,
    ) -> Option<u64> {
        if boot != self.own || self.renewing {
            return None;
        }
        let Some(seen) = rolled_back else {
            self.vouched_by.insert(by);
            return None;
        };
        warn!(self.log, "a peer has seen a later start of this node"; "quorate.peer" => %by,
            "quorate.boot" => boot.number, "quorate.boot_seen" => seen);
        self.renewing = true;
        Some(seen + 1)
    }

    /// The new incarnation could not be saved. The next verdict tries again.
    pub(crate) fn not_renewed(&mut self) {
        (self.renewing, self.is_rolled_back) = (false, false);
    }

    /// The nodes that found no rollback; `None` on a first start.
    pub(crate) fn vouched_by(&self) -> Option<BTreeSet<NodeId>> {
        (!self.is_first).then(|| self.vouched_by.clone())
    }

    /// Records a rollback, and returns whether it is the first report. Several nodes may report the
    /// same rollback, but recovery must begin only once.
    pub(crate) fn note_rollback(&mut self) -> bool {
        !std::mem::replace(&mut self.is_rolled_back, true)
    }

    /// Records that the store has a new incarnation, with this boot number.
    pub(crate) fn renewed(&mut self, boot: u64) {
        self.own.number = boot;
        self.renewing = false;
    }

    /// Records that this node was removed, and holds no outdated hints.
    pub(crate) fn dismissed(&mut self) {
        self.dismissed = true;
    }

    /// Records a boot number that was raised while the node runs.
    pub(crate) fn boot_raised(&mut self, number: u64) {
        self.own.number = self.own.number.max(number);
    }

    /// Returns true once, when the check of this start ends. A node that is missing from its own
    /// ring waits without limit for a member to confirm that.
    pub(crate) fn is_settled(&mut self, me: &NodeId, ring: &Ring, since_start: Duration) -> bool {
        if self.settled || self.renewing {
            return false;
        }
        self.settled = if ring.member(me).is_some() {
            self.is_known_to_all(me, ring)
                || since_start.saturating_sub(self.contested) >= VERDICT_TIME
        } else {
            self.dismissed
        };
        self.settled
    }
}

#[cfg(test)]
mod tests {
    use slog::{Discard, o};

    use super::*;
    use crate::dynamo::fixture::{id, ring};
    use crate::storage::{MemoryEngine, Mutation, Sync};

    const NOW: Duration = Duration::ZERO;

    fn rollback(number: u64) -> RollbackDetector {
        let log = Logger::root(Discard, o!());
        RollbackDetector::restore(
            &MemoryEngine::default(),
            Boot {
                number,
                process_id: 7,
            },
            log,
        )
        .unwrap()
    }

    #[test]
    fn a_first_start_is_not_doubted() {
        assert!(!rollback(1).is_doubtful());
        assert!(rollback(2).is_doubtful());
    }

    #[test]
    fn a_restored_backup_of_a_first_start_is_doubted() {
        let (engine, own) = (
            MemoryEngine::default(),
            Boot {
                number: 1,
                process_id: 7,
            },
        );
        let copied = Mutation::Meta(META_COPIED, identity::copied_bytes(Some(Copied::InUse)));
        engine.commit(vec![copied], Sync::Os).unwrap();
        let node = RollbackDetector::restore(&engine, own, Logger::root(Discard, o!()));
        assert!(node.unwrap().is_doubtful());
    }

    #[test]
    fn the_doubt_ends_once_with_the_last_judgement_or_with_patience() {
        let (a, ring) = (id("a"), ring(&["a", "b", "c"]));
        let mut node = rollback(2);
        let own = node.own();
        assert_eq!(node.on_verdict(id("b"), own, None), None);
        assert!(!node.is_settled(&a, &ring, NOW));
        assert_eq!(node.on_verdict(id("c"), own, None), None);
        assert!(node.is_settled(&a, &ring, NOW));
        assert!(!node.is_settled(&a, &ring, NOW), "only once");
        assert!(rollback(2).is_settled(&a, &ring, VERDICT_TIME));
        let mut contested = rollback(2);
        contested.contested(VERDICT_TIME);
        assert!(!contested.is_settled(&a, &ring, VERDICT_TIME));
        assert!(contested.is_settled(&a, &ring, 2 * VERDICT_TIME));
    }

    /// Until it knows whether what it keeps for others is too old, it must not give it to them.
    #[test]
    fn who_is_no_member_waits_for_a_word_however_long_that_takes() {
        let (gone, ring) = (id("x"), ring(&["a", "b", "c"]));
        let mut node = rollback(2);
        assert!(!node.is_settled(&gone, &ring, VERDICT_TIME * 100));
        node.dismissed();
        assert!(node.is_settled(&gone, &ring, NOW));
    }

    #[test]
    fn only_a_start_with_a_past_needs_somebody_to_vouch_for_it() {
        assert_eq!(rollback(1).vouched_by(), None);
        let mut node = rollback(2);
        assert_eq!(node.vouched_by(), Some(BTreeSet::new()));
        node.on_verdict(id("b"), node.own(), None);
        assert_eq!(node.vouched_by(), Some([id("b")].into()));
    }

    #[test]
    fn a_rolled_back_node_renews_before_anybody_vouches_for_it() {
        let (a, ring) = (id("a"), ring(&["a", "b"]));
        let mut node = rollback(2);
        let old = node.own();
        assert_eq!(node.on_verdict(id("b"), old, Some(5)), Some(6));
        assert_eq!(
            node.on_verdict(id("b"), old, Some(5)),
            None,
            "it is renewing already"
        );
        assert!(
            !node.is_settled(&a, &ring, VERDICT_TIME),
            "not while it renews"
        );
        node.renewed(6);
        assert_eq!(node.on_verdict(id("b"), old, None), None);
        assert!(
            !node.is_settled(&a, &ring, NOW),
            "that was about the old start"
        );
        let own = node.own();
        assert_eq!((own.number, node.on_verdict(id("b"), own, None)), (6, None));
        assert!(node.is_settled(&a, &ring, NOW));
    }
}
