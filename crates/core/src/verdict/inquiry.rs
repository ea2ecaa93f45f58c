//! Draws the conclusions that need the figures of several members.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::CLUSTER;
use super::causes::ABSENT;
use super::freshness::Freshness;
use super::reports::SymptomReports;
use super::symptoms::{epoch_subject, symptoms};
use super::vitals::{MemberVitals, Vitals};
use crate::dynamo::node_id::NodeId;
use crate::text::{counted, ranges};
use crate::wire::figures::Figures;
use crate::wire::findings::{FindingKind as Kind, JudgedNode, Severity, Symptom};

/// Within this time all members notice that one of them has failed or started.
const NOTICE_MS: u64 = 3000;
/// It is a problem if a member still lacks the newest ring this long after another member has received it.
const OLD_RING_MS: u64 = 10_000;
/// A move is stuck if no member has transferred anything for this long.
const STUCK_MS: u64 = 300_000;

/// The kinds of symptoms that every member derives from the ring or from the other sites. Only the asked node's
/// symptoms of these kinds become findings, since another member may have an older ring. The symptoms of the other
/// members only tell when such a finding began.
const COMMON: [Kind; 12] = [
    Kind::MarkedDown,
    Kind::TooFewMembers,
    Kind::Changing,
    Kind::Moving,
    Kind::Staged,
    Kind::StrongPending,
    Kind::KeptOnRing,
    Kind::LevelHeldBack,
    Kind::SiteAway,
    Kind::SiteProblem,
    Kind::SiteLags,
    Kind::SiteCleanup,
];

/// Everything that [`judge`](super::judge) needs.
#[derive(Debug, Clone, Default)]
pub struct HealthSurvey {
    /// The vitals of the node that has asked the others.
    pub asked: Vitals,
    /// The figures of each member, and of the asked node even if it is no member. `None` if there was no answer.
    pub answers: Vec<(NodeId, Option<Figures>)>,
    pub blocked: BlockedMove,
    /// Why the figures are incomplete, if the asked node is too old to gather them.
    pub failure: Option<String>,
    /// The cluster's time, in milliseconds since 1970.
    pub now_ms: u64,
}

impl HealthSurvey {
    /// Whether it is worth asking the members for [`Self::blocked`].
    pub fn may_be_blocked(&self) -> bool {
        let is_moving = self.asked.ring.as_ref().is_some_and(|it| it.moving > 0);
        is_moving && self.answers.iter().any(|(_, figures)| figures.is_none())
    }
}

/// The partitions of a move that cannot reach their new owners.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockedMove {
    /// The partitions of which too few owners answer.
    pub blocked: Vec<u64>,
    /// Their owners that do not answer.
    pub blocked_by: Vec<String>,
}

impl BlockedMove {
    /// A message that lists the partitions and says how to unblock them; `None` if none is blocked.
    pub fn advice(&self) -> Option<String> {
        let forget = |owner| format!("quorate cluster forget {owner} --accept-data-loss, ");
        let commands: String = self.blocked_by.iter().map(forget).collect();
        (!self.blocked.is_empty()).then(|| {
            format!(
                "{} cannot move, because too few owners answer: {}. Restart {}. If they are permanently \
                 lost, give up the writes that only they hold: {commands}then quorate cluster commit --wait",
                counted(self.blocked.len(), "partition"),
                ranges(self.blocked.iter().copied()),
                self.blocked_by.join(" and "),
            )
        })
    }
}

/// A survey, with the symptoms that remain after the members' reports have been compared.
pub(super) struct Inquiry<'a> {
    pub(super) survey: &'a HealthSurvey,
    pub(super) reports: SymptomReports,
    /// The figures of the members that have answered.
    pub(super) figures: BTreeMap<&'a str, &'a Figures>,
    freshness: BTreeMap<&'a str, Freshness>,
}

