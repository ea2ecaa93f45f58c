//! `/metrics`: collects the node's metrics from the components that count them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use actix_web::{HttpResponse, web};

use super::api::Api;
use super::verdict;
use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::peers::client::PeerClient;
use crate::actors::replication::anti_entropy::EntropyStatus;
use crate::actors::replication::reaper::ReapingStatus;
use crate::actors::store::store_keeper::StoreStatus;
use crate::actors::view::health::Health;
use crate::actors::watch::hub::WatchHub;
use crate::clock::stamp;
use crate::dynamo::key::Partition;
use crate::dynamo::membership::lifecycle::NodeState;
use crate::dynamo::watch::ResetReason;
use crate::http::api_error::ApiError;
use crate::metrics::calls::{CallKind, CallOutcome};
use crate::metrics::catalogue as is;
use crate::metrics::counter::Label;
use crate::metrics::operations::{Operation, OperationCounts, Outcome};
use crate::metrics::page::{CONTENT_TYPE, MetricsPage};
use crate::metrics::process::Process;
use crate::metrics::redis::{CloseReason, RedisCounts};
use crate::verdict::StrongPrefix;
use crate::wire::findings::{ClusterVerdict, Severity};
use crate::wire::site_status::SitesStatus;

pub(super) async fn metrics(
    api: Api,
    peers: web::Data<PeerClient>,
) -> Result<HttpResponse, ApiError> {
    let node = &api.node;
    let verdict = verdict::recent(&api, &peers).await?;
    let store = node.store().await?;
    let mut page = MetricsPage::default();
    findings(&mut page, &verdict);
    let counts = &api.requests;
    counts.each(|labels, count| page.count(is::HTTP_REQUESTS, &labels, count));
    redis(&mut page, &api.node.redis);
    operations(&mut page, node.in_flight.counts());
    watches(&mut page, &api.watches);
    work(&mut page, &api, &store);
    stored(&mut page, &store);
    page.count(
        is::KEYS_NEAR_LIMIT,
        &[],
        node.boards.keys().near_limit().len() as u64,
    );
    caches(&mut page, node);
    strong(&mut page, node);
    shard(&mut page, node);
    hints(&mut page, &store, api.limits.hint_bytes);
    repair(&mut page, &node.entropy().await?, &node.reaping().await?);
    ring(&mut page, &api);
    members(&mut page, node);
    credentials(&mut page, &api);
    sites(&mut page, node, &node.sites.status(false).await?);
    // Background work.
    for (kind, shown) in node.background.status().await? {
        page.count(is::BACKGROUND_DONE, &[kind], shown.done_bytes);
        page.count(is::BACKGROUND_WAITING, &[kind], shown.waiting as u64);
        page.count(is::BACKGROUND_RATE, &[kind], shown.rate_bytes_s);
    }
    process(&mut page);
    Ok(match page.encode() {
        Ok(text) => HttpResponse::Ok().content_type(CONTENT_TYPE).body(text),
        Err(error) => HttpResponse::InternalServerError().body(error.to_string()),
    })
}

fn findings(page: &mut MetricsPage, verdict: &ClusterVerdict) {
    page.flag(is::ALL_WELL, &[], verdict.well);
    let mut counts: BTreeMap<[&str; 4], u64> = BTreeMap::new();
    for cause in &verdict.findings {
        for it in std::iter::once(cause).chain(&cause.consequences) {
            let is_problem = it.severity == Severity::Problem;
            let severity = if is_problem { "problem" } else { "notice" };
            let labels = [it.kind.as_str(), &it.subject, severity, cause.kind.as_str()];
            *counts.entry(labels).or_default() += 1;
        }
    }
    for (labels, count) in counts {
        page.count(is::FINDINGS, &labels, count);
    }
}

fn sites(page: &mut MetricsPage, node: &AdminHandle, status: &SitesStatus) {
    for site in &status.sites {
        let name = [site.name.as_str()];
        // Nothing is known to have arrived since this node started.
        let lag = site.lag().unwrap_or_else(|| node.started.elapsed());
        let (backlog, sent) = node
            .records
            .sites()
            .link(&site.name, |it| (it.outbox.backlog(), it.sent_bytes));
        page.real(is::SITE_LAG, &name, lag.as_secs_f64());
        page.flag(is::SITE_LAG_KNOWN, &name, site.lag_ms.is_some());
        page.count(is::SITE_BACKLOG, &name, backlog as u64);
        page.count(is::SITE_SENT, &name, sent);
        page.flag(
            is::SITE_UP,
            &name,
            !status.cleanup.blocked_by.contains(&site.name),
        );
    }
}

