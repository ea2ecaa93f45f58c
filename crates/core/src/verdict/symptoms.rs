//! Lists what is wrong in the vitals and figures of one member. The limits are those of the shipped alerts.

use std::collections::BTreeMap;

use super::CLUSTER;
use super::shard::shard_symptoms;
use super::sites::site_symptoms;
use super::strong::strong_symptoms;
use super::vitals::{MemberVitals, RecentCounts, Vitals};
use crate::wire::figures::Figures;
use crate::wire::findings::Severity::{Evidence, Notice};
use crate::wire::findings::{FindingKind as Kind, Symptom};

/// Two replicas that have differed for more seconds are reported.
const DIFFERING_SECONDS: u64 = 900;
/// Hints that take a larger percentage of their limit are a problem.
const HINT_PERCENT: u64 = 80;
/// The failure detector keeps rating a member as slow down to half of this time, which is no problem for clients.
const SLOW_MS: u64 = 100;

/// The symptoms that a member has now.
pub fn symptoms(vitals: &Vitals, figures: &Figures) -> Vec<Symptom> {
    let mut found = of_itself(vitals, figures);
    found.extend(vitals.members.iter().flat_map(of_member).flatten());
    found.extend(of_replicas(vitals, figures));
    found.extend(of_ring(vitals, figures));
    found.extend(strong_symptoms(vitals));
    found.extend((figures.shard.iter()).flat_map(|it| shard_symptoms(&vitals.node, it)));
    found.extend(of_programs(vitals, figures));
    let recent = vitals.recent.unwrap_or_default();
    found.extend(of_counts(&vitals.node, recent).into_iter().flatten());
    found.extend(site_symptoms(&vitals.sites));
    found.extend(vitals.warnings.iter().cloned());
    found
}

fn of_itself(vitals: &Vitals, figures: &Figures) -> Vec<Symptom> {
    let own = |kind| Symptom::new(kind, &vitals.node);
    let state = match (vitals.state.as_str(), &vitals.waiting_for) {
        ("READY", _) => figures.stopping.then(|| "stopping".to_owned()),
        (state, Some(reason)) => Some(format!("{state}: {reason}")),
        (state, None) => Some(state.to_owned()),
    };
    let damaged = figures.damaged.0.saturating_sub(figures.damaged.1);
    let found = [
        state.map(|state| own(Kind::NotReady).saying(state)),
        (vitals.space() == "full").then(|| own(Kind::DiskFull).saying(disk_usage(vitals))),
        (vitals.space() == "low").then(|| own(Kind::DiskLow).saying(disk_usage(vitals))),
        (vitals.is_short_of_memory()).then(|| own(Kind::Memory).saying(&vitals.memory_pressure)),
        (damaged > 0).then(|| own(Kind::Damaged).counting(damaged)),
    ];
    let files = vitals.credential_problems();
    let files = files.map(|problem| own(Kind::Credentials).saying(problem));
    found.into_iter().flatten().chain(files).collect()
}

/// The sentences that say what takes the space of the disk, if the node reports that.
fn disk_usage(vitals: &Vitals) -> String {
    let Some((used, disk)) = vitals.disk_usage.zip(vitals.disk.as_ref()) else {
        return String::new();
    };
    let own = [used.records, used.garbage, used.hints, used.journal];
    let most = if used.other > own.iter().sum() {
        "Files outside Quorate's store take most of the space, so look at them first, with df and du on that machine"
    } else {
        "Deletes free some space"
    };
    let [records, garbage, hints, journal] = own.map(|bytes| bytes >> 20);
    let [other, free, reserve] = [used.other, disk.free, disk.reserve].map(|bytes| bytes >> 20);
    format!(
        ". {most}. In MiB: records {records}, garbage {garbage}, hints {hints}, journal {journal}, \
         other {other}; free {free}, and the reserve is {reserve}"
    )
}

fn of_member(member: &MemberVitals) -> [Option<Symptom>; 6] {
    let about = |kind| Symptom::new(kind, &member.name);
    let clock = |lead: i64| {
        let how = if lead > 0 { "ahead of" } else { "behind" };
        let seconds = lead.unsigned_abs() / 1000;
        (seconds > 0).then(|| about(Kind::Clock).counting(seconds).saying(how))
    };
    let differing = (member.differing_seconds).filter(|it| *it > DIFFERING_SECONDS);
    [
        (member.problem.as_ref()).map(|problem| about(Kind::Refused).saying(problem)),
        (!member.reachable).then(|| about(Kind::Unreachable)),
        (member.slow_ms.filter(|time| *time >= SLOW_MS))
            .map(|time| about(Kind::Slow).counting(time)),
        member.clock_lead_ms.and_then(clock),
        (differing.filter(|_| member.reachable)).map(|seconds| {
            about(Kind::ReplicasDiffer)
                .rated(Notice)
                .aged(Some(seconds * 1000))
        }),
        (member.state != "READY")
            .then(|| about(Kind::Changing).rated(Notice).saying(&member.state)),
    ]
}

