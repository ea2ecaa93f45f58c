//! Tests which transactions share a round.
//!
//! Each transaction is written as a text such as `a -b +c`, which declares these three keys. The
//! transaction removes from a key marked `-`, and adds to a key marked `+`. It uses a key marked `?`
//! without declaring it. A `!` makes the transaction slow.

use super::*;

type Queues = TransactionQueues<&'static str>;

fn push(queues: &mut Queues, text: &'static str) -> Option<QueueId> {
    let declared = text.split(' ').filter(|word| !word.starts_with(['?', '!']));
    let keys = declared.map(|word| key(word.trim_start_matches(['+', '-'])));
    queues.push(KeySet::new(keys.collect()), text)
}

fn queue_of(all: &[&'static str]) -> (Queues, QueueId) {
    let mut queues = Queues::default();
    let new: Vec<_> = all.iter().filter_map(|it| push(&mut queues, it)).collect();
    assert_eq!(new.len(), 1, "{all:?}");
    (queues, new[0])
}

fn perform(text: &str, run: &mut TransactionRun<()>, locks: &TransactionMachine) {
    for word in text.split(' ') {
        let name = word.trim_start_matches(['+', '-', '?']);
        if word == "!" {
            if !run.has_thread {
                run.stop(RunStop::NeedsThread);
            }
        } else if run.route(&key(name), &[], locks).is_some() && word != name {
            let effect = if word.starts_with('-') {
                KeyCommand::Delete
            } else {
                ADD
            };
            run.ran(&key(name), vec![effect]);
        }
    }
}

impl LockingNode {
    fn begin(
        &mut self,
        queues: &mut Queues,
        id: QueueId,
    ) -> Option<(TransactionRound, TransactionMachine)> {
        self.now += Duration::from_millis(1);
        let age = (self.now.as_millis().try_into().unwrap(), 1);
        TransactionRound::begin(id, queues, |keys, _| {
            TransactionMachine::new(age, (**keys).clone(), 10 * LEASE)
        })
    }

    fn release(&mut self, locks: &mut TransactionMachine) {
        for call in locks.release() {
            self.serve(&call).unwrap();
        }
    }

    /// Runs one round, and returns its transactions.
    fn round(&mut self, queues: &mut Queues, id: QueueId) -> Option<String> {
        let (mut round, mut locks) = self.begin(queues, id)?;
        'again: loop {
            round.offer(queues, &mut locks);
            assert_eq!(self.advance(&mut locks, 0), "Run");
            let (mut run, mut kept) = (round.begin_run(&locks, 1), 0);
            while kept == 0 || round.follow(&run, queues, &locks) {
                perform(round.member(queues).unwrap(), &mut run, &locks);
                match round.ran(&mut run, queues) {
                    MemberEnd::Kept => kept += 1,
                    MemberEnd::Left => {}
                    MemberEnd::Stopped(stop) => {
                        if round.provide(stop, (&run, &mut locks), |_| None)
                            == RoundStep::StartAgain
                        {
                            self.release(&mut locks);
                        }
                        continue 'again;
                    }
                }
            }
            run.finish(&mut locks);
            assert_eq!(self.advance(&mut locks, 0), "End(Ok(()))");
            let members = round.end(kept, queues, &locks);
            self.release(&mut locks);
            return Some(members.join(", "));
        }
    }
}

