//! The contents of the keys that `tests/golden/strong.sh` writes. The commands here write their prefix as `@`.

use super::redis_keys::replies;
use crate::support::redis::RedisConnection;

/// Checks the keys of a prefix, and that they take further commands. Only strong keys can be streams.
pub(super) fn go_on(redis: &mut RedisConnection, prefix: &str) {
    let rows = [
        ("SET @-lock other NX", "nil"),
        ("GET @-lock", "owner"),
        ("EXPIRETIME @-lock", "4102444800"),
        ("INCR @-id", "43"),
        ("LLEN @-jobs", "497"),
        ("LMOVE @-jobs @-active LEFT RIGHT", "job-4"),
        ("LRANGE @-active 0 -1", "job-3 job-4"),
        ("RPOP @-jobs", "job-500"),
        ("XPENDING @-events workers", "1 2-0 2-0 ann 1"),
        ("XADD @-events 4-* number 5", "4-1"),
        (
            "XREADGROUP GROUP workers bob STREAMS @-events >",
            &format!("{prefix}-events 3-0 number 3 4-1 number 5"),
        ),
        ("ZRANK @-delayed job-2000", "1998"),
        ("ZPOPMIN @-delayed", "job-2 2"),
    ];
    replies(redis, prefix, &rows);
}

/// The list has the elements 6 to 150. The last ten were pushed while `n3` was down.
pub(super) fn huge_list_goes_on(redis: &mut RedisConnection) {
    let key = "strong:huge";
    for number in 6..=150 {
        let (popped, digits) = (redis.ask(&["LPOP", key]), number.to_string());
        let element = "0".repeat(65_536 - digits.len()) + &digits;
        assert!(
            popped.string() == Some(element.as_bytes()),
            "element {number}"
        );
    }
    replies(redis, key, &[("LLEN @", "0")]);
}
