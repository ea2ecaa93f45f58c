//! Watches and waits through the balancer. They outlast its timeout for other requests.

use serde_json::json;

use super::await_rotation;
use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::watch::{Watch, begin, status};
use crate::support::{Client, Cluster};

#[test]
#[ignore = "make test-full"]
fn a_watch_and_a_wait_stay_open_while_nothing_changes() {
    let consul = Consul::start();
    let cluster = Cluster::start_in(&consul, 1);
    let balancer = Balancer::start("nginx-1.31", &consul);
    await_rotation(&balancer, &cluster);
    let mut watch = Watch::open(&balancer.address, "prefix=k", "");
    watch.until(&json!({}));
    let mut waiting = begin(&balancer.address, "/v1/k?quorum=1&wait=300", "");
    assert_eq!(
        status(&mut begin(&balancer.address, "/kv/k?wait=7", "")),
        404
    );
    assert_eq!(
        Client::new().post(&balancer.url("/v1/k"), &json!(1)).status,
        201
    );
    assert_eq!(status(&mut waiting), 200);
    watch.until(&json!({"k": [1]}));
}
