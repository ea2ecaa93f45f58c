//! One key on a single server, and what each recorded request needs from it and does to it.

use std::collections::{HashMap, HashSet};
use std::fmt;

use crate::check::violation::seconds;
use crate::history::ClientOutcome;
use crate::history::strong::{CheckedAction, CheckedCondition, CheckedRequest, FIELDS, RuleWindow};

/// The content of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum FieldContent {
    /// Whatever was written before the window. The first answer that shows the field decides it.
    Inherited,
    Absent,
    Number(i64),
    /// A value that no answer showed and no condition named. Writes of such values are interchangeable.
    Unseen,
}

/// The content of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct ModelKey {
    pub(super) fields: [FieldContent; FIELDS],
    /// The time from which the key may expire.
    lasts_until: Option<u64>,
}

/// What a field must hold when a request takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum FieldNeed {
    Is(FieldContent),
    IsNot(FieldContent),
    IsOrAbsent(i64),
    /// The answer had several values, which a single server never holds.
    Siblings,
}

/// What a request does to its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum FieldEffect {
    Nothing,
    /// With the time from which the key may expire.
    Store(FieldContent, Option<u64>),
    Increment,
}

/// A request, as far as the key is concerned. Equal transitions are interchangeable.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KeyTransition<'a> {
    pub(super) needs: Vec<(usize, FieldNeed)>,
    pub(super) effect: FieldEffect,
    pub(super) fields: &'a [usize],
}

/// A request that must have a place in the order.
pub(super) struct CertainStep<'a> {
    pub(super) request: &'a CheckedRequest,
    pub(super) transition: KeyTransition<'a>,
}

/// Interchangeable requests that may each take effect once, at any time after their start.
pub(super) struct PossibleSteps<'a> {
    pub(super) transition: KeyTransition<'a>,
    /// Their starts, in ascending order.
    pub(super) invoked: Vec<u64>,
}

/// The requests on one key that matter in one window.
pub(super) struct KeySteps<'a> {
    pub(super) start: ModelKey,
    /// In the order of their starts.
    pub(super) certain: Vec<CertainStep<'a>>,
    pub(super) possible: Vec<PossibleSteps<'a>>,
}

impl FieldNeed {
    /// Whether the need is certainly met.
    pub(super) fn is_met_by(self, held: FieldContent) -> bool {
        match self {
            Self::Is(wanted) => held == wanted,
            Self::IsNot(other) => held != other,
            Self::IsOrAbsent(number) => {
                [FieldContent::Number(number), FieldContent::Absent].contains(&held)
            }
            Self::Siblings => false,
        }
    }

    fn number(self) -> Option<i64> {
        match self {
            Self::Is(FieldContent::Number(number))
            | Self::IsNot(FieldContent::Number(number))
            | Self::IsOrAbsent(number) => Some(number),
            Self::Is(_) | Self::IsNot(_) | Self::Siblings => None,
        }
    }

    fn of_condition(condition: CheckedCondition, is_met: bool) -> Self {
        let (content, is_equal) = match condition {
            CheckedCondition::Covers(number) if is_met => return Self::IsOrAbsent(number),
            CheckedCondition::Is(number) | CheckedCondition::Covers(number) => {
                (FieldContent::Number(number), is_met)
            }
            CheckedCondition::Absent => (FieldContent::Absent, is_met),
            CheckedCondition::Present => (FieldContent::Absent, !is_met),
        };
        if is_equal {
            Self::Is(content)
        } else {
            Self::IsNot(content)
        }
    }

    fn of_shown(values: &[i64], action: CheckedAction) -> Self {
        match (values, action) {
            ([1], CheckedAction::Increment) | ([], _) => Self::Is(FieldContent::Absent),
            ([sum], CheckedAction::Increment) => {
                Self::Is(FieldContent::Number(sum.saturating_sub(1)))
            }
            ([value], _) => Self::Is(FieldContent::Number(*value)),
            _ => Self::Siblings,
        }
    }
}

impl ModelKey {
    const ABSENT: Self = Self {
        fields: [FieldContent::Absent; FIELDS],
        lasts_until: None,
    };

    /// The key after a transition that happens at or before `latest`; `None` if that is impossible. The key expires
    /// first if the transition needs that.
    pub(super) fn after(self, transition: &KeyTransition<'_>, latest: u64) -> Option<Self> {
        self.apply(transition).or_else(|| {
            self.lasts_until.filter(|until| *until <= latest)?;
            Self::ABSENT.apply(transition)
        })
    }

    fn apply(mut self, transition: &KeyTransition<'_>) -> Option<Self> {
        for &(field, need) in &transition.needs {
            let held = self.fields.get_mut(field)?;
            match (*held, need) {
                (FieldContent::Inherited, FieldNeed::Is(content)) => *held = content,
                (FieldContent::Inherited, FieldNeed::IsOrAbsent(_)) => {}
                _ => need.is_met_by(*held).then_some(())?,
            }
        }
        for &field in transition.fields {
            let held = self.fields.get_mut(field)?;
            match (transition.effect, *held) {
                (FieldEffect::Store(content, lasts_until), _) => {
                    *held = content;
                    self.lasts_until = lasts_until;
                }
                (FieldEffect::Increment, FieldContent::Absent) => *held = FieldContent::Number(1),
                (FieldEffect::Increment, FieldContent::Number(sum)) => {
                    *held = FieldContent::Number(sum.saturating_add(1));
                }
                (FieldEffect::Increment | FieldEffect::Nothing, _) => {}
            }
        }
        Some(self)
    }
}

