//! One page of a list that covers keys on the shard. If it also covers keys on the ring, it merges a page of each.

use std::mem::swap;
use std::rc::Rc;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::replica_router::ReplicaRouter;
use super::request::{Failure, List, ListAnswer, Listed, Read};
use super::shard_coordinator::ShardAccess;
use crate::dynamo::key::Key;
use crate::dynamo::shard_scope::ShardScope;
use crate::dynamo::sites::SiteStage;
use crate::shard::{ShardKeyName, ShardList, ShardListEntry, ShardPage, ShardRequest};

const SCOPE: ShardScope = ShardScope::RedisKeys;

/// The most values that a page reads from their homes at once.
const READS_AT_ONCE: usize = 16;

/// A list with the way to the shard.
pub struct ListOnShard {
    access: Rc<ShardAccess>,
    router: ReplicaRouter,
    list: List,
    /// The prefixes on the shard that the list has not passed yet.
    parts: Vec<Key>,
}

fn listed(mut found: ShardListEntry) -> Option<Listed> {
    Some(Listed {
        state: found.take_state(),
        key: Key::new(found.record).ok()?,
        siblings: 1,
        bytes: found.bytes,
        expiries: found.expires.into_iter().map(Some).collect(),
        types: found.of.into_iter().map(Some).collect(),
    })
}

impl ListOnShard {
    /// `None` if the ring has all keys that are left of the list.
    pub fn new(access: &Rc<ShardAccess>, router: &ReplicaRouter, list: &List) -> Option<Self> {
        let parts = SCOPE.parts_of(&list.within, &list.range);
        (!parts.is_empty()).then(|| Self {
            access: access.clone(),
            router: router.clone(),
            list: list.clone(),
            parts,
        })
    }

    /// Collects the page. `on_ring` is the ring's page of the same list, and runs only if it is needed.
    pub async fn run(
        self,
        on_ring: impl Future<Output = Result<ListAnswer, Failure>>,
        deadline: Instant,
    ) -> Result<ListAnswer, Failure> {
        let List { range, within, .. } = &self.list;
        if within.iter().all(|it| SCOPE.has_all(it)) {
            return self.page(deadline).await;
        }
        // The engine that has the page's beginning comes first. Mostly its page ends before the other has a key.
        let database = range.after.as_ref().and_then(|it| SCOPE.database_of(it));
        let (mut first, mut second) = (on_ring.boxed_local(), self.page(deadline).boxed_local());
        if database.is_some() {
            swap(&mut first, &mut second);
        }
        let page = first.await?;
        let is_complete = page.next.as_ref().is_some_and(|next| match database {
            Some(_) => SCOPE.database_of(next) == database,
            None => self.parts.iter().all(|part| next < part.as_bytes()),
        });
        if is_complete && !self.list.with_estimate {
            return Ok(page);
        }
        let describe = |it: &Listed| {
            let shown = it.state.as_ref().map_or(0, |_| it.bytes);
            (it.key.as_bytes().clone(), shown)
        };
        Ok(page.merged(second.await?, range, self.list.limit, describe))
    }

    async fn page(&self, deadline: Instant) -> Result<ListAnswer, Failure> {
        let parts = self.parts.iter().filter_map(|part| SCOPE.split(part));
        let list = ShardList {
            shard: self.access.id(deadline).await?,
            range: self.list.range.clone(),
            prefixes: (parts.map(|(database, key)| ShardKeyName { database, key })).collect(),
            limit: self.list.limit,
            with_values: self.list.with_values,
            with_estimate: self.list.with_estimate,
            without_time: self.list.without_time,
        };
        let answer = |page: ShardPage, _| {
            let page = page.ok_or(Failure::TimeUnknown)?;
            let copies = Vec::from_iter(
                page.keys
                    .iter()
                    .filter(|it| it.is_copy)
                    .map(|it| it.record.clone()),
            );
            let answer = ListAnswer {
                keys: page.keys.into_iter().filter_map(listed).collect(),
                prefixes: page.prefixes,
                next: page.next,
                next_position: None,
                estimate: page.estimate,
            };
            Ok((answer, copies))
        };
        let asking = (self.access).ask(ShardRequest::List(list.into()), deadline, answer);
        let (mut page, copies) = asking.await.map_err(Failure::without_effect)?;
        // A rejoin exports what its closed site has of the shared keys.
        let is_saved =
            (self.router.view().linking()).is_some_and(|it| it.stage == SiteStage::Closed);
        if self.list.with_values && !copies.is_empty() && !is_saved {
            let keys = stream::iter(page.keys).map(async |it| {
                match copies.binary_search(it.key.as_bytes()) {
                    Ok(_) => self.read_at_home(it, deadline).await,
                    Err(_) => Ok(Some(it)),
                }
            });
            let found: Vec<_> = keys.buffered(READS_AT_ONCE).try_collect().await?;
            page.keys = found.into_iter().flatten().collect();
        }
        Ok(page)
    }

    /// The present value of a key that was found among this site's copies.
    async fn read_at_home(
        &self,
        copy: Listed,
        deadline: Instant,
    ) -> Result<Option<Listed>, Failure> {
        let Some(key) = self.access.key(&copy.key) else {
            return Ok(Some(copy));
        };
        let read = Read::whole(copy.key.clone(), self.list.options.clone());
        match key.read_anywhere(&self.router, read, deadline).await {
            Err(Failure::Huge(_)) if copy.state.as_ref().is_some_and(|it| it.huge().is_some()) => {
                Ok(Some(copy))
            }
            found => Ok(Listed::of(copy.key, found?.state, true)),
        }
    }
}
