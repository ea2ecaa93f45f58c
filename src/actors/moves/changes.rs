//! Follows which of the moving keys have changed at their source.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::copier::KeyCopier;
use super::members::CALL_TIME;
use super::obstacle::MoveObstacle;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{KeyEngineKind, KeyTable, Strength};
use crate::dynamo::watch::{Interest, LogPosition, NoticeCall};
use crate::shard::NoticeQuery;

/// With more changed keys, the copy begins again.
const MOST_KEYS: usize = 2_000_000;

/// It has every key that has changed since its first [`Self::read`], unless that has failed. Unlike a following backup, it
/// needs the whole log of every member, since a write may be at one owner alone.
#[derive(Default)]
pub(super) struct SourceChanges {
    members: BTreeMap<NodeId, LogPosition>,
    shard: Option<u64>,
    /// The keys that are not copied yet.
    pub(super) due: BTreeSet<Bytes>,
}

/// The prefixes of the keys that have this strength.
fn interest_in(table: &KeyTable, strength: Strength) -> Interest {
    let mut interest = Interest::default();
    for border in table
        .borders()
        .filter(|it| table.strength(it.as_bytes()) == strength)
    {
        interest.widen(&Bytes::copy_from_slice(border.as_bytes()));
    }
    interest
}

impl SourceChanges {
    /// Adds all changes that were committed before this call.
    pub(super) async fn read(&mut self, copier: &KeyCopier) -> Result<(), MoveObstacle> {
        let mut unread = Vec::from_iter(copier.ring.members.iter().map(|it| &it.id));
        let interest = interest_in(copier.table(), Strength::Starting);
        while !interest.is_empty() && !unread.is_empty() {
            unread = self.read_members(copier, unread, &interest).await?;
        }
        let interest = interest_in(copier.table(), Strength::Ending);
        while !interest.is_empty() && !self.read_shard(copier, &interest).await? {}
        Ok(())
    }

    /// Returns the members that have more.
    async fn read_members<'a>(
        &mut self,
        copier: &KeyCopier,
        members: Vec<&'a NodeId>,
        interest: &Interest,
    ) -> Result<Vec<&'a NodeId>, MoveObstacle> {
        let ask = async |member: &'a NodeId| {
            let call = NoticeCall {
                from: copier.node().me(),
                after: self.members.get(member).copied(),
                interest: interest.clone(),
            };
            let answer = copier.rounds.log_page(&copier.ring, member, call).await;
            let answer = answer.ok_or_else(|| MoveObstacle::silence_of(member))?;
            Ok::<_, MoveObstacle>((member, answer.into_parts().0))
        };
        let mut unread = Vec::new();
        for (member, page) in try_join_all(members.into_iter().map(ask)).await? {
            let is_first = self
                .members
                .insert(member.clone(), page.notices.end)
                .is_none();
            let keys = page.notices.keys.or(is_first.then(Vec::new));
            self.add(copier.table(), KeyEngineKind::Ring, keys)?;
            unread.extend((!page.is_last).then_some(member));
        }
        Ok(unread)
    }

    /// Returns whether that was all. A flush does not name its keys.
    async fn read_shard(
        &mut self,
        copier: &KeyCopier,
        interest: &Interest,
    ) -> Result<bool, MoveObstacle> {
        let query = NoticeQuery {
            after: self.shard,
            interest: interest.clone(),
            waits: false,
        };
        let deadline = Instant::now() + CALL_TIME;
        let page = copier.shard.notices(query, deadline, pending()).await?;
        let is_first = self.shard.replace(page.end).is_none();
        let notices = page.notices.filter(|all| all.iter().all(|it| !it.is_flush));
        let keys = notices.map(|all| all.into_iter().map(|it| it.name).collect());
        self.add(
            copier.table(),
            KeyEngineKind::Shard,
            keys.or(is_first.then(Vec::new)),
        )?;
        Ok(page.is_last)
    }

    /// `None` stands for changes that were missed. The copies that an engine has taken are no changes.
    fn add(
        &mut self,
        table: &KeyTable,
        of: KeyEngineKind,
        keys: Option<Vec<Bytes>>,
    ) -> Result<(), MoveObstacle> {
        let keys = keys
            .filter(|_| self.due.len() <= MOST_KEYS)
            .ok_or(MoveObstacle::Behind)?;
        let keys = keys
            .iter()
            .filter(|it| table.is_moving(it) && table.holder_of(it) == of);
        // A slice would keep a whole reply alive.
        self.due.extend(keys.map(|it| Bytes::copy_from_slice(it)));
        Ok(())
    }
}
