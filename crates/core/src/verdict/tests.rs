//! Three members whose facts a test changes, and whose symptoms age as on real nodes.

mod alerts;
mod slowness;
mod strong;

use super::warnings::{LoggedLine, RecentWarnings};
use super::*;
use crate::dynamo::fixture::id;
use crate::dynamo::ring::Strength;
use crate::dynamo::usage::CacheRefusal;
use crate::wire::figures::{Figures, HintFigures};
use crate::wire::findings::{FindingKind, Symptom};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// The cluster's time at the start of a test.
const START_MS: u64 = 1_000_000;

#[derive(Default)]
struct Ward {
    vitals: [Vitals; 3],
    figures: [Figures; 3],
    episodes: [Episodes; 3],
    /// The members that give no figures.
    silent: Vec<usize>,
    blocked: BlockedMove,
    now: u64,
}

impl Ward {
    fn new() -> Self {
        let member = |name: &str| MemberVitals {
            name: name.into(),
            state: "READY".into(),
            reachable: true,
            ..MemberVitals::default()
        };
        Self {
            vitals: NAMES.map(|name| Vitals {
                node: name.into(),
                state: "READY".into(),
                ring: Some(RingVitals::default()),
                members: NAMES.map(member).to_vec(),
                hint_limit: Some(1000),
                recent: Some(RecentCounts {
                    answered: 1000,
                    ..RecentCounts::default()
                }),
                ..Vitals::default()
            }),
            figures: NAMES.map(|_| Figures {
                state: "READY".into(),
                epoch: 1,
                uptime_ms: 60_000,
                ..Figures::default()
            }),
            ..Self::default()
        }
    }

    /// Member `of` as member `by` sees it.
    fn seen(&mut self, by: usize, of: usize) -> &mut MemberVitals {
        &mut self.vitals[by].members[of]
    }

    fn ring(&mut self, change: impl Fn(&mut RingVitals)) {
        self.vitals
            .iter_mut()
            .flat_map(|it| &mut it.ring)
            .for_each(change);
    }

    fn recent(&mut self) -> &mut RecentCounts {
        self.vitals[1].recent.as_mut().unwrap()
    }

    fn cut(&mut self, a: usize, b: usize) {
        self.seen(a, b).reachable = false;
        self.seen(b, a).reachable = false;
    }

    fn kill(&mut self, dead: usize) {
        (0..3)
            .filter(|it| *it != dead)
            .for_each(|it| self.cut(it, dead));
    }

    fn disk(&mut self, space: &str) {
        self.vitals[2].disk.get_or_insert_default().space = space.into();
    }

    /// Gives n2 hints for n3.
    fn hints(&mut self, bytes: u64) {
        let hints = HintFigures {
            count: 7,
            bytes,
            oldest_seconds: 0,
        };
        self.figures[1].hints.insert("n3".into(), hints);
    }

    fn refuse(&mut self, why: CacheRefusal) {
        self.figures[2].refusing.insert("redis/0/".into(), why);
    }

    fn strong_rule(&mut self, state: Strength) {
        let prefix = "lock:".to_owned();
        let rule = StrongPrefix { prefix, state };
        self.ring(|ring| ring.strong = vec![rule.clone()]);
    }

    fn report(&mut self, at: usize) -> Figures {
        let found = symptoms(&self.vitals[at], &self.figures[at]);
        let dated = self.episodes[at].update(self.now, found);
        let figures = Figures {
            symptoms: Some(dated),
            troubles: self.vitals[at].troubles(false),
            ..self.figures[at].clone()
        };
        rmp_serde::from_slice(&rmp_serde::to_vec_named(&figures).unwrap()).unwrap()
    }

    fn verdict_of(&mut self, asked: usize) -> ClusterVerdict {
        let answers = [0, 1, 2].map(|at| {
            let answers = self.seen(asked, at).reachable && !self.silent.contains(&at);
            (id(NAMES[at]), answers.then_some(self.report(at)))
        });
        judge(&HealthSurvey {
            asked: self.vitals[asked].clone(),
            answers: answers.to_vec(),
            blocked: self.blocked.clone(),
            failure: None,
            now_ms: START_MS + self.now,
        })
    }

    /// The verdict of n1, when the present facts have lasted for this long.
    fn after(&mut self, seconds: u64) -> ClusterVerdict {
        self.verdict_of(0);
        self.now += seconds * 1000;
        self.verdict_of(0)
    }
}

