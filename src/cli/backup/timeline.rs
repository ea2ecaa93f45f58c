//! The rounds of a following backup, and the times that they cover.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cli::pages::shown;
use crate::clock::Stamp;
use crate::dynamo::ring::CachedKeys;
use crate::terminal::{printable, span};
use crate::text::counted;
use crate::wire::export::KeyName;
use crate::wire::rounds::{CursorToken, FlushRecord, LogSpan};

/// A round covers the times up to this many milliseconds after its start.
const REACH: u64 = 60_000;
/// A round usually takes fewer milliseconds than this.
const ROUND_TIME: u64 = 3000;
/// A clock offset up to this size causes no warning, because the measured offset includes a node's response time.
const USUAL_CLOCK_ERROR: Duration = Duration::from_secs(10);
/// The tolerance in milliseconds for estimates of the cluster's time. An estimate that is earlier than a round's start
/// by at most this much may still be right, because measuring a clock takes a node's response time.
const ANSWER_TIME: i64 = 100;
/// A flush is near a time if it is within `NEAR` milliseconds of it. At most the `NEAREST` nearest flushes are listed.
const NEAR: u64 = 3_600_000;
const NEAREST: usize = 5;

const NO_ROUND: &str =
    "the backup has no complete round: its first base is still being taken, or files are missing";

/// One line of a file of rounds. Times are the cluster's, in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Round {
    /// `number` is the previous round's number plus one. `first` is the number of the first round since this round's
    /// base began.
    pub(super) number: u64,
    pub(super) first: u64,
    /// When the round began. Together with its base and the rounds in between, the round contains every write that
    /// owners had acknowledged by then.
    pub(super) began: u64,
    /// When the round ended. It contains no write that began later.
    pub(super) ended: u64,
    /// The name of the round's base. `None` after a gap, until a new base is complete. Such a round covers no time.
    pub(super) base: Option<String>,
    /// `end` is the offset at which the round's states end in the states file. `crc` is their CRC-32C.
    pub(super) end: u64,
    pub(super) crc: u32,
    /// The position in the change feed at which the next round begins.
    pub(super) cursor: CursorToken,
    /// The cached keys that this round has left out. Only the rounds of releases without a shard have any.
    pub(super) caches: CachedKeys,
    /// The digest of the cluster's strong rules and expiry rules, if the node has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rules: Option<u32>,
    /// The large keys whose changes wait for a later round.
    pub(super) postponed: Vec<KeyName>,
    /// The changed keys of which the cluster had too few intact copies. Each later round tries them again.
    pub(super) damaged: Vec<KeyName>,
    /// By how many milliseconds the stored times are ahead of the cluster's time. Only version 0.6.0 stores times that
    /// are not the cluster's.
    pub(super) ahead: i64,
    /// By how many milliseconds the follower's clock was ahead of the cluster's.
    #[serde(default)]
    pub(super) lead: i64,
    /// Whether the times come from the follower's clock, because no node has reported the cluster's time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) own_clock: bool,
    /// The flushes that the follower has learnt of since the round before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) flushes: Vec<FlushRecord>,
    /// The entries of the shard's log that lie among its states.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shard: Option<LogSpan>,
    /// The name of its files.
    #[serde(skip)]
    pub(super) file: String,
}

impl Round {
    /// Corrects a round of 0.6.0, whose times are those of the follower's clock.
    pub(super) fn in_cluster_time(mut self) -> Self {
        let ahead = std::mem::take(&mut self.ahead);
        if !(0..=ANSWER_TIME).contains(&ahead) {
            self.began = self.began.saturating_sub_signed(ahead);
            self.ended = self.ended.saturating_sub_signed(ahead);
            self.lead = ahead;
        }
        self
    }

    /// Estimates the cluster's time when this machine's clock shows `own`. That clock is assumed to be either correct,
    /// or off by as much as the follower's clock was. Of these two estimates, the one that comes sooner after the start
    /// of this round is returned.
    pub(super) fn cluster_now(&self, own: Stamp) -> Stamp {
        let distance = |time: &u64| {
            let is_before = time.saturating_add_signed(ANSWER_TIME) < self.began;
            (is_before, time.abs_diff(self.began))
        };
        let corrected = own.0.saturating_sub_signed(self.lead);
        Stamp(std::cmp::min_by_key(own.0, corrected, distance))
    }

