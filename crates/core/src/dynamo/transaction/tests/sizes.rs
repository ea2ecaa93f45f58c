//! Transactions that delete many keys.

use super::*;

const DELETE: &[KeyCommand] = &[KeyCommand::Delete];
const MOST_KEYS: usize = TRANSACTION_KEYS + DELETED_KEYS;

/// What follows a run that reads and deletes so many undeclared keys, and the extra time that its leader then has.
fn after_run(
    most_keys: usize,
    [reads, deletes]: [usize; 2],
    name_bytes: usize,
) -> (RoundStep<()>, Duration) {
    let mut queues = TransactionQueues::default();
    let id = queues.push(KeySet::default(), ()).unwrap();
    let locks_for = |_: &KeySet, (): &()| TransactionMachine::new((1, 0), [].into(), LEASE);
    let (mut round, mut locks) = TransactionRound::begin(id, &mut queues, locks_for).unwrap();
    let mut run = round.begin_run(&locks, 1);
    run.most_keys = most_keys;
    for n in 0..reads + deletes {
        let commands: &[_] = if n < reads {
            &[KeyCommand::Read]
        } else {
            DELETE
        };
        run.route(&key(&format!("{n:<name_bytes$}")), commands, &locks);
    }
    let stop = match round.ran(&mut run, &queues) {
        MemberEnd::Stopped(stop) => stop,
        MemberEnd::Kept | MemberEnd::Left => round.end_run(&mut run, |_| true).unwrap_err(),
    };
    let next = round.provide(stop, (&run, &mut locks), |_| None);
    assert_eq!(locks.deadline, LEASE + round.extra_time);
    (next, round.extra_time)
}

#[test]
fn only_deleted_keys_may_exceed_the_usual_limit_and_they_bring_more_time() {
    let few = after_run(TRANSACTION_KEYS, [1, TRANSACTION_KEYS - 1], 1);
    assert_eq!(few, (RoundStep::RunAgain, Duration::ZERO));
    let many = after_run(MOST_KEYS, [TRANSACTION_KEYS, DELETED_KEYS], 1);
    assert_eq!(many, (RoundStep::RunAgain, MANY_KEYS_TIME));
    for (most_keys, counts, name_bytes) in [
        (TRANSACTION_KEYS, [1, TRANSACTION_KEYS], 1),
        (MOST_KEYS, [TRANSACTION_KEYS + 1, 0], 1),
        (MOST_KEYS, [0, MOST_KEYS + 1], 1),
        (MOST_KEYS, [0, 17_000], 1000),
    ] {
        let refusal = RoundStep::Refuse(RoundRefusal::NotAtomic(TOO_MANY_KEYS));
        assert_eq!(after_run(most_keys, counts, name_bytes).0, refusal);
    }
}

#[test]
fn the_largest_transaction_fits_into_the_table_of_one_node() {
    let (mut node, machine) = (LockingNode::default(), transaction(1, "a"));
    for n in 0..MOST_KEYS {
        let call = machine.call(&key(&format!("{n:<150}")), TAKE, Vec::new());
        assert!(node.serve(&call).is_ok(), "{n}");
    }
}

#[test]
fn p18_a_delete_needs_no_trial_unless_the_value_may_have_expired() {
    for (lasts_until, routes, effects) in [
        (Some(0), "Deleted(false) Deleted(false)", 0),
        (Some(8), "Deleted(true) Deleted(false)", 1),
        (Some(7), "Owner Owner", 0),
        (None, "Owner Owner", 0),
    ] {
        let (mut node, mut locks) = (LockingNode::default(), transaction(1, "a"));
        let call = locks.call(&key("a"), TAKE, Vec::new());
        let mut answer = node.serve(&call).unwrap();
        let report = LockReport {
            bytes: 1 << 20,
            lasts_until,
            ..LockReport::default()
        };
        (answer.returned, answer.acks.home) = (vec![Returned::Lock(report.into())], 2);
        locks.replied(call, node.now, &Ok(answer));
        let mut run = TransactionRun::<()>::new(7, false, 0, 0);
        let found =
            [(); 2].map(|()| format!("{:?}", run.route(&key("a"), DELETE, &locks).unwrap()));
        assert_eq!(found.join(" "), routes);
        assert_eq!(run.effects(&key("a")).len(), effects);
    }
}
