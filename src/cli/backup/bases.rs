//! The bases of a following backup: when the next one is due, and which ones may go.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cluster_clock::RoundTime;
use super::follow_log::FollowLog;
use super::manifest::is_absent;
use super::round_files::RoundDirectory;
use super::timeline::{Round, Timeline};
use crate::cli::admin::AdminArgs;
use crate::cli::failure::CliError;
use crate::clock::{Stamp, millis};
use crate::dynamo::node_id::NodeId;
use crate::terminal::{Streams, span};
use crate::threads::spawn_task_thread;

/// The maximum interval between two bases. An export therefore reads at most a day of rounds.
const BASE_EVERY: Duration = Duration::from_hours(24);
/// How often the follower checks that the files which the rounds depend on still exist.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// The pause after a base has failed. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_mins(10);

/// Starts a new base when one is due, and removes the bases and rounds that are no longer needed.
pub(super) struct BaseKeeper {
    directory: RoundDirectory,
    keep: Duration,
    /// The names of the bases that rounds depend on, each with the end time of its first such round.
    complete: Vec<(String, Stamp)>,
    /// The end time of the last round that has a base.
    covered_until: Stamp,
    /// The base that the rounds continue without a gap.
    current: Option<BaseStart>,
    taking: Option<BaseInProgress>,
    pause: Duration,
    next_attempt: Instant,
    next_check: Instant,
    /// Whether a round or a base has just found the disk full.
    is_full: bool,
    /// The files that could not be removed. A warning has already been logged for each.
    stuck: BTreeSet<String>,
}

pub(super) struct BaseStart {
    pub(super) name: String,
    /// When the base began. The time in `name` is later if an existing file is named after a future time.
    pub(super) began: Stamp,
    /// The digest of the rules when the base began.
    pub(super) rules: Option<u32>,
    /// The number of the first round since the base began.
    pub(super) first: u64,
}

/// A base that is being taken. It runs on its own thread, so that the rounds continue meanwhile.
struct BaseInProgress {
    start: BaseStart,
    /// Is closed when the thread has ended.
    outcome: mpsc::UnboundedReceiver<Result<(), CliError>>,
    has_gap: bool,
}

fn earlier(time: Stamp, by: Duration) -> Stamp {
    Stamp(time.0.saturating_sub(millis(by)))
}

/// Returns the base that covers the oldest time within `keep`. A base with a wrong timestamp neither makes earlier
/// bases expire sooner, nor prevents their removal.
fn oldest_needed(complete: &[(String, Stamp)], time: RoundTime, keep: Duration) -> Option<&String> {
    let past = complete.iter().filter(|(_, since)| *since <= time.now);
    let old = past.take_while(|(_, since)| *since <= earlier(time.steady, keep));
    old.last().map(|(name, _)| name)
}

impl BaseKeeper {
    /// Creates a keeper that continues with the bases which the existing `rounds` depend on.
    pub(super) fn resume(directory: RoundDirectory, keep: Duration, rounds: &Timeline) -> Self {
        let chain = rounds.chain(rounds.0.len().saturating_sub(1));
        let current = chain.first().zip(chain.last()).and_then(|(first, last)| {
            Some(BaseStart {
                name: last.base.clone()?,
                began: Stamp(first.began),
                rules: first.rules,
                first: last.first,
            })
        });
        let mut keeper = Self {
            directory,
            keep,
            complete: Vec::new(),
            covered_until: Stamp(0),
            current,
            taking: None,
            pause: FIRST_PAUSE,
            next_attempt: Instant::now(),
            next_check: Instant::now(),
            is_full: false,
            stuck: BTreeSet::new(),
        };
        rounds.0.iter().for_each(|round| keeper.note_round(round));
        keeper
    }

    pub(super) fn current(&self) -> Option<&BaseStart> {
        self.current.as_ref()
    }

    /// Takes note of a round that has been written.
    pub(super) fn note_round(&mut self, round: &Round) {
        let Some(base) = &round.base else {
            return;
        };
        self.covered_until = Stamp(round.ended);
        if self.complete.last().is_none_or(|(last, _)| last != base) {
            self.complete.push((base.clone(), self.covered_until));
        }
    }

    /// Takes note of why a round or a base has failed.
    pub(super) fn note_failure(&mut self, why: &CliError) {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        self.is_full |= matches!(why, CliError::File { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded));
    }

