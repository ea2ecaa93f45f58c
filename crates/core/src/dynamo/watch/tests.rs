//! Tables for the parts of a watch, and a model of one subscription under faults.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::backlog::SENT_KEYS;
use super::commit_log::LOG_BYTES;
use super::interest::MAX_PREFIXES;
use super::rereads::REREAD_KEYS;
use super::*;
use crate::dynamo::fixture::id;
use crate::dynamo::fixture::seeds;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Acks;

fn key(name: impl std::fmt::Display) -> Key {
    Key::new(name.to_string().into()).unwrap()
}

/// One to four of the digits 0 to 5, so that names are often prefixes of each other.
fn name(dice: &mut fastrand::Rng, shortest: usize) -> Bytes {
    let digits = (0..dice.usize(shortest..=4)).map(|_| dice.u8(b'0'..=b'5'));
    digits.collect()
}

/// A member, a watching node, and the replies on their way.
struct Subscribed {
    log: CommitLog,
    cursor: LogCursor,
    interest: Interest,
    watched: BTreeSet<Bytes>,
    replies: Vec<(NoticeCall, Notices)>,
    /// The keys that were committed while they were watched, without a notice or a reset since.
    owed: BTreeSet<Bytes>,
    resets: usize,
}

impl Subscribed {
    fn call(&mut self) {
        let call = NoticeCall {
            from: id("a"),
            after: self.cursor.position(),
            interest: self.interest.clone(),
        };
        let reply = self.log.read(call.after, &call.interest);
        self.replies.push((call, reply));
    }

    fn deliver(&mut self, index: usize) {
        let (call, reply) = self.replies.remove(index);
        if self.cursor.advance(&call, &reply, &self.interest) {
            self.owed.clear();
            self.resets += 1;
        }
        for key in reply.keys.iter().flatten() {
            self.owed.remove(key);
        }
    }

    fn commit(&mut self, key: Bytes) {
        if self.watched.iter().any(|prefix| key.starts_with(prefix)) {
            self.owed.insert(key.clone());
        }
        self.log.push(key);
    }
}

#[test]
fn every_commit_of_a_watched_key_is_followed_by_a_notice_or_a_reset() {
    for seed in seeds(2000) {
        let (mut dice, mut gaps) = (fastrand::Rng::with_seed(seed), 1);
        let mut pair = Subscribed {
            log: CommitLog::new(0),
            cursor: LogCursor::default(),
            interest: Interest::default(),
            watched: BTreeSet::new(),
            replies: Vec::new(),
            owed: BTreeSet::new(),
            resets: 0,
        };
        for step in 1..100 {
            let pending = pair.replies.len();
            match dice.u8(..100) {
                0 => (pair.log, gaps) = (CommitLog::new(step), gaps + 1),
                1 => {
                    pair.log.interrupt();
                    gaps += 1;
                }
                2..15 => {
                    let prefix = name(&mut dice, 1);
                    pair.interest.widen(&prefix);
                    pair.watched.insert(prefix);
                }
                15..20 if pending > 0 => drop(pair.replies.remove(dice.usize(..pending))),
                20..45 if pending > 0 => pair.deliver(dice.usize(..pending)),
                45..65 => pair.call(),
                _ => pair.commit(name(&mut dice, 4)),
            }
        }
        pair.replies.clear();
        pair.call();
        pair.deliver(0);
        assert_eq!(pair.owed, BTreeSet::new(), "seed {seed}");
        assert!(pair.resets <= gaps, "seed {seed}: a reset without a gap");
    }
}

#[test]
fn a_reply_for_a_narrower_interest_does_not_skip_the_new_prefix() {
    let (mut log, mut cursor) = (CommitLog::new(0), LogCursor::default());
    let mut call = NoticeCall {
        from: id("a"),
        after: None,
        interest: Interest::default(),
    };
    assert!(cursor.advance(&call, &log.read(None, &call.interest), &call.interest));
    call.after = cursor.position();
    let mut wider = call.interest.clone();
    wider.widen(&"b".into());
    log.push("b".into());
    assert!(!cursor.advance(&call, &log.read(call.after, &call.interest), &wider));
    let again = log.read(cursor.position(), &wider);
    assert_eq!(again.keys, Some(vec!["b".into()]));
}

#[test]
fn a_log_is_read_in_pages_and_reports_what_it_has_dropped() {
    let (mut log, mut all) = (CommitLog::new(0), Interest::default());
    all.widen(&Bytes::new());
    let start = log.end();
    for number in 0..5000 {
        log.push(format!("{number}-").into());
    }
    let first = log.read(Some(start), &all);
    let second = log.read(Some(first.end), &all);
    assert_eq!(second.end, log.end());
    assert_eq!(first.keys.unwrap().len() + second.keys.unwrap().len(), 5000);
    let longest = Bytes::from(vec![b'k'; 1024]);
    for _ in 0..LOG_BYTES / longest.len() {
        log.push(longest.clone());
    }
    let (keys, end) = (None, log.end());
    assert_eq!(log.read(Some(second.end), &all), Notices { keys, end });
}

