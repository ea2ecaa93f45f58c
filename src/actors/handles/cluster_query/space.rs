//! Reports the space that is used in the cluster by the keys under a prefix. Each member reports
//! only the partitions whose writes it decides, so every key is counted once.

use std::time::Duration;

use tokio::join;

use super::{Answers, ClusterQuery};
use crate::actors::store::local_reader::LocalRecords;
use crate::clock::monotonic;
use crate::decision::weight_of_stored;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::usage::{MAX_GROUPS, UsageQuery, UsageReport};
use crate::storage::KeySource;

/// Where a node reports its usage.
pub const USAGE_PATH: &str = "/peer/v1/usage";

/// A member starts no further partition once its scan has run this long. The scanned partitions are then its sample.
pub(super) const SAMPLE_TIME: Duration = Duration::from_secs(1);
/// The report fails if a partition is still being scanned this long after the start of the whole scan.
const SCAN_TIME: Duration = Duration::from_secs(3);
/// The time allowed for the call to another member, in addition to `SCAN_TIME`.
const CALL_TIME: Duration = Duration::from_millis(500);

impl ClusterQuery {
    /// What this node's partitions hold, or a sample of them.
    pub async fn own_usage(self, query: UsageQuery) -> Result<UsageReport, Fault> {
        let (node, view) = (&self.node, self.node.view.load());
        let has_losses = |id: &NodeId| {
            if *id == view.me {
                view.has_losses()
            } else {
                node.boards.health().of(id).has_losses()
            }
        };
        let leader = node.leaders(&view, has_losses);
        let led =
            Partition::all().filter(|it| leader(*it) == Some(&view.me) && view.may_count(*it));
        let led: Vec<_> = led.collect();
        node.records
            .in_pool(move |records| scan(records, &led, &query))
            .await
    }

    /// What each member's partitions hold.
    pub async fn usage(self, query: UsageQuery) -> Answers<UsageReport> {
        let others = self.ask_others_within(USAGE_PATH, &query, SCAN_TIME + CALL_TIME);
        let (mut all, own) = join!(others, self.clone().own_usage(query.clone()));
        all.push((self.node.me(), own.ok()));
        all
    }
}

fn scan(
    records: &LocalRecords,
    partitions: &[Partition],
    query: &UsageQuery,
) -> Result<UsageReport, Fault> {
    let (began, mut report) = (monotonic(), UsageReport::default());
    for partition in partitions
        .iter()
        .take_while(|_| began.elapsed() < SAMPLE_TIME)
    {
        records.visit_heads(
            &KeySource::Records(*partition),
            (&query.prefix, None),
            |key, stored| {
                report.note(
                    query,
                    key,
                    weight_of_stored(key, stored.unwrap_or_default()).0,
                );
                began.elapsed() < SCAN_TIME
            },
        )?;
        (began.elapsed() < SCAN_TIME)
            .then_some(())
            .ok_or(Fault::Overloaded)?;
        report.partitions += 1;
    }
    report.keep_largest(MAX_GROUPS);
    Ok(report)
}
