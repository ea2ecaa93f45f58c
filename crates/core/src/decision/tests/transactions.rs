//! What the calls of a transaction do with a record.

use super::*;
use crate::dynamo::command::{HeldValue, LockReport};
use crate::dynamo::quorum::LockRefusal;
use crate::dynamo::update::{LockCall, LockHolder, LockStep};
use crate::executor::{ExecutorHooks, RecordCopy, content};

impl DecidingNode {
    pub(super) fn serve(
        &mut self,
        now: u64,
        step: LockStep,
        commands: &[KeyCommand],
    ) -> Result<(Vec<Returned>, LockReport), Fault> {
        let holder = LockHolder {
            age: (0, 0),
            attempt: 0,
        };
        let mut write = request(now, WriteOp::Commands(commands.to_vec()));
        (write.read, write.terms.lock) = (PriorRead::Skipped, Some(LockCall::new(holder, step)));
        let DecideReply::Applied(mut applied) = self.decide_request(now, &write)? else {
            panic!("refused")
        };
        let Some(Returned::Lock(report)) = applied.returned.pop() else {
            panic!("no report")
        };
        Ok((applied.returned, *report))
    }

    fn lock(&mut self, now: u64) -> LockReport {
        self.serve(
            now,
            LockStep::Take {
                most_bytes: usize::MAX,
            },
            &[],
        )
        .unwrap()
        .1
    }

    fn shown(&self, now: u64) -> Option<HeldValue> {
        content(&self.record.state.at(now)).map(|it| it.value)
    }
}

fn any_command(random: &mut Rng) -> KeyCommand {
    let members = (0..random.usize(1..12)).map(|_| {
        (
            name(random.usize(..20)),
            Score::new(random.u8(..9).into()).unwrap(),
        )
    });
    let mut change = ScoreChange {
        members: members.collect(),
        ..ScoreChange::default()
    };
    match random.u8(..12) {
        0 => KeyCommand::Delete,
        1 => KeyCommand::PopRanks(2, random.bool()),
        2 => KeyCommand::RemoveSpan(RankSpan::Ranks(1, 2)),
        3 | 4 => KeyCommand::Rank(RankQuery::all(RankSpan::Ranks(0, 5))),
        5 => KeyCommand::ExpireIn(random.u64(..4), ExpiryCondition::default()),
        6 => KeyCommand::Read,
        7 => {
            change.members.truncate(1);
            KeyCommand::Score(ScoreChange {
                adds: true,
                ..change
            })
        }
        _ => KeyCommand::Score(change),
    }
}

/// The calls arrive long after the transaction's time, when its short lifetimes have ended.
#[test]
fn p18_a_copy_a_trial_and_their_commit_do_what_the_commands_do_at_the_time_of_the_transaction() {
    for seed in seeds(40) {
        let mut random = Rng::with_seed(seed);
        let (mut direct, mut node) = (
            DecidingNode::new(1, NO_ROWS),
            DecidingNode::new(1, SMALL_ROWS),
        );
        for at in 1..12 {
            let commands: Vec<_> = (0..4).map(|_| any_command(&mut random)).collect();
            let expected = direct
                .apply(at, WriteOp::Commands(commands.clone()))
                .returned;
            let LockReport { version, state, .. } = node.lock(at);
            let mut copy = RecordCopy::new(decode_state_or_excerpt(&state.unwrap()).unwrap(), at);
            let mut around = ExecutorHooks {
                effects: Some(Vec::new()),
                ..ExecutorHooks::default()
            };
            let each = commands
                .chunks(1)
                .flat_map(|one| copy.run(one, &|it| it, &mut around));
            assert_eq!(each.collect::<Vec<_>>(), expected, "{seed}");
            let (tried, report) = node
                .serve(at + 99, LockStep::Try { at }, &commands)
                .unwrap();
            assert_eq!(
                (tried, Some(&report.effects)),
                (expected, around.effects.as_ref()),
                "{seed}"
            );
            node.serve(at + 99, LockStep::Commit { at, version }, &report.effects)
                .unwrap();
            assert_eq!(node.shown(at), direct.shown(at), "{seed}");
        }
    }
}

