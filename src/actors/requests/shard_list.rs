//! One page of a list, from the engines that have its keys.

use std::mem::swap;
use std::rc::Rc;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::list_coordinator::ListCoordinator;
use super::replica_router::ReplicaRouter;
use super::request::{Failure, List, ListAnswer, Listed, Read};
use super::shard_coordinator::{ShardAccess, despite_moves};
use crate::dynamo::key::Key;
use crate::dynamo::listing::last_of;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::KeyTable;
use crate::dynamo::shard_scope::{OTHER_KEYS, all_parts_of, database_of};
use crate::dynamo::sites::SiteStage;
use crate::shard::{ListRefusal, ShardKeyName, ShardList, ShardListEntry, ShardPage, ShardRequest};

/// The most values that a page reads from their homes at once.
const READS_AT_ONCE: usize = 16;

/// A list with the ways to both engines.
pub struct EngineLists {
    pub shard: Option<Rc<ShardAccess>>,
    pub router: ReplicaRouter,
    pub list: List,
    /// Whether it has every key of which an engine stores a value, even if it does not serve that.
    pub with_copies: bool,
}

fn listed(mut found: ShardListEntry) -> Option<Listed> {
    let (mut types, mut expiries): (Vec<_>, Vec<_>) = found.values.iter().copied().unzip();
    if types.iter().all(Option::is_none) {
        types.clear();
    }
    if expiries.iter().all(Option::is_none) {
        expiries.clear();
    }
    Some(Listed {
        state: found.take_state(),
        key: Key::new(found.record).ok()?,
        siblings: found.values.len(),
        bytes: found.bytes,
        expiries,
        types,
    })
}

impl EngineLists {
    /// Collects the page. The later deadline applies if it has to wait for the shard, or for a move.
    pub async fn page(&self, deadline: Instant, later: Instant) -> Result<ListAnswer, Failure> {
        let Some(access) = &self.shard else {
            return self.on_ring(deadline).await;
        };
        let attempt = async || {
            let view = self.router.view();
            let table = view.key_table();
            self.check_open(&view, table.switched)?;
            let parts = self.parts(table);
            let page = if parts.is_empty() && Instant::now() < deadline {
                self.on_ring(deadline).await
            } else {
                Box::pin(self.of_both((access, table), parts, later)).await
            };
            // No keys change their engine before this node has closed them.
            self.check_open(&self.router.view(), table.switched)?;
            page
        };
        Box::pin(despite_moves(later, attempt)).await
    }

    fn check_open(&self, view: &View, switched: u64) -> Result<(), Failure> {
        let is_closed = self.list.within.iter().any(|it| view.has_closed_keys(it));
        (self.with_copies || !is_closed && view.key_table().switched == switched)
            .then_some(())
            .ok_or(Failure::Moved)
    }

    async fn on_ring(&self, deadline: Instant) -> Result<ListAnswer, Failure> {
        let listing = ListCoordinator::new(self.router.clone(), self.list.clone(), deadline);
        listing.with_copies(self.with_copies).run().await
    }

    /// The prefixes on the shard that the list has not passed yet, in the order of their records.
    fn parts(&self, table: &KeyTable) -> Vec<ShardKeyName> {
        let (mut parts, start) = (Vec::new(), self.list.range.start());
        for prefix in &self.list.within {
            if self.with_copies {
                parts.extend(all_parts_of(prefix));
            } else {
                parts.extend(table.parts_on_shard(prefix));
            }
        }
        let names = (parts.into_iter()).map(|(database, key)| ShardKeyName { database, key });
        let mut names = Vec::from_iter(names.filter(|it| last_of(&it.record()) > start));
        names.sort_by_cached_key(ShardKeyName::record);
        names
    }

