//! The steps of a transaction on several strong keys, at the holder of one of them.

use super::*;
use crate::dynamo::update::{IntentStep, LockCall, LockHolder, LockStep};
use crate::wire::state::{decode_state, encode_state, is_deleted};

const ID: u128 = 77;
const ADD: KeyCommand = KeyCommand::Add(None, 10);
const APPLY: IntentStep = IntentStep::End {
    id: ID,
    applies: true,
};
const ABORT: IntentStep = IntentStep::Abort { id: ID };

fn commit() -> IntentStep {
    IntentStep::Commit {
        unlocks: false,
        id: ID,
        others: vec!["other".into()],
    }
}

fn prepare(holder: &DecidingNode) -> IntentStep {
    let version = holder.record.state.strong_version();
    IntentStep::Prepare {
        id: ID,
        anchor: "k".into(),
        at: NOW,
        version,
        finished: Vec::new(),
    }
}

impl HolderAttempt {
    /// Returns the results of a step, or `None` if it is refused.
    fn step(
        self,
        holder: &mut DecidingNode,
        step: IntentStep,
        effects: &[KeyCommand],
    ) -> Option<Vec<Returned>> {
        let mut write = request(self.now, WriteOp::Commands(effects.to_vec()));
        write.terms.lock = Some(LockCall::new(LockHolder::default(), LockStep::Intent(step)));
        let DecideReply::Applied(applied) = self.send(holder, write).unwrap() else {
            return None;
        };
        Some(applied.returned)
    }

    fn passes(self, holder: &mut DecidingNode, step: IntentStep) -> bool {
        let is_prepare = matches!(step, IntentStep::Prepare { .. });
        self.step(holder, step, &Vec::from_iter(is_prepare.then_some(ADD)))
            .is_some()
    }

    fn finds_verdict(self, holder: &mut DecidingNode) -> bool {
        self.step(holder, ABORT, &[]).unwrap()[0] == Returned::Number(1)
    }
}

/// The holder of a key with the value 1.
fn holder() -> DecidingNode {
    let [mut a, b, _] = three(NO_ROWS);
    first(1, 1).with(&b).increment(&mut a);
    a
}

fn prepared() -> DecidingNode {
    let mut holder = holder();
    let step = prepare(&holder);
    assert!(first(1, 2).passes(&mut holder, step));
    holder
}

#[test]
fn p21_an_intent_stops_other_requests_and_is_applied_once_or_dropped() {
    for (applies, next) in [(true, 12), (false, 2)] {
        let mut holder = prepared();
        assert_eq!(first(1, 3).run(&mut holder, ADD), Err(Fault::Abandoned));
        let of_another = IntentStep::End {
            id: ID + 1,
            applies,
        };
        assert!(first(1, 4).passes(&mut holder, of_another) && holder.record.state.is_open());
        for request in [5, 6] {
            assert!(first(1, request).passes(&mut holder, IntentStep::End { id: ID, applies }));
        }
        assert_eq!(first(1, 7).increment(&mut holder).0, next);
    }
}

#[test]
fn p21_a_prepare_is_refused_after_a_write_and_beside_another_intent_but_not_after_a_takeover() {
    let mut holder = holder();
    let stale = prepare(&holder);
    first(1, 2).increment(&mut holder);
    assert!(!first(1, 3).passes(&mut holder, stale));

    let (step, mut next) = (prepare(&holder), DecidingNode::new(2, NO_ROWS));
    assert!(first(2, 4).with(&holder).passes(&mut next, step.clone()));
    assert!(first(2, 5).passes(&mut next, step), "a repetition");
    let version = next.record.state.strong_version();
    let other = IntentStep::Prepare {
        id: ID + 1,
        anchor: "k".into(),
        at: NOW,
        version,
        finished: Vec::new(),
    };
    assert!(!first(2, 6).passes(&mut next, other));
}