#[test]
fn a_bounded_interest_covers_every_prefix_and_a_map_finds_exactly_the_matching_ones() {
    for seed in seeds(80) {
        let mut dice = fastrand::Rng::with_seed(seed);
        let (mut interest, mut map) = (Interest::default(), BTreeMap::new());
        for count in 1..300 {
            let prefix = name(&mut dice, if seed % 2 == 0 { 1 } else { 4 });
            interest.widen(&prefix);
            map.insert(prefix.clone(), prefix);
            let key = name(&mut dice, 1);
            let matching = map.values().rev().filter(|prefix| key.starts_with(prefix));
            let matching: Vec<_> = matching.collect();
            assert_eq!(prefixes_of(&map, &key).collect::<Vec<_>>(), matching);
            if count <= MAX_PREFIXES {
                assert_eq!(interest.covers(&key), !matching.is_empty(), "seed {seed}");
            }
        }
        assert!(map.keys().all(|prefix| interest.covers(prefix)));
        assert!(interest.0.len() <= MAX_PREFIXES && !interest.covers(b"x"));
    }
}

#[test]
fn a_backlog_holds_each_key_once_oldest_first_and_overflows_into_a_reset() {
    let mut backlog = Backlog::default();
    for name in ["z", "a", "z"] {
        backlog.note(&key(name), BACKLOG_KEYS);
    }
    assert_eq!(backlog.take(1), Ok([key("z")].into()));
    backlog.note(&key("z"), BACKLOG_KEYS);
    assert_eq!(backlog.take(1), Ok([key("a")].into()));
    assert_eq!(backlog.take(9), Ok([key("z")].into()));
    for number in 0..BACKLOG_KEYS {
        backlog.note(&key(number), BACKLOG_KEYS);
    }
    assert_eq!(backlog.take(0), Ok([].into()));
    backlog.note(&key("one more"), BACKLOG_KEYS);
    backlog.require_reset(ResetReason::Missed);
    assert_eq!(backlog.take(1), Err(ResetReason::Slow));
}

#[test]
fn a_state_is_reported_if_the_watcher_may_not_have_it() {
    let mut reported = SentStates::default();
    let rows = [
        (None, false),
        (Some(1), true),
        (Some(1), false),
        (Some(2), true),
        (None, true),
        (None, false),
        (Some(2), true),
    ];
    for (state, is_news) in rows {
        assert_eq!(reported.update(&key("k"), state), is_news, "{state:?}");
    }
    for number in 0..SENT_KEYS {
        assert!(reported.update(&key(number), Some(1)));
    }
    assert!(reported.update(&key("k"), None), "k was forgotten");
    assert!(!reported.update(&key("k"), None));
    assert!((1..1000).contains(&reported.bytes()));
    reported.forget();
    assert_eq!(reported.bytes(), 0);
    assert!(reported.update(&key("k"), None));
}

#[test]
fn a_key_has_one_time_and_the_latest_is_dropped_at_the_limit() {
    let mut rereads = Rereads::default();
    rereads.set(&key("a"), Some((5, Reread::Expiry)));
    rereads.set(&key("a"), Some((9, Reread::Retry)));
    assert_eq!((rereads.first(), rereads.due(8, 9)), (Some(9), [].into()));
    assert_eq!(rereads.due(9, 9), [key("a")].into());
    for number in 1..REREAD_KEYS {
        assert_eq!(rereads.set(&key(number), Some((1, Reread::Expiry))), None);
    }
    let dropped = rereads.set(&key("b"), Some((0, Reread::Expiry)));
    assert_eq!((dropped, rereads.first()), (Some(Reread::Retry), Some(0)));
    rereads.set(&key("b"), None);
    assert_eq!(rereads.first(), Some(1));
}

#[test]
fn rereads_count_their_bytes_and_give_up_the_latest_first() {
    let mut rereads = Rereads::default();
    rereads.set(&key("a"), Some((1, Reread::Retry)));
    let one = rereads.bytes();
    for (name, at) in [("b", 2), ("c", 3), ("b", 4)] {
        rereads.set(&key(name), Some((at, Reread::Expiry)));
    }
    assert_eq!(rereads.bytes(), 3 * one);
    assert!(!rereads.shrink_to(2 * one));
    assert_eq!(rereads.due(9, 9), [key("a"), key("c")].into());
    assert!(rereads.shrink_to(0), "the watcher must be reset");
    assert_eq!((rereads.bytes(), rereads.first()), (0, None));
}

#[test]
fn a_read_is_provisional_if_too_few_owners_have_answered() {
    let rows = [
        (2, None, 0, false),
        (1, None, 0, false),
        (2, None, 1, false),
        (1, None, 1, true),
        (2, Some(1), 1, true),
    ];
    for (home, incoming, hinted, expected) in rows {
        let acks = Acks {
            home,
            incoming,
            hinted,
        };
        assert_eq!(is_provisional(acks, 2), expected, "{acks:?}");
    }
}
