//! Three clients write the ledger that the disasters of a run take back.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{FurtherWorkload, Stage};
use crate::scheduler::up_to;

pub const DATABASE: u8 = 13;

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "a ledger",
    prefixes: &["redis/13/"],
    run: |stage| Box::pin(run(stage)),
};

async fn run(stage: Stage) -> Vec<String> {
    let client = async |_| {
        while !stage.is_over() {
            stage.ledger.append(&stage.any_endpoint()).await;
            sleep(up_to(Duration::from_millis(200))).await;
        }
    };
    join_all((0..3).map(client)).await;
    stage.until_repaired().await;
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
