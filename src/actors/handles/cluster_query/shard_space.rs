//! Asks the shard's leader for the space that its caches and the keys under a prefix use.

use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::ClusterQuery;
use super::space::SAMPLE_TIME;
use crate::actors::requests::request::Failure;
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::dynamo::key::PARTITIONS;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::usage::{UsageQuery, UsageReport};
use crate::shard::{ShardCache, ShardKeyName, ShardRequest, WeighedKeys};

/// How long each request may take. It suffices for an election.
const ANSWER_TIME: Duration = Duration::from_secs(3);

impl ClusterQuery {
    /// The leader and its caches. `None` without a shard, or if that does not answer.
    pub async fn shard_caches(self) -> Option<(Option<NodeId>, Vec<ShardCache>)> {
        let shard = self
            .shard
            .filter(|_| !self.node.view.load().awaits_shard())?;
        let deadline = Instant::now() + ANSWER_TIME;
        let asked = shard.ask(ShardRequest::CacheFigures, deadline, |all, _| Ok(all));
        let caches = asked.await.ok()?;
        Some((shard.leader(), caches))
    }

    /// The figures of the whole shard. If they are estimates, `partitions` has the share of the keys that was scanned.
    /// `None` if the shard cannot hold a key with the prefix.
    pub async fn shard_usage(self, query: UsageQuery) -> Result<Option<UsageReport>, Failure> {
        let Some(shard) = &self.shard else {
            return Ok(None);
        };
        let view = self.node.view.load();
        let parts = view.key_table().parts_on_shard(&query.prefix);
        let scans =
            parts.map(|(database, key)| scan(shard, ShardKeyName { database, key }, &query));
        let reports = try_join_all(scans).await?.into_iter();
        Ok(reports.reduce(UsageReport::beside))
    }
}

/// Scans one database. The keys come in the order of their hashes, so the first ones are a fair sample.
async fn scan(
    shard: &ShardAccess,
    prefix: ShardKeyName,
    query: &UsageQuery,
) -> Result<UsageReport, Failure> {
    let (until, mut report) = (Instant::now() + SAMPLE_TIME, UsageReport::default());
    let mut found = WeighedKeys {
        next: Some(0),
        ..WeighedKeys::default()
    };
    while let Some(from) = found.next.filter(|_| Instant::now() < until) {
        let request = ShardRequest::Weigh(prefix.clone(), from);
        let deadline = Instant::now() + ANSWER_TIME;
        found = shard.ask(request, deadline, |keys, _| Ok(keys)).await?;
        for (key, weight) in found.keys.drain(..) {
            let name = ShardKeyName { key, ..prefix };
            report.note(query, &name.record(), weight.into());
        }
    }
    let (scanned, all) = found.progress();
    report.partitions = scanned;
    report.extrapolate(all);
    report.partitions = (scanned * u64::from(PARTITIONS) / all).max(1);
    Ok(report)
}
