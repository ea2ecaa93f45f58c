//! What holders and other owners do with the record of a strong key. Each test plays the coordinator.

mod intents;
mod paged;

use super::*;
use crate::dynamo::update::StrongCall;
use crate::dynamo::version::{Term, WriteStamp, receipt_id};

/// The era of the tests' ring, since which the key is strong.
const ERA: u64 = 5;
const NOW: u64 = 100_000;

/// One attempt of a request at a holder.
#[derive(Clone)]
struct HolderAttempt {
    term: u64,
    request: u128,
    attempt: u32,
    now: u64,
    compared: Option<State>,
    is_settled: bool,
}

fn first(term: u64, request: u128) -> HolderAttempt {
    HolderAttempt {
        term,
        request,
        attempt: 0,
        now: NOW,
        compared: None,
        is_settled: false,
    }
}

impl HolderAttempt {
    fn again(self) -> Self {
        Self {
            attempt: self.attempt + 1,
            ..self
        }
    }

    fn at(self, now: u64) -> Self {
        Self { now, ..self }
    }

    fn with(self, other: &DecidingNode) -> Self {
        let state = &other.record.state;
        Self {
            compared: Some(state.clone()),
            is_settled: other.record.is_first_hand || state.is_empty(),
            ..self
        }
    }

    fn run(
        self,
        holder: &mut DecidingNode,
        command: KeyCommand,
    ) -> Result<(Returned, State), Fault> {
        let write = request(self.now, WriteOp::Commands(vec![command]));
        let DecideReply::Applied(mut applied) = self.send(holder, write)? else {
            panic!("commands are never refused as a whole");
        };
        let state = decode_state_or_excerpt(&applied.state).unwrap();
        Ok((applied.returned.remove(0), state))
    }

    fn send(
        self,
        holder: &mut DecidingNode,
        mut write: DecideRequest,
    ) -> Result<DecideReply, Fault> {
        write.request.id = self.request;
        write.terms.strong = Some(Box::new(StrongCall {
            term: Term {
                era: ERA,
                number: self.term,
            },
            id: receipt_id(NOW, self.request),
            attempt: self.attempt,
            compared: self.compared,
            is_settled: self.is_settled,
            ..StrongCall::default()
        }));
        holder.decide_request(self.now, &write)
    }

    fn increment(self, holder: &mut DecidingNode) -> (i64, State) {
        match self.run(holder, KeyCommand::Add(None, 1)) {
            Ok((Returned::Number(sum), state)) => (sum, state),
            other => panic!("{other:?}"),
        }
    }
}

fn three(sizes: RowSizes) -> [DecidingNode; 3] {
    [1, 2, 3].map(|number| DecidingNode::new(number, sizes))
}

fn accept(owner: &mut DecidingNode, state: &State) -> Result<(), Fault> {
    (owner.record).edit(&key("k"), owner.sizes, &owner.cache, |it| {
        it.accept(state, Some(ERA))
    })
}

fn set_if_absent(lifetime: u64) -> KeyCommand {
    KeyCommand::Set {
        value: "mine".into(),
        exists: Some(false),
        expiry: NewExpiry::In(lifetime),
    }
}

fn add_members(names: impl Iterator<Item = String>) -> KeyCommand {
    let mut steps: Vec<_> = names
        .map(|name| (Bytes::from(name), SlotEdit::Put(Bytes::new())))
        .collect();
    steps.sort_by(|a, b| a.0.cmp(&b.0));
    KeyCommand::Edit(Edit {
        of: ValueType::Set,
        steps,
    })
}

#[test]
fn p20_a_new_holder_continues_from_the_highest_state_of_a_majority() {
    let [mut a, mut b, mut c] = three(NO_ROWS);
    accept(&mut b, &first(1, 1).with(&c).increment(&mut a).1).unwrap();
    accept(&mut c, &first(1, 2).increment(&mut a).1).unwrap();
    let uncompared = first(2, 3).run(&mut b, KeyCommand::Add(None, 1));
    assert_eq!(uncompared, Err(Fault::Uncompared));
    assert_eq!(first(2, 3).with(&c).increment(&mut b).0, 3);
    assert_eq!(
        first(2, 4).increment(&mut b).0,
        4,
        "a record of this term needs no comparison"
    );
}

#[test]
fn p20_a_retry_gets_the_reply_of_a_first_attempt_that_has_survived_in_a_later_write() {
    let [mut a, mut b, mut c] = three(NO_ROWS);
    accept(&mut c, &first(1, 1).with(&b).increment(&mut a).1).unwrap();
    assert_eq!(first(2, 2).with(&c).increment(&mut b).0, 2);
    first(2, 3).run(&mut b, KeyCommand::Delete).unwrap();
    let (sum, state) = first(2, 1).again().increment(&mut b);
    assert_eq!((sum, state.is_live()), (1, false));
}

#[test]
fn p20_a_retry_whose_receipt_may_have_been_dropped_has_no_effect() {
    let [mut a, b, _] = three(NO_ROWS);
    first(1, 1).with(&b).increment(&mut a);
    let later = first(1, 2).at(NOW + 31_000);
    assert_eq!(later.increment(&mut a).0, 2);
    let retry = first(1, 1).again().run(&mut a, KeyCommand::Add(None, 1));
    assert_eq!(retry, Err(Fault::Forgotten(101)));
}