fn redis(page: &mut MetricsPage, counts: &RedisCounts) {
    for (labels, count) in counts.commands() {
        page.count(is::REDIS_COMMANDS, &labels, count);
    }
    page.count(
        is::REDIS_MULTIS_APART,
        &[],
        counts.multis_apart.load(Relaxed),
    );
    page.count(is::REDIS_UNSUPPORTED, &[], counts.refused_writes());
    page.count(is::REDIS_RECEIVED, &[], counts.received.load(Relaxed));
    page.count(is::REDIS_SENT, &[], counts.sent.load(Relaxed));
    page.count(is::REDIS_CONNECTIONS, &[], counts.open());
    page.count(is::REDIS_BLOCKED, &[], counts.blocked.load(Relaxed));
    for reason in CloseReason::ALL {
        page.count(
            is::REDIS_CLOSED,
            &[reason.as_str()],
            counts.closed_for(*reason),
        );
    }
}

fn operations(page: &mut MetricsPage, counts: &OperationCounts) {
    for operation in Operation::ALL {
        let name = operation.as_str();
        for outcome in Outcome::ALL {
            let count = counts.outcomes(*operation, *outcome);
            page.count(is::OPERATIONS, &[name, outcome.as_str()], count);
        }
        let ended = |outcome| counts.outcomes(*operation, outcome);
        let short = ended(Outcome::QuorumNotMet) + ended(Outcome::StorageFull);
        page.count(is::SHORTFALLS, &[name], short);
        page.count(is::SHED, &[name], ended(Outcome::Overloaded));
        page.count(is::HINTED, &[name], counts.hinted_answers(*operation));
        page.durations(is::DURATION, &[name], &counts.durations(*operation));
    }
    page.siblings(is::SIBLINGS, &counts.siblings());
}

/// Queue lengths, losses, and the repairs and hedges of reads.
fn work(page: &mut MetricsPage, api: &Api, store: &StoreStatus) {
    let (depth, capacity) = api.node.in_flight();
    let (open, most) = api.connections.count();
    for (queue, depth, capacity) in [
        ("client", depth, capacity),
        ("connections", open, most),
        ("store", store.depth, store.capacity),
    ] {
        page.count(is::QUEUE_DEPTH, &[queue], depth as u64);
        page.count(is::QUEUE_CAPACITY, &[queue], capacity as u64);
    }
    let pressure = api.connections.traffic().pressure();
    page.count(is::MEMORY_PRESSURE, &[], pressure as u64);
    page.count(is::LOG_LOST, &[], api.node.logs.lost());
    let reads = api.node.reads();
    page.count(is::READ_REPAIRS, &[], reads.repaired);
    page.count(is::READ_REPAIRS_DROPPED, &[], reads.repairs_dropped);
    page.count(is::READS_HEDGED, &[], reads.hedged);
    page.count(is::RETRIES_WITHHELD, &[], reads.retries_withheld);
    page.count(is::READS_WRITTEN_BACK, &[], reads.written_back);
}

fn watches(page: &mut MetricsPage, hub: &WatchHub) {
    let (keys, prefixes) = hub.watchers();
    page.count(is::WATCHERS, &["key"], keys as u64);
    page.count(is::WATCHERS, &["prefix"], prefixes as u64);
    for reason in ResetReason::ALL {
        page.count(is::WATCH_RESETS, &[reason.as_str()], hub.resets(reason));
    }
}

fn stored(page: &mut MetricsPage, store: &StoreStatus) {
    let labels = [env!("CARGO_PKG_VERSION"), store.durability];
    page.count(is::BUILD, &labels, 1);
    page.count(is::KEYS, &[], store.keys);
    page.count(is::TOMBSTONES, &[], store.tombstones);
    page.count(is::STORE_OPERATIONS, &[], store.operations);
    page.count(is::STORE_COMMITS, &[], store.commits);
    page.count(is::STORE_SYNCS, &[], store.syncs);
    page.durations(is::STORE_COMMIT_DURATION, &[], &store.commit_times);
    page.durations(is::STORE_SYNC_DURATION, &[], &store.sync_times);
    page.count(is::STORE_BYTES, &[], store.bytes);
    if let Some(disk) = store.disk {
        page.count(is::DISK_FREE, &[], disk.free);
        page.count(is::DISK_RESERVE, &[], disk.reserve);
    }
    page.count(is::DAMAGED, &[], store.damaged);
    page.count(is::MENDED, &[], store.mended);
}

