//! Histories that one server could give, and histories that it could not.

use super::model::{KeyTransition, ModelKey};
use super::*;
use crate::check::{Verdict, check};
use crate::history::RecordedFault;
use crate::history::strong::{CheckedCondition, FIELDS};
use crate::random::Random;

const ALWAYS: RuleWindow = RuleWindow {
    from: 0,
    until: None,
};

/// Parses a request such as `10-20 set 1 if-absent refused`. Without times, it follows the one before it.
fn request(place: usize, text: &str) -> CheckedRequest {
    let mut request = CheckedRequest {
        id: place as u64,
        key: "k".to_owned(),
        endpoint: "n1".to_owned(),
        fields: vec![0],
        invoked: 100 * place as u64,
        completed: 100 * place as u64 + 50,
        result: ClientOutcome::Ok,
        ..CheckedRequest::default()
    };
    let mut words = text.split(' ');
    while let Some(word) = words.next() {
        let mut numbers = || -> Vec<i64> {
            let list = words.next().unwrap().split(',');
            list.filter_map(|it| it.parse().ok()).collect()
        };
        match word {
            "get" | "to" => request.shown = vec![numbers()],
            "set" => (request.action, request.value) = (CheckedAction::Write, numbers().pop()),
            "del" => request.action = CheckedAction::Write,
            "incr" => request.action = CheckedAction::Increment,
            "if" => request.condition = Some(CheckedCondition::Is(numbers()[0])),
            "clock" => request.condition = Some(CheckedCondition::Covers(numbers()[0])),
            "if-absent" => request.condition = Some(CheckedCondition::Absent),
            "if-present" => request.condition = Some(CheckedCondition::Present),
            "until" => request.lasts_until = Some(numbers()[0].unsigned_abs()),
            "field" => request.fields = vec![usize::try_from(numbers()[0]).unwrap()],
            "all" => request.fields = (0..FIELDS).collect(),
            "behind" => request.after = Some(numbers()[0].unsigned_abs()),
            "refused" => request.refused = true,
            "failed" => request.result = ClientOutcome::Fail,
            "unknown" => request.result = ClientOutcome::Info,
            times => {
                let (from, until) = times.split_once('-').unwrap();
                request.invoked = from.parse().unwrap();
                request.completed = until.parse().unwrap();
            }
        }
    }
    request
}

fn history(requests: Vec<CheckedRequest>, windows: &[RuleWindow]) -> History {
    History {
        strong: requests,
        rule: Some(RuleWindows {
            windows: windows.to_vec(),
            nodes: 3,
            ..RuleWindows::default()
        }),
        ..History::default()
    }
}

fn parsed(text: &str) -> Vec<CheckedRequest> {
    let parts = text.split("; ").enumerate();
    parts.map(|(place, text)| request(place, text)).collect()
}

/// The kinds of violations, without those of the service.
fn breaches(history: &History) -> Vec<Breach> {
    let report = check(history).unwrap();
    assert!(!report.void.concat().contains("gave up"), "{report:?}");
    let kinds = report.violations.iter().map(|it| it.kind);
    kinds
        .filter(|it| *it != Breach::StrongUnavailable)
        .collect()
}

#[test]
fn histories_that_one_server_could_give_are_accepted() {
    for text in [
        "get -; set 1; get 1; set 2 if 1; set 3 if 1 refused; del if-present; get -",
        "0-90 set 1; 0-90 set 2; 10-20 get 2; 30-40 get 1",
        "set 1; set 2 unknown; get 1; get 1",
        "set 1; set 2 unknown; get 1; set 3; get 3; get 2",
        "set 1; set 2 if-absent unknown; del unknown; get 2",
        "set 1 unknown; set 2 if-absent refused",
        "set 1; del; set 2 clock 1; set 3 clock 1 refused",
        "incr to 1; incr unknown; incr unknown; incr to 2; get 4",
        "incr to 1; incr to 2; del unknown; incr to 3; incr to 1",
        "set 1 until 150; get 1; get -; set 2 if-absent until 0; set 3 if-absent until 0",
        "set 1 all; del all unknown; set 2 field 1; get - field 2; get 2 field 1",
        "0-9 set 1; 0-9 get 2 behind 0; 0-9 set 3 behind 1; 0-9 set 2; get 3",
        "0-8 del; 0-9 del; 0-9 set 1 behind 1; 0-9 get 1 behind 2; get -",
    ] {
        assert_eq!(breaches(&history(parsed(text), &[ALWAYS])), [], "{text}");
    }
}

