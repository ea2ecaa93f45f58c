//! Requests that meet the intent of a transaction, and the checks of a transaction.

use super::*;
use crate::dynamo::quorum::LockRefusal;
use crate::dynamo::update::IntentStep;
use crate::dynamo::version::{Intent, Ledger, TransactionMarks};

fn marked(intent: Option<u128>, aborts: u64) -> State {
    let intent = intent.map(|id| Intent {
        id,
        anchor: "anchor".into(),
        at: 0,
        effects: "".into(),
    });
    let marks = TransactionMarks {
        intent,
        aborts,
        ..TransactionMarks::default()
    };
    State {
        ledger: Some(Arc::new(Ledger {
            marks,
            ..Ledger::default()
        })),
        ..State::default()
    }
}

impl PlayedRequest {
    /// A majority shows this state at first hand.
    fn finds(&mut self, state: &State) -> String {
        let header = CopyHeader {
            promise: PRESENT,
            stamp: stamp(PRESENT, 1),
            is_first_hand: true,
        };
        let [_, last] = ["a", "b"].map(|owner| {
            let (owner, outcome) = (id(owner), Ok((header, Some(state.clone()))));
            self.handle(|round| StrongEvent::Looked {
                round,
                owner,
                outcome,
            })
        });
        last
    }

    fn check(version: u64) -> Self {
        let operation =
            WriteOperation::of_step(Key::new("k".into()).unwrap(), IntentStep::Check { version });
        Self::start_with((operation, StrongGoal::Write), None, &[])
    }
}

#[test]
fn p21_a_read_waits_for_the_intent_that_it_meets_but_not_for_a_later_one() {
    for later in [None, Some(2)] {
        let mut read = PlayedRequest::read();
        for millis in [10, 20] {
            assert_eq!(read.finds(&marked(Some(1), 0)), "");
            assert_eq!(read.wakes(millis), "look a; look b");
        }
        assert_eq!(read.finds(&marked(later, 0)), "answer");
    }
}

#[test]
fn a_read_ends_an_intent_only_when_the_holder_calls_it_abandoned() {
    let mut read = PlayedRequest::read();
    for (millis, fault, next) in [
        (100, Fault::Locked(LockRefusal::Later), ""),
        (200, Fault::Abandoned, "resolve"),
    ] {
        read.wakes(millis);
        assert_eq!(read.finds(&marked(Some(1), 0)), "look a");
        assert_eq!(read.shows("a", stamp(PRESENT, 1), true), "decide c");
        assert_eq!(read.decides(Err(fault)), next);
    }
    assert_eq!(read.wakes(300), "");
    read.handle(|_| StrongEvent::Resolved(Ok(())));
    assert_eq!(read.wakes(400), "look a");
}

#[test]
fn a_request_fails_without_an_effect_if_the_anchor_of_an_intent_has_no_majority() {
    let mut write = PlayedRequest::write(None, &[]);
    assert_eq!(write.decides(Err(Fault::Abandoned)), "resolve");
    write.wakes(1500);
    let failure = Failure::DeadlineExceeded(Applied::Unknown);
    assert_eq!(
        write.handle(|_| StrongEvent::Resolved(Err(failure))),
        "No, "
    );
}

#[test]
fn p21_a_check_passes_only_without_an_intent_and_with_the_version_that_was_read() {
    let version = marked(None, 0).strong_version();
    assert_eq!(
        PlayedRequest::check(version).finds(&marked(None, 0)),
        "answer"
    );
    assert_eq!(
        PlayedRequest::check(version).finds(&marked(Some(1), 0)),
        "No, "
    );

    // The version that was read may be one that only the holder has, so the holder first sends its state to the others.
    for (afterwards, outcome) in [(0, "answer"), (1, "No, ")] {
        let mut check = PlayedRequest::check(version);
        check.finds(&marked(None, 1));
        assert_eq!(check.shows("a", stamp(PRESENT, 1), true), "decide c");
        assert_eq!(check.decides(Ok(stamp(PRESENT, 2))), "store a b");
        assert_eq!(check.stores("a", Ok(())), "look a; look b");
        assert_eq!(check.finds(&marked(None, afterwards)), outcome);
    }
}
