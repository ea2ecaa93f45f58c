//! What a deciding owner reports of a create, and which owners confirm it.

use super::{DecidingNode, NO_ROWS, request};
use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::fixture::{id, owned_by};
use crate::dynamo::key::Partition;
use crate::dynamo::quorum::{Fault, Objection};
use crate::dynamo::record::{Body, State};
use crate::dynamo::replica_state::{Reads, Records, ReplicaState, View};
use crate::dynamo::update::{Claim, DecideRequest, PriorRead, RequestMemory, WriteOp, confirm};
use crate::dynamo::version::{Clock, Reason};

const RIVAL: Result<(), Fault> = Err(Fault::Objects(Objection::Rival));

impl DecidingNode {
    /// Decides the create with this `Idempotency-Key`.
    fn create(&mut self, number: u64) -> Claim {
        let op = WriteOp::Create(Body::Value("1".into()));
        let mut write =
            DecideRequest::new(op.clone(), Clock::default(), request(number, op).request);
        write.read = PriorRead::Merged(Box::default());
        write.remember = Some(Reason::Keyed);
        write.terms.is_exclusive = true;
        match self.decide_request(number, &write) {
            Ok(DecideReply::Applied(applied)) => applied.claim.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn overwrite(&mut self, number: u64) {
        self.apply(number, WriteOp::Put(Body::Value("2".into())));
    }

    fn state(&self) -> State {
        self.record.state.clone()
    }
}

/// Two owners of a key that the second one has written and deleted.
fn owners() -> [DecidingNode; 2] {
    let [mut first, mut second] = [1, 2].map(|it| DecidingNode::new(it, NO_ROWS));
    second.overwrite(1);
    second.apply(2, WriteOp::Delete);
    first.merge(&second.state());
    [first, second]
}

fn confirms(records: Records, claim: Claim, judged: &State, known: &State) -> Result<(), Fault> {
    let partition = Partition::all().next().unwrap();
    let mut view = View::without_ring(id("a"));
    view.ring = Some(owned_by(&["a"], None).into());
    view.set(partition, ReplicaState::Held(records, Reads::Served));
    confirm(
        &view,
        partition,
        claim.writer,
        &judged.context,
        &known.context,
    )
}

#[test]
fn p14_an_owner_confirms_a_create_unless_it_knows_a_rival_or_has_lost_records() {
    let [mut first, mut second] = owners();
    let claim = first.create(3);
    let judged = first.state();
    assert_eq!(claim.objection, None);
    let before = second.state();
    assert_eq!(confirms(Records::Own, claim, &judged, &before), Ok(()));
    assert_eq!(
        confirms(Records::Filling, claim, &judged, &before),
        Err(Fault::Objects(Objection::Recovering))
    );
    second.create(4);
    assert_eq!(
        confirms(Records::Own, claim, &judged, &second.state()),
        RIVAL
    );

    // The deciding owner's next write may overtake the create, and may bring the rival along.
    first.overwrite(5);
    assert_eq!(
        confirms(Records::Own, claim, &judged, &first.state()),
        Ok(())
    );
    first.merge(&second.state());
    first.overwrite(6);
    assert_eq!(
        confirms(Records::Own, claim, &judged, &first.state()),
        RIVAL
    );
}

#[test]
fn p14_no_retry_of_a_create_succeeds_after_a_race_even_when_the_conflict_is_resolved() {
    let [mut first, mut second] = owners();
    first.create(3);
    second.create(4);
    first.merge(&second.state());
    for _ in 0..2 {
        assert_eq!(first.create(3).objection, Some(Objection::Rival));
        assert_eq!(first.create(4).objection, Some(Objection::Rival));
        first.overwrite(5);
    }
}

#[test]
fn a_retry_of_a_create_without_a_rival_succeeds_at_another_owner_and_after_later_writes() {
    let [mut first, mut second] = owners();
    let claim = first.create(3);
    second.merge(&first.state());
    assert_eq!(second.create(3), claim);
    first.overwrite(4);
    assert_eq!(first.create(3), claim);
}

#[test]
fn after_a_restart_a_replaced_create_is_recognised_if_its_key_has_had_one_writer() {
    let mut only = DecidingNode::new(1, NO_ROWS);
    let claim = only.create(1);
    only.overwrite(2);
    only.requests = RequestMemory::default();
    assert_eq!(only.create(1), claim);
}