#[test]
fn histories_that_no_server_could_give_are_rejected() {
    for (why, text) in [
        ("a stale read", "set 1; set 2; get 1"),
        ("a read from the future", "get 1; set 1"),
        ("so for an unknown write", "get 1; set 1 unknown"),
        ("a failed write is shown", "set 1 failed; get 1"),
        ("a value goes back", "set 1; set 2 unknown; get 2; get 1"),
        ("a write counts twice", "set 1 unknown; get 1; set 2; get 1"),
        (
            "a delete counts twice",
            "del unknown; set 1; get -; set 2; get -",
        ),
        ("two create it", "0-9 set 1 if-absent; 0-9 set 2 if-absent"),
        ("two swap it", "set 1; 60-99 set 2 if 1; 60-99 set 3 if 1"),
        ("an old clock wins", "set 1; set 2; set 3 clock 1"),
        ("a refusal has no cause", "set 1; set 2 if 1 refused"),
        ("siblings", "0-9 set 1; 0-9 set 2; get 1,2"),
        ("a repeated sum", "0-9 incr to 1; 0-9 incr to 1; del"),
        ("a skipped sum", "incr to 1; incr unknown; incr to 4; del"),
        ("an expired lock returns", "set 1 until 0; get -; get 1"),
        ("it is renewed", "set 1 until 0; get -; set 1 if 1 until 0"),
        ("a lock ends early", "set 1 until 900; set 2 if-absent"),
        (
            "a lost renewal",
            "set 1 until 0; set 1 if 1 until 900; get -",
        ),
        ("a permanent value ends", "set 1; get -"),
        ("half a write", "set 1 all unknown; get 1; get - field 3"),
        (
            "half a flush",
            "set 1 all; 60-999 del all; get -; get 1 field 3",
        ),
        ("a write overtakes", "0-9 set 1; 0-9 set 2 behind 0; get 1"),
        ("a read overtakes", "0-9 set 1; 0-9 get - behind 0"),
        ("a read is overtaken", "0-9 get 1; 0-9 set 1 behind 0"),
        (
            "a pointer precedes its item",
            "0-999 set 1; 0-999 set 2 field 1 behind 0; get 2 field 1; get -",
        ),
    ] {
        let found = breaches(&history(parsed(text), &[ALWAYS]));
        assert_eq!(found, [Breach::StrongUnordered], "{why}");
    }
}

#[test]
fn a_violation_names_the_write_and_the_later_read_that_contradict_each_other() {
    let history = history(parsed("set 1; set 2; set 3; get 1"), &[ALWAYS]);
    assert_eq!(check(&history).unwrap().violations[0].operations, [1, 3]);
}

#[test]
fn only_requests_under_the_rule_need_an_order_but_every_increment_counts() {
    let window = |from, until| RuleWindow { from, until };
    let windows = [window(290, Some(590)), window(790, None)];
    let (unordered, miscounted) = (Some(Breach::StrongUnordered), Some(Breach::Miscounted));
    for (text, breach) in [
        ("set 1; set 2; get 1; get 1,2; get 1; set 3; get 2", None),
        ("set 1; set 2; get 1; get 2; get 1", unordered),
        ("set 1; set 2; get 1; set 3; get 2,3", unordered),
        ("set 1 unknown; set 2; get 2; get 2; get 1", None),
        ("set 1; 280-450 set 2; get 1; get 1; get 2", None),
        (
            "set 1; get 1; get 1; get 1; 580-700 set 2; 582-585 get 2",
            None,
        ),
        ("incr to 1; incr to 1; incr unknown; get 2; incr to 4", None),
        ("incr to 1; incr to 1; incr unknown; get 1", miscounted),
        ("incr to 1; incr to 1; incr failed; get 3", miscounted),
        (
            "300-310 incr to 1; 600-610 incr to 1; 800-810 incr to 2",
            miscounted,
        ),
    ] {
        let found = breaches(&history(parsed(text), &windows));
        assert_eq!(found, Vec::from_iter(breach), "{text}");
    }
}

