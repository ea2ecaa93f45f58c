//! The name, kind, labels and description of every metric.

/// How a metric behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// It only rises, and begins at zero with the process.
    Counter,
    /// It goes up and down.
    Gauge,
    /// It counts values in buckets, and sums them.
    Histogram,
}

/// One metric.
#[derive(Debug, PartialEq, Eq)]
pub struct Spec {
    /// The name, without the `_total` that a counter is shown with.
    pub name: &'static str,
    /// How it behaves.
    pub kind: MetricKind,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// Its description.
    pub help: &'static str,
}

impl Spec {
    /// The name as scraped; a histogram's gets `_bucket`, `_sum` and `_count` besides.
    pub fn exposed(&self) -> String {
        match self.kind {
            MetricKind::Counter => format!("{}_total", self.name),
            MetricKind::Gauge | MetricKind::Histogram => self.name.to_owned(),
        }
    }

    /// The unit that the name ends in, if any.
    pub fn unit(&self) -> Option<&'static str> {
        let last = self.name.rsplit('_').next();
        last.filter(|last| ["seconds", "bytes"].contains(last))
    }
}

macro_rules! catalogue {
    ($($id:ident $kind:ident $name:literal [$($label:literal),*] $help:literal;)+) => {
        $(#[doc = $help] pub const $id: &Spec = &Spec {
            name: $name,
            kind: MetricKind::$kind,
            labels: &[$($label),*],
            help: $help,
        };)+

        /// Every metric, in the order of a page.
        pub const ALL: &[&Spec] = &[$($id),+];
    };
}