/// The symptoms of replicas that lack writes, and of hints near their limit. Only the figures of all members together
/// show which member is behind, so the `Behind` symptoms have the severity `Evidence`.
fn of_replicas(vitals: &Vitals, figures: &Figures) -> Vec<Symptom> {
    let mut behind: BTreeMap<&String, Option<u64>> = BTreeMap::new();
    behind.extend(figures.unconfirmed.keys().map(|name| (name, None)));
    behind.extend((figures.recovering > 0).then_some((&vitals.node, None)));
    let hinted = figures.hints.iter().filter(|(_, hints)| hints.count > 0);
    behind.extend(hinted.map(|(name, hints)| (name, Some(hints.oldest_seconds * 1000))));
    let behind = behind.into_iter();
    let behind =
        behind.map(|(name, age)| Symptom::new(Kind::Behind, name).rated(Evidence).aged(age));
    let bytes: u64 = figures.hints.values().map(|hints| hints.bytes).sum();
    let percent = (vitals.hint_limit).and_then(|limit| (bytes * 100).checked_div(limit));
    let crowded = percent.filter(|percent| *percent >= HINT_PERCENT);
    let crowded = crowded.map(|it| Symptom::new(Kind::HintsNearLimit, &vitals.node).counting(it));
    behind.chain(crowded).collect()
}

fn of_ring(vitals: &Vitals, figures: &Figures) -> Vec<Symptom> {
    let Some(ring) = &vitals.ring else {
        return Vec::new();
    };
    let common = |kind| Symptom::new(kind, CLUSTER);
    let is_idle = vitals.recent.is_some_and(|it| it.transferred == 0);
    let holders = vitals.level.held_back_by.join(", ");
    let found = [
        // The age of this symptom tells how long the member has had its ring.
        Some(Symptom::new(Kind::OldRing, &epoch_subject(figures.epoch)).rated(Evidence)),
        ring.under_replicated.then(|| common(Kind::TooFewMembers)),
        (ring.moving > 0).then(|| common(Kind::Moving).rated(Notice).counting(ring.moving)),
        (ring.moving > 0 && is_idle).then(|| common(Kind::MoveStuck).rated(Evidence)),
        ring.has_kept_keys.then(|| common(Kind::KeptOnRing)),
        (!holders.is_empty()).then(|| common(Kind::LevelHeldBack).saying(holders)),
    ];
    let staged = (ring.staged.iter()).map(|it| common(Kind::Staged).rated(Notice).saying(it));
    let down = (ring.down.iter()).map(|name| Symptom::new(Kind::MarkedDown, name));
    found
        .into_iter()
        .flatten()
        .chain(staged)
        .chain(down)
        .collect()
}

/// The subject of the `OldRing` symptom whose age tells how long a member has had the ring of this epoch.
pub(super) fn epoch_subject(epoch: u64) -> String {
    format!("epoch {epoch}")
}

/// What the node refuses to programs, or does differently from Redis.
fn of_programs(vitals: &Vitals, figures: &Figures) -> Vec<Symptom> {
    let listed = |kind, counts: &BTreeMap<String, u64>| {
        let names = counts
            .iter()
            .map(|(name, count)| format!("{name} ({count})"));
        let names = names.collect::<Vec<_>>().join(", ");
        (!counts.is_empty()).then(|| Symptom::new(kind, &vitals.node).rated(Notice).saying(names))
    };
    let caches = figures
        .refusing
        .keys()
        .map(|prefix| Symptom::new(Kind::CacheFull, prefix));
    let unsupported = listed(Kind::RedisUnsupported, &figures.unsupported);
    let of_redis = vitals.redis.iter().flat_map(|it| {
        [
            listed(Kind::TransactionsRefused, &it.refused_transactions),
            listed(Kind::PoppedLists, &it.popped_lists),
        ]
    });
    let shares = vitals
        .near_limit
        .iter()
        .map(|(key, percent)| format!("{key} ({percent} %)"));
    let near_limit = vitals.near_limit.values().max().map(|percent| {
        let symptom = Symptom::new(Kind::KeyNearLimit, CLUSTER)
            .rated(Notice)
            .counting(*percent);
        symptom.saying(shares.collect::<Vec<_>>().join(", "))
    });
    caches
        .chain(unsupported)
        .chain(of_redis.flatten())
        .chain(near_limit)
        .collect()
}

fn of_counts(node: &str, recent: RecentCounts) -> [Option<Symptom>; 5] {
    /// A few sorts in one window are usual when programs turn to other keys.
    const FEW_ORDERS: u64 = 5;
    let counted =
        |kind, subject, count| (count > 0).then(|| Symptom::new(kind, subject).counting(count));
    let is_over_a_percent = |it: &Symptom| it.amount * 100 > recent.answered;
    let failed = counted(Kind::RequestsFail, CLUSTER, recent.failed);
    [
        failed.map(|it| {
            if is_over_a_percent(&it) {
                it
            } else {
                it.rated(Notice)
            }
        }),
        counted(Kind::Overloaded, node, recent.shed),
        counted(Kind::OrdersDisplaced, node, recent.displaced).filter(|it| it.amount > FEW_ORDERS),
        counted(Kind::RequestsSlow, CLUSTER, recent.slow).filter(is_over_a_percent),
        counted(Kind::Mended, node, recent.mended).map(|it| it.rated(Notice)),
    ]
}