fn caches(page: &mut MetricsPage, node: &AdminHandle) {
    let (board, [hits, misses]) = (
        node.boards.caches(),
        node.in_flight.counts().hits_and_misses(),
    );
    let shard = *node.boards.shard().counts();
    page.count(is::HITS, &[], hits + shard.hits);
    page.count(is::MISSES, &[], misses + shard.misses);
    page.count(
        is::EXPIRED,
        &[],
        board.expired.load(Relaxed) + shard.expired,
    );
    page.count(is::EVICTED, &[], shard.evicted);
    let on_shard = node.boards.shard().caches().clone();
    let view = node.view();
    for rule in view.ring.iter().flat_map(|it| &it.membership.caches) {
        let (prefix, Some(size)) = ([rule.prefix.as_str()], rule.size) else {
            continue;
        };
        let own = on_shard.iter().find(|it| it.prefix == rule.prefix);
        page.count(is::CACHE_SIZE, &prefix, size);
        page.count(is::CACHE_USED, &prefix, own.map_or(0, |it| it.bytes));
        page.flag(
            is::CACHE_REFUSING,
            &prefix,
            own.is_some_and(|it| it.refuses_writes),
        );
    }
}

fn strong(page: &mut MetricsPage, node: &AdminHandle) {
    for rule in node.view().ring.iter().flat_map(|it| StrongPrefix::all(it)) {
        page.count(is::STRONG_RULES, &[&rule.prefix, rule.state_name()], 1);
    }
    let (pulls, counts) = (node.records.pulls(), node.records.pulls().counts());
    page.count(is::HUGE_PULLS, &[], pulls.open() as u64);
    page.count(
        is::HUGE_PULLED,
        &["replay"],
        counts.replayed_bytes.load(Relaxed),
    );
    page.count(
        is::HUGE_PULLED,
        &["copy"],
        counts.copied_bytes.load(Relaxed),
    );
    page.count(is::HUGE_COPIES, &[], counts.copies.load(Relaxed));
    page.count(is::HUGE_GARBAGE, &[], counts.garbage.load(Relaxed));
}

fn shard(page: &mut MetricsPage, node: &AdminHandle) {
    let own = node.replica_figures();
    let lacks_leader = own.as_ref().is_some_and(|it| it.leader.is_none());
    let own = own.unwrap_or_default();
    page.count(is::SHARD_WITHOUT_LEADER, &[], lacks_leader.into());
    page.count(is::SHARD_TERM, &[], own.term);
    page.count(is::SHARD_CATCHING_UP, &[], own.is_behind().into());
    page.count(is::SHARD_ENTRIES_BEHIND, &[], own.entries_behind);
    page.count(is::SHARD_LOG_BYTES, &[], own.log_bytes);
}

fn hints(page: &mut MetricsPage, store: &StoreStatus, limit: u64) {
    for (peer, hints) in &store.hints {
        page.count(is::HINTS, &[peer], hints.count);
        page.count(is::HINT_BYTES, &[peer], hints.bytes);
        page.count(is::HINT_AGE, &[peer], hints.oldest_seconds);
    }
    page.count(is::HINTS_DELIVERED, &[], store.hints_delivered);
    page.count(is::HINT_LIMIT, &[], limit);
}

fn repair(page: &mut MetricsPage, entropy: &EntropyStatus, reaping: &ReapingStatus) {
    page.count(is::ENTROPY_ROUNDS, &[], entropy.rounds);
    page.count(is::ENTROPY_EXCHANGES, &[], entropy.exchanges);
    for pair in &entropy.pairs {
        let peer = [pair.peer.as_str()];
        page.count(is::ENTROPY_REPAIRED, &peer, pair.keys_repaired);
        page.count(
            is::ENTROPY_DIFFERING,
            &peer,
            pair.partitions_differing as u64,
        );
        if let Some(seconds) = pair.seconds_since_agreement {
            page.count(is::ENTROPY_AGREED, &peer, seconds);
        }
    }
    for (peer, partitions) in &entropy.unconfirmed {
        page.count(is::ENTROPY_UNCONFIRMED, &[peer], *partitions);
    }
    page.count(is::REAPED, &[], reaping.reaped);
    page.count(is::REAP_CANDIDATES, &[], reaping.candidates as u64);
    for (reason, partitions) in &reaping.blocked {
        page.count(is::REAP_BLOCKED, &[reason], *partitions);
    }
}