    /// The keys that the next round must copy, although they may not change again.
    pub(super) fn keys_left(&self) -> BTreeSet<Bytes> {
        let keys = self.postponed.iter().chain(&self.damaged);
        keys.filter_map(KeyName::bytes).map(Bytes::from).collect()
    }

    pub(super) fn damage_warning(&self) -> Option<String> {
        let (first, keys) = (shown(self.damaged.first()?), self.damaged.len());
        Some(format!(
            "the backup lacks the last changes of {}, such as {first}: too few copies in the cluster are intact",
            counted(keys, "key")
        ))
    }

    pub(super) fn clock_warning(&self) -> Option<String> {
        if self.own_clock {
            let unknown = "the cluster does not know its time, so the backup goes by the follower's \
                clock; set the clocks of the nodes";
            return Some(unknown.to_owned());
        }
        let distance = Duration::from_millis(self.lead.unsigned_abs());
        let side = if self.lead > 0 { "ahead of" } else { "behind" };
        (distance > USUAL_CLOCK_ERROR).then(|| {
            let distance = span(distance);
            format!(
                "the follower's clock is {distance} {side} the cluster's, which the backup goes by"
            )
        })
    }
}

/// A flush or an undo that a backup has recorded. Giving its time to `--at` selects the keys as they were before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cli) struct RecordedFlush(pub(in crate::cli) FlushRecord);

impl RecordedFlush {
    pub(in crate::cli) fn time(&self) -> Stamp {
        Stamp(self.0.time_ms)
    }
}

impl fmt::Display for RecordedFlush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {}", self.time(), printable(&self.0.command))?;
        if !self.0.prefix.is_empty() {
            write!(f, ", prefix {}", printable(&self.0.prefix))?;
        }
        match &self.0.token {
            Some(token) => write!(f, ", token {}", printable(token)),
            None => write!(f, ", no token"),
        }
    }
}

/// A period without a gap, from the end of its first round to the end of its last round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CoveredTimes {
    pub(super) from: Stamp,
    pub(super) to: Stamp,
}

/// All rounds in their order.
#[derive(Debug, Default)]
pub(super) struct Timeline(pub(super) Vec<Round>);

impl Timeline {
    /// The index of the last round that has a base.
    pub(super) fn latest(&self) -> Result<usize, String> {
        let place = self.0.iter().rposition(|round| round.base.is_some());
        place.ok_or_else(|| NO_ROUND.to_owned())
    }

    /// The runs of consecutive rounds without a gap or a time jump, each with the index of its first round and the
    /// period that it covers.
    fn stretches(&self) -> impl Iterator<Item = (usize, &[Round], CoveredTimes)> {
        let goes_on = |before: &Round, next: &Round| {
            let is_near = next.ended.abs_diff(before.began) <= REACH;
            before.base.is_some() && next.base.is_some() && is_near
        };
        let mut end = 0;
        self.0.chunk_by(goes_on).filter_map(move |rounds| {
            end += rounds.len();
            let from = Stamp(rounds.first().filter(|it| it.base.is_some())?.ended);
            let to = Stamp(rounds.iter().map(|it| it.ended).max()?);
            Some((end - rounds.len(), rounds, CoveredTimes { from, to }))
        })
    }

    /// The periods that the backup covers.
    pub(super) fn covered(&self) -> Vec<CoveredTimes> {
        self.stretches().map(|(_, _, times)| times).collect()
    }

    /// The index of the last round that had ended by `time`. The error names the nearest times that are covered. If the
    /// cluster's time has jumped back, so that two runs of rounds cover `time`, the later run is used.
    pub(super) fn at(&self, time: Stamp) -> Result<usize, String> {
        let places = self.stretches().filter_map(|(start, rounds, times)| {
            let is_last = start + rounds.len() == self.0.len();
            let is_running = is_last && time.0 <= rounds.last()?.began + REACH;
            let ended = rounds.iter().take_while(|it| it.ended <= time.0).count();
            let place = start + ended.checked_sub(1)?;
            (time <= times.to || is_running).then_some(place)
        });
        places.last().ok_or_else(|| {
            let covered = self.covered();
            let before = covered.iter().map(|it| it.to).filter(|to| *to < time).max();
            let after = covered
                .iter()
                .map(|it| it.from)
                .filter(|from| *from > time)
                .min();
            let nearest = match (before, after) {
                (Some(before), Some(after)) => format!("it has a gap from {before} to {after}"),
                (Some(before), None) => format!("it ends at {before}"),
                (None, Some(after)) => format!("it begins at {after}"),
                (None, None) => return NO_ROUND.to_owned(),
            };
            format!("the backup does not cover {time}: {nearest}. Give --at a time that it covers")
        })
    }