#[test]
fn p18_a_commit_needs_the_record_that_was_read_and_removes_nothing_that_a_merge_has_brought() {
    for sizes in [NO_ROWS, SMALL_ROWS] {
        let (mut node, mut other) = (DecidingNode::new(1, sizes), DecidingNode::new(2, sizes));
        other.apply(1, counters(9));
        node.merge(&other.record.state);
        let (
            LockReport {
                version,
                state: read,
                ..
            },
            at,
        ) = (node.lock(2), 2);
        other.apply(3, patch(0, SlotEdit::Add(5)));
        node.merge(&other.record.state);
        let refused = node.serve(4, LockStep::Commit { at, version }, &[KeyCommand::Delete]);
        assert_eq!(refused, Err(Fault::Locked(LockRefusal::Changed)));
        node.serve(5, LockStep::Resolve { at, read }, &[KeyCommand::Delete])
            .unwrap();
        assert_eq!(
            node.shown(5),
            Some(HeldValue::Map(vec![(name(0), "5".into())]))
        );
    }
}

#[test]
fn p18_an_owner_learns_what_a_quorum_knows_before_it_reports_a_locked_key() {
    let (mut node, mut other) = (DecidingNode::new(1, NO_ROWS), DecidingNode::new(2, NO_ROWS));
    other.apply(1, counters(1));
    let (holder, step) = (
        LockHolder {
            age: (0, 0),
            attempt: 0,
        },
        LockStep::Take { most_bytes: 0 },
    );
    let mut write = request(2, WriteOp::Commands(Vec::new()));
    write.terms.lock = Some(LockCall::new(holder, step));
    write.read = PriorRead::Compared(other.record.state.context.clone());
    assert_eq!(node.decide_request(2, &write), Err(Fault::Behind));
    write.read = PriorRead::Merged(other.record.state.clone().into());
    node.decide_request(2, &write).unwrap();
    assert_eq!(node.record.state, other.record.state);
}

#[test]
fn a_lock_a_trial_and_a_commit_read_few_rows_of_a_large_record() {
    let (mut node, add) = (
        DecidingNode::new(1, SMALL_ROWS),
        [KeyCommand::Add(Some(name(7)), 1)],
    );
    node.apply(1, counters(300));
    (node.record.rows_read, node.room) = (0, Some(0));
    let version = node
        .serve(2, LockStep::Take { most_bytes: 99 }, &[])
        .unwrap()
        .1
        .version;
    for step in [LockStep::Try { at: 2 }, LockStep::Commit { at: 2, version }] {
        assert_eq!(node.serve(2, step, &add).unwrap().0, [Returned::Number(2)]);
    }
    assert!(node.record.rows_read <= 4, "{}", node.record.rows_read);
}

#[test]
fn p18_a_lock_without_its_record_tells_what_a_delete_will_return() {
    let mut told = 0;
    for seed in seeds(40) {
        let mut random = Rng::with_seed(seed);
        let sizes = if random.bool() { NO_ROWS } else { SMALL_ROWS };
        let mut node = DecidingNode::new(1, sizes);
        for now in 1..12 {
            let command = if now % 4 == 0 {
                expire_in(3)
            } else {
                any_command(&mut random)
            };
            node.apply(now, WriteOp::Commands(vec![command]));
            let (_, report) = (node.serve(now, LockStep::Take { most_bytes: 0 }, &[])).unwrap();
            for at in now..now + 5 {
                let Some(until) = report.lasts_until.filter(|it| *it == 0 || *it > at) else {
                    continue;
                };
                let tried = node.serve(now, LockStep::Try { at }, &[KeyCommand::Delete]);
                let (returned, report) = tried.unwrap();
                assert_eq!(returned, [Returned::Number((until > 0).into())], "{seed}");
                assert_eq!(report.effects.len(), usize::from(until > 0), "{seed}");
                told += 1;
            }
        }
    }
    assert!(told > 0);
}
