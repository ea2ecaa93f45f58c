//! What the simulation cannot bring about on purpose.

use super::*;
use crate::connections::Connections;
use crate::testing::fake::key;

/// A server with one tracking client, and a key.
fn tracked() -> (RespServer, Arc<Tracking>, Key) {
    let (server, client) = (
        RespServer::for_tests(Connections::at_most(1)),
        Arc::<RespClient>::default(),
    );
    server.track(&client, None, Some(TrackingOptions::default()));
    let tracking = client.state().tracking.clone().unwrap();
    (server, tracking, key("redis/0/k"))
}

#[test]
fn the_version_that_a_script_has_read_is_compared_with_that_of_a_quorum() {
    let (server, tracking, key) = tracked();
    for (version, cause) in [(Some(1), CheckCause::Notice), (None, CheckCause::Expiry)] {
        server
            .tracker
            .note_read(&key, &tracking, (version, None), 0);
        let due = std::mem::take(&mut server.tracker.lock().due);
        assert_eq!(due, [(key.clone(), cause)]);
    }
}

#[test]
fn a_read_that_has_overlapped_a_notice_is_checked() {
    let (server, tracking, key) = tracked();
    let tracker = &server.tracker;
    let seen = (
        Some(1),
        Some(SeenState {
            version: 1,
            expires: None,
        }),
    );
    let before = tracker.notices_of(&key);
    assert!(!tracker.lock().table.notice(&key));
    tracker.note_read(&key, &tracking, seen, before);
    tracker.note_read(&key, &tracking, seen, tracker.notices_of(&key));
    assert_eq!(tracker.lock().due, [(key, CheckCause::Notice)]);
}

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
