//! Checks that the findings agree with the shipped alerts and with the manual.

use std::collections::BTreeSet;

use serde_json::json;

use super::*;
use crate::wire::findings::FindingKind as Kind;
use crate::wire::shard_figures::{ReplicaFigures, ShardRole};

/// A kind, the alerts that its situation raises, and that situation.
type Situation = (Kind, &'static str, fn(&mut Ward));

#[rustfmt::skip]
const SITUATIONS: &[Situation] = &[
    (Kind::Refused, "", |it| it.seen(1, 2).problem = Some("n3 has another secret".into())),
    (Kind::Unreachable, "NodeDown UnderReplicated", |it| it.kill(2)),
    (Kind::Cut, "MemberUnreachable", |it| it.cut(1, 2)),
    (Kind::NotReady, "", |it| it.figures[2].stopping = true),
    (Kind::MarkedDown, "MemberUnreachable", |it| it.ring(|ring| ring.down.push("n3".into()))),
    (Kind::DiskFull, "DiskNearlyFull", |it| it.disk("full")),
    (Kind::DiskLow, "DiskNearlyFull", |it| it.disk("low")),
    (Kind::Memory, "MemoryPressure", |it| it.vitals[2].memory_pressure = "critical".into()),
    (Kind::Slow, "", |it| it.seen(1, 2).slow_ms = Some(300)),
    (Kind::Silent, "NodeDown", |it| it.silent.push(2)),
    (Kind::Damaged, "RecordsDamaged", |it| it.figures[2].damaged = (5, 2)),
    (Kind::Mended, "RecordsDamaged", |it| it.recent().mended = 1),
    (Kind::Credentials, "ReloadFails CertificateExpires", |it| {
        it.vitals[2].credentials.entry("tls-cert".into()).or_default().problems.push("why".into());
    }),
    (Kind::Clock, "", |it| it.seen(1, 2).clock_lead_ms = Some(1000)),
    (Kind::TooFewMembers, "UnderReplicated", |it| it.ring(|ring| ring.under_replicated = true)),
    (Kind::SiteAway, "SiteAway", |it| link(it, "unreachable", 0)),
    (Kind::SiteProblem, "", |it| { link(it, "linked", 0); it.vitals[0].sites.problems.push("why".into()); }),
    (Kind::SiteLags, "SiteLags", |it| link(it, "linked", 60_001)),
    (Kind::SiteCleanup, "SiteAway", |it| { link(it, "copying", 0); it.vitals[0].sites.cleanup.blocked_by.push(id("us")); }),
    (Kind::NoMajority, "ManyNodesDown", |it| it.kill(0)),
    (Kind::StrongPending, "StrongPending", |it| it.strong_rule(Strength::Starting)),
    (Kind::KeptOnRing, "", |it| it.ring(|ring| ring.has_kept_keys = true)),
    (Kind::ShardUnavailable, "ShardUnavailable", |it| replica(it).leader = None),
    (Kind::ShardBehind, "ShardBehind", |it| replica(it).copied_bytes = Some(7)),
    (Kind::ShardStalled, "", |it| replica(it).stall_ms = 1000),
    (Kind::MoveBlocked, "MoveStuck", |it| { it.kill(2); it.blocked.blocked.push(7); }),
    (Kind::MoveStuck, "MoveStuck", |it| it.ring(|ring| ring.moving = 7)),
    (Kind::OldRing, "RingsDiffer", |it| it.figures[1].epoch = 2),
    (Kind::Behind, "HintsOld", |it| it.hints(1)),
    (Kind::HintsNearLimit, "HintsNearLimit", |it| it.hints(801)),
    (Kind::CacheFull, "CacheRefusesWrites", |it| it.refuse(CacheRefusal::Overfull)),
    (Kind::OrdersDisplaced, "", |it| it.recent().displaced = 6),
    (Kind::Overloaded, "Sheds", |it| it.recent().shed = 1),
    (Kind::RequestsFail, "OperationsFail QuorumShortfalls", |it| it.recent().failed = 11),
    (Kind::RequestsSlow, "SlowOperations", |it| it.recent().slow = 11),
    (Kind::TombstonesKept, "", |it| it.kill(2)),
    (Kind::ReplicasDiffer, "ReplicasDiffer", |it| it.seen(1, 2).differing_seconds = Some(901)),
    (Kind::Changing, "", |it| { it.seen(0, 2).state = "LEAVING".into(); it.vitals[2].state = "LEAVING".into(); }),
    (Kind::Moving, "", |it| { it.ring(|ring| ring.moving = 7); it.recent().transferred = 1; }),
    (Kind::Staged, "", |it| it.ring(|ring| ring.staged.push("leave n2".into()))),
    (Kind::LevelHeldBack, "", |it| it.vitals[0].level.held_back_by.push("n3".into())),
    (Kind::RedisUnsupported, "RedisUnsupported", |it| it.figures[2].unsupported = [("lpush".into(), 1)].into()),
    (Kind::TransactionsRefused, "RedisUnsupported", |it| it.vitals[2].redis.get_or_insert_default().refused_transactions = [("eval".into(), 1)].into()),
    (Kind::PoppedLists, "", |it| it.vitals[2].redis.get_or_insert_default().popped_lists = [("jobs".into(), 1)].into()),
    (Kind::KeyNearLimit, "KeyNearLimit", |it| it.vitals[2].near_limit = [("jobs".into(), 50)].into()),
    (Kind::Logged, "", |it| {
        let mut warnings = RecentWarnings::default();
        warnings.note(0, logged("compaction failed", None));
        it.vitals[2].warnings = warnings.symptoms(0, "n3");
    }),
    (Kind::Other, "", |it| it.vitals[2].warnings.push(Symptom::new(Kind::Other, "n3"))),
];

/// The replica of the shard on n3, which is current.
fn replica(ward: &mut Ward) -> &mut ReplicaFigures {
    ward.figures[2].shard.insert(ReplicaFigures {
        role: ShardRole::Voter,
        leader: Some(id("n1")),
        voters: ["n1", "n2", "n3"].map(id).into(),
        ..ReplicaFigures::default()
    })
}

fn link(ward: &mut Ward, state: &str, lag_ms: u64) {
    let us = json!({"name": "us", "state": state, "lag_ms": lag_ms, "addresses": [], "backlog": 0, "sent_bytes": 0});
    let sites = json!({"site": "eu", "stage": "linked", "sites": [us]});
    ward.vitals[0].sites = serde_json::from_value(sites).unwrap();
}

fn shipped(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn every_alert_and_every_kind_has_a_situation() {
    let rules = shipped("docker/monitoring/rules/quorate.alerts.yml");
    let alerts = rules
        .lines()
        .filter_map(|it| it.trim().strip_prefix("- alert: Quorate"));
    let covered = SITUATIONS.iter().flat_map(|it| it.1.split_whitespace());
    assert_eq!(alerts.collect::<BTreeSet<_>>(), covered.collect());
    assert_eq!(
        SITUATIONS.iter().map(|it| it.0).collect::<Vec<_>>(),
        Kind::ALL
    );
}

#[test]
fn every_situation_has_a_dated_finding_with_the_severity_and_the_command_of_the_manual() {
    let manual = shipped("docs/findings.md");
    for (kind, _, situation) in SITUATIONS {
        let mut ward = Ward::new();
        situation(&mut ward);
        let verdict = ward.after(300);
        let found = verdict.all_findings().find(|it| it.kind == *kind);
        let found = found.unwrap_or_else(|| panic!("{kind:?}: {verdict:#?}"));
        assert!(
            found.age_ms >= Some(300_000) || *kind == Kind::Silent,
            "{found:?}"
        );
        let is_problem = found.severity == Severity::Problem;
        assert_eq!(
            verdict.well,
            !is_problem && *kind != Kind::TombstonesKept,
            "{verdict:#?}"
        );
        let start = format!(
            "| `{}` | {} |",
            kind.as_str(),
            if is_problem { "problem" } else { "notice" }
        );
        let command = found
            .command
            .replace(found.member.as_deref().unwrap_or("NAME"), "NAME");
        let end = format!("| `{command}` |");
        assert!(
            manual
                .lines()
                .any(|row| row.starts_with(&start) && row.ends_with(&end)),
            "{start} … {end}"
        );
    }
}

#[test]
fn a_replica_without_files_is_a_problem_only_if_the_shard_counts_on_its_vote() {
    for voters in [&["n1", "n2", "n3"][..], &["n1"]] {
        let mut ward = Ward::new();
        let lost = replica(&mut ward);
        lost.role = ShardRole::None;
        lost.voters = voters.iter().map(|it| id(it)).collect();
        let verdict = ward.after(300);
        let is_found = (verdict.all_findings()).any(|it| it.kind == Kind::ShardBehind);
        assert_eq!(is_found, voters.len() == 3, "{verdict:#?}");
        assert_eq!(verdict.well, !is_found, "{verdict:#?}");
    }
}
