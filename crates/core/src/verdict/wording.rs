//! The cause, the advice and the command of each kind of finding.

use super::inquiry::Inquiry;
use super::reports::JointSymptom;
use super::{CLUSTER, REQUEST_WINDOW, shard, strong};
use crate::dynamo::ring::Level;
use crate::text::{counted, span};
use crate::wire::findings::{Finding, FindingKind as Kind, Symptom};

/// A cause names at most this many observers.
const NAMED: usize = 3;

/// The subject of these kinds is a site or a prefix, which may have the name of a member.
const OF_NO_MEMBER: [Kind; 6] = [
    Kind::StrongPending,
    Kind::SiteAway,
    Kind::SiteProblem,
    Kind::SiteLags,
    Kind::SiteCleanup,
    Kind::CacheFull,
];

/// Symptoms of these kinds are single occurrences, which have no end.
pub(super) const MOMENTARY: [Kind; 2] = [Kind::Logged, Kind::Mended];

pub(super) fn finding(joint: JointSymptom, inquiry: &Inquiry<'_>) -> Finding {
    let cause = cause(&joint);
    let it = joint.gravest;
    let is_node = inquiry.member(&it.subject).is_some() || it.subject == inquiry.survey.asked.node;
    let member = (is_node && is_about_member(&it)).then(|| it.subject.clone());
    Finding {
        kind: it.kind,
        severity: it.severity,
        cause,
        advice: match fixed_advice(it.kind) {
            _ if it.ended_ms_ago.is_some() && !MOMENTARY.contains(&it.kind) => {
                "it is over".to_owned()
            }
            Some(fixed) => fixed.to_owned(),
            None => advice(&it, inquiry),
        },
        command: command(it.kind, member.as_deref(), inquiry),
        since_ms: it
            .age_ms
            .map(|age| inquiry.survey.now_ms.saturating_sub(age)),
        age_ms: it.age_ms,
        ended_ms_ago: it.ended_ms_ago,
        consequences: Vec::new(),
        subject: it.subject,
        member,
    }
}

/// Whether the subject can be the name of a member.
pub(super) fn is_about_member(symptom: &Symptom) -> bool {
    symptom.subject != CLUSTER && !OF_NO_MEMBER.contains(&symptom.kind)
}

/// The cause in the words of a finding, for a symptom that only `node` reports.
pub fn own_cause(node: &str, symptom: &Symptom) -> String {
    cause(&JointSymptom {
        gravest: symptom.clone(),
        by: vec![node.to_owned()],
        total: symptom.amount,
    })
}

fn names(all: &[String]) -> String {
    match all {
        [first, second, rest @ ..] if all.len() > NAMED => {
            format!("{first}, {second} and {} others", rest.len())
        }
        [most @ .., last] if !most.is_empty() => format!("{} and {last}", most.join(", ")),
        _ => all.concat(),
    }
}

/// The count covers only the last window. Once the symptom has ended, it would understate the total, so the text then
/// has no number.
fn operations(joint: &JointSymptom) -> String {
    if joint.gravest.ended_ms_ago.is_some() {
        return "operations".to_owned();
    }
    let count = counted(joint.total, "operation");
    format!("in the last {}, {count}", span(REQUEST_WINDOW))
}

