//! Compares this node's shared records with another site, and sends those that differ. The other site
//! does the same in its direction. This makes the first copy, fills every gap, and carries changes
//! around a link that is cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use slog::info;
use tokio::time::{Instant, sleep};

use super::sender::{BATCH_KEYS, SendCause, SiteSender};
use crate::actors::store::store_keeper::GetShared;
use crate::actors::view::background::WorkKind;
use crate::dynamo::key::{Key, KeyHash, Partition};
use crate::dynamo::merkle::{Leaf, LeafDigests};
use crate::dynamo::sites::Compared;
use crate::wire::site::{OwnerQuestion, SiteAnswer, SiteQuestion};

/// The time between two comparisons that nothing calls for.
const INTERVAL: Duration = Duration::from_mins(1);
/// The same while another link is down, whose changes this one may have to carry.
const DETOUR_INTERVAL: Duration = Duration::from_secs(10);
/// How often the need for one is checked, and an unfinished one continues.
const PAUSE: Duration = Duration::from_millis(250);
/// Partitions that are worked on at once, since each takes several round trips.
const AT_ONCE: usize = 8;
/// So few differing leaves are compared twice, because most differ only by changes in flight. A leaf that
/// differs costs a scan of its partition.
const FEW_LEAVES: usize = 128;
const SECOND_LOOK: Duration = Duration::from_millis(20);
/// The keys of one question.
const PAGE: usize = 4 * BATCH_KEYS;

impl SiteSender {
    /// Compares whenever that is due, for ever.
    pub(super) async fn compare(self) {
        let (board, mut last) = (self.link.board(), Instant::now());
        loop {
            sleep(PAUSE).await;
            let Some(wanted) = self.conditions() else {
                continue;
            };
            let has_detour = self
                .link
                .node
                .view
                .load()
                .linking()
                .is_some_and(|it| board.away(it).is_some());
            let is_due = last.elapsed()
                >= if has_detour {
                    DETOUR_INTERVAL
                } else {
                    INTERVAL
                };
            // It would send the waiting changes a second time.
            if (!is_due || self.is_crowded())
                && board.link(&self.site, |it| {
                    it.compared == Some(wanted) && !it.outbox.has_gap()
                })
            {
                continue;
            }
            board.link(&self.site, |link| link.outbox.begin_comparison());
            if self.compare_all(wanted).await {
                board.link(&self.site, |link| {
                    link.outbox.end_comparison();
                    link.compared = Some(wanted);
                });
                last = Instant::now();
            }
        }
    }

    /// The ring, the processes and the token under which a comparison would begin now. `None` while the link is down.
    fn conditions(&self) -> Option<Compared> {
        let (basis, board) = (self.link.board().lock().basis?, self.link.board());
        let (_, token) = board.link(&self.site, |link| link.remote)?;
        self.is_open().then_some(Compared { basis, token })
    }

    /// Compares each partition of this node once. Returns false if the link or the ring ends that early.
    async fn compare_all(&self, wanted: Compared) -> bool {
        let (view, board) = (self.link.node.view.load(), self.link.board());
        let Some(ring) = view.ring.as_deref() else {
            return false;
        };
        // Each owner begins where it is the first, so that little is sent twice.
        let mut by_rank = BTreeMap::<usize, BTreeSet<Partition>>::new();
        for partition in Partition::all() {
            if let Some(rank) = ring
                .placement(partition)
                .owners
                .iter()
                .position(|it| *it == view.me)
            {
                by_rank.entry(rank).or_default().insert(partition);
            }
        }
        let (total, mut sent) = (by_rank.values().map(BTreeSet::len).sum(), 0);
        board.link(&self.site, |link| link.progress = (0, total));
        while by_rank.values().any(|left| !left.is_empty()) {
            for left in by_rank.values_mut().filter(|left| !left.is_empty()) {
                if self.conditions() != Some(wanted) {
                    return false;
                }
                let (equal, differing) = self.compare_roots(left).await.unwrap_or_default();
                let equal = stream::iter(equal).map(|partition| (partition, Some(0)));
                let repair = async |partition| (partition, self.repair(partition).await);
                let mut outcomes = equal.chain(
                    stream::iter(differing)
                        .map(repair)
                        .buffer_unordered(AT_ONCE),
                );
                while let Some((partition, keys)) = outcomes.next().await {
                    if let Some(keys) = keys {
                        sent += keys;
                        left.remove(&partition);
                        board.link(&self.site, |link| link.progress.0 += 1);
                    }
                }
            }
            if by_rank.values().any(|left| !left.is_empty()) {
                sleep(PAUSE).await;
            }
        }
        if sent > 0 {
            info!(self.link.node.log, "differing keys sent to a site"; "quorate.site" => %self.site,
                "quorate.keys.count" => sent);
        }
        true
    }

