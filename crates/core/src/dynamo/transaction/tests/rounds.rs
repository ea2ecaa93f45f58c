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
        loop {
            round.offer(queues, &mut locks);
            assert_eq!(self.advance(&mut locks, 0), "Run");
            let mut run = round.begin_run(&locks, 1);
            let mut kept = 0;
            let ended = loop {
                perform(round.member(queues).unwrap(), &mut run, &locks);
                match round.ran(&mut run, queues) {
                    MemberEnd::Kept => kept += 1,
                    MemberEnd::Left => {}
                    MemberEnd::Stopped(stop) => break Err(stop),
                }
                if !round.follow(&run, queues, &locks) {
                    break round.end_run(&mut run, |it| *it != key("distant"));
                }
            };
            if let Err(stop) = ended {
                if round.provide(stop, (&run, &mut locks), |_| None) == RoundStep::StartAgain {
                    self.release(&mut locks);
                }
                continue;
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
fn p18_followers_with_undeclared_keys_commit_with_their_leader_once_those_are_locked() {
    let (mut queues, id) = queue_of(&["+s ?x", "+s ?y", "+s ?z"]);
    let mut node = LockingNode::default();
    node.ask(8, "z", TAKE).unwrap();
    assert_eq!(node.round(&mut queues, id).unwrap(), "+s ?x, +s ?y");
    node.committed.sort();
    assert_eq!(node.committed, ["s", "x", "y"].map(key));
}

#[test]
fn p18_a_survey_locks_no_key_that_the_round_must_not_lock() {
    let all = ["+s ?x", "+s ?distant"];
    assert_eq!(rounds_of(&all), all);
}

/// The round of a refused leader still commits, to replicate what it has read.
#[test]
fn p18_a_survey_leaves_no_effect() {
    let (mut queues, id) = queue_of(&["+s ?x"]);
    let mut node = LockingNode::default();
    let (mut round, mut locks) = node.begin(&mut queues, id).unwrap();
    node.advance(&mut locks, 0);
    let mut run = round.begin_run(&locks, 1);
    perform("+s ?x", &mut run, &locks);
    round.ran(&mut run, &queues);
    assert!(round.end_run(&mut run, |_| true).is_err());
    run.finish(&mut locks);
    assert_eq!(node.advance(&mut locks, 0), "End(Ok(()))");
    assert!(node.committed.is_empty());
}

#[test]
fn a_survey_whose_followers_have_left_makes_the_next_one_short() {
    let (mut queues, id) = queue_of(&["+s ?x", "+s ?distant", "+s ?y", "+s ?z"]);
    LockingNode::default().round(&mut queues, id);
    assert_eq!(queues.width(id), 1);
}

impl LockingNode {
    /// Serves one step. Returns the keys that it asks for, or the key that it waits for.
    fn show_step(&mut self, locks: &mut TransactionMachine) -> String {
        let name = |key: &Key| String::from_utf8_lossy(key.as_bytes()).into_owned();
        match locks.step(self.now, 0, &self.gate) {
            TransactionStep::Await(wait) => format!("wait {}", name(&wait.key)),
            TransactionStep::Call(calls) => {
                let show = |call: &WriteOperation| match call.lock_step() {
                    Some(LockStep::End) => "release".to_owned(),
                    _ => name(&call.key),
                };
                let shown: Vec<String> = calls.iter().map(show).collect();
                self.answer(locks, calls);
                shown.join(" ")
            }
            step @ (TransactionStep::Pause(_) | TransactionStep::Run | TransactionStep::End(_)) => {
                format!("{step:?}")
            }
        }
    }

    /// Returns a queue whose first round has had to wait for `s`.
    fn after_contest(&mut self) -> (Queues, QueueId) {
        let (mut queues, id) = queue_of(&["a s"; 4]);
        self.ask(0, "s", TAKE).unwrap();
        let (round, mut locks) = self.begin(&mut queues, id).unwrap();
        let steps = [(); 3].map(|()| self.show_step(&mut locks));
        assert_eq!(steps, ["a s", "release", "wait s"]);
        self.ask(0, "s", LockStep::End).unwrap();
        assert_eq!(self.advance(&mut locks, 0), "Run");
        round.end(1, &mut queues, &locks);
        self.release(&mut locks);
        self.now += 2 * LEASE;
        (queues, id)
    }
}

#[test]
fn a_round_begins_with_a_wait_for_its_contested_key_until_that_is_found_free() {
    let mut node = LockingNode::default();
    let (mut queues, id) = node.after_contest();
    for was_locked in [true, false] {
        let (round, mut locks) = node.begin(&mut queues, id).unwrap();
        assert_eq!(node.show_step(&mut locks), "wait s");
        locks.woken(was_locked);
        assert_eq!(node.show_step(&mut locks), "a s");
        round.end(1, &mut queues, &locks);
        node.release(&mut locks);
    }
    let (_, mut locks) = node.begin(&mut queues, id).unwrap();
    assert_eq!(node.show_step(&mut locks), "a s");
}

#[test]
fn a_round_that_waits_with_its_locks_soon_notices_that_an_older_one_has_overtaken_it() {
    let mut node = LockingNode::default();
    let mut locks = transaction(5, "a s");
    node.ask(9, "s", TAKE).unwrap();
    assert_eq!(node.show_step(&mut locks), "a s");
    let TransactionStep::Await(wait) = locks.step(node.now, 0, &node.gate) else {
        panic!("it waits for a younger holder")
    };
    assert!(wait.longest < LONGEST_WAIT / 10);
    node.ask(9, "s", LockStep::End).unwrap();
    node.ask(1, "s", TAKE).unwrap();
    let steps = [(); 2].map(|()| node.show_step(&mut locks));
    assert_eq!(steps, ["s", "release"]);
}

/// The older round holds `a`. It may be about to release it, or it may be waiting for `s`.
#[test]
fn p18_a_round_asks_twice_for_the_key_of_an_older_one_and_then_waits_there_without_locks() {
    let mut node = LockingNode::default();
    let (mut queues, id) = node.after_contest();
    node.ask(1, "a", TAKE).unwrap();
    let (round, mut locks) = node.begin(&mut queues, id).unwrap();
    locks.woken(true);
    let steps = [(); 5].map(|()| node.show_step(&mut locks));
    assert_eq!(steps, ["a s", "", "a", "release", "wait a"]);
    round.end(1, &mut queues, &locks);
    let (_, mut locks) = node.begin(&mut queues, id).unwrap();
    assert_eq!(node.show_step(&mut locks), "wait a");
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
        round.ran(&mut run, &queues);
        let stop = round.end_run(&mut run, |_| true).unwrap_err();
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