fn cause(joint: &JointSymptom) -> String {
    let Symptom {
        subject: it,
        detail,
        amount,
        ..
    } = &joint.gravest;
    let by = names(&joint.by);
    let is_over = joint.gravest.ended_ms_ago.is_some();
    let is = if is_over { "was" } else { "is" };
    let refuses = if is_over { "refused" } else { "refuses" };
    let operations = operations(joint);
    match joint.gravest.kind {
        Kind::Refused
        | Kind::MoveBlocked
        | Kind::SiteAway
        | Kind::SiteProblem
        | Kind::SiteLags
        | Kind::SiteCleanup => detail.clone(),
        Kind::Unreachable => format!("{it} does not answer {by}"),
        Kind::Cut => format!("{it} does not answer {by}, although it runs"),
        Kind::NotReady | Kind::Changing => format!("{it} is {detail}"),
        Kind::MarkedDown => format!("{it} is marked down by an operator"),
        Kind::DiskFull => format!("the disk of {it} is full"),
        Kind::DiskLow => format!("the disk of {it} is nearly full"),
        Kind::Memory => format!("the memory pressure of {it} {is} {detail}"),
        Kind::Slow if is_over => format!("{it} was slow"),
        Kind::Slow => format!("{it} is slow, and takes about {amount} ms to answer {by}"),
        Kind::Silent if detail.is_empty() => format!("the state of {it} is unknown"),
        Kind::Silent => "it is unknown whether a node is behind".to_owned(),
        Kind::Damaged => format!("damaged records on {it}: {amount}"),
        Kind::Mended => format!("{it} has repaired damaged records"),
        Kind::Credentials => format!("on {it}, {detail}"),
        Kind::Clock => format!("the clock of {it} is {amount} s {detail} that of {by}"),
        Kind::TooFewMembers => "the cluster has fewer members than replicas per key".to_owned(),
        Kind::NoMajority => format!("{by} reaches no majority"),
        Kind::StrongPending => format!("the strong prefix \"{it}\" {is} still {detail}"),
        Kind::KeptOnRing => "the upgrade has left Redis keys and caches ordinary".to_owned(),
        Kind::ShardUnavailable => format!("the shard has no leader for the clients of {by}"),
        Kind::ShardBehind => format!("the shard's replica on {it} is catching up"),
        Kind::ShardStalled => format!("a request has stalled the shard on {it}"),
        Kind::MoveStuck => "partitions are moving, but no data is transferred".to_owned(),
        Kind::OldRing => format!("{it} still has the ring of {detail}"),
        Kind::Behind if *amount > 0 => format!("{it} is behind"),
        Kind::Behind => format!("{it} may be behind"),
        Kind::HintsNearLimit => format!("{it} uses {amount} % of its space for hints"),
        Kind::CacheFull => format!("the cache \"{it}\" {refuses} writes"),
        Kind::OrdersDisplaced => format!("{it} sorts large keys again and again"),
        Kind::Overloaded => format!("{operations} found {it} overloaded"),
        Kind::RequestsFail => format!("{operations} failed at {by}"),
        Kind::RequestsSlow => format!("{operations} took over 0.5 s at {by}"),
        Kind::TombstonesKept if *amount == 0 => "no tombstone can be removed".to_owned(),
        Kind::TombstonesKept => format!("all nodes keep their tombstones, and {by} has {amount}"),
        Kind::ReplicasDiffer => format!("the replicas of {it} keep differing from those of {by}"),
        Kind::Moving => format!("partitions moving to new owners: {amount}"),
        Kind::Staged => format!("staged: {detail}"),
        Kind::LevelHeldBack => format!("the feature level is held back by {detail}"),
        Kind::RedisUnsupported => format!("{it} has refused Redis commands as unsupported"),
        Kind::TransactionsRefused => format!("{it} has refused transactions that cannot be atomic"),
        Kind::PoppedLists => format!("clients of {it} pop lists that are not strong"),
        Kind::KeyNearLimit => "keys have reached half of their size limit".to_owned(),
        Kind::Logged if by == *it => format!("{by} logged the warning \"{detail}\""),
        Kind::Logged => format!("{by} logged the warning \"{detail}\" about {it}"),
        Kind::Other => format!("a later release on {by} reports something about {it}"),
    }
}

/// The advice that does not depend on the situation.
const ADVICE: &[(Kind, &str)] = &[
    (
        Kind::Cut,
        "check the network and the firewalls between their peer addresses",
    ),
    (
        Kind::Memory,
        "large requests wait or are refused meanwhile; raise --memory if this repeats",
    ),
    (
        Kind::Damaged,
        "they are repaired once their other owners answer",
    ),
    (Kind::Mended, "check its disk, which may be about to fail"),
    (Kind::Clock, "synchronise the clocks"),
    (Kind::TooFewMembers, "add nodes; see quorate cluster join"),
    (
        Kind::ShardStalled,
        "all Redis clients wait meanwhile. SLOWLOG GET names a long script or command; otherwise check its disk",
    ),
    (Kind::OldRing, "its log says why it refuses the newer one"),
    (
        Kind::HintsNearLimit,
        "at --hint-bytes it refuses further hints, and writes for missing owners can fail",
    ),
    (
        Kind::CacheFull,
        "clients get OOM or 507 while eviction cannot bring it back to its size, because its \
         keys are permanent or are written too fast. Delete keys, give them lifetimes, or raise \
         the size with quorate cache set",
    ),
    (
        Kind::OrdersDisplaced,
        "the orders of its sorted sets, lists and streams do not fit into their sixteenth of --memory, so commands \
         on them are slow. Raise --memory, or shorten the keys",
    ),
    (
        Kind::Overloaded,
        "it refuses operations beyond --max-in-flight; look for a hot key, or add a node",
    ),
    (
        Kind::RequestsFail,
        "the errors that the clients got name the reason",
    ),
    (
        Kind::RequestsSlow,
        "look for a hot or large key, a slow disk or a busy processor",
    ),
    (
        Kind::TombstonesKept,
        "deleted and expired keys leave the disks only while every member takes part",
    ),
    (
        Kind::ReplicasDiffer,
        "constant writes can cause that. Without writes, repair is not keeping up",
    ),
    (Kind::Other, "ask that node with its own program"),
];

fn fixed_advice(kind: Kind) -> Option<&'static str> {
    ADVICE.iter().find(|row| row.0 == kind).map(|row| row.1)
}

