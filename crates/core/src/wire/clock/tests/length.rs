//! A node accepts every clock that it hands out, whatever the history of the key.

use super::*;
use crate::dynamo::record::{Body, State, TimeAndLimits, sync};
use crate::dynamo::update::WriteOp;
use crate::dynamo::update::{DecideRequest, Decided, WriteKind, decide};

/// More writers than fit a token.
const MANY: u64 = 600;

/// The clock after its way to a client and back.
#[track_caller]
fn returned(clock: &Clock) -> Clock {
    let token = codec().encode(&key("k"), clock);
    codec().decode(&key("k"), &token).unwrap()
}

/// A write by this writer. Each has a request of its own, which is remembered.
fn write(state: &State, by: WriterId, kind: WriteKind, seen: &Clock) -> Decided {
    let n = state.context.highest(by);
    let id = u128::from(by.incarnation.0) << 64 | u128::from(n);
    let op = WriteOp::whole(kind, Body::Value("1".into()));
    let mut write = DecideRequest::new(op, returned(seen), RequestId { id, fingerprint: 0 });
    write.remember = Some(Reason::Keyed);
    decide(state, Some(by), &write, TimeAndLimits::NONE, || by).unwrap()
}

/// A state that is empty, but for the context of many replaced writes.
fn with_long_history() -> State {
    let vector = (1..=MANY).map(|n| (writer(n, n << 16), 1000));
    State {
        context: Context::from_parts(vector.collect(), Vec::new()),
        ..State::default()
    }
}

/// A crash, a lost disk, a new owner and a fallback all continue a record under a new writer.
#[test]
fn a_key_can_be_read_and_replaced_however_many_writers_have_written_it() {
    let mut state = with_long_history();
    // Actors that rank below and above all others.
    for (n, ordinal) in (MANY + 1..).zip([1, u64::MAX, 2, 3]) {
        let read = Clock::of(&state);
        let written = write(&state, writer(n, ordinal), WriteKind::Put, &read);
        assert_eq!(written.state.siblings.len(), 1);
        assert!(returned(&written.answer).seen.covers(written.dot));
        assert!(written.state.context.covers_all(&state.context));
        state = written.state;
    }
}

#[test]
fn p7_a_value_that_a_short_clock_leaves_out_does_not_come_back() {
    let (first, second, third) = (
        writer(MANY + 1, 1),
        writer(MANY + 2, 1),
        writer(MANY + 3, 1),
    );
    let old = write(
        &with_long_history(),
        first,
        WriteKind::Put,
        &Clock::default(),
    );
    let current = write(&old.state, second, WriteKind::Put, &old.answer).state;
    let read = Clock::of(&current);
    assert!(!read.seen.covers(old.dot));
    // A replica that has missed the second write applies the delete.
    let deleted = write(&old.state, third, WriteKind::Delete, &read).state;
    assert!(!sync(&sync(&deleted, &current), &old.state).is_live());
}

/// Each writer's dots have gaps, so each is an entry of its own.
#[test]
fn the_clocks_of_two_writers_that_never_read_stop_growing() {
    let (mut state, mut clocks) = (State::default(), [Clock::default(), Clock::default()]);
    for _ in 0..300 {
        for clock in &mut clocks {
            let written = write(&state, writer(1, 1), WriteKind::Put, clock);
            (state, *clock) = (written.state, written.answer);
        }
        assert_eq!(state.siblings.len(), 2);
    }
    assert_eq!(clocks.map(|clock| clock.seen.entries()), [256, 256]);
}

/// Merges have no limit on the number of values.
#[test]
fn more_concurrent_values_than_a_token_can_name_are_merged_in_steps() {
    let blind = |n| {
        let by = writer(n, n << 16);
        write(&State::default(), by, WriteKind::Put, &Clock::default()).state
    };
    let mut state = State::default();
    for one in (1..=MANY).map(blind) {
        state.context.join(&one.context);
        state.siblings.extend(one.siblings);
    }
    for _ in 0..2 {
        let read = Clock::of(&state);
        state = write(&state, writer(MANY + 1, 1), WriteKind::Put, &read).state;
    }
    assert!(state.siblings.len() <= 2, "{}", state.siblings.len());
}
