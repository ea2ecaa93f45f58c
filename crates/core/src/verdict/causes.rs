//! Says which finding explains which, and lists each consequence under its cause.

use std::cmp::Reverse;

use crate::wire::findings::{Finding, FindingKind as Kind};

/// The reasons why a member takes no part in writes.
pub(super) const ABSENT: &[Kind] = &[
    Kind::Refused,
    Kind::Unreachable,
    Kind::Cut,
    Kind::NotReady,
    Kind::MarkedDown,
    Kind::DiskFull,
];
/// The reasons why a member answers late.
const STRAINED: &[Kind] = &[
    Kind::Memory,
    Kind::OrdersDisplaced,
    Kind::Slow,
    Kind::Overloaded,
];
/// The reasons for refused requests that are in neither `ABSENT` nor `STRAINED`.
const REFUSING: &[Kind] = &[Kind::CacheFull, Kind::HintsNearLimit, Kind::Clock];

/// A cause may be observed this much later than its consequence.
const DATING_MS: u64 = 2000;

/// Findings of these kinds count what has happened since they began, so a later cause cannot explain them.
pub(super) const COUNTING: [Kind; 3] = [Kind::RequestsFail, Kind::RequestsSlow, Kind::Overloaded];

/// Some kinds of consequences, and the groups of kinds that can cause them. An earlier group is a closer explanation.
type Causation = (&'static [Kind], &'static [&'static [Kind]]);

/// The cause must have the same subject as its consequence.
const OF_ITS_SUBJECT: [Causation; 4] = [
    // A mark or a full disk makes no member slow. An operator may well have set the mark because it is slow.
    (
        &[Kind::Slow],
        &[
            &[Kind::Refused, Kind::Unreachable, Kind::Cut, Kind::NotReady],
            STRAINED,
        ],
    ),
    (
        &[
            Kind::Silent,
            Kind::OldRing,
            Kind::Behind,
            Kind::ShardBehind,
            Kind::ReplicasDiffer,
            Kind::Logged,
        ],
        &[ABSENT, STRAINED],
    ),
    (&[Kind::Mended], &[&[Kind::Damaged]]),
    (&[Kind::SiteLags, Kind::SiteCleanup], &[&[Kind::SiteAway]]),
];

/// The cause may have any subject.
const OF_ANY_SUBJECT: [Causation; 5] = [
    (
        &[Kind::NoMajority, Kind::MoveBlocked],
        &[&[Kind::Refused, Kind::Unreachable, Kind::Cut]],
    ),
    // The members on both sides of a cut lack writes, but the finding `Cut` has only one of them as its subject.
    (&[Kind::Behind], &[&[Kind::Cut]]),
    (
        &[
            Kind::StrongPending,
            Kind::ShardUnavailable,
            Kind::MoveStuck,
            Kind::HintsNearLimit,
            Kind::TombstonesKept,
        ],
        &[ABSENT],
    ),
    (&[Kind::Overloaded, Kind::RequestsSlow], &[STRAINED]),
    (&[Kind::RequestsFail], &[REFUSING, ABSENT, STRAINED]),
];

/// How closely `cause` explains `effect`, or `None` if it does not explain it. A lower result is a closer explanation:
/// a cause with the same subject comes first, and then the order of the groups in the table decides.
fn closeness(cause: &Finding, effect: &Finding) -> Option<(bool, usize)> {
    let place = |table: &[Causation]| {
        let (_, causes) = table.iter().find(|row| row.0.contains(&effect.kind))?;
        causes.iter().position(|kinds| kinds.contains(&cause.kind))
    };
    let ended_before = effect
        .ended_ms_ago
        .zip(cause.age_ms)
        .is_some_and(|(end, age)| end > age + DATING_MS);
    let outlasts = cause.ended_ms_ago.is_some() && effect.ended_ms_ago.is_none();
    let began_before = (effect.age_ms.zip(cause.age_ms))
        .is_some_and(|(began, age)| began > age + DATING_MS && COUNTING.contains(&effect.kind));
    if ended_before || began_before || outlasts || effect.severity < cause.severity {
        return None;
    }
    let own = place(&OF_ITS_SUBJECT).filter(|_| cause.subject == effect.subject);
    Some((own.is_none(), own.or_else(|| place(&OF_ANY_SUBJECT))?))
}

/// The findings that no other explains, each with its consequences. `findings` must be in the order of their kinds.
pub(super) fn nested(mut findings: Vec<Finding>) -> Vec<Finding> {
    // If the other members refuse the asked node, there is a finding with the same text for each of them. One is
    // enough.
    findings.dedup_by(|a, b| a.text() == b.text());
    let mut causes: Vec<Finding> = Vec::new();
    for mut finding in findings {
        let candidates = causes.iter_mut().filter_map(|cause| {
            let chain = std::iter::once(&*cause).chain(&cause.consequences);
            let closest = chain.filter_map(|it| closeness(it, &finding)).min()?;
            Some((closest, cause))
        });
        let best = candidates.min_by_key(|(closest, cause)| (*closest, Reverse(cause.age_ms)));
        if finding.kind == Kind::Behind {
            finding.advice += match best {
                Some(_) => ". It catches up once the cause is removed",
                None => ". It catches up by itself",
            };
            finding.advice += "; stop no other node until then";
        }
        match best {
            Some((_, cause)) => {
                finding.age_ms = finding.age_ms.or(cause.age_ms);
                finding.since_ms = finding.since_ms.or(cause.since_ms);
                cause.consequences.push(finding);
            }
            None => causes.push(finding),
        }
    }
    causes.sort_by_key(|it| it.severity);
    causes
}