    /// Checks the files of the current base and of its rounds, at most once per `CHECK_EVERY`. Fails if a file is
    /// missing or truncated. Any other I/O error only makes a new base due, and the rounds continue meanwhile.
    pub(super) fn check_files(
        &mut self,
        last_round: u64,
        log: &mut FollowLog<'_>,
    ) -> Result<(), CliError> {
        let is_due = Instant::now() >= self.next_check;
        let Some(base) = self.current.as_mut().filter(|_| is_due) else {
            return Ok(());
        };
        self.next_check = Instant::now() + CHECK_EVERY;
        let checked = self
            .directory
            .timeline(&base.name)
            .and_then(|Timeline(rounds)| {
                let is_last =
                    |it: &Round| it.number >= last_round && it.base.as_ref() == Some(&base.name);
                if !rounds.last().is_some_and(is_last) {
                    return Err(CliError::Backup(format!(
                        "files of the base {} or of its rounds are missing",
                        base.name
                    )));
                }
                self.directory.check(&rounds)
            });
        match &checked {
            Err(why @ CliError::File { source, .. }) if !is_absent(source) => {
                log.say(format!(
                    "warning: a new base begins, since a file cannot be read: {why}"
                ));
                base.began = Stamp(0);
                Ok(())
            }
            _ => checked,
        }
    }

    /// Records that changes were missed. Later rounds can use neither the current base nor one in progress.
    pub(super) fn note_gap(&mut self) {
        self.current = None;
        self.taking.iter_mut().for_each(|it| it.has_gap = true);
    }

    /// Whether a new base should begin. A change of the rules also requires one, since no round holds them.
    pub(super) fn is_due(&self, rules: Option<u32>, time: RoundTime) -> bool {
        let is_fresh = |base: &BaseStart| {
            base.began > earlier(time.steady, self.keep.min(BASE_EVERY))
                && earlier(base.began, BASE_EVERY) < time.now
                && (rules.is_none() || rules == base.rules)
        };
        let is_free = self.taking.is_none() && Instant::now() >= self.next_attempt;
        is_free && !self.current.as_ref().is_some_and(is_fresh)
    }

    pub(super) fn begin(
        &mut self,
        start: BaseStart,
        admin: AdminArgs,
        without: Vec<NodeId>,
    ) -> io::Result<()> {
        let path = self.directory.0.join(&start.name);
        let began = start.began;
        let (done, outcome) = mpsc::unbounded_channel();
        spawn_task_thread("base", async move || {
            let mut streams = Streams {
                data: &mut io::sink(),
                stderr: &mut io::sink(),
                is_terminal: false,
            };
            let taking = super::take(&path, &admin, &without, began, &mut streams);
            let _abandoned = done.send(taking.await.map(drop));
        })?;
        self.taking = Some(BaseInProgress {
            start,
            outcome,
            has_gap: false,
        });
        Ok(())
    }

    /// Whether [`Self::collect`] has a result to take.
    pub(super) fn has_result(&self) -> bool {
        (self.taking.as_ref()).is_some_and(|it| it.outcome.is_closed())
    }

    /// If the base in progress has completed, makes it the current base. Only rounds that begin afterwards may depend
    /// on it. If it has failed, removes it and schedules the next attempt.
    pub(super) fn collect(&mut self, log: &mut FollowLog<'_>) {
        let Some(mut taken) = self.taking.take_if(|it| it.outcome.is_closed()) else {
            return;
        };
        let name = taken.start.name.clone();
        let why = match taken.outcome.try_recv() {
            Ok(Ok(())) if !taken.has_gap => {
                (self.current, self.pause) = (Some(taken.start), FIRST_PAUSE);
                return log.say(format!("the base {name} is complete"));
            }
            Ok(Ok(())) => "changes were missed meanwhile".to_owned(),
            Ok(Err(why)) => {
                self.note_failure(&why);
                why.to_string()
            }
            Err(_dropped) => "an internal error".to_owned(),
        };
        let pause = self.pause.as_secs();
        self.next_attempt = Instant::now() + self.pause;
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        log.say(format!(
            "the base {name} has failed, and the next begins in {pause} s: {why}"
        ));
        self.remove(|it| it == name, |_| false, "the base has failed", log);
    }