/// An export needs a leader of the shard.
fn lack_of_members(inquiry: &Inquiry<'_>) -> String {
    let lacks_leader = inquiry.reports.has(Kind::ShardUnavailable, CLUSTER);
    let first = lacks_leader.then_some("quorate shards recover, then ");
    format!(
        "requests may miss their quorum, and the members cannot change. If the others are \
         permanently lost, restore the cluster from a backup, or save what is left: \
         {}quorate export --quorum 1",
        first.unwrap_or_default()
    )
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other kinds have a fixed advice, or need none"
)]
fn advice(symptom: &Symptom, inquiry: &Inquiry<'_>) -> String {
    let Symptom {
        subject: it,
        detail,
        ..
    } = symptom;
    match symptom.kind {
        Kind::Unreachable if inquiry.member(it).is_some_and(|it| it.state == "LEAVING") => {
            "it is being removed from the cluster".to_owned()
        }
        // A minority can neither forget nor replace a member.
        Kind::Unreachable if inquiry.reports.has(Kind::NoMajority, CLUSTER) => {
            "restart it, or check the network if it runs".to_owned()
        }
        Kind::Unreachable => format!(
            "restart it, or check the network if it runs. If it is permanently lost: quorate cluster \
             forget {it}, or start a new node with --auto-commit false and run: quorate cluster \
             replace {it} NEW"
        ),
        Kind::MarkedDown if !inquiry.may_be_marked_up(it) => {
            format!(
                "requests are routed around it. When it answers in good time again: quorate cluster up {it}"
            )
        }
        Kind::MarkedDown if inquiry.figures.contains_key(it.as_str()) => {
            format!("it runs, but requests are routed around {it} until it is marked up")
        }
        Kind::MarkedDown => format!("requests are routed around {it} until it is marked up"),
        Kind::DiskFull => format!("it refuses writes until space is freed{detail}"),
        Kind::DiskLow => format!("free some space, or enlarge the disk{detail}"),
        Kind::Slow => {
            let checks =
                "the writes that it decides wait for it. Check its processor, disk and network";
            if inquiry.are_others_sound(it) && !inquiry.reports.has(Kind::MarkedDown, it) {
                format!(
                    "{checks}. To route requests around it meanwhile: quorate cluster down {it}"
                )
            } else {
                checks.to_owned()
            }
        }
        Kind::Silent if detail.is_empty() => {
            "it did not report in time; check its disk and processor".to_owned()
        }
        Kind::Silent => detail.clone(),
        Kind::Staged => "it waits for a commit".to_owned(),
        Kind::Behind => format!("it {detail}"),
        Kind::NoMajority => lack_of_members(inquiry),
        Kind::ShardUnavailable => shard::lack_of_leader(&inquiry.figures),
        Kind::ShardBehind => format!("it {detail}; stop no other voter until it is current"),
        Kind::StrongPending => strong::delay(&inquiry.figures),
        Kind::KeptOnRing => strong::lack_of_room(),
        Kind::LevelHeldBack => lack_of_level(inquiry),
        Kind::TransactionsRefused => format!("{detail}; its log names the reasons"),
        Kind::RedisUnsupported => format!("{detail}; its log names the callers"),
        Kind::PoppedLists => format!(
            "{detail}; a failure can lose or double their elements, so give a job queue a strong rule"
        ),
        Kind::KeyNearLimit => format!(
            "{detail}; a full key refuses new entries, so add workers to a queue, or trim or split the key"
        ),
        _ => String::new(),
    }
}

fn lack_of_level(inquiry: &Inquiry<'_>) -> String {
    let level = inquiry.survey.asked.level.name.as_deref().unwrap_or("-");
    if level == Level::OLDEST_PEER.to_string() {
        return "Redis keys stay ordinary until it rises, and upgraded nodes serve no strong key. Upgrade or start those \
            nodes now, or forget them if they are lost".to_owned();
    }
    format!(
        "the feature level is {level}, so the cluster takes no writes; it rises once all members \
         run this release and are reachable. Start those nodes, or forget them if they are lost"
    )
}

/// The command that a finding advises. If a kind has no more specific command, it is `quorate events`, which shows the
/// history of the finding.
fn command(kind: Kind, member: Option<&str>, inquiry: &Inquiry<'_>) -> String {
    let fixed = match (kind, member) {
        (Kind::MarkedDown, Some(name)) if inquiry.may_be_marked_up(name) => {
            return format!("quorate cluster up {name}");
        }
        (Kind::DiskFull | Kind::DiskLow | Kind::KeyNearLimit | Kind::OrdersDisplaced, _) => {
            "quorate usage"
        }
        (Kind::CacheFull, _) => "quorate cache list",
        (
            Kind::Slow | Kind::Memory | Kind::Overloaded | Kind::RequestsSlow | Kind::PoppedLists,
            _,
        ) => "quorate top",
        (Kind::Cut | Kind::TooFewMembers | Kind::NoMajority, _) => "quorate members",
        (Kind::Moving | Kind::MoveBlocked | Kind::MoveStuck | Kind::Changing, _) => {
            "quorate cluster transfers"
        }
        (Kind::StrongPending | Kind::KeptOnRing, _) => "quorate strong list",
        (Kind::ShardUnavailable | Kind::ShardBehind | Kind::ShardStalled, _) => "quorate shards",
        (Kind::Staged, _) => "quorate cluster plan",
        (Kind::SiteAway | Kind::SiteProblem | Kind::SiteLags | Kind::SiteCleanup, _) => {
            "quorate site status"
        }
        (_, Some(name)) => return format!("quorate events --member {name}"),
        (_, None) => "quorate events",
    };
    fixed.to_owned()
}