impl<'a> Inquiry<'a> {
    pub(super) fn of(survey: &'a HealthSurvey) -> Self {
        let answers = survey.answers.iter();
        let names = answers.clone().map(|(id, _)| id.as_str());
        let answered = answers.filter_map(|(id, figures)| Some((id.as_str(), figures.as_ref()?)));
        let mut inquiry = Self {
            survey,
            reports: SymptomReports::default(),
            figures: answered.collect(),
            freshness: names.zip(Freshness::of_all(&survey.answers)).collect(),
        };
        inquiry.collect();
        for member in &survey.asked.members {
            inquiry.judge_contact(member);
            inquiry.judge_state(member);
            inquiry.judge_data(&member.name);
        }
        for kind in [Kind::Cut, Kind::Clock, Kind::ReplicasDiffer] {
            inquiry.reports.settle_mutual(kind, &survey.asked.node);
        }
        inquiry.judge_cluster();
        inquiry
    }

    fn collect(&mut self) {
        let asked = &self.survey.asked;
        let unknown = Figures::default();
        let mut all = self.figures.clone();
        all.entry(&asked.node).or_insert(&unknown);
        for (name, figures) in all {
            let reported = match &figures.symptoms {
                Some(reported) => reported.clone(),
                None if name == asked.node => symptoms(asked, figures),
                None => Vec::new(),
            };
            for mut symptom in reported {
                // A member with an older ring may still report a node as unreachable after that node has left.
                let is_outdated =
                    symptom.kind == Kind::Unreachable && self.member(&symptom.subject).is_none();
                if is_outdated || name != asked.node && COMMON.contains(&symptom.kind) {
                    symptom.severity = Severity::Evidence;
                }
                self.reports.add(name, symptom);
            }
        }
    }

