//! Asks the members which keys have changed, and asks for their copies of those keys. The client keeps the cursor, so
//! any node can serve the next request.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{Applied, Failure};
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::Settle;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{ListQuorum, SERVES, SERVES_NEXT, Shortfall, has_role};
use crate::dynamo::record::sync_since;
use crate::dynamo::ring::Ring;
use crate::dynamo::watch::{Interest, NoticeCall, RoundCursor, RoundProgress, round_quorum};
use crate::shard::NoticeQuery;
use crate::wire::export::KeyName;
use crate::wire::rounds::{
    COPIES_PATH, ChangesAnswer, CopiesCall, CursorToken, FollowedCluster, LOG_PAGE_PATH, LogAnswer,
    MergedStates, OwnCopies,
};
use crate::wire::state::{decode_state_or_head, encode_state};

/// How long a member may take to answer.
const CALL_TIME: Duration = Duration::from_secs(3);

/// Serves the requests of rounds on one worker: lists the changed keys, and reads their states.
#[derive(Debug, Clone)]
pub struct RoundReader(
    pub NodeContext,
    pub ReplicaRouter,
    pub Option<Rc<ShardAccess>>,
);

/// The answer of each member that has given one.
type MemberAnswers<T> = BTreeMap<NodeId, T>;

fn silent<T>(ring: &Ring, answers: &MemberAnswers<T>) -> Vec<NodeId> {
    let members = ring.members.iter().map(|member| member.id.clone());
    members.filter(|id| !answers.contains_key(id)).collect()
}

impl RoundReader {
    /// The ring under which this node serves.
    pub fn ring(&self) -> Result<Arc<Ring>, Failure> {
        let view = self.0.view.load();
        let ring = view.ring.clone().filter(|_| view.ring_to_serve().is_some());
        ring.ok_or(Failure::NotServing)
    }