/// Each finding as its kind and subject, with its consequences in brackets.
fn outline(findings: &[Finding]) -> String {
    let shown = findings.iter().map(|it| {
        let line = format!(
            "{} {} [{}]",
            it.kind.as_str(),
            it.subject,
            outline(&it.consequences)
        );
        line.replace(" []", "")
    });
    shown.collect::<Vec<_>>().join(", ")
}

#[test]
fn a_healthy_cluster_has_no_finding() {
    let verdict = Ward::new().after(3600);
    assert_eq!(verdict.headline, "All well: 3 of 3 nodes ready");
    assert_eq!(verdict.findings, []);
}

#[test]
fn a_dead_member_is_dated_by_its_first_observer_and_explains_what_follows() {
    let mut ward = Ward::new();
    ward.after(100);
    ward.kill(2);
    ward.after(30);
    ward.episodes[0] = Episodes::default();
    ward.hints(1);
    ward.recent().failed = 50;
    let verdict = ward.after(20);
    assert_eq!(
        outline(&verdict.findings),
        "unreachable n3 [requests_fail cluster, tombstones_kept cluster]"
    );
    assert_eq!(verdict.headline, "Not all well: 2 of 3 nodes ready");
    let dead = &verdict.findings[0];
    assert_eq!(dead.cause, "n3 does not answer n1 and n2");
    assert_eq!(
        (dead.since_ms, dead.age_ms),
        (Some(START_MS + 100_000), Some(50_000))
    );
    assert!(dead.advice.contains("quorate cluster forget n3"));
    assert_eq!(
        (&*verdict.nodes[2].state, verdict.nodes[2].behind.as_deref()),
        ("AWAY", Some("7 hints"))
    );
}

#[test]
fn p13_a_full_disk_is_the_one_cause_of_what_follows_from_it() {
    let mut ward = Ward::new();
    ward.disk("full");
    ward.hints(1);
    let verdict = ward.after(5);
    assert_eq!(outline(&verdict.findings), "disk_full n3 [behind n3]");
    assert_eq!(verdict.findings[0].age_ms, Some(5000));
    assert!(
        verdict
            .all_findings()
            .all(|it| !it.text().contains("by itself"))
    );
    ward.disk("ample");
    ward.figures[2].refusing.clear();
    assert!(
        ward.after(1).findings[0]
            .advice
            .contains("catches up by itself")
    );
}

#[test]
fn a_cut_link_is_one_finding_from_every_side_and_advises_no_forget() {
    let mut ward = Ward::new();
    ward.cut(1, 2);
    ward.after(5);
    for (asked, cause) in [
        "n3 does not answer n2",
        "n3 does not answer n2",
        "n2 does not answer n3",
    ]
    .iter()
    .enumerate()
    {
        let findings = ward.verdict_of(asked).findings;
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert_eq!(findings[0].cause, format!("{cause}, although it runs"));
        assert!(!findings[0].advice.contains("forget"));
    }
}

#[test]
fn a_failure_that_one_member_has_not_noticed_yet_is_no_cut() {
    let mut ward = Ward::new();
    ward.cut(0, 2);
    assert_eq!(ward.after(1).findings[0].kind, FindingKind::Unreachable);
}

#[test]
fn a_member_that_is_marked_down_is_not_said_to_be_silent() {
    let mut ward = Ward::new();
    ward.ring(|ring| ring.down.push("n3".into()));
    ward.hints(1);
    let verdict = ward.after(5);
    assert_eq!(
        outline(&verdict.findings),
        "marked_down n3 [behind n3, tombstones_kept cluster]"
    );
    assert_eq!(verdict.nodes[2].state, "DOWN");
    ward.vitals[0].ring = Some(RingVitals::default());
    assert_eq!(outline(&ward.after(0).findings), "behind n3");
}

#[test]
fn one_wrong_clock_is_blamed_by_every_member_from_a_second_on() {
    for (lead, cause) in [
        (999, ""),
        (-90_250, "the clock of n1 is 90 s behind that of n2 and n3"),
    ] {
        let mut ward = Ward::new();
        for other in [1, 2] {
            ward.seen(other, 0).clock_lead_ms = Some(lead);
            ward.seen(0, other).clock_lead_ms = Some(-lead);
        }
        for asked in 0..3 {
            let causes = ward
                .verdict_of(asked)
                .findings
                .into_iter()
                .map(|it| it.cause);
            assert_eq!(causes.collect::<String>(), cause);
        }
    }
}