fn ring(page: &mut MetricsPage, api: &Api) {
    let (view, standing) = (api.node.view(), api.node.standing());
    let now = view.state(standing.state);
    for state in STATES {
        page.flag(is::NODE_STATE, &[&state.to_string()], state == now);
    }
    page.count(is::EPOCH, &[], view.epoch());
    let Some(ring) = &view.ring else { return };
    page.count(is::LEVEL, &[], ring.level().number().into());
    for member in &ring.members {
        let holds = standing.holding_level_back.contains(&member.id);
        page.flag(is::LEVEL_HELD_BACK, &[member.id.as_str()], holds);
    }
    let (mut owner, mut incoming, mut outgoing, mut recovering) = (0, 0, 0, 0);
    let (mut moving, mut under_replicated) = (0, 0);
    for partition in Partition::all() {
        let row = ring.placement(partition);
        let owns = row.owners.contains(&view.me);
        let gains = row
            .incoming
            .as_ref()
            .is_some_and(|to| to.contains(&view.me));
        moving += u64::from(row.incoming.is_some());
        owner += u64::from(owns);
        incoming += u64::from(gains && !owns);
        outgoing += u64::from(row.incoming.is_some() && owns && !gains);
        recovering += u64::from(view.is_recovering(partition));
        let in_reach = row.owners.iter().filter(|id| api.is_reachable(id)).count();
        under_replicated += u64::from(in_reach < ring.replicas);
    }
    for (role, count) in [
        ("owner", owner),
        ("incoming", incoming),
        ("outgoing", outgoing),
        ("recovering", recovering),
    ] {
        page.count(is::PARTITIONS, &[role], count);
    }
    page.count(is::MOVING, &[], moving);
    page.count(is::UNDER_REPLICATED, &[], under_replicated);
}

/// In lifecycle order.
const STATES: [NodeState; 4] = [
    NodeState::New,
    NodeState::Pending,
    NodeState::Ready,
    NodeState::Leaving,
];

fn members(page: &mut MetricsPage, node: &AdminHandle) {
    let view = node.view();
    let Some(ring) = &view.ring else { return };
    for state in STATES {
        let members = ring.members.iter();
        let in_state = members.filter(|m| node.state_of(ring, &m.id) == state);
        page.count(is::MEMBERS, &[&state.to_string()], in_state.count() as u64);
    }
    for member in &ring.members {
        if let Some(health) = node.health_of(&member.id) {
            peer(page, member.id.as_str(), &health);
        }
    }
}

fn peer(page: &mut MetricsPage, name: &str, health: &Health) {
    page.flag(is::MEMBER_REACHABLE, &[name], health.is_reachable());
    page.flag(is::MEMBER_PREFERRED, &[name], health.is_preferred());
    page.count(is::PEER_QUEUE, &[name], health.queued() as u64);
    let calls = health.calls();
    for kind in CallKind::ALL {
        for outcome in CallOutcome::ALL {
            let labels = [name, kind.as_str(), outcome.as_str()];
            page.count(is::REPLICA_CALLS, &labels, calls.outcomes(*kind, *outcome));
        }
        let shown = calls.durations(*kind);
        page.durations(is::REPLICA_DURATION, &[name, kind.as_str()], &shown);
    }
}

fn credentials(page: &mut MetricsPage, api: &Api) {
    for report in api.node.credentials.iter().filter_map(|file| file.report()) {
        let setting = [report.setting];
        page.flag(is::RELOAD_FAILED, &setting, report.reload_failed);
        if let Some(validity) = report.validity {
            page.count(is::CERTIFICATE_EXPIRY, &setting, validity.end.0 / 1000);
            let is_expiring = validity.is_expiring(stamp());
            page.flag(is::CERTIFICATE_EXPIRING, &setting, is_expiring);
        }
    }
}

fn process(page: &mut MetricsPage) {
    let process = Process::look();
    page.real(is::PROCESS_CPU, &[], process.cpu_seconds);
    page.count(is::PROCESS_RESIDENT, &[], process.resident_bytes);
    page.count(is::PROCESS_VIRTUAL, &[], process.virtual_bytes);
    page.count(is::PROCESS_FDS, &[], process.open_fds);
    if let Some(max) = process.max_fds {
        page.count(is::PROCESS_MAX_FDS, &[], max);
    }
    page.count(is::PROCESS_THREADS, &[], process.threads);
    page.real(is::PROCESS_START, &[], process.start_seconds);
}
