//! Finds out whether the store of a node has gone back in time: the other members judge this node's
//! start, and this node judges theirs.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::Addr;
use slog::{Logger, warn};

use crate::actors::ring::node_context::load;
use crate::actors::store::store_keeper::{SaveMeta, StoreKeeper};
use crate::dynamo::membership::lifecycle::Copied;
use crate::dynamo::membership::rollback_detection::{Boot, BootOrder, KnownBoots};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::storage::identity::{self, META_COPIED};
use crate::storage::{Engine, EngineError};

/// Name of the stored memory.
const META_BOOTS: &str = "boots";
/// How long a restarted node waits for silent nodes to check it for a rollback. A later verdict
/// still counts, but writes minted and old records replicated meanwhile are at risk
/// (docs/consistency.md, Deletes).
const PATIENCE: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a fact of its own, and they come about in any order"
)]
pub struct Starts {
    own: Boot,
    seen: KnownBoots,
    vouched_by: BTreeSet<NodeId>,
    /// Whether there is a past to doubt.
    is_first: bool,
    /// Whether the store has been found to have gone back in time since this start.
    has_gone_back: bool,
    /// A member has confirmed that this node was removed, and decided about its data.
    dismissed: bool,
    renewing: bool,
    /// When another node last did not know whether this process is the member that it says it is.
    contested: Duration,
    settled: bool,
    /// How the data directory was copied, until all members have vouched for it.
    copied: Option<Copied>,
    log: Logger,
}

impl Starts {
    /// Loads the known starts of other nodes. A first start needs no check.
    ///
    /// # Errors
    /// [`EngineError`]; an unreadable memory is one too.
    pub fn restore(engine: &dyn Engine, own: Boot, log: Logger) -> Result<Self, EngineError> {
        let stored: Option<Vec<(u64, Boot)>> = load(engine, META_BOOTS)?;
        Ok(Self {
            own,
            seen: KnownBoots::from_parts(stored.unwrap_or_default()),
            vouched_by: BTreeSet::new(),
            is_first: own.number <= 1,
            has_gone_back: false,
            dismissed: false,
            renewing: false,
            contested: Duration::ZERO,
            settled: own.number <= 1,
            copied: identity::copied(engine)
                .map_err(|error| EngineError::Broken(Box::new(error)))?,
            log,
        })
    }

    /// Whether the others have yet to judge this start.
    #[must_use]
    pub fn is_doubtful(&self) -> bool {
        !self.settled
    }

    /// This node's own start, as far as its run has come.
    pub(crate) fn own(&self) -> Boot {
        self.own
    }

    /// The last start of a data directory that this node has judged.
    pub(crate) fn last_of(&self, data_id: u64) -> Option<Boot> {
        self.seen.of(data_id)
    }

    /// How this node's data directory was copied.
    pub(crate) fn copied(&self) -> Option<Copied> {
        self.copied
    }

    /// Whether a later start of a data directory than this one was seen.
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

    /// Whether all other members have found nothing later than this start.
    pub(crate) fn is_known_to_all(&self, me: &NodeId, ring: &Ring) -> bool {
        let mut others = ring.members.iter().filter(|member| member.id != *me);
        others.all(|member| self.vouched_by.contains(&member.id))
    }

    /// Restarts the wait for verdicts, because another node is still identifying this process.
    pub(crate) fn contested(&mut self, since_start: Duration) {
        self.contested = since_start;
    }

    /// Takes note of another node's start; gives the number that it has fallen behind, if it has.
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

    /// Takes a judgement of this node's start; gives the boot number to renew under, if it must.
    pub(crate) fn judged(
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
        warn!(self.log, "a later start of this node was seen before"; "quorate.peer" => %by,
            "quorate.boot" => boot.number, "quorate.boot_seen" => seen);
        self.renewing = true;
        Some(seen + 1)
    }

    /// The store had no space to go on under a new incarnation. The next judgement tries again.
    pub(crate) fn not_renewed(&mut self) {
        (self.renewing, self.has_gone_back) = (false, false);
    }

    /// The nodes that have found nothing later than this start; `None` where there is no past to
    /// doubt.
    pub(crate) fn vouched_by(&self) -> Option<BTreeSet<NodeId>> {
        (!self.is_first).then(|| self.vouched_by.clone())
    }