    async fn ask_all<T>(
        &self,
        ring: &Ring,
        ask: impl AsyncFn(&NodeId) -> Option<T>,
    ) -> MemberAnswers<T> {
        let members = ring.members.iter().filter(|it| self.0.reaches(&it.id));
        let asked = members.map(async |it| Some((it.id.clone(), ask(&it.id).await?)));
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// The next changed keys with one of these prefixes.
    pub async fn changes(
        &self,
        within: &[Bytes],
        mut cursor: RoundCursor,
    ) -> Result<ChangesAnswer, Failure> {
        let (ring, mut interest) = (self.ring()?, Interest::default());
        for prefix in within {
            interest.widen(prefix);
        }
        let ask = async |member: &NodeId| {
            let call = NoticeCall {
                from: self.0.me(),
                after: cursor.position(member),
                interest: interest.clone(),
            };
            self.log_page(&ring, member, call).await
        };
        let (mut pages, mut flushes) = (MemberAnswers::new(), Vec::new());
        for (member, answer) in self.ask_all(&ring, ask).await {
            let (page, latest) = answer.into_parts();
            pages.insert(member, page);
            flushes.extend(latest);
        }
        let write_quorum = self.0.quorums.write;
        let silent = silent(&ring, &pages);
        let Some(progress) = cursor.advance(&ring, write_quorum, &pages) else {
            let needed = round_quorum(&ring, write_quorum);
            let got = pages.len().min(needed - 1);
            let shortfall = Shortfall { needed, got };
            return Err(Failure::QuorumNotMet(shortfall, Applied::No, silent));
        };
        let (of_shard, shard_progress) = self.on_shard(interest, &mut cursor).await?;
        let keys = pages.into_values().filter_map(|page| page.notices.keys);
        let keys = keys.chain([of_shard]);
        let is_wanted = |key: &Bytes| within.iter().any(|prefix| key.starts_with(prefix));
        let keys: BTreeSet<Bytes> = keys.flatten().filter(is_wanted).collect();
        Ok(ChangesAnswer {
            keys: keys.iter().map(|key| KeyName::of(key)).collect(),
            cursor: CursorToken(cursor),
            progress: progress.max(shard_progress),
            silent,
            flushes,
            cluster: FollowedCluster {
                id: ring.cluster.to_string(),
                time_ms: self.0.boards.time().now(),
                ..FollowedCluster::default()
            },
        })
    }

    /// The next changed keys on the shard. A flush does not name its keys, so it is a gap.
    async fn on_shard(
        &self,
        interest: Interest,
        cursor: &mut RoundCursor,
    ) -> Result<(Vec<Bytes>, RoundProgress), Failure> {
        let view = self.0.view.load();
        let is_asked = (interest.prefixes().iter()).any(|it| view.key_table().overlaps_shard(it));
        let Some(shard) = self.2.as_ref().filter(|_| is_asked) else {
            return Ok((Vec::new(), RoundProgress::Complete));
        };
        let query = NoticeQuery {
            after: cursor.shard,
            interest,
            waits: false,
        };
        let page = (shard.notices(query, Instant::now() + CALL_TIME, pending())).await?;
        cursor.shard = Some(page.end);
        let Some(notices) = page.notices.filter(|all| !all.iter().any(|it| it.is_flush)) else {
            return Ok((Vec::new(), RoundProgress::Gap));
        };
        let progress = if page.is_last {
            RoundProgress::Complete
        } else {
            RoundProgress::Behind
        };
        Ok((notices.into_iter().map(|it| it.name).collect(), progress))
    }

    /// The next page of a member's commit log. `None` if the member does not answer.
    pub async fn log_page(
        &self,
        ring: &Ring,
        member: &NodeId,
        call: NoticeCall,
    ) -> Option<LogAnswer> {
        let node = &self.0;
        if *member == call.from {
            let settle = async || node.store.send(Settle).timeout(CALL_TIME).await;
            let page = node.records.commits().page(&call, settle).await.ok()?;
            return Some(LogAnswer::new(page, node.boards.flushes().latest()));
        }
        let asked = node.ask((ring, member), LOG_PAGE_PATH, &call, CALL_TIME);
        asked.await.ok()
    }

    /// Merges the copies of all owners that answer. A quorum is not enough: when a key was reported as changed, only
    /// one owner may have had the write, and a quorum might leave out that owner.
    pub async fn merged_copies(&self, keys: Vec<Key>) -> Result<MergedStates, Failure> {
        let (node, ring) = (&self.0, self.ring()?);
        let ask = async |member: &NodeId| {
            let is_its = |key: &&Key| ring.placement(key.hash().partition()).involves(member);
            let call = CopiesCall {
                epoch: ring.epoch,
                keys: (keys.iter().filter(is_its).map(|it| it.as_bytes().clone())).collect(),
            };
            if *member == node.me() {
                return node.records.copies(&node.view, call).await.ok();
            }
            let asked = node.ask((&ring, member), COPIES_PATH, &call, CALL_TIME);
            asked.await.ok()
        };
        let answers: MemberAnswers<OwnCopies> = self.ask_all(&ring, ask).await;
        let (silent, needed) = (
            silent(&ring, &answers),
            round_quorum(&ring, node.quorums.write),
        );
        let mut quorum = ListQuorum::new(&ring, needed);
        for (member, copies) in &answers {
            quorum.add(member.clone(), copies.roles.clone(), false);
        }
        if let Some(shortfall) = quorum.shortfall() {
            return Err(Failure::QuorumNotMet(shortfall, Applied::No, silent));
        }
        let merging = (node.records).in_pool(move |_| Ok(merged(&ring, &keys, answers, needed)));
        let states = merging.await.or(Err(Failure::NotServing))?;
        Ok(MergedStates { states, silent })
    }
}

/// The merged states of `keys`, in order. An owner may answer for only the first few of its keys. The list then ends
/// before the first key that this owner has left out.
fn merged(
    ring: &Ring,
    keys: &[Key],
    answers: MemberAnswers<OwnCopies>,
    needed: usize,
) -> Vec<Option<Bytes>> {
    let unread = |(member, it): (_, OwnCopies)| (member, it.roles, it.states.into_iter());
    let mut answers: Vec<_> = answers.into_iter().map(unread).collect();
    let mut states = Vec::new();
    for key in keys {
        let partition: Partition = key.hash().partition();
        let (mut copies, mut is_damaged) = (Vec::new(), false);
        for (member, roles, unread) in &mut answers {
            if !ring.placement(partition).involves(member) {
                continue;
            }
            let Some(copy) = unread.next() else {
                return states;
            };
            if has_role(roles, SERVES | SERVES_NEXT, partition) {
                is_damaged |= copy.is_none();
                copies.extend(copy);
            }
        }
        // While a partition moves, the intact copies may come from different sets of owners, so their number proves no
        // quorum.
        let are_too_few =
            is_damaged && (copies.len() < needed || ring.placement(partition).incoming.is_some());
        let since = ring.strong_since(key.as_bytes());
        states.push(merged_state(copies, since).filter(|_| !are_too_few));
    }
    states
}

fn merged_state(mut copies: Vec<Bytes>, since: Option<u64>) -> Option<Bytes> {
    copies.retain(|copy| !copy.is_empty());
    copies.dedup();
    if copies.len() <= 1 {
        return Some(copies.pop().unwrap_or_default());
    }
    let states: Option<Vec<_>> = copies
        .iter()
        .map(|it| decode_state_or_head(it).ok())
        .collect();
    let state = states?
        .into_iter()
        .reduce(|a, b| sync_since(&a, &b, since))?;
    Some(encode_state(&state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fake::{key, state};
    use crate::testing::fake_node::ring_of;

    #[test]
    fn a_key_with_too_few_intact_copies_has_no_state_and_stops_no_other() {
        let names = ["a", "b", "c"];
        let ring = ring_of(&names.map(|name| (name, "127.0.0.1:1")), &names, None);
        let [one, two, both] = [&[1][..], &[2], &[1, 2]].map(|it| Some(encode_state(&state(it))));
        let absent = Some(Bytes::new());
        let rows = [
            ([&one, &None, &two], &both),
            ([&None, &one, &None], &None),
            ([&absent, &one, &absent], &one),
            ([&absent, &absent, &None], &absent),
        ];
        let answers = ring.members.iter().enumerate().map(|(n, member)| {
            let copies = OwnCopies {
                roles: Partition::all().map(|_| SERVES).collect(),
                states: rows.iter().map(|(copies, _)| copies[n].clone()).collect(),
            };
            (member.id.clone(), copies)
        });
        let keys = ["1", "2", "3", "4"].map(key);
        let states = merged(&ring, &keys, answers.collect(), 2);
        assert_eq!(states, rows.map(|(_, wanted)| wanted.clone()));
    }
}