/// The requests of concurrent clients on one correct server. One write in `unknown_every` gets no answer, and takes
/// effect late or never. `kind` selects a register, a counter or a hash.
fn served(seed: u64, kind: u64, count: usize, unknown_every: usize) -> Vec<CheckedRequest> {
    let mut random = Random::new(seed);
    let mut moments = Vec::new();
    for place in 0..count {
        let (older, field) = (place.saturating_sub(random.below(6)), random.below(4));
        let text = match (kind, random.below(10)) {
            (0, 0..3) | (1, 0..2) => "get -".to_owned(),
            (0, 3..6) => format!("set {place}"),
            (0, 6) => format!("set {place} if-absent"),
            (0, 7 | 8) => format!("set {place} if {older}"),
            (0, _) | (1, 2) => "del if-present".to_owned(),
            (1, _) => "incr".to_owned(),
            (_, 0..3) => "get - all".to_owned(),
            (_, 3..7) => format!("set {place} field {field}"),
            (_, 7) => "incr field 4".to_owned(),
            (_, 8) => format!("del field {field}"),
            _ => "del all".to_owned(),
        };
        let mut request = request(place, &text);
        let mut moment = request.invoked + random.below(400) as u64;
        request.completed = moment + random.below(400) as u64;
        if request.action != CheckedAction::Read && random.below(unknown_every) == 0 {
            request.result = ClientOutcome::Info;
            moment += [0, 3000, 1 << 40][random.below(3)];
        }
        moments.push((moment, request));
    }
    moments.sort_by_key(|(moment, _)| *moment);
    let mut held = [None::<i64>; FIELDS];
    let answer = |(_, mut request): (u64, CheckedRequest)| {
        let is_met = match request.condition {
            Some(CheckedCondition::Absent) => held[0].is_none(),
            Some(CheckedCondition::Present) => held[0].is_some(),
            Some(CheckedCondition::Is(value)) => held[0] == Some(value),
            Some(CheckedCondition::Covers(_)) | None => true,
        };
        for &field in request.fields.iter().filter(|_| is_met) {
            held[field] = match request.action {
                CheckedAction::Read => held[field],
                CheckedAction::Write => request.value,
                CheckedAction::Increment => Some(held[field].unwrap_or(0) + 1),
            };
        }
        request.refused = !is_met && request.result == ClientOutcome::Ok;
        if request.action != CheckedAction::Write && request.result == ClientOutcome::Ok {
            let fields = request.fields.iter();
            request.shown = fields.map(|it| Vec::from_iter(held[*it])).collect();
        }
        request
    };
    moments.into_iter().map(answer).collect()
}

/// The budget bounds the work, so a search that is too slow fails as one that gave up.
#[test]
fn thousands_of_requests_with_dozens_of_unknown_ones_are_decided_within_the_budget() {
    for kind in 0..3 {
        let mut requests = served(kind, kind, 3000, 40);
        let unknown = requests
            .iter()
            .filter(|it| it.result == ClientOutcome::Info);
        assert!(unknown.count() > 40);
        assert_eq!(breaches(&history(requests.clone(), &[ALWAYS])), []);
        let is_read = |it: &&mut CheckedRequest| it.action == CheckedAction::Read;
        requests.iter_mut().rfind(is_read).unwrap().shown[0] = vec![9999];
        let found = breaches(&history(requests, &[ALWAYS]));
        assert_eq!(found, [Breach::StrongUnordered], "kind {kind}");
    }
}

