//! Moves that must not make requests fail: with several receivers, and with old copies.

use super::*;
use crate::actors::replication::hint_keeper::HintKeeper;
use crate::testing::fake::Stage;

/// The ring at this epoch, in which one partition has these owners. All others answer at `at`.
fn with_row(at: &str, epoch: u64, owners: &[&str], incoming: Option<&[&str]>) -> Ring {
    let mut ring = ring(&["a", "b", "c", "d", "e"].map(|name| (name, at)));
    let ids = |names: &[&str]| names.iter().map(|name| id(name)).collect();
    ring.epoch = epoch;
    ring.placements[moving().index()] = Placement {
        owners: ids(owners),
        incoming: incoming.map(ids),
    };
    ring
}

#[actix::test]
async fn p9_the_previous_owners_serve_until_every_receiver_has_the_partition() {
    let (mut wire, d) = (Wire::new().await, FakeNode::new("d"));
    d.install(with_row(&wire.address, 5, &["a"], Some(&["d", "e"])))
        .await;
    let mut done = bring(&d);
    nothing_to_give(&mut wire).await;
    wire.call("/peer/v1/transfers")
        .await
        .answer(503, Vec::new());
    for step in [TransferStage::Pulling, TransferStage::Verified] {
        let of_e = vec![Transfer {
            step,
            ..Transfer::of(moving(), &id("e"))
        }];
        wire.call("/peer/v1/transfers")
            .await
            .answer(200, encoded(&of_e));
    }
    let call = wire.call("/peer/v1/flip").await;
    call.answer(200, encoded(&FlipReply::Flipped));
    assert_eq!(end(&mut done).await, Some(5));
}

#[actix::test]
async fn p9_p7_a_write_beside_an_old_copy_is_acknowledged_and_outlives_the_copy() {
    let (mut wire, d) = (Wire::new().await, FakeNode::new("d"));
    let (at, key) = (wire.address.clone(), keys(moving(), true).next().unwrap());
    d.install(with_row(&at, 3, &["d"], None)).await;
    d.write(&key, &state(&[1])).await;
    d.install(with_row(&at, 4, &["a"], None)).await;
    let sent = d.context().note(4, moving(), ReplicaEvent::Sent).await;
    assert_eq!(sent, Ok(()));
    let ring = with_row(&at, 5, &["a"], Some(&["d"]));
    d.install(ring.clone()).await;
    d.write(&key, &state(&[2])).await;
    assert_eq!(
        d.state(&key),
        Some(state(&[1])),
        "not merged with the old copy"
    );

    // The hint keeper's replicas are the test's, which hands the write on to the store.
    let mut stage = Stage::new(&["a"], None);
    stage.show(View::clone(&d.view.load()));
    let _keeper = HintKeeper::new(d.context(), stage.router.clone()).start();
    let early = tokio::time::timeout(Duration::from_millis(600), stage.write()).await;
    assert!(early.is_err(), "a delivery would drop the hint: {early:?}");
    let _done = bring(&d);
    let early = tokio::time::timeout(Duration::from_millis(300), wire.any()).await;
    assert!(
        early.is_err(),
        "the partition would be complete without it: {early:?}"
    );
    stage.show(View::clone(&d.view.load()));
    let (to, write, reply) = tokio::time::timeout(PATIENCE, stage.write()).await.unwrap();
    assert_eq!(to, "d");
    reply.send(d.store.send(write).await.unwrap()).unwrap();
    wire.call("/peer/v1/digest").await;
    assert_eq!(d.state(&key), Some(state(&[2])));
}