#[test]
fn p20_a_retry_that_changes_nothing_still_replaces_and_stops_its_first_attempt() {
    let [mut a, mut b, mut c] = three(NO_ROWS);
    let (_, held) = first(1, 1)
        .with(&b)
        .run(&mut a, set_if_absent(1000))
        .unwrap();
    accept(&mut b, &held).and(accept(&mut c, &held)).unwrap();
    // Only the old holder has the first attempt. By its fast clock, the lock had expired.
    let fast = first(1, 2).at(NOW + 2000).run(&mut a, set_if_absent(9000));
    assert_eq!(fast.unwrap().0, Returned::Number(1));
    let (refused, state) = first(2, 2)
        .again()
        .with(&c)
        .run(&mut b, set_if_absent(9000))
        .unwrap();
    assert_eq!(refused, Returned::Number(0));
    assert!(state.stamp() > a.record.state.stamp());
    let delayed = first(2, 2).at(NOW + 2000).run(&mut b, set_if_absent(9000));
    assert_eq!(delayed, Err(Fault::Overloaded));
}

#[test]
fn a_command_without_effect_writes_only_if_no_majority_has_the_state_at_first_hand() {
    let [mut a, mut b, mut c] = three(NO_ROWS);
    let (_, absent) = first(1, 1)
        .with(&b)
        .run(&mut a, KeyCommand::Delete)
        .unwrap();
    assert!(absent.is_empty() && a.record.state.is_empty());
    let (_, state) = first(1, 2).with(&b).increment(&mut a);
    accept(&mut b, &state).unwrap();
    c.merge(&state);
    let (_, settled) = first(2, 3)
        .with(&a)
        .run(&mut b, KeyCommand::Version)
        .unwrap();
    assert_eq!(settled.stamp(), state.stamp());
    let (_, rewritten) = first(2, 4)
        .with(&c)
        .run(&mut b, KeyCommand::Version)
        .unwrap();
    assert_eq!(
        (rewritten.stamp().term.number, &rewritten.context),
        (2, &state.context)
    );
}

#[test]
fn p20_a_value_that_was_seen_expired_does_not_return_under_a_slower_clock() {
    let [mut a, mut b, c] = three(NO_ROWS);
    first(1, 1)
        .with(&b)
        .run(&mut a, set_if_absent(1000))
        .unwrap();
    let (seen, state) = first(1, 2)
        .at(NOW + 1000)
        .run(&mut a, KeyCommand::Read)
        .unwrap();
    assert_eq!(seen, Returned::Content(None));
    accept(&mut b, &state).unwrap();
    let (seen, _) = first(2, 3).with(&c).run(&mut b, KeyCommand::Read).unwrap();
    assert_eq!(seen, Returned::Content(None));
}

#[test]
fn p20_the_write_of_a_dead_holder_is_replaced_whole_and_its_dot_is_not_used_again() {
    let [mut a, mut b, mut c] = three(SMALL_ROWS);
    let many = add_members((0..20).map(|n| format!("member {n}")));
    let one = |name: &str| add_members([name.to_owned()].into_iter());
    let (_, whole) = first(1, 1).with(&b).run(&mut a, many).unwrap();
    accept(&mut b, &whole).and(accept(&mut c, &whole)).unwrap();
    let (_, lost) = first(1, 2).run(&mut a, one("lost")).unwrap();
    let (_, excerpt) = first(2, 3).with(&c).run(&mut b, one("kept")).unwrap();
    assert!(excerpt.is_excerpt());
    assert_eq!(accept(&mut c, &excerpt), Ok(()));
    assert_eq!(accept(&mut a, &excerpt), Err(Fault::Behind));
    assert_eq!(accept(&mut a, &b.record.state), Ok(()));
    assert_eq!([&a.record.state, &c.record.state], [&b.record.state; 2]);
    assert_eq!(a.record.own_writer, None);
    assert_eq!(accept(&mut c, &lost), Err(Fault::Fenced));
}

#[test]
fn the_first_stamp_covers_the_values_of_a_majority_and_then_replaces_all_others() {
    let [mut a, mut b, mut c] = three(NO_ROWS);
    for (now, owner) in (1..).zip([&mut a, &mut b, &mut c]) {
        owner.apply(now, WriteOp::Put(Body::Value(now.to_string().into())));
    }
    let (_, state) = first(1, 9)
        .with(&b)
        .run(&mut a, KeyCommand::Version)
        .unwrap();
    assert_eq!(state.live().len(), 2);
    let late = c.record.state.clone();
    let merged = (a.record).edit(&key("k"), NO_ROWS, &a.cache, |it| {
        it.merge_since(&late, Some(ERA))
    });
    assert_eq!((merged, &a.record.state), (Ok(()), &state));
    accept(&mut c, &state).unwrap();
    assert_eq!(c.record.state, state);
}

#[test]
fn without_the_rule_writes_merge_again_and_a_later_rule_ignores_the_old_stamp() {
    let [mut a, mut b, c] = three(NO_ROWS);
    let (_, stamped) = first(1, 1).with(&c).increment(&mut a);
    b.merge(&stamped);
    b.apply(NOW + 1, WriteOp::Commands(vec![KeyCommand::Add(None, 1)]));
    let later = b.record.state.clone();
    assert_eq!(later.stamp(), WriteStamp::NONE);
    let merged = (a.record).edit(&key("k"), NO_ROWS, &a.cache, |it| {
        it.merge_since(&later, Some(ERA + 1))
    });
    assert_eq!((merged, &a.record.state), (Ok(()), &later));
    b.merge(&stamped);
    assert_eq!(b.record.state, later);
}
