//! What one Redis client may see of the writes of another, on ordinary keys.

use std::cell::Cell;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;

use super::{first_owner, in_parallel, start_ordinary, talk};
use crate::network::network;
use crate::seeds::for_seeds;

#[test]
fn on_a_healthy_cluster_a_read_never_shows_less_than_an_earlier_one() {
    for_seeds(1..=2, |world| async move {
        network(|it| it.jitter = Duration::from_millis(5));
        let (cluster, shown) = (start_ordinary(&world, 3, "").await, Cell::new(0));
        in_parallel(&cluster, async |n, mut client| {
            while shown.get() < 400 {
                if n < 3 {
                    client.number("INCR n").await;
                    continue;
                }
                let earlier = shown.get();
                let count = client.number("GET n").await;
                assert!(count >= earlier, "{earlier}, and then {count}");
                shown.update(|it| it.max(count));
            }
            0
        })
        .await;
    });
}

#[test]
fn p16_a_transaction_counts_its_lifetime_from_its_commit() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_ordinary(&world, 3, "").await;
        let owner = &*cluster.all_nodes()[first_owner(&cluster, "k").await].name;
        let other = cluster.member_nodes().find(|it| it.name != owner).unwrap();
        world.hosts.signal(owner, Signal::STOP);
        let resume = async {
            sleep(Duration::from_millis(400)).await;
            world.hosts.signal(owner, Signal::CONT);
        };
        let (replies, ()) = tokio::join!(
            talk(other, "MULTI|SET k 0 PX 200 NX|INCR k|PTTL k|EXEC"),
            resume
        );
        assert!(replies.ends_with("*3|+OK|:1|:200|"), "{replies}");
        sleep(Duration::from_millis(250)).await;
        assert_eq!(talk(other, "EXISTS k").await, ":0|");
    });
}
