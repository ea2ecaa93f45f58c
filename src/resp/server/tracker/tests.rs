//! What the simulation cannot bring about on purpose.

use super::*;
use crate::connections::Connections;
use crate::testing::fake::key;

#[test]
fn a_client_is_closed_if_the_names_of_its_cached_keys_cannot_wait() {
    let server = RespServer::for_tests(Connections::at_most(1));
    let client = Arc::<RespClient>::default();
    server.track(&client, None, Some(TrackingOptions::default()));
    let tracking = client.state().tracking.clone().unwrap();
    let long = key(&"k".repeat(1000));
    let fitting = server.tracker.most_bytes() / 1100;
    (0..fitting).for_each(|_| tracking.tell_cached(&long));
    assert!(!client.is_killed.load(Relaxed));
    (0..fitting / 10).for_each(|_| tracking.tell_cached(&long));
    assert!(client.is_killed.load(Relaxed));
}
