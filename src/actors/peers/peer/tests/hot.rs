//! Many writes of one key, or one long write.

use super::*;
use crate::dynamo::command::KeyCommand;

#[actix::test]
async fn states_of_one_key_that_wait_together_travel_as_one_and_share_its_result() {
    for result in [Ok(()), Err(Fault::StorageFull)] {
        let mut bench = Bench::new().await;
        let writes =
            [("hot", 1), ("other", 2), ("hot", 3), ("hot", 4)].map(|(name, incarnation)| {
                actix::spawn(bench.peer.send(ReplicaWrite {
                    key: key(name),
                    state: encode_state(&state(&[incarnation])),
                    context: context(PATIENCE),
                }))
            });
        let (batch, call) = bench.batch().await;
        let sent: Vec<Action> = batch.ops.into_iter().map(|op| op.action).collect();
        let merged = [&[1, 3, 4][..], &[2]]
            .map(|incarnations| Action::Write(encode_state(&state(incarnations))));
        assert_eq!(sent, merged);
        call.answer(
            200,
            results(5, vec![result.map(|()| Done::Written), Ok(Done::Written)]),
        );
        for (write, expected) in writes.into_iter().zip([result, Ok(()), result, result]) {
            assert_eq!(outcome(write).await, expected);
        }
    }
}

/// Merged with a rival, the write's state would know all that the receiver knows.
#[actix::test]
async fn p14_an_exclusive_write_is_not_merged_with_other_states_of_its_key() {
    let mut bench = Bench::new().await;
    let writer = state(&[2]).siblings[0].dot.writer;
    let writes = [(1, None), (2, Some(writer)), (3, None)];
    let _sent = writes.map(|(incarnation, claimant)| {
        actix::spawn(bench.peer.send(ReplicaWrite {
            key: key("hot"),
            state: encode_state(&state(&[incarnation])),
            context: ReplicaContext {
                claimant,
                ..context(PATIENCE)
            },
        }))
    });
    let ops = bench.batch().await.0.ops;
    let sent: Vec<_> = ops.into_iter().map(|op| (op.action, op.claimant)).collect();
    let merged = |incarnations| Action::Write(encode_state(&state(incarnations)));
    assert_eq!(
        sent,
        [(merged(&[1, 3]), None), (merged(&[2]), Some(writer))]
    );
}

#[actix::test]
async fn a_long_write_travels_alone_and_only_its_own_key_waits_for_it() {
    let (mut lane, now) = (Lane::default(), Instant::now());
    let commands = WriteOp::Commands(vec![KeyCommand::Add(None, 1); 2000]);
    let long = DecideRequest::new(commands, Clock::default(), RequestId::default());
    let (long, brief) = (Action::Decide(long.into()), Action::Write(Bytes::new()));
    for (name, action) in [("a", &brief), ("k", &long), ("k", &brief), ("b", &brief)] {
        let queued = Queued {
            key: key(name),
            action: action.clone(),
            context: context(PATIENCE),
            reply: ReplyTo::Write(Deferred::new().0),
        };
        lane.push(queued, usize::MAX);
    }
    let next = |lane: &mut Lane, name| {
        let outgoing = lane.next_batch(now, NEAR).unwrap();
        assert!(matches!(&outgoing.batch.ops[..], [op] if op.key == key(name)));
        move |lane: &mut Lane| lane.finish_batch(outgoing.number, &outgoing.batch, &[])
    };
    next(&mut lane, "a")(&mut lane);
    let finish_long = next(&mut lane, "k");
    next(&mut lane, "b")(&mut lane);
    assert!(lane.next_batch(now, NEAR).is_none());
    finish_long(&mut lane);
    next(&mut lane, "k")(&mut lane);
}