impl fmt::Display for ModelKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = self.fields.iter().enumerate();
        let texts: Vec<String> = held
            .filter_map(|(field, content)| match content {
                FieldContent::Number(number) => Some(format!("{number} in field {field}")),
                FieldContent::Unseen => Some(format!("an unseen value in field {field}")),
                FieldContent::Inherited | FieldContent::Absent => None,
            })
            .collect();
        match &texts[..] {
            [] => f.write_str("no known value"),
            texts => f.write_str(&texts.join(", ")),
        }
    }
}

impl<'a> KeyTransition<'a> {
    /// The transition of a request. Unless it `is_certain`, its answer is ignored.
    fn of(request: &'a CheckedRequest, is_certain: bool) -> Self {
        let fields = request.fields.iter().copied();
        let condition = (request.condition).map(|it| FieldNeed::of_condition(it, !request.refused));
        let shown = request.shown.iter().filter(|_| is_certain);
        let shown = shown.map(|values| FieldNeed::of_shown(values, request.action));
        let effect = match request.action {
            CheckedAction::Write if !request.refused => FieldEffect::Store(
                (request.value).map_or(FieldContent::Absent, FieldContent::Number),
                // Without a time of their own, unknown writes stay interchangeable.
                (request.lasts_until).map(|until| if is_certain { until } else { 0 }),
            ),
            CheckedAction::Increment => FieldEffect::Increment,
            CheckedAction::Read | CheckedAction::Write => FieldEffect::Nothing,
        };
        Self {
            needs: (fields.clone().zip(shown).chain(fields.zip(condition))).collect(),
            effect,
            fields: &request.fields,
        }
    }

    fn forget_unseen_value(&mut self, seen: &HashSet<i64>) {
        if let FieldEffect::Store(content, _) = &mut self.effect
            && matches!(content, FieldContent::Number(number) if !seen.contains(number))
        {
            *content = FieldContent::Unseen;
        }
    }
}

impl<'a> KeySteps<'a> {
    /// The steps of requests that are sorted by their starts. A write that crosses an edge of the window counts as one
    /// with an unknown outcome.
    pub(super) fn of(requests: &[&'a CheckedRequest], window: RuleWindow) -> Self {
        let earlier = requests.iter().filter(|it| it.invoked < window.from);
        let earlier: Vec<_> = earlier.filter(|it| it.may_have_written()).collect();
        // Siblings from before the rule stay until a write replaces them.
        let are_old_siblings = |values: &Vec<i64>| {
            let is_old = |value: &i64| earlier.iter().any(|it| it.value == Some(*value));
            values.len() > 1 && values.iter().all(is_old)
        };
        let (mut certain, mut possible) = (Vec::new(), Vec::new());
        for &request in requests.iter().filter(|it| window.lasts_until(it.invoked)) {
            let is_answered = request.result == ClientOutcome::Ok;
            if is_answered && window.covers(request) {
                if !request.shown.iter().any(are_old_siblings) {
                    let transition = KeyTransition::of(request, true);
                    certain.push(CertainStep {
                        request,
                        transition,
                    });
                }
            } else if request.may_have_written()
                && (!is_answered || window.from <= request.completed)
            {
                possible.push((KeyTransition::of(request, false), request.invoked));
            }
        }
        let transitions = certain.iter().map(|it| &it.transition);
        let transitions = transitions.chain(possible.iter().map(|it| &it.0));
        let needs = transitions.flat_map(|it| &it.needs);
        let seen: HashSet<i64> = needs.filter_map(|(_, need)| need.number()).collect();
        for step in &mut certain {
            step.transition.forget_unseen_value(&seen);
        }
        let mut start = ModelKey::ABSENT;
        if !earlier.is_empty() {
            start.fields = [FieldContent::Inherited; FIELDS];
            start.lasts_until = earlier.iter().find_map(|it| it.lasts_until).map(|_| 0);
        }
        Self {
            start,
            certain,
            possible: grouped(possible, &seen),
        }
    }
}

/// Groups equal transitions, each of which comes with its start.
fn grouped<'a>(
    possible: Vec<(KeyTransition<'a>, u64)>,
    seen: &HashSet<i64>,
) -> Vec<PossibleSteps<'a>> {
    let mut starts: HashMap<KeyTransition<'a>, Vec<u64>> = HashMap::new();
    for (mut transition, invoked) in possible {
        transition.forget_unseen_value(seen);
        starts.entry(transition).or_default().push(invoked);
    }
    let groups = starts
        .into_iter()
        .map(|(transition, invoked)| PossibleSteps {
            transition,
            invoked,
        });
    let mut groups: Vec<_> = groups.collect();
    groups.sort_by(|a, b| a.invoked.cmp(&b.invoked));
    groups
}

/// A request and its answer, in words.
pub(super) fn describe(request: &CheckedRequest) -> String {
    let CheckedRequest {
        id,
        command,
        endpoint,
        fields,
        answer,
        ..
    } = request;
    let mut words = vec![command.clone()];
    words.extend(
        fields
            .iter()
            .any(|it| *it > 0)
            .then(|| format!("on the fields {fields:?}")),
    );
    words.extend(request.value.map(|value| format!("of {value}")));
    words.extend(request.condition.map(|condition| match condition {
        CheckedCondition::Absent => "if absent".to_owned(),
        CheckedCondition::Present => "if present".to_owned(),
        CheckedCondition::Is(value) => format!("if it has {value}"),
        CheckedCondition::Covers(value) => format!("with the clock of {value}"),
    }));
    words.extend(request.after.map(|id| format!("behind request {id}")));
    let mut result = vec![answer.clone()];
    result.extend(request.refused.then(|| "refused".to_owned()));
    result.extend((request.shown.first()).map(|_| format!("shows {:?}", request.shown)));
    format!(
        "request {id} ({} at {endpoint}, {} to {} s: {})",
        words.join(" "),
        seconds(request.invoked),
        seconds(request.completed),
        result.join(", ")
    )
}
