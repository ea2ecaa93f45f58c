//! The commands of a pipeline share their ways through the log of a shard.

use std::rc::Rc;

use tokio::time::Instant;

use super::{RedisTalk, start};
use crate::seeds::for_seeds;
use crate::world::World;

async fn long_pipeline(world: Rc<World>) {
    let cluster = start(&world, 3, "").await;
    let mut client = RedisTalk::to(&cluster.all_nodes()[0]).await;
    let pipeline = ["SET a 1"; 1000].join("|");
    // A new node expects large answers at first.
    for _ in 0..2 {
        client.say(&pipeline).await;
    }
    let began = Instant::now();
    for _ in 0..20 {
        assert_eq!(client.say("SET a 1").await, "+OK|");
    }
    let singles = began.elapsed();
    assert_eq!(client.say(&pipeline).await, "+OK|".repeat(1000));
    assert!(began.elapsed() < 2 * singles, "{singles:?}");
}

#[test]
fn a_pipeline_of_a_thousand_writes_waits_less_than_twenty_single_ones() {
    for_seeds(1..=2, long_pipeline);
}