catalogue! {
    BUILD Gauge "quorate_build_info" ["version", "durability"]
        "Always 1; the labels give the program version and the durability setting";
    ALL_WELL Gauge "quorate_all_well" []
        "1 while no finding about the whole cluster is a problem";
    FINDINGS Gauge "quorate_findings" ["kind", "subject", "severity", "cause"]
        "The findings of quorate status. The cause is the kind under which a finding is listed, or else its own kind";
    NODE_STATE Gauge "quorate_node_state" ["state"]
        "1 for the node's current state (NEW, PENDING, READY, LEAVING), otherwise 0";
    HTTP_REQUESTS Counter "quorate_http_requests" ["method", "route", "status"]
        "Requests answered on the client and admin listeners; the route is a pattern, never a path";
    REDIS_COMMANDS Counter "quorate_redis_commands" ["command", "outcome"]
        "Redis commands by outcome (ok or error); unsupported commands count as unknown";
    REDIS_CONNECTIONS Gauge "quorate_redis_connections" []
        "Open Redis client connections";
    REDIS_BLOCKED Gauge "quorate_redis_blocked_clients" []
        "Redis clients that wait for an element of a list, a sorted set or a stream";
    KEYS_NEAR_LIMIT Gauge "quorate_keys_near_limit" []
        "Keys on this node that were written in the last hour and have at least half of the entries or bytes that a key may have; at most 16";
    REDIS_CLOSED Counter "quorate_redis_connections_closed" ["reason"]
        "Closed Redis client connections by reason: client, stopping, no_quorum, evicted (idle at \
         the limit), refused (all busy), handshake, protocol, http, unfinished (incomplete \
         command), unread (unread replies or messages), missed (a subscriber may have missed a message), \
         killed (CLIENT KILL), revoked (a subscriber's token)";
    REDIS_RECEIVED Counter "quorate_redis_received_bytes" []
        "Bytes received from Redis clients";
    REDIS_SENT Counter "quorate_redis_sent_bytes" []
        "Bytes sent to Redis clients";
    REDIS_UNSUPPORTED Counter "quorate_redis_unsupported_writes" []
        "Redis writes that were refused with UNSUPPORTED; redis.unsupported in the status names them";
    REDIS_MULTIS_APART Counter "quorate_redis_multis_not_atomic" []
        "Times that a MULTI on several keys had an ordinary one, and ran key by key";
    OPERATIONS Counter "quorate_coordinator_operations" ["operation", "outcome"]
        "Operations coordinated by this node, by type and outcome";
    DURATION Histogram "quorate_coordinator_duration_seconds" ["operation"]
        "Time from an operation's admission to its response, in seconds";
    SHORTFALLS Counter "quorate_quorum_shortfalls" ["operation"]
        "Operations that failed because the quorum was not met";
    HINTED Counter "quorate_hinted_answers" ["operation"]
        "Successful operations in which a fallback node stood in for an owner";
    SIBLINGS Histogram "quorate_read_siblings" []
        "Number of concurrent values returned by a read; 0 means that the key was not found";
    SHED Counter "quorate_shed_operations" ["operation"]
        "Operations refused because the limit of concurrent requests was reached";
    WATCHERS Gauge "quorate_watchers" ["kind"]
        "Open watches: key (a request with wait) or prefix (a stream)";
    WATCH_RESETS Counter "quorate_watch_resets" ["reason"]
        "Resets sent to streams: slow (the client fell behind) or missed (this node may have \
         missed a change)";
    REPLICA_CALLS Counter "quorate_replica_calls" ["peer", "call", "outcome"]
        "Calls to other nodes (read batches, write batches and probes), by outcome";
    REPLICA_DURATION Histogram "quorate_replica_call_duration_seconds" ["peer", "call"]
        "Duration of answered calls to other nodes, in seconds";
    READ_REPAIRS Counter "quorate_read_repairs" []
        "Read repairs sent to stale replicas";
    READ_REPAIRS_DROPPED Counter "quorate_read_repairs_dropped" []
        "Read repairs dropped because the repair queue was full";
    READS_HEDGED Counter "quorate_reads_hedged" []
        "Additional replica reads sent because a replica was slow";
    RETRIES_WITHHELD Counter "quorate_retries_withheld" []
        "Times that a write did not ask another node in place of a busy one, since this node was crowded too";
    READS_WRITTEN_BACK Counter "quorate_reads_written_back" []
        "Strict reads that wrote the merged state back before responding";
    HINTS Gauge "quorate_hints_pending" ["peer"]
        "Hints (missed writes) waiting for delivery to another node";
    HINT_BYTES Gauge "quorate_hints_bytes" ["peer"]
        "Size of the pending hints in bytes";
    HINT_AGE Gauge "quorate_hints_oldest_seconds" ["peer"]
        "Seconds for which hints have been continuously pending for a node";
    HINTS_DELIVERED Counter "quorate_hints_delivered" []
        "Hints delivered to their owners and removed from this node";
    HINT_LIMIT Gauge "quorate_hints_limit_bytes" []
        "Maximum total size of pending hints in bytes; further hints are refused";
    ENTROPY_ROUNDS Counter "quorate_anti_entropy_rounds" []
        "Anti-entropy comparison rounds with other owners";
    ENTROPY_EXCHANGES Counter "quorate_anti_entropy_exchanges" []
        "Anti-entropy messages below the Merkle roots; constant while replicas agree";
    ENTROPY_REPAIRED Counter "quorate_anti_entropy_keys_repaired" ["peer"]
        "Keys repaired by anti-entropy with another owner";
    ENTROPY_DIFFERING Gauge "quorate_anti_entropy_partitions_differing" ["peer"]
        "Partitions that differed from another owner's copy in the last comparison";
    ENTROPY_UNCONFIRMED Gauge "quorate_anti_entropy_partitions_unconfirmed" ["peer"]
        "Partitions not confirmed as equal with another owner since the last loss of contact, or for 5 minutes";
    ENTROPY_AGREED Gauge "quorate_anti_entropy_agreement_age_seconds" ["peer"]
        "Seconds since all partitions last matched another owner's; absent until the first match";
    KEYS Gauge "quorate_keys" []
        "Keys with a value on this node";
    TOMBSTONES Gauge "quorate_tombstones" []
        "Tombstones (deleted keys) stored on this node";
    HITS Counter "quorate_keyspace_hits" []
        "Reads of a key that this node coordinated and that found a value";
    MISSES Counter "quorate_keyspace_misses" []
        "Reads of a key that this node coordinated and that found no value";
    EXPIRED Counter "quorate_expired_keys" []
        "Expired keys that this node has removed; the sum over all nodes counts each key once";
    EVICTED Counter "quorate_evicted_keys" []
        "Keys that this node has evicted under a cache rule; the sum over all nodes counts each key once";
    CACHE_SIZE Gauge "quorate_cache_size_bytes" ["prefix"]
        "The size that a cache rule sets for the whole cluster, in bytes";
    CACHE_USED Gauge "quorate_cache_used_bytes" ["prefix"]
        "Bytes of keys and values under a cache rule in the partitions that this node decides; the sum \
         over all nodes is the whole cache";
    CACHE_REFUSING Gauge "quorate_cache_refusing" ["prefix"]
        "1 while a cache refuses writes, on the shard's leader";
    STRONG_RULES Gauge "quorate_strong_rules" ["prefix", "state"]
        "1 for each strong prefix; its state is strong, ordinary for an exception, or starting or ending during a change";
    SHARD_WITHOUT_LEADER Gauge "quorate_shard_without_leader" []
        "1 while the cluster has a shard and this node hears no leader of it";
    SHARD_TERM Gauge "quorate_shard_term" []
        "The term of the shard's leader, which rises with each election";
    SHARD_CATCHING_UP Gauge "quorate_shard_catching_up" []
        "1 while this node's replica of the shard is being rebuilt or is far behind";
    SHARD_ENTRIES_BEHIND Gauge "quorate_shard_entries_behind" []
        "Committed entries of the shard's log that this node's replica lacks";
    SHARD_LOG_BYTES Gauge "quorate_shard_log_bytes" []
        "The size of this node's log of the shard";
    HUGE_PULLS Gauge "quorate_huge_pulls" []
        "Huge keys on which this node is catching up";
    HUGE_PULLED Counter "quorate_huge_pulled_bytes" ["way"]
        "Bytes of huge keys that this node has fetched, by the replay of a log or by a copy";
    HUGE_COPIES Counter "quorate_huge_copies" []
        "Whole copies of huge keys that this node has fetched";
    HUGE_GARBAGE Gauge "quorate_huge_garbage" []
        "Deleted or replaced copies of large strong keys whose rows are still being removed";
    REAPED Counter "quorate_tombstones_reaped" []
        "Tombstones removed in sweeps led by this node";
    REAP_CANDIDATES Gauge "quorate_tombstones_candidates" []
        "Tombstones waiting for the grace period or for a preceding owner";
    REAP_BLOCKED Gauge "quorate_reaping_blocked_partitions" ["reason"]
        "Partitions whose tombstones could not be removed in the last sweep";
    EPOCH Gauge "quorate_ring_epoch" []
        "Epoch of the current ring; 0 before the node has a ring";
    LEVEL Gauge "quorate_ring_level" []
        "The feature level of the ring: 0 is plain, 1 is operations, 2 is lifetimes, 3 is transactions, 4 is handover, \
         5 is strong, 6 is shard";
    LEVEL_HELD_BACK Gauge "quorate_ring_level_held_back" ["peer"]
        "1 for a member that prevents the feature level from rising";
    PARTITIONS Gauge "quorate_partitions" ["role"]
        "Partitions by this node's role: owner, incoming, outgoing, or recovering (after data \
         loss)";
    MOVING Gauge "quorate_ring_moving_partitions" []
        "Partitions in the cluster that are moving to new owners";
    UNDER_REPLICATED Gauge "quorate_partitions_under_replicated" []
        "Partitions in the cluster with fewer than N owners reachable from this node";
    MEMBERS Gauge "quorate_members" ["state"]
        "Ring members by state, as seen by this node";
    MEMBER_REACHABLE Gauge "quorate_member_reachable" ["peer"]
        "1 unless this node considers the member down, otherwise 0";
    MEMBER_PREFERRED Gauge "quorate_member_preferred" ["peer"]
        "1 if the member's response time is normal; 0 if it is slow and asked last";
    PEER_QUEUE Gauge "quorate_peer_queue_operations" ["peer"]
        "Operations queued for another node or awaiting its response";
    SITE_UP Gauge "quorate_site_up" ["site"]
        "1 if the site answers and has all shared keys; otherwise shared tombstones and expired values stay";
    SITE_LAG Gauge "quorate_site_lag_seconds" ["site"]
        "The site has all writes that this one acknowledged more than this long ago";
    SITE_LAG_KNOWN Gauge "quorate_site_lag_known" ["site"]
        "0 while the site's lag is unknown; the metric of the lag then shows this node's uptime";
    SITE_BACKLOG Gauge "quorate_site_backlog_keys" ["site"]
        "Changed keys that this node has queued for the site";
    SITE_SENT Counter "quorate_site_sent_bytes" ["site"]
        "Bytes of the calls that this node has made to the site";
    BACKGROUND_DONE Counter "quorate_background_bytes" ["kind"]
        "Bytes processed by background work, by kind";
    BACKGROUND_WAITING Gauge "quorate_background_waiting" ["kind"]
        "Background work units waiting to run, by kind";
    BACKGROUND_RATE Gauge "quorate_background_rate_bytes" ["kind"]
        "Current rate limit of background work in bytes per second, by kind";
    STORE_OPERATIONS Counter "quorate_store_operations" []
        "Writes accepted by the store, from clients and from other nodes";
    STORE_COMMITS Counter "quorate_store_commits" []
        "Batches committed to the store";
    STORE_SYNCS Counter "quorate_store_syncs" []
        "Disk syncs performed by the store";
    STORE_COMMIT_DURATION Histogram "quorate_store_commit_duration_seconds" []
        "Time to commit a batch, including any sync, in seconds";
    STORE_SYNC_DURATION Histogram "quorate_store_sync_duration_seconds" []
        "Duration of store writes that waited for a disk sync, in seconds";
    STORE_BYTES Gauge "quorate_store_bytes" []
        "Size of the storage engine's data in bytes";
    DISK_FREE Gauge "quorate_disk_free_bytes" []
        "Free space on the data directory's disk in bytes";
    DISK_RESERVE Gauge "quorate_disk_reserve_bytes" []
        "Free disk space in bytes below which writes are refused";
    DAMAGED Counter "quorate_records_damaged" []
        "Records found with an invalid checksum";
    MENDED Counter "quorate_records_mended" []
        "Damaged records repaired from other owners";
    RELOAD_FAILED Gauge "quorate_credentials_reload_failed" ["setting"]
        "1 while a secret, token or certificate file cannot be reloaded, otherwise 0";
    CERTIFICATE_EXPIRY Gauge "quorate_certificate_expiry_timestamp_seconds" ["setting"]
        "Expiry time of the certificate in use, in Unix seconds";
    CERTIFICATE_EXPIRING Gauge "quorate_certificate_expiring" ["setting"]
        "1 if the certificate expires soon or has expired, otherwise 0";
    LOG_LOST Counter "quorate_log_lines_lost" []
        "Log lines lost because a write failed or the queue was full";
    QUEUE_DEPTH Gauge "quorate_queue_depth" ["queue"]
        "Current queue depth: client (operations in flight), connections (open client \
         connections), store (writes for the next batch)";
    QUEUE_CAPACITY Gauge "quorate_queue_capacity" ["queue"]
        "Queue limit: client (operations in flight), connections (open client connections), store \
         (writes per batch)";
    MEMORY_PRESSURE Gauge "quorate_memory_pressure" []
        "How near the resident memory is to --memory: 0 (none), 1 (high), 2 (critical)";
    PROCESS_CPU Counter "process_cpu_seconds" []
        "User and system CPU time in seconds";
    PROCESS_RESIDENT Gauge "process_resident_memory_bytes" []
        "Resident memory in bytes";
    PROCESS_VIRTUAL Gauge "process_virtual_memory_bytes" []
        "Virtual memory in bytes";
    PROCESS_FDS Gauge "process_open_fds" []
        "Open file descriptors, including connections";
    PROCESS_MAX_FDS Gauge "process_max_fds" []
        "Maximum number of open file descriptors";
    PROCESS_THREADS Gauge "process_threads" []
        "Threads";
    PROCESS_START Gauge "process_start_time_seconds" []
        "Start time of the process, in Unix seconds";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_ours_unique_and_as_the_conventions_want_them() {
        let mut names = BTreeSet::new();
        for spec in ALL {
            let ours = ["quorate_", "process_"]
                .iter()
                .any(|p| spec.name.starts_with(p));
            assert!(ours && names.insert(spec.name), "{}", spec.name);
            assert!(!spec.name.ends_with("_total"), "{}", spec.name);
            let plain = |c: char| c.is_ascii_lowercase() || c == '_';
            let all = [spec.name].into_iter().chain(spec.labels.iter().copied());
            assert!(
                all.into_iter().all(|n| n.chars().all(plain)),
                "{}",
                spec.name
            );
            assert!(!spec.labels.contains(&"key"), "{}", spec.name);
        }
    }
}