    /// Removes the bases that were interrupted. Also removes all rounds if no complete base remains.
    pub(super) fn remove_leftovers(&mut self, log: &mut FollowLog<'_>) {
        let directory = self.directory.clone();
        let is_unfinished = |name: &str| !directory.is_complete(name);
        let has_none = (directory.bases()).is_ok_and(|all| all.iter().all(|it| is_unfinished(it)));
        self.remove(
            is_unfinished,
            |_| has_none,
            "it belongs to no complete base",
            log,
        );
    }

    /// Removes the bases and rounds that are needed only for times older than `--keep`.
    pub(super) fn prune(&mut self, time: RoundTime, log: &mut FollowLog<'_>) {
        let needed = oldest_needed(&self.complete, time, self.keep);
        let Some(needed) = needed.filter(|it| self.directory.is_whole(it)).cloned() else {
            return;
        };
        let is_old = |name: &str| *name < *needed;
        let why = format!("it is older than the {} of --keep", span(self.keep));
        self.remove(is_old, is_old, &why, log);
        self.complete.retain(|(name, _)| !is_old(name));
    }

    /// Whether the disk is full and all rounds are older than `--keep`. The backup can then catch up only with a new
    /// base.
    pub(super) fn lacks_room(&mut self, time: RoundTime) -> bool {
        let began = self.current.as_ref().map_or(Stamp(0), |base| base.began);
        let is_old = self.covered_until.max(began) <= earlier(time.steady, self.keep);
        std::mem::take(&mut self.is_full) && self.taking.is_none() && is_old
    }

    /// Removes all rounds, and all bases before the last one that has all its files. That base stays, because it is the
    /// only backup left.
    pub(super) fn make_room(&mut self, log: &mut FollowLog<'_>) {
        let bases = self.directory.bases().unwrap_or_default();
        let last = bases.iter().rfind(|it| self.directory.is_whole(it));
        let why = format!(
            "the disk is full, and it covers none of the {} of --keep",
            span(self.keep)
        );
        self.remove(
            |name| last.is_some_and(|last| *name < **last),
            |_| true,
            &why,
            log,
        );
        self.complete.clear();
        if let Some((_, last)) = self.current.take().zip(last) {
            (self.next_attempt, self.pause) = (Instant::now(), FIRST_PAUSE);
            let path = self.directory.0.join(last);
            log.say(format!(
                "until a new base is complete, the only backup is {}",
                path.display()
            ));
        }
    }

    /// Removes the selected bases and rounds, and logs each removal with `reason`. A failed removal only logs a
    /// warning, and pruning retries it.
    fn remove(
        &mut self,
        is_base: impl Fn(&str) -> bool,
        is_round: impl Fn(&str) -> bool,
        reason: &str,
        log: &mut FollowLog<'_>,
    ) {
        let removals = self.directory.remove(is_base, is_round);
        let unlisted = |why| vec![("old files".to_owned(), Err(why))];
        for (name, outcome) in removals.unwrap_or_else(unlisted) {
            match outcome {
                Ok(()) => log.say(format!("removed {name}: {reason}")),
                Err(why) if self.stuck.insert(name.clone()) => {
                    log.say(format!("warning: cannot remove {name} yet: {why}"));
                }
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_goes_only_when_a_later_one_has_covered_the_kept_time() {
        // Each row: the first day that each base covers, the steady time in days, and the oldest needed base. Today is
        // day 20, and 7 days are kept.
        let rows: [(&[u64], u64, Option<&str>); 6] = [
            (&[14, 19], 20, None),
            (&[11, 12, 13, 14], 20, Some("13")),
            (&[11, 12, 13, 14], 19, Some("12")),
            (&[12, 15, 0, 1, 18], 20, Some("12")),
            (&[11, 900, 12, 15], 20, Some("12")),
            (&[], 20, None),
        ];
        let day = |n: u64| Stamp(n * millis(BASE_EVERY));
        for (days, steady, needed) in rows {
            let complete: Vec<_> = days.iter().map(|n| (n.to_string(), day(*n))).collect();
            let time = RoundTime {
                now: day(20),
                steady: day(steady),
            };
            let found = oldest_needed(&complete, time, BASE_EVERY * 7);
            assert_eq!(found.map(String::as_str), needed, "{days:?}");
        }
    }
}