#[test]
fn a_known_problem_and_a_minority_get_no_advice_to_forget() {
    let mut ward = Ward::new();
    ward.kill(0);
    assert!(
        ward.after(5)
            .all_findings()
            .all(|it| !it.advice.contains("forget"))
    );
    for other in [1, 2] {
        ward.seen(0, other).problem = Some("the cause".into());
    }
    assert_eq!(
        outline(&ward.after(5).findings),
        "refused n2 [tombstones_kept cluster]"
    );
}

#[test]
fn one_late_answer_is_no_finding_but_a_member_that_is_often_slow_is_one() {
    let mut ward = Ward::new();
    for (slow_ms, seconds, found) in [
        (Some(300), 3, ""),
        (None, 6, ""),
        (Some(300), 1, ""),
        (None, 3, ""),
        (Some(300), 1, "slow n3"),
        (None, 3, "slow n3"),
        (None, 3, ""),
    ] {
        ward.seen(1, 2).slow_ms = slow_ms;
        assert_eq!(
            outline(&ward.after(seconds).findings),
            found,
            "at {}",
            ward.now
        );
    }
}

#[test]
fn a_refusal_that_is_over_is_a_notice_for_five_minutes_and_explains_nothing_new() {
    let mut ward = Ward::new();
    ward.refuse(CacheRefusal::Overfull);
    ward.recent().failed = 500;
    assert_eq!(
        outline(&ward.after(20).findings),
        "cache_full redis/0/ [requests_fail cluster]"
    );
    ward.figures[2].refusing.clear();
    assert_eq!(
        outline(&ward.after(20).findings),
        "requests_fail cluster, cache_full redis/0/"
    );
    ward.recent().failed = 0;
    let verdict = ward.after(20);
    assert!(verdict.well);
    assert_eq!(verdict.findings[0].ended_ms_ago, Some(40_000));
    assert_eq!(ward.after(300).findings, []);
}

#[test]
fn requests_are_counted_over_the_last_window() {
    let mut episodes = Episodes::default();
    for (seconds, failed, increase) in [(0, 5, 0), (4, 8, 3), (13, 9, 4), (14, 9, 1), (23, 9, 0)] {
        let totals = RecentCounts {
            failed,
            ..RecentCounts::default()
        };
        assert_eq!(episodes.increase(seconds * 1000, totals).failed, increase);
    }
}

#[test]
fn a_node_without_a_cluster_says_what_it_waits_for() {
    let status = r#"{"node": "n1", "state": "NEW", "waiting_for": "getting it", "ring": null}"#;
    let verdict = judge(&HealthSurvey {
        asked: serde_json::from_str(status).unwrap(),
        ..HealthSurvey::default()
    });
    assert_eq!(
        verdict.headline,
        "Not all well: n1 has not joined a cluster yet"
    );
    assert_eq!(verdict.findings[0].text(), "n1 is NEW: getting it");
}

#[test]
fn incomplete_figures_give_no_all_clear() {
    let [asked, ..] = Ward::new().vitals;
    let verdict = judge(&HealthSurvey {
        asked,
        failure: Some("n1 runs 0.5.0".into()),
        ..HealthSurvey::default()
    });
    assert_eq!(
        (verdict.well, &*outline(&verdict.findings)),
        (false, "silent cluster")
    );
}

#[test]
fn a_kind_of_a_later_release_is_read() {
    let bytes = rmp_serde::to_vec_named("flood").unwrap();
    assert_eq!(
        rmp_serde::from_slice::<FindingKind>(&bytes).unwrap(),
        FindingKind::Other
    );
}

fn logged(message: &'static str, subject: Option<String>) -> LoggedLine {
    LoggedLine {
        message,
        subject,
        error: Some("why".into()),
    }
}

#[test]
fn a_warning_is_kept_for_ten_minutes_or_until_the_line_that_ends_it() {
    let mut warnings = RecentWarnings::default();
    warnings.note(
        0,
        logged("Consul unavailable; using the last known nodes", None),
    );
    for n in 0..100 {
        warnings.note(n, logged("ring refused", Some(format!("n{n}"))));
    }
    assert_eq!(warnings.symptoms(599_000, "a").len(), 32);
    let left: Vec<Symptom> = warnings.symptoms(601_000, "a");
    assert_eq!(
        (left.len(), left[0].age_ms, left[0].ended_ms_ago),
        (1, Some(601_000), None)
    );
    warnings.note(602_000, logged("Consul available again", None));
    assert_eq!(warnings.symptoms(602_000, "a"), []);
}