    async fn of_both(
        &self,
        (access, table): (&Rc<ShardAccess>, &KeyTable),
        parts: Vec<ShardKeyName>,
        deadline: Instant,
    ) -> Result<ListAnswer, Failure> {
        let List { range, within, .. } = &self.list;
        let starts = Vec::from_iter(parts.iter().map(ShardKeyName::record));
        let on_shard = self.on_shard((access, table), parts, deadline);
        if !self.with_copies && within.iter().all(|it| table.is_all_on_shard(it)) {
            return on_shard.await;
        }
        // The engine that has the page's beginning comes first. Mostly its page ends before the other has a key.
        let number = |key: &[u8]| database_of(key).map(|it| it.0);
        let database = range.after.as_deref().and_then(number);
        let (mut first, mut second) =
            (self.on_ring(deadline).boxed_local(), on_shard.boxed_local());
        if database.is_some() {
            swap(&mut first, &mut second);
        }
        let page = first.await?;
        let is_complete = page.next.as_ref().is_some_and(|next| match database {
            Some(_) => number(next) == database && !table.has_redis_exceptions(),
            None => starts.iter().all(|start| next < start),
        });
        if is_complete && !self.list.with_estimate && !self.with_copies {
            return Ok(page);
        }
        Ok(self.merged(page, second.await?))
    }

    fn merged(&self, page: ListAnswer, other: ListAnswer) -> ListAnswer {
        let describe = |it: &Listed| {
            let shown = it.state.as_ref().map_or(0, |_| it.bytes);
            (it.key.as_bytes().clone(), shown)
        };
        page.merged(other, &self.list.range, self.list.limit, describe)
    }

    /// The keys outside the Redis databases lie on both sides of those, so they are a page of their own.
    async fn on_shard(
        &self,
        shard: (&Rc<ShardAccess>, &KeyTable),
        parts: Vec<ShardKeyName>,
        deadline: Instant,
    ) -> Result<ListAnswer, Failure> {
        let groups: (Vec<_>, Vec<_>) = parts.into_iter().partition(|it| it.database == OTHER_KEYS);
        let mut all = None;
        for group in <[_; 2]>::from(groups)
            .into_iter()
            .filter(|it| !it.is_empty())
        {
            let page = self.ask_leader(shard, group, deadline).await?;
            all = Some(match all {
                Some(earlier) => self.merged(earlier, page),
                None => page,
            });
        }
        Ok(all.unwrap_or_default())
    }

    async fn ask_leader(
        &self,
        (access, table): (&Rc<ShardAccess>, &KeyTable),
        prefixes: Vec<ShardKeyName>,
        deadline: Instant,
    ) -> Result<ListAnswer, Failure> {
        let list = ShardList {
            shard: access.id(deadline).await?,
            switched: (!self.with_copies).then_some(table.switched),
            range: self.list.range.clone(),
            prefixes,
            limit: self.list.limit,
            with_values: self.list.with_values,
            with_estimate: self.list.with_estimate,
            without_time: self.list.without_time,
        };
        let answer = |page: ShardPage, _| {
            let page = page.map_err(|why| match why {
                ListRefusal::TimeUnknown => Failure::TimeUnknown,
                ListRefusal::Moved => Failure::Moved,
            })?;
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
                next_position: page.next_position,
                estimate: page.estimate,
            };
            Ok((answer, copies))
        };
        let asking = access.ask(ShardRequest::List(list.into()), deadline, answer);
        let (mut page, copies) = asking.await.map_err(Failure::without_effect)?;
        // A rejoin exports what its closed site has of the shared keys.
        let is_saved =
            (self.router.view().linking()).is_some_and(|it| it.stage == SiteStage::Closed);
        if self.list.with_values && !copies.is_empty() && !is_saved {
            let keys = stream::iter(page.keys).map(async |it| {
                match copies.binary_search(it.key.as_bytes()) {
                    Ok(_) => self.read_at_home(access, it, deadline).await,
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
        access: &Rc<ShardAccess>,
        copy: Listed,
        deadline: Instant,
    ) -> Result<Option<Listed>, Failure> {
        let Some(key) = access.key(&self.router.view(), &copy.key)? else {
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