/// Tries every order. Each step has its start, and its end unless it may be left out.
fn has_order(state: ModelKey, left: &[(&KeyTransition<'_>, u64, Option<u64>)]) -> bool {
    let Some(deadline) = left.iter().filter_map(|it| it.2).min() else {
        return true;
    };
    (0..left.len()).any(|index| {
        let mut rest = left.to_vec();
        let (transition, invoked, _) = rest.remove(index);
        let after = state.after(transition, deadline);
        invoked <= deadline && after.is_some_and(|after| has_order(after, &rest))
    })
}

#[test]
fn the_search_agrees_with_trying_every_order() {
    let mut verdicts = [0; 2];
    for seed in 0..3000 {
        let mut random = Random::new(!seed);
        let mut requests = served(seed, seed % 3, 8, 3);
        // Moving a request in time makes some of the histories impossible.
        let moved = &mut requests[random.below(8)];
        moved.invoked = random.below(1500) as u64;
        moved.completed = moved.invoked + 10;
        requests.sort_by_key(|it| it.invoked);
        let steps = KeySteps::of(&Vec::from_iter(&requests), ALWAYS);
        let certain = steps.certain.iter();
        let mut all: Vec<_> = certain
            .map(|it| {
                (
                    &it.transition,
                    it.request.invoked,
                    Some(it.request.completed),
                )
            })
            .collect();
        for group in &steps.possible {
            all.extend(
                group
                    .invoked
                    .iter()
                    .map(|at| (&group.transition, *at, None)),
            );
        }
        let is_found = matches!(search(&steps, usize::MAX), OrderFound::Yes);
        assert_eq!(is_found, has_order(steps.start, &all), "seed {seed}");
        verdicts[usize::from(is_found)] += 1;
    }
    assert!(verdicts.iter().all(|count| *count > 300), "{verdicts:?}");
}

#[test]
fn a_search_that_uses_up_its_budget_makes_the_run_void() {
    // Thirty values are written and read at once, and the last read is impossible.
    let pairs = (1..=30).map(|value| format!("0-50 set {value}; 0-50 get {value}; "));
    let text = pairs.collect::<Vec<_>>().concat() + "get 99";
    let report = check(&history(parsed(&text), &[ALWAYS])).unwrap();
    assert_eq!(report.verdict, Verdict::Void);
    assert!(report.void[0].contains("key k gave up"), "{report:?}");
}

#[test]
fn a_run_without_writes_final_reads_or_an_end_of_the_change_does_not_pass() {
    let writes: Vec<_> = (0..20).map(|n| request(n, &format!("set {n}"))).collect();
    let verdict = |change: fn(&mut History)| {
        let mut history = history(writes.clone(), &[ALWAYS]);
        change(&mut history);
        check(&history).unwrap().verdict
    };
    assert_eq!(verdict(|_| ()), Verdict::Ok);
    assert_eq!(verdict(|it| it.strong.truncate(19)), Verdict::Void);
    assert_eq!(verdict(|it| it.rule = None), Verdict::Void);
    let unread = verdict(|it| it.rule.as_mut().unwrap().unread.push("k".to_owned()));
    assert_eq!(unread, Verdict::Void);
    let stuck = verdict(|it| it.rule.as_mut().unwrap().stuck = Some("n2".to_owned()));
    assert_eq!(stuck, Verdict::Violated);
}

#[test]
fn an_error_or_a_long_delay_is_a_violation_only_at_a_node_with_a_majority() {
    let fault = |failed: &[&str], outage| RecordedFault {
        from: 100,
        until: 5_000_000,
        failed: failed.iter().map(ToString::to_string).collect(),
        outage,
        ..RecordedFault::default()
    };
    let (other, own) = (fault(&["n2"], true), fault(&["n1"], true));
    let (error, slow) = ("200-300 set 1 unknown", "200-2000300 set 1");
    let unavailable = Some(Breach::StrongUnavailable);
    for (faults, text, breach) in [
        (vec![other.clone()], error, unavailable),
        (vec![fault(&[], true)], error, unavailable),
        (vec![other.clone()], slow, Some(Breach::Slow)),
        (vec![other.clone()], "200-2000100 set 1", None),
        (vec![own.clone()], error, None),
        (vec![own.clone()], slow, None),
        (
            vec![own.clone()],
            "9000000-9000001 set 1 failed; 9000002-9000003 set 2",
            None,
        ),
        (
            vec![own],
            "5000000-5000001 set 1; 9000000-9000001 set 2 failed",
            unavailable,
        ),
        (vec![other, fault(&["n3"], true)], error, None),
        (vec![fault(&["n2", "n3"], true)], error, None),
        (vec![fault(&["n2"], false)], error, None),
    ] {
        let history = History {
            faults,
            ..history(parsed(text), &[ALWAYS])
        };
        let violations = check(&history).unwrap().violations;
        let found: Vec<Breach> = violations.iter().map(|it| it.kind).collect();
        assert_eq!(
            found,
            Vec::from_iter(breach),
            "{text}: {:?}",
            history.faults
        );
    }
}
