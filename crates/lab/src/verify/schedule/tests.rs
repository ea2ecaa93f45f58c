//! What a schedule contains, and that a seed repeats it.

use std::collections::BTreeSet;

use clap::ValueEnum;

use super::*;

/// The kinds that `--nemesis` offers for one cluster, except `none`.
fn kinds() -> &'static [FaultKind] {
    let all = FaultKind::value_variants();
    let first_for_sites = all.iter().position(|kind| kind.needs_sites());
    &all[1..first_for_sites.unwrap()]
}

const MINUTE: Duration = Duration::from_mins(1);

#[test]
fn a_seed_gives_one_schedule_and_another_seed_another() {
    let of = |seed| schedule(kinds(), 5, seed, MINUTE);
    assert_eq!(of(1), of(1));
    assert_ne!(of(1), of(2));
}

#[test]
fn faults_come_within_the_time_every_kind_and_some_together() {
    let (mut met, mut all) = (0, 0);
    for seed in 0..50 {
        let time = Duration::from_mins(4);
        let steps = schedule(kinds(), 5, seed, time);
        let mut last: Option<&ScheduledFault> = None;
        for step in &steps {
            assert!(
                step.from >= LEAD && step.until > step.from,
                "{seed}: {step:?}"
            );
            assert!(step.until + LEAD <= time, "{seed}: {step:?}");
            if let Some(last) = last.filter(|last| last.until > step.from) {
                assert!(
                    last.kind.may_overlap(step.kind),
                    "{seed}: {last:?} {step:?}"
                );
                assert!(last.from < step.from && last.until == step.until, "{seed}");
                met += 1;
            }
            last = Some(step);
        }
        all += steps.len();
        for kind in kinds() {
            assert!(steps.iter().any(|s| s.kind == *kind), "{seed}: {kind:?}");
        }
    }
    assert!(
        met * 10 > all && met * 2 < all,
        "{met} of {all} met another"
    );
    assert_eq!(schedule(&[], 5, 1, MINUTE), []);
}

#[test]
fn a_partition_never_cuts_all_links_of_the_cluster() {
    for seed in 0..200 {
        for step in schedule(&[FaultKind::Partition], 5, seed, MINUTE) {
            let InjectedFault::Links(pairs, treatment) = step.fault else {
                panic!("{:?} is done to links", step.kind);
            };
            assert_eq!(treatment, Treatment::Cut);
            assert!((6..=16).contains(&pairs.len()), "{seed}: {pairs:?}");
            assert!(pairs.iter().all(|(a, b)| a != b && *a < 5 && *b < 5));
        }
    }
}

/// An hour of all faults has at least twelve such kills, and the first twelve all differ.
#[test]
fn every_role_is_killed_at_every_moment_of_a_change_in_a_long_run() {
    for seed in 0..20 {
        let steps = schedule(kinds(), 5, seed, 60 * MINUTE);
        let kills = steps.iter().filter_map(|step| {
            let InjectedFault::Change(_, Some(fault)) = &step.fault else {
                return None;
            };
            let kill = fault.kill.filter(|_| fault.cut.is_empty());
            kill.map(|role| (role, fault.when))
        });
        let met: BTreeSet<_> = kills.take(12).collect();
        assert_eq!(met.len(), 12, "{seed}: {met:?}");
    }
}

/// Applies one commit. No node takes part twice.
fn apply(inside: &mut BTreeSet<usize>, changes: &[MembershipChange]) {
    let before = inside.clone();
    for new in changes.iter().filter_map(|change| change.joining()) {
        assert!(inside.insert(new), "{changes:?}");
    }
    for old in changes.iter().filter_map(|change| change.departing()) {
        assert!(before.contains(&old) && inside.remove(&old), "{changes:?}");
    }
}

#[test]
fn three_nodes_are_reshaped_to_six_and_down_to_two() {
    let (mut inside, mut sizes) = ((0..3).collect(), Vec::new());
    for step in schedule(&[FaultKind::Reshape], 3, 1, 2 * MINUTE) {
        let InjectedFault::Reshape(changes) = &step.fault else {
            panic!("{step:?}");
        };
        apply(&mut inside, changes);
        sizes.push(inside.len());
    }
    assert_eq!(sizes[0], 6);
    assert_eq!(BTreeSet::from_iter(sizes), BTreeSet::from([2, 3, 6]));
}

/// Faults hit only members, and only non-members join.
#[test]
fn only_members_are_hit_and_only_others_join() {
    let (mut struck, mut changes) = (0, 0);
    for seed in 0..100 {
        let mut inside: BTreeSet<usize> = (0..5).collect();
        for step in schedule(kinds(), 5, seed, 5 * MINUTE) {
            match &step.fault {
                InjectedFault::Kill(n)
                | InjectedFault::Crash(n, _)
                | InjectedFault::Pause(n)
                | InjectedFault::Wipe(n)
                | InjectedFault::Restart(n)
                | InjectedFault::Steer(n)
                | InjectedFault::Machine(n, _)
                | InjectedFault::Clock(n, _) => {
                    assert!(inside.contains(n), "{seed}: {step:?}");
                }
                InjectedFault::Links(pairs, _) => {
                    assert!(!pairs.is_empty(), "{seed}: {step:?}");
                }
                InjectedFault::RestartStorm
                | InjectedFault::Blackout
                | InjectedFault::Disaster(_) => {}
                InjectedFault::Change(change, fault) => {
                    changes += 1;
                    struck += usize::from(fault.is_some());
                    apply(&mut inside, &[*change]);
                }
                InjectedFault::Reshape(several) => apply(&mut inside, several),
            }
            assert!((4..=8).contains(&inside.len()), "{seed}: {inside:?}");
        }
    }
    assert!(struck > 300 && changes > struck, "{struck} of {changes}");
}