    /// The flushes since the earliest round began, sorted by time.
    pub(super) fn flushes(&self) -> Vec<RecordedFlush> {
        let start = self.0.iter().map(|round| round.began).min();
        let all = self.0.iter().flat_map(|round| &round.flushes);
        let all: BTreeSet<_> = all.filter(|it| Some(it.time_ms) >= start).collect();
        all.into_iter().cloned().map(RecordedFlush).collect()
    }

    /// The few flushes nearest to `time`, among those that may have changed keys under `prefix`.
    pub(super) fn flushes_near(&self, time: Stamp, prefix: &str) -> Vec<RecordedFlush> {
        let distance = |flush: &RecordedFlush| flush.0.time_ms.abs_diff(time.0);
        let mut near = self.flushes();
        near.retain(|it| it.0.prefix.starts_with(prefix) || prefix.starts_with(&it.0.prefix));
        near.retain(|it| distance(it) <= NEAR);
        near.sort_by_key(distance);
        near.truncate(NEAREST);
        near.sort_by_key(RecordedFlush::time);
        near
    }

    /// Whether the shard may have writes from up to `time` that no round has yet.
    pub(super) fn shard_ends_before(&self, time: Stamp) -> bool {
        (self.0.last()).is_some_and(|last| last.shard.is_some() && last.began <= time.0)
    }

    /// The time within which a running follower adds a round, by the pace of the last two.
    pub(super) fn patience(&self) -> Duration {
        let pace = (self.0.last_chunk()).map(|[before, last]| last.began.abs_diff(before.began));
        Duration::from_millis(REACH.min(2 * pace.unwrap_or(REACH) + ROUND_TIME))
    }

    /// The rounds after the one at `place` that may have entries of the shard from up to `time`.
    ///
    /// There are none for the time of a `delete --prefix` or an undo. Another node's clock than the leader's has told that
    /// time, so the first writes of the command may seem to be earlier.
    pub(super) fn later_entries(&self, place: usize, time: Stamp) -> &[Round] {
        let is_inexact =
            |it: &RecordedFlush| it.time() == time && !it.0.command.starts_with("FLUSH");
        let rounds = self
            .0
            .get(place..)
            .filter(|_| !self.flushes().iter().any(is_inexact));
        let rounds = rounds.unwrap_or_default();
        let goes_on = |[before, next]: &&[Round; 2]| {
            let spans = before.shard.as_ref().zip(next.shard.as_ref());
            before.began <= time.0
                && spans.is_some_and(|(a, b)| a.era == b.era && b.indexes.start <= a.indexes.end)
        };
        let count = rounds.array_windows().take_while(goes_on).count();
        rounds.get(1..=count).unwrap_or_default()
    }

