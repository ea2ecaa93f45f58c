//! The cluster's time: the median of the members' clocks, which one wrong clock cannot move.

/// Two clocks that differ by at most this many milliseconds confirm each other. A greater difference is logged.
/// A node that knows only two clocks takes their middle, so a wrong one can move its time by half of this.
pub const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The times of scripts may be this far ahead of the cluster's time.
const SCRIPT_LEAD_MICROS: u64 = 1_000_000;

/// How far the cluster's time is ahead of this node's clock, in milliseconds. `leads` holds the
/// lead of each other member's clock, if it is known. `None` if one wrong clock could decide the
/// result.
pub fn correction(leads: &[Option<i64>]) -> Option<i64> {
    let mut clocks: Vec<i64> = leads.iter().flatten().copied().chain([0]).collect();
    clocks.sort_unstable();
    let low = *clocks.get((clocks.len() - 1) / 2)?;
    let high = *clocks.get(clocks.len() / 2)?;
    match clocks.len() {
        1 => leads.is_empty().then_some(0),
        2 => (low.abs_diff(high) <= CLOCK_TOLERANCE_MS).then(|| low.midpoint(high)),
        _ => Some(low.midpoint(high)),
    }
}

/// The lead of a clock that showed `theirs` during a call that lasted from `asked` to `answered`
/// by this node's clock. A reading within that span shows no difference.
pub fn lead(asked: u64, theirs: u64, answered: u64) -> i64 {
    if (asked..=answered).contains(&theirs) {
        0
    } else {
        theirs.wrapping_sub(asked.midpoint(answered)).cast_signed()
    }
}

/// The `TIME` of the next script on a node, in microseconds.
///
/// The result is `clock`, but at least one microsecond after `latest`, the latest script time that the node knows. The
/// calls that lock and unlock a key carry the latest script time in both directions. The scripts on one key therefore
/// get increasing times, on whichever nodes they run.
///
/// A `latest` that is far ahead of `clock` comes from a wrong clock, and is ignored.
pub fn next_script_time(latest: u64, clock: u64) -> u64 {
    if is_plausible_script_time(latest, clock) {
        clock.max(latest + 1)
    } else {
        clock
    }
}

/// Whether a script's time, in microseconds, can come from a clock that agrees with this one.
pub fn is_plausible_script_time(time: u64, clock: u64) -> bool {
    time.saturating_sub(clock) <= SCRIPT_LEAD_MICROS
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn p12_the_times_of_scripts_increase_unless_a_wrong_clock_has_been_corrected() {
        const NOW: u64 = 1 << 50;
        let rows = [
            (NOW - 7, NOW),
            (NOW, NOW + 1),
            (NOW + 900, NOW + 901),
            (NOW + 3_600_000_000, NOW),
            (u64::MAX, NOW),
        ];
        for (latest, expected) in rows {
            assert_eq!(next_script_time(latest, NOW), expected, "{latest}");
        }
    }

    #[test]
    fn the_time_is_unknown_while_one_wrong_clock_could_decide_it() {
        let rows: [(&[Option<i64>], Option<i64>); 9] = [
            (&[], Some(0)),
            (&[None], None),
            (&[None, None], None),
            (&[Some(0), None], Some(0)),
            (&[Some(-1_000)], Some(-500)),
            (&[Some(-1_001)], None),
            (&[Some(HOUR)], None),
            (&[Some(HOUR), None, None, None], None),
            (&[Some(HOUR), Some(HOUR), None, None], Some(HOUR)),
        ];
        for (leads, expected) in rows {
            assert_eq!(correction(leads), expected, "{leads:?}");
        }
    }

    #[test]
    fn p12_every_node_finds_the_time_of_the_correct_clocks() {
        for (members, error) in (3..9).flat_map(|n| [(n, HOUR), (n, -HOUR)]) {
            // The first clock is wrong, and the others are a few milliseconds apart.
            let clock = |node: i64| if node == 0 { error } else { node };
            for me in 0..members {
                let others = (0..members).filter(|node| *node != me);
                let leads: Vec<_> = others.map(|node| Some(clock(node) - clock(me))).collect();
                let time = clock(me) + correction(&leads).unwrap();
                assert!((1..members).contains(&time), "{me} of {members}: {time}");
            }
        }
    }

    #[test]
    fn p12_one_wrong_clock_moves_the_time_by_half_a_second_at_most() {
        for (right, error) in (1..5).flat_map(|n| (-60..=60).map(move |it| (n, it * 100))) {
            let on_wrong_node = correction(&vec![Some(-error); right]).map(|it| it + error);
            let mut leads = vec![Some(0); right];
            leads[0] = Some(error);
            for moved in [on_wrong_node, correction(&leads)].into_iter().flatten() {
                assert!(moved.abs() <= 500, "{error} ms against {right}: {moved}");
            }
        }
    }

    #[test]
    fn the_duration_of_a_call_is_no_difference_between_clocks() {
        for (theirs, expected) in [(100, 0), (300, 0), (301, 101), (0, -200)] {
            assert_eq!(lead(100, theirs, 300), expected, "{theirs}");
        }
    }
}