    pub(super) fn member(&self, name: &str) -> Option<&'a MemberVitals> {
        self.survey.asked.members.iter().find(|it| it.name == name)
    }

    /// Whether all members but this one take writes in good time. Otherwise the quorum may depend on this one.
    pub(super) fn are_others_sound(&self, name: &str) -> bool {
        let mut others = self
            .survey
            .asked
            .members
            .iter()
            .filter(|it| it.name != name);
        let unsound = || ABSENT.iter().chain(&[Kind::Slow, Kind::Silent]);
        others.all(|it| !unsound().any(|kind| self.reports.has(*kind, &it.name)))
    }

    /// Whether the reasons for which an operator marks a member down are gone.
    pub(super) fn may_be_marked_up(&self, name: &str) -> bool {
        let reasons = [Kind::Refused, Kind::Unreachable, Kind::Slow];
        !reasons.iter().any(|kind| self.reports.has(*kind, name))
    }

    /// Adds a conclusion, as a symptom of the asked node.
    fn conclude(&mut self, symptom: Symptom) {
        let age = symptom
            .age_ms
            .max(self.reports.age(symptom.kind, &symptom.subject));
        self.reports.add(&self.survey.asked.node, symptom.aged(age));
    }

    /// Decides whether a member is `Unreachable` for all members, is `Cut` off from only some of them, or is `Silent`:
    /// reachable, but without figures.
    fn judge_contact(&mut self, member: &MemberVitals) {
        let name = member.name.as_str();
        let age = self.reports.age(Kind::Unreachable, name);
        let missing_it = self.reports.take(Kind::Unreachable, name);
        let own = self.figures.get(name);
        let has_just_started = own.is_some_and(|it| it.uptime_ms < NOTICE_MS);
        if has_just_started || self.reports.has(Kind::Refused, name) {
            return;
        }
        let is_reached = self
            .figures
            .iter()
            .any(|(other, it)| it.uptime_ms >= NOTICE_MS && !missing_it.contains_key(*other));
        let runs = own.is_some() || is_reached && age >= Some(NOTICE_MS);
        let was_asked = self.survey.failure.is_none() && !self.survey.asked.is_down(name);
        if missing_it.is_empty() && own.is_none() && was_asked {
            self.conclude(Symptom::new(Kind::Silent, name).aged(Some(0)));
        }
        let kind = if runs { Kind::Cut } else { Kind::Unreachable };
        for (observer, symptom) in missing_it {
            self.reports.add(&observer, Symptom { kind, ..symptom });
        }
    }

    /// A member that joins or leaves as planned is a problem only if it is the asked node.
    fn judge_state(&mut self, member: &MemberVitals) {
        let name = &member.name;
        if *name == self.survey.asked.node || self.reports.has(Kind::Unreachable, name) {
            self.reports.take(Kind::Changing, name);
        } else if member.state != "READY" {
            self.reports.take(Kind::NotReady, name);
        }
    }

    /// Finds out whether a member lacks writes or the newest ring.
    fn judge_data(&mut self, name: &str) {
        if let Some(
            freshness @ Freshness::Behind {
                hints,
                recovering,
                unconfirmed,
            },
        ) = self.freshness.get(name)
        {
            // This member may be the only one that reports its unfinished comparisons. It reports them as `Behind`
            // symptoms whose subjects are the other owners, so the age comes from those symptoms.
            let own = unconfirmed
                .keys()
                .flat_map(|other| self.reports.of(Kind::Behind, other));
            let age = own
                .filter(|(by, _)| *by == name)
                .filter_map(|(_, it)| it.age_ms)
                .max();
            let behind = Symptom::new(Kind::Behind, name).counting(hints + recovering);
            self.conclude(behind.saying(freshness.reasons()).aged(age));
        }
        let newest = self.figures.values().map(|it| it.epoch).max().unwrap_or(0);
        let age = self.reports.age(Kind::OldRing, &epoch_subject(newest));
        let epoch = self.figures.get(name).map_or(newest, |it| it.epoch);
        if (1..newest).contains(&epoch) && age >= Some(OLD_RING_MS) {
            let epochs = format!("epoch {epoch}, while the newest is {newest}");
            self.conclude(Symptom::new(Kind::OldRing, name).saying(epochs).aged(age));
        }
    }

    fn judge_cluster(&mut self) {
        let survey = self.survey;
        let asked = &survey.asked;
        let common = |kind| Symptom::new(kind, CLUSTER);
        let voters = asked.members.iter().filter(|it| it.state != "LEAVING");
        let lost = voters
            .clone()
            .filter(|it| self.reports.has(Kind::Unreachable, &it.name));
        let ages: Vec<_> = lost
            .map(|it| self.reports.age(Kind::Unreachable, &it.name))
            .collect();
        if !ages.is_empty() && 2 * ages.len() >= voters.count() {
            self.conclude(common(Kind::NoMajority).aged(ages.into_iter().flatten().min()));
        }
        // Tombstones are removed only with the consent of every member.
        if asked
            .members
            .iter()
            .any(|it| !it.reachable || asked.is_down(&it.name))
        {
            let count = self.figures.get(&*asked.node).map_or(0, |it| it.tombstones);
            self.conclude(
                common(Kind::TombstonesKept)
                    .rated(Severity::Notice)
                    .counting(count),
            );
        }
        let idle = self.reports.take(Kind::MoveStuck, CLUSTER);
        let idle_ms = (self.figures.keys())
            .map(|name| idle.get(*name)?.age_ms)
            .min()
            .flatten();
        if let Some(advice) = survey.blocked.advice() {
            self.conclude(common(Kind::MoveBlocked).saying(advice));
        } else if idle_ms >= Some(STUCK_MS) {
            self.conclude(common(Kind::MoveStuck).aged(idle_ms));
        }
        if let Some(why) = &survey.failure {
            self.conclude(common(Kind::Silent).saying(why));
        }
    }

    /// The state of each member.
    pub(super) fn nodes(&self) -> Vec<JudgedNode> {
        let judged = |member: &MemberVitals| {
            let name = member.name.as_str();
            let has = |kind| self.reports.has(kind, name);
            let state = match self.figures.get(name) {
                None if !member.reachable || has(Kind::Unreachable) => "AWAY",
                _ if has(Kind::MarkedDown) => "DOWN",
                Some(figures) if member.state == "READY" => &figures.state,
                Some(_) | None => &member.state,
            };
            let unfit = [
                Kind::Refused,
                Kind::NotReady,
                Kind::DiskFull,
                Kind::Silent,
                Kind::Behind,
            ];
            let hints = self.figures.values().filter_map(|it| it.hints.get(name));
            let hints = hints.map(|it| it.count).sum();
            JudgedNode {
                name: name.to_owned(),
                state: state.to_owned(),
                ready: state == "READY" && !unfit.into_iter().any(has),
                behind: self.freshness.get(name).and_then(|it| it.in_short(hints)),
            }
        };
        self.survey.asked.members.iter().map(judged).collect()
    }
}
