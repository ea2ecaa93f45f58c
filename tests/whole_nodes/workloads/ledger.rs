//! Three clients write the ledger that the disasters of a run take back. With sites, more clients wait for each write.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{FurtherWorkload, Stage};
use crate::scheduler::up_to;

pub const DATABASE: u8 = 13;
pub const PREFIX: &str = "redis/13/";

/// The ordinary keys that a restore must bring back, or leave out.
pub const RING_PREFIX: &str = "restored-";

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "a ledger",
    prefixes: &[PREFIX, RING_PREFIX],
    run: |stage| Box::pin(run(stage, 0)),
};

pub const ACROSS_SITES: FurtherWorkload = FurtherWorkload {
    run: |stage| Box::pin(run(stage, 4)),
    ..WORKLOAD
};

async fn run(stage: Stage, waiting: usize) -> Vec<String> {
    let client = async |number| {
        while !stage.is_over() {
            if number < waiting {
                stage.ledger.append_and_wait(&stage.any_endpoint()).await;
            } else {
                stage.ledger.append(&stage.any_endpoint()).await;
            }
            sleep(up_to(Duration::from_millis(200))).await;
        }
    };
    join_all((0..waiting + 3).map(client)).await;
    stage.until_repaired().await;
    // The leader learns a little later than the verdict that a voter's disk has space again.
    sleep(Duration::from_secs(2)).await;
    let endpoints = stage.endpoints.borrow().clone();
    let mut wrong = Vec::new();
    for at in endpoints {
        let is_served = stage.ledger.append(&at).await.is_some();
        if !is_served || stage.ledger.check(&at).await < Some(20) {
            wrong.push(format!(
                "{at} does not serve the ledger, or that is nearly empty"
            ));
        }
    }
    wrong
}