fn rounds_of(all: &[&'static str]) -> Vec<String> {
    let ((mut queues, id), mut node) = (queue_of(all), LockingNode::default());
    std::iter::from_fn(|| node.round(&mut queues, id)).collect()
}

#[test]
fn transactions_with_a_common_key_write_each_key_once() {
    let ((mut queues, id), mut node) = (
        queue_of(&["+s +a", "+s +b", "+b c"]),
        LockingNode::default(),
    );
    assert!(push(&mut queues, "+x +y").is_some());
    assert_eq!(node.round(&mut queues, id).unwrap(), "+s +a, +s +b, +b c");
    node.committed.sort();
    assert_eq!(node.committed, ["a", "b", "s"].map(key));
    assert!(["a", "b", "c", "s"].iter().all(|it| node.takes_write(it)));
    assert_eq!(node.round(&mut queues, id), None);
    assert!(push(&mut queues, "+s").is_some());
}

#[test]
fn p18_a_follower_that_needs_more_leaves_without_an_effect_and_keeps_its_order() {
    let all = ["+s a", "+s +b ?x", "s b", "+s +c !", "+s ?x", "+s d"];
    let ((mut queues, id), mut node) = (queue_of(&all), LockingNode::default());
    assert_eq!(node.round(&mut queues, id).unwrap(), "+s a, +s d");
    assert_eq!(node.committed, [key("s")]);
    assert_eq!(rounds_of(&all)[1..], ["+s +b ?x, s b, +s ?x", "+s +c !"]);
}

#[test]
fn only_a_leader_gets_a_thread_and_quick_ones_follow_it() {
    assert_eq!(
        rounds_of(&["+s !", "+s", "+s !", "+s"]),
        ["+s !, +s", "+s !, +s"]
    );
}

#[test]
fn a_follower_does_not_wait_for_its_key_and_does_not_claim_it() {
    let ((mut queues, id), mut node) = (
        queue_of(&["+s +a", "+s +b", "+s +c"]),
        LockingNode::default(),
    );
    node.ask(8, "b", TAKE).unwrap();
    assert_eq!(node.round(&mut queues, id).unwrap(), "+s +a, +s +c");
    node.ask(8, "b", COMMIT).unwrap();
    assert_eq!(node.ask(9, "b", TAKE), Ok(()));
}

#[test]
fn the_others_go_on_without_a_leader_that_waits_for_a_key_of_its_own() {
    let ((mut queues, id), mut node) = (
        queue_of(&["+s +a", "+s +b", "+a +c"]),
        LockingNode::default(),
    );
    node.ask(0, "a", TAKE).unwrap();
    let (round, mut locks) = node.begin(&mut queues, id).unwrap();
    assert_eq!(node.advance(&mut locks, 10), "waits");
    let new = round.split(&mut queues, &locks).unwrap();
    assert_eq!(round.split(&mut queues, &locks), None);
    assert_eq!(
        [push(&mut queues, "+s +d"), push(&mut queues, "+s +a")],
        [None; 2]
    );
    assert_eq!(node.round(&mut queues, new).unwrap(), "+s +b, +s +d");
}

#[test]
fn a_contested_key_is_asked_for_alone_until_it_is_found_free() {
    let ((mut queues, id), mut node) = (queue_of(&["a s", "b s", "c s"]), LockingNode::default());
    node.ask(0, "s", TAKE).unwrap();
    let asked: Vec<usize> = (0..3)
        .map(|_| {
            let (round, mut locks) = node.begin(&mut queues, id).unwrap();
            let TransactionStep::Call(calls) = locks.step(node.now, 0, &node.gate) else {
                panic!()
            };
            for call in calls.clone() {
                let outcome = node.serve(&call).map_err(Failure::Locked);
                locks.replied(call, node.now, &outcome);
            }
            round.end(1, &mut queues, &locks);
            node.release(&mut locks);
            node.now += LEASE;
            calls.len()
        })
        .collect();
    assert_eq!(asked, [2, 1, 2]);
}

#[test]
fn p18_a_move_shares_no_commit_with_an_addition_to_its_source_or_a_removal_from_its_target() {
    for (all, rounds) in [
        (["-a +b", "-a +b"], 1),
        (["-a +b", "-c +b"], 1),
        (["-a b", "+a +b"], 1),
        (["-a +b", "-b +a"], 2),
        (["-a +b", "-b +c"], 2),
        (["-b +c", "-a +b"], 2),
        (["-a +b", "+a"], 2),
        (["+a", "-a +b"], 2),
        (["-a +b", "-b"], 2),
        (["-b", "-a +b"], 2),
    ] {
        assert_eq!(rounds_of(&all).len(), rounds, "{all:?}");
    }
}

#[test]
fn p18_a_source_is_written_last_even_if_it_then_gets_a_lifetime() {
    let (mut node, mut machine) = (LockingNode::default(), transaction(1, "a b"));
    node.advance(&mut machine, 0);
    let renewal = KeyCommand::ExpireIn(9, <_>::default());
    machine.write(
        1,
        [
            (key("a"), vec![KeyCommand::Delete, renewal]),
            (key("b"), vec![ADD]),
        ]
        .into(),
    );
    node.advance(&mut machine, 0);
    assert_eq!(node.committed, ["b", "a"].map(key));
}

#[test]
fn a_script_that_names_new_keys_in_each_run_is_not_atomic() {
    let ((mut queues, id), mut node) = (queue_of(&["a"]), LockingNode::default());
    let (mut round, mut locks) = node.begin(&mut queues, id).unwrap();
    let steps = ["?x", "?y", "?z"].map(|text| {
        node.advance(&mut locks, 0);
        let mut run = round.begin_run(&locks, 1);
        perform(text, &mut run, &locks);
        let MemberEnd::Stopped(stop) = round.ran(&mut run, &queues) else {
            panic!()
        };
        round.provide(stop, (&run, &mut locks), |_| None)
    });
    let refusal = RoundRefusal::NotAtomic("each run of it names further keys, such as by TIME");
    assert_eq!(
        steps,
        [
            RoundStep::RunAgain,
            RoundStep::RunAgain,
            RoundStep::Refuse(refusal)
        ]
    );
}

#[test]
fn p18_with_the_strict_order_effects_become_visible_in_turn_under_their_locks() {
    let ((mut queues, id), mut node) = (
        queue_of(&["+a +i +i +b +i c", "+a"]),
        LockingNode::default(),
    );
    let (mut round, mut locks) = node.begin(&mut queues, id).unwrap();
    node.advance(&mut locks, 0);
    let mut run = round.begin_run(&locks, 1);
    run.keep_order();
    perform(round.member(&queues).unwrap(), &mut run, &locks);
    assert_eq!(round.ran(&mut run, &queues), MemberEnd::Kept);
    assert!(!round.follow(&run, &queues, &locks));
    run.finish(&mut locks);
    let mut written = Vec::new();
    while let TransactionStep::Call(calls) = locks.step(node.now, 0, &node.gate) {
        let [call] = <[_; 1]>::try_from(calls).unwrap();
        let (outcome, count) = (
            node.serve(&call).map_err(Failure::Locked),
            call.op.commands().len(),
        );
        written.push((
            call.key.clone(),
            count,
            node.ask(9, "i", LockStep::TakeFree { most_bytes: 0 })
                .is_ok(),
        ));
        locks.replied(call, node.now, &outcome);
    }
    let expected = [
        ("a", 1, false),
        ("i", 2, false),
        ("b", 1, false),
        ("i", 1, true),
    ];
    assert_eq!(
        written,
        expected.map(|(name, count, is_free)| (key(name), count, is_free))
    );
}

#[test]
fn p14_a_multi_releases_a_lock_after_a_key_that_it_adds_to_and_removes_from() {
    let (mut node, mut locks) = (LockingNode::default(), transaction(1, "a lock z"));
    node.advance(&mut locks, 0);
    let mut run = TransactionRun::new(1, false, 0, 0);
    run.remove_last();
    perform("+z -z +a -lock", &mut run, &locks);
    run.finish(&mut locks);
    node.advance(&mut locks, 0);
    assert_eq!(node.committed, ["a", "z", "lock"].map(key));
}
