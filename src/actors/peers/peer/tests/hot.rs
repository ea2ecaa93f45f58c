//! Many writes of one key.

use super::*;

#[actix::test]
async fn states_of_one_key_that_wait_together_travel_as_one_and_share_its_result() {
    for result in [Ok(()), Err(Fault::StorageFull)] {
        let mut bench = Bench::new().await;
        let writes = [("hot", 1), ("other", 2), ("hot", 3), ("hot", 4)].map(|(name, life)| {
            actix::spawn(bench.peer.send(ReplicaWrite {
                key: key(name),
                state: encode_state(&state(&[life])),
                context: context(PATIENCE),
            }))
        });
        let (batch, call) = bench.batch().await;
        let sent: Vec<Action> = batch.ops.into_iter().map(|op| op.action).collect();
        let merged = [&[1, 3, 4][..], &[2]].map(|lives| Action::Write(encode_state(&state(lives))));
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