    /// The round at index `place`, and all earlier rounds since its base began.
    pub(super) fn chain(&self, place: usize) -> &[Round] {
        let rounds = self.0.get(..=place).unwrap_or_default();
        let base = rounds.last().and_then(|last| last.base.as_ref());
        let first = rounds.partition_point(|round| Some(&round.file) < base);
        rounds.get(first..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a timeline of one-second rounds. Each tuple is a round's start in seconds, its base and its file.
    fn timeline(rounds: &[(u64, Option<u8>, u8)]) -> Timeline {
        let round = |(began, base, file): &(u64, Option<u8>, u8)| Round {
            began: began * 1000,
            ended: began * 1000 + 1000,
            base: base.map(|it| it.to_string()),
            file: file.to_string(),
            ..Round::default()
        };
        Timeline(rounds.iter().map(round).collect())
    }

    #[test]
    fn a_time_gets_the_last_round_that_had_ended_unless_it_is_in_a_gap() {
        let rounds = timeline(&[
            (0, None, 1),
            (5, Some(1), 1),
            (10, Some(1), 1),
            (20, None, 2),
            (25, Some(2), 2),
            (100, Some(2), 3),
        ]);
        let rows = [
            (5_999, Err("it begins at 1970-01-01T00:00:06.000Z")),
            (6_000, Ok(1)),
            (10_999, Ok(1)),
            (11_000, Ok(2)),
            (11_001, Err("00:00:11.000Z to 1970-01-01T00:00:26.000Z")),
            (22_000, Err("a gap")),
            (26_000, Ok(4)),
            (27_000, Err("00:00:26.000Z to 1970-01-01T00:01:41.000Z")),
            (160_000, Ok(5)),
            (160_001, Err("it ends at 1970-01-01T00:01:41.000Z")),
        ];
        for (time, wanted) in rows {
            match (rounds.at(Stamp(time)), wanted) {
                (Err(said), Err(part)) => assert!(said.contains(part), "{time}: {said}"),
                (got, _) => assert_eq!(got.ok(), wanted.ok(), "{time}"),
            }
        }
        let waiting = timeline(&[(0, None, 1)]).at(Stamp(2000));
        assert!(waiting.unwrap_err().contains("no complete round"));
    }

    #[test]
    fn a_jump_of_the_clusters_time_leaves_the_other_rounds_their_times() {
        let seconds = [5000, 5005, 9010, 5015, 5020, 25, 5030, 5035, 5032, 5037];
        let rounds = timeline(&seconds.map(|began| (began, Some(1), 1)));
        let rows = [(5006, 1), (5017, 3), (5034, 6), (5038, 9)];
        for (time, place) in rows {
            assert_eq!(rounds.at(Stamp(time * 1000)), Ok(place), "{time}");
        }
        assert!(rounds.at(Stamp(7_000_000)).is_err());
    }

    #[test]
    fn a_round_of_0_6_0_gets_the_clusters_times() {
        for (ahead, began) in [(0, 5000), (20, 5000), (-3000, 8000), (4000, 1000)] {
            let stored = Round {
                ahead,
                ..timeline(&[(5, None, 1)]).0.remove(0)
            };
            let round = stored.in_cluster_time();
            assert_eq!([round.began, round.ended], [began, began + 1000]);
        }
    }

    #[test]
    fn the_present_is_known_on_the_followers_machine_and_on_one_with_the_right_time() {
        // Each row, in seconds: how far the follower's clock was ahead, this machine's clock, and the expected cluster
        // time.
        let rows = [
            (3600, 5002, 5002),
            (3600, 8602, 5002),
            (3600, 9200, 5600),
            (-3600, 5002, 5002),
            (-3600, 1402, 5002),
            (-3600, 4990, 8590),
        ];
        for (lead, own, now) in rows {
            let round = Round {
                began: 5_000_000,
                lead: lead * 1000,
                ..Round::default()
            };
            assert_eq!(round.cluster_now(Stamp(own * 1000)), Stamp(now * 1000));
        }
    }

    #[test]
    fn the_flushes_near_a_time_are_those_of_its_keys_and_each_is_named_once() {
        let flush = |(second, prefix): (u64, &str)| FlushRecord {
            time_ms: second * 1000,
            command: "FLUSHALL".to_owned(),
            prefix: prefix.to_owned(),
            token: None,
        };
        let mut rounds = timeline(&[(5, Some(1), 1), (10, Some(1), 1)]);
        rounds.0[0].flushes = [(1, ""), (7, "redis/")].map(flush).into();
        rounds.0[1].flushes = [(7, "redis/"), (6, ""), (8, "a"), (9000, "")]
            .map(flush)
            .into();
        let near = rounds.flushes_near(Stamp(9000), "redis/0/");
        let wanted = [
            "1970-01-01T00:00:06.000Z  FLUSHALL, no token",
            "1970-01-01T00:00:07.000Z  FLUSHALL, prefix redis/, no token",
        ];
        let lines: Vec<_> = near.iter().map(ToString::to_string).collect();
        assert_eq!(lines, wanted);
    }

    #[test]
    fn a_damaged_key_is_named_and_stays_due_like_a_postponed_one() {
        let mut round = Round::default();
        round.postponed.push(KeyName::of(b"large"));
        assert_eq!(round.damage_warning(), None);
        round.damaged.push(KeyName::of(b"lost"));
        let warning = round.damage_warning().unwrap();
        assert!(warning.contains("of 1 key, such as lost:"), "{warning}");
        assert_eq!(Vec::from_iter(round.keys_left()), ["large", "lost"]);
    }

    #[test]
    fn a_chain_has_the_rounds_that_ran_while_its_base_was_taken() {
        let rounds = timeline(&[
            (0, None, 1),
            (5, Some(1), 1),
            (10, Some(1), 2),
            (15, Some(2), 2),
        ]);
        let starts = |place| {
            rounds
                .chain(place)
                .iter()
                .map(|it| it.began / 1000)
                .collect::<Vec<_>>()
        };
        assert_eq!((starts(2), starts(3)), (vec![0, 5, 10], vec![10, 15]));
    }
}
