//! Which operations of one worker `--log-actions sample` logs, so that counts and percentiles stay right.
//!
//! A fair draw gives the percentiles. Failures and slow operations are logged beside it, and say so. Of the
//! rest, the latest of each kind is logged once a second, and counts for all of that kind.

use std::time::Duration;

use crate::dynamo::key::fmix64;
use crate::limits::SIBLINGS_WARN;

/// How often the rest is logged, and the limit of the draw begins anew.
pub(super) const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
const SLOW: Duration = Duration::from_millis(100);
const DRAWN_ONE_IN: u64 = 100;
const MOST_DRAWN: u32 = 100;

/// What the choice depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActionTraits {
    pub(super) name: &'static str,
    /// `None` if it has failed.
    pub(super) siblings: Option<usize>,
    pub(super) took: Duration,
}

/// A line, why it is logged unless it was drawn, and for how many operations.
pub(super) type ChosenLine<T> = (T, Option<&'static str>, u64);

#[derive(Debug)]
pub(super) struct ActionSample<T> {
    seen: u64,
    drawn: u32,
    rest: Vec<((&'static str, usize), T, u64)>,
}

impl<T> ActionSample<T> {
    pub(super) fn new() -> Self {
        Self {
            seen: 0,
            drawn: 0,
            rest: Vec::new(),
        }
    }

    /// Returns the line if it is to be logged now.
    pub(super) fn offer(&mut self, line: T, traits: ActionTraits) -> Option<ChosenLine<T>> {
        self.seen += 1;
        // By a hash, since a client may repeat a sequence of operations.
        if fmix64(self.seen).is_multiple_of(DRAWN_ONE_IN) && self.drawn < MOST_DRAWN {
            self.drawn += 1;
            return Some((line, None, 1));
        }
        let siblings = match traits.siblings {
            None => return Some((line, Some("failure"), 1)),
            Some(_) if traits.took >= SLOW => return Some((line, Some("slow"), 1)),
            // The classes that the dashboard shows.
            Some(SIBLINGS_WARN..) => SIBLINGS_WARN,
            Some(few) => few.min(2),
        };
        let kind = (traits.name, siblings);
        match self.rest.iter_mut().find(|it| it.0 == kind) {
            Some((_, latest, count)) => (*latest, *count) = (line, *count + 1),
            None => self.rest.push((kind, line, 1)),
        }
        None
    }

    /// Ends a period, and returns the lines for the rest.
    pub(super) fn end_period(&mut self) -> impl Iterator<Item = ChosenLine<T>> {
        self.drawn = 0;
        (self.rest.drain(..)).map(|(_, line, count)| (line, Some("rest"), count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A period in which each 1000th operation fails, and each 50th other one is slow.
    fn period(operations: u64) -> Vec<ChosenLine<ActionTraits>> {
        let mut sample = ActionSample::new();
        let traits = (0..operations).map(|n| ActionTraits {
            name: ["get", "set"][usize::from(n % 4 == 1)],
            siblings: (n % 1000 != 999).then_some([0, 1, 3, 30, 1][(n % 5) as usize]),
            took: SLOW * u32::from(n % 50 == 0),
        });
        let mut lines: Vec<_> = traits.filter_map(|it| sample.offer(it, it)).collect();
        lines.extend(sample.end_period());
        lines
    }

    #[test]
    fn the_lines_count_every_operation_and_only_failures_and_slow_ones_grow_with_the_load() {
        for operations in [1000, 1_000_000] {
            let lines = period(operations);
            let sum = |is: fn(&ActionTraits) -> bool| -> u64 {
                lines.iter().filter(|it| is(&it.0)).map(|it| it.2).sum()
            };
            assert_eq!(sum(|_| true), operations);
            assert_eq!(sum(|it| it.name == "set"), operations / 4);
            assert_eq!(sum(|it| it.siblings == Some(30)), operations / 5);
            assert_eq!(sum(|it| it.siblings.is_none()), operations / 1000);
            let (notable, usual): (Vec<&ChosenLine<_>>, Vec<_>) =
                (lines.iter()).partition(|it| it.0.siblings.is_none() || it.0.took >= SLOW);
            assert_eq!(notable.len() as u64, operations / 1000 + operations / 50);
            assert!(usual.len() <= MOST_DRAWN as usize + 8, "{}", usual.len());
        }
    }

    #[test]
    fn the_draw_does_not_prefer_slow_operations() {
        let drawn: Vec<_> = period(8000)
            .into_iter()
            .filter(|it| it.1.is_none())
            .collect();
        let slow = drawn.iter().filter(|it| it.0.took >= SLOW).count();
        assert!(
            (60..100).contains(&drawn.len()) && slow <= 6,
            "{slow} of {}",
            drawn.len()
        );
    }
}
