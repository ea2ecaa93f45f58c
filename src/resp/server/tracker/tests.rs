//! What the simulation cannot bring about on purpose.

use super::*;
use crate::connections::Connections;
use crate::testing::fake::key;

#[test]
fn a_read_that_has_overlapped_a_notice_is_checked() {
    let (server, client) = (
        RespServer::for_tests(Connections::at_most(1)),
        Arc::<RespClient>::default(),
    );
    server.track(&client, None, Some(TrackingOptions::default()));
    let (tracker, tracking, key) = (
        &server.tracker,
        client.state().tracking.clone().unwrap(),
        key("redis/0/k"),
    );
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