    /// This node's digests of a partition, if it has all its records.
    async fn digests(&self, partition: Partition) -> Option<LeafDigests> {
        let digests = self
            .link
            .node
            .store
            .send(GetShared(partition))
            .await
            .ok()??;
        let view = self.link.node.view.load();
        view.shares(partition, &view.me).then_some(digests)
    }

    /// The partitions that need nothing, and those that differ.
    async fn compare_roots(
        &self,
        partitions: &BTreeSet<Partition>,
    ) -> Option<(Vec<Partition>, Vec<Partition>)> {
        let (mut known, mut roots) = (Vec::new(), Vec::new());
        for partition in partitions {
            if let Some(root) = self.digests(*partition).await.map(|it| it.root().0) {
                known.push(*partition);
                roots.extend((root != 0).then_some((partition.number(), root)));
            }
        }
        if roots.is_empty() {
            return Some((known, Vec::new()));
        }
        let SiteAnswer::Roots(differing, unknown) = self
            .link
            .ask(&self.site, SiteQuestion::Roots(roots))
            .await
            .ok()?
        else {
            return None;
        };
        known.retain(|partition| !unknown.contains(&partition.number()));
        Some(
            known
                .into_iter()
                .partition(|partition| !differing.contains(&partition.number())),
        )
    }

    /// Asks an owner about some entries, and returns those that differ.
    async fn differing<T: Clone>(
        &self,
        partition: Partition,
        entries: &[T],
        question: OwnerQuestion,
    ) -> Option<Vec<T>> {
        if entries.is_empty() || !self.is_open() {
            return entries.is_empty().then(Vec::new);
        }
        let question = SiteQuestion::Owner(partition.number(), question);
        let SiteAnswer::Differing(places) = self.link.ask(&self.site, question).await.ok()? else {
            return None;
        };
        places
            .into_iter()
            .map(|place| entries.get(place).cloned())
            .collect()
    }

    async fn differing_leaves(
        &self,
        partition: Partition,
        mut leaves: Vec<Leaf>,
    ) -> Option<Vec<Leaf>> {
        let own = self.digests(partition).await?;
        leaves.retain(|leaf| own.leaf(*leaf) != 0);
        let digests = leaves.iter().map(|leaf| (leaf.number(), own.leaf(*leaf)));
        self.differing(partition, &leaves, OwnerQuestion::Leaves(digests.collect()))
            .await
    }

    /// Sends the records of a partition that differ, and returns their number.
    async fn repair(&self, partition: Partition) -> Option<usize> {
        let mut leaves = self
            .differing_leaves(partition, (0..).map_while(Leaf::new).collect())
            .await?;
        if (1..=FEW_LEAVES).contains(&leaves.len())
            && self
                .link
                .board()
                .link(&self.site, |it| it.outbox.backlog() > 0)
        {
            sleep(SECOND_LOOK).await;
            leaves = self.differing_leaves(partition, leaves).await?;
        }
        let (view, mut sent) = (self.link.node.view.load(), 0);
        for prefix in view
            .linking()?
            .list
            .shared
            .all()
            .iter()
            .filter(|_| !leaves.is_empty())
        {
            let mut after = None;
            loop {
                let page = self
                    .page((partition, prefix.clone()), leaves.clone(), after)
                    .await?;
                let digests = page
                    .iter()
                    .map(|(key, digest)| (key.as_bytes().clone(), *digest));
                let differing = self
                    .differing(partition, &page, OwnerQuestion::Keys(digests.collect()))
                    .await?;
                let keys: Vec<Key> = differing.into_iter().map(|(key, _)| key).collect();
                for some in keys.chunks(PAGE / 2) {
                    self.link
                        .node
                        .background
                        .turn(WorkKind::AntiEntropy, 0)
                        .await;
                    let (failed, bytes) = self.send(some, SendCause::Difference).await;
                    self.link
                        .node
                        .background
                        .charge(WorkKind::AntiEntropy, bytes);
                    sent += failed.is_empty().then_some(some.len())?;
                }
                after = page.get(PAGE - 1).map(|(key, _)| key.clone());
                if after.is_none() {
                    break;
                }
            }
        }
        Some(sent)
    }

    /// The next keys in these sorted leaves, with their digests.
    async fn page(
        &self,
        (partition, prefix): (Partition, String),
        leaves: Vec<Leaf>,
        after: Option<Key>,
    ) -> Option<Vec<(Key, u64)>> {
        let page = self.link.node.records.in_pool(move |records| {
            let is_wanted =
                |key: &[u8], _: &[u8]| leaves.binary_search(&Leaf::of(KeyHash::of(key))).is_ok();
            let keys =
                records.keys_under((partition, &prefix), (after.as_ref(), PAGE), is_wanted)?;
            let digests: Vec<u64> = keys.iter().map(|key| records.digest(key)).collect();
            Ok(keys.into_iter().zip(digests).collect())
        });
        page.await.ok()
    }
}