    /// Takes note that the store has gone back in time; whether that is news. Of several nodes that
    /// find it out one after the other each knows of a later start, but the records are old once.
    pub(crate) fn goes_back(&mut self) -> bool {
        !std::mem::replace(&mut self.has_gone_back, true)
    }

    /// Records that the store has a new incarnation, with this boot number.
    pub(crate) fn renewed(&mut self, boot: u64) {
        self.own.number = boot;
        self.renewing = false;
    }

    /// This node is no member any more, and does not keep anything that is too old.
    pub(crate) fn dismissed(&mut self) {
        self.dismissed = true;
    }

    /// The number has risen while the node runs.
    pub(crate) fn counted_on(&mut self, number: u64) {
        self.own.number = self.own.number.max(number);
    }

    /// Returns true once, when the check of this start ends. A node that is missing from its own
    /// ring waits without limit for a member to confirm that.
    pub(crate) fn is_settled(&mut self, me: &NodeId, ring: &Ring, since_start: Duration) -> bool {
        if self.settled || self.renewing {
            return false;
        }
        self.settled = if ring.member(me).is_some() {
            self.is_known_to_all(me, ring) || since_start.saturating_sub(self.contested) >= PATIENCE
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
    use crate::dynamo::membership::fixture::{id, ring};
    use crate::storage::MemoryEngine;

    const NOW: Duration = Duration::ZERO;

    fn starts(number: u64) -> Starts {
        let log = Logger::root(Discard, o!());
        Starts::restore(&MemoryEngine::default(), Boot { number, life: 7 }, log).unwrap()
    }

    #[test]
    fn a_first_start_is_not_doubted() {
        assert!(!starts(1).is_doubtful());
        assert!(starts(2).is_doubtful());
    }

    #[test]
    fn the_doubt_ends_once_with_the_last_judgement_or_with_patience() {
        let (a, ring) = (id("a"), ring(&["a", "b", "c"]));
        let mut node = starts(2);
        let own = node.own();
        assert_eq!(node.judged(id("b"), own, None), None);
        assert!(!node.is_settled(&a, &ring, NOW));
        assert_eq!(node.judged(id("c"), own, None), None);
        assert!(node.is_settled(&a, &ring, NOW));
        assert!(!node.is_settled(&a, &ring, NOW), "only once");
        assert!(starts(2).is_settled(&a, &ring, PATIENCE));
        let mut contested = starts(2);
        contested.contested(PATIENCE);
        assert!(!contested.is_settled(&a, &ring, PATIENCE));
        assert!(contested.is_settled(&a, &ring, 2 * PATIENCE));
    }

    /// Until it knows whether what it keeps for others is too old, it must not give it to them.
    #[test]
    fn who_is_no_member_waits_for_a_word_however_long_that_takes() {
        let (gone, ring) = (id("x"), ring(&["a", "b", "c"]));
        let mut node = starts(2);
        assert!(!node.is_settled(&gone, &ring, PATIENCE * 100));
        node.dismissed();
        assert!(node.is_settled(&gone, &ring, NOW));
    }

    #[test]
    fn only_a_start_with_a_past_needs_somebody_to_vouch_for_it() {
        assert_eq!(starts(1).vouched_by(), None);
        let mut node = starts(2);
        assert_eq!(node.vouched_by(), Some(BTreeSet::new()));
        node.judged(id("b"), node.own(), None);
        assert_eq!(node.vouched_by(), Some([id("b")].into()));
    }

    #[test]
    fn a_rolled_back_node_renews_before_anybody_vouches_for_it() {
        let (a, ring) = (id("a"), ring(&["a", "b"]));
        let mut node = starts(2);
        let old = node.own();
        assert_eq!(node.judged(id("b"), old, Some(5)), Some(6));
        assert_eq!(
            node.judged(id("b"), old, Some(5)),
            None,
            "it is renewing already"
        );
        assert!(!node.is_settled(&a, &ring, PATIENCE), "not while it renews");
        node.renewed(6);
        assert_eq!(node.judged(id("b"), old, None), None);
        assert!(
            !node.is_settled(&a, &ring, NOW),
            "that was about the old start"
        );
        let own = node.own();
        assert_eq!((own.number, node.judged(id("b"), own, None)), (6, None));
        assert!(node.is_settled(&a, &ring, NOW));
    }
}