#[test]
fn p21_exactly_one_of_the_commit_and_an_abort_wins() {
    let mut holder = prepared();
    assert!(!first(1, 3).finds_verdict(&mut holder));
    assert!(!first(1, 4).passes(&mut holder, commit()));
    assert_eq!(first(1, 5).increment(&mut holder).0, 2);

    let mut holder = prepared();
    assert!(first(1, 3).passes(&mut holder, commit()));
    assert!(first(1, 4).finds_verdict(&mut holder));
    first(1, 5).run(&mut holder, KeyCommand::Delete).unwrap();
    assert!(
        first(1, 6).finds_verdict(&mut holder),
        "it outlasts a delete"
    );
    assert!(
        first(1, 7).passes(&mut holder, IntentStep::Forget(vec![ID]))
            && !holder.record.state.is_open()
    );
    assert!(
        first(1, 3).again().passes(&mut holder, commit()),
        "its receipt outlasts the verdict"
    );
}

#[test]
fn p21_an_abort_stops_a_prepare_that_is_still_on_its_way() {
    let absent = DecidingNode::new(2, NO_ROWS);
    for mut holder in [holder(), DecidingNode::new(1, NO_ROWS)] {
        let late = prepare(&holder);
        assert!(!first(1, 2).with(&absent).finds_verdict(&mut holder));
        assert!(!first(1, 3).with(&absent).passes(&mut holder, late));
    }
}

#[test]
fn p21_a_record_with_an_intent_does_not_expire() {
    let [mut holder, other, _] = three(NO_ROWS);
    first(1, 1)
        .with(&other)
        .run(&mut holder, set_if_absent(100))
        .unwrap();
    let (step, renewal) = (
        prepare(&holder),
        KeyCommand::ExpireIn(1000, ExpiryCondition::default()),
    );
    assert!(first(1, 2).step(&mut holder, step, &[renewal]).is_some());
    assert!(
        first(1, 3)
            .at(NOW + 500)
            .passes(&mut holder, IntentStep::Inspect)
    );
    assert!(first(1, 4).at(NOW + 500).passes(&mut holder, APPLY));
    assert_eq!(holder.record.state.end(), Some(NOW + 1000));
}

#[test]
fn an_intent_on_a_large_record_travels_in_excerpts() {
    let [mut holder, mut other, _] = three(SMALL_ROWS);
    let many = add_members((0..50).map(|it| format!("member {it}")));
    let (_, whole) = first(1, 1).with(&other).run(&mut holder, many).unwrap();
    accept(&mut other, &whole).unwrap();
    let one = vec![add_members(["new".to_owned()].into_iter())];
    for (id, step, effects) in [(2, prepare(&holder), one), (3, APPLY, Vec::new())] {
        let mut write = request(NOW, WriteOp::Commands(effects));
        write.terms.lock = Some(LockCall::new(LockHolder::default(), LockStep::Intent(step)));
        let Ok(DecideReply::Applied(applied)) = first(1, id).send(&mut holder, write) else {
            panic!()
        };
        assert!(applied.is_excerpt);
        accept(
            &mut other,
            &decode_state_or_excerpt(&applied.state).unwrap(),
        )
        .unwrap();
        assert_eq!(other.record.state, holder.record.state);
    }
    assert_eq!(other.record.state.entries.items.len(), 51);
}

#[test]
fn marks_survive_their_encoding_and_an_absent_key_with_an_intent_is_not_taken_for_deleted() {
    let [mut holder, other, _] = three(NO_ROWS);
    let steps: [fn(&DecidingNode) -> IntentStep; 3] =
        [|_| IntentStep::Abort { id: 1 }, prepare, |_| commit()];
    for (request, step) in (1..).zip(steps) {
        let step = step(&holder);
        assert!(first(1, request).with(&other).passes(&mut holder, step));
        let encoded = encode_state(&holder.record.state);
        assert_eq!(decode_state(&encoded).unwrap(), holder.record.state);
        assert_eq!(is_deleted(&encoded), request == 1);
        for length in 0..encoded.len() {
            assert!(decode_state(&encoded.slice(..length)).is_err());
        }
    }
}
