//! The bases of a following backup: when the next one is due, and which ones may go.

use std::io::{self, Write};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::time::Instant;

use super::round_files::{RoundDirectory, time_of};
use super::timeline::Timeline;
use crate::cli::admin::AdminArgs;
use crate::cli::block_on;
use crate::cli::failure::CliError;
use crate::clock::{Stamp, stamp};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::CachedKeys;
use crate::terminal::Streams;

/// A base is followed by the next one after this time. An export then reads at most a day of rounds.
const BASE_EVERY: Duration = Duration::from_hours(24);
/// The files that the rounds depend on are looked for this often.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// The pause after a failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_mins(10);

/// See the module.
pub(super) struct BaseKeeper {
    directory: RoundDirectory,
    keep: Duration,
    /// The names of the complete bases, each with the time from which rounds rest on it.
    complete: Vec<(String, Stamp)>,
    /// The base that the rounds continue without a gap.
    current: Option<BaseStart>,
    taking: Option<BaseInProgress>,
    pause: Duration,
    next_attempt: Instant,
    next_check: Instant,
}

pub(super) struct BaseStart {
    pub(super) name: String,
    /// The keys that rounds have left out when it began.
    pub(super) caches: CachedKeys,
    /// The number of the first round since then.
    pub(super) first: u64,
}

/// It has a thread of its own, since the sync of its files may take longer than the commit logs reach back.
struct BaseInProgress {
    start: BaseStart,
    thread: JoinHandle<Result<(), String>>,
    has_gap: bool,
}

fn ago(time: Duration) -> Stamp {
    let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Stamp(stamp().0.saturating_sub(millis))
}

impl BaseKeeper {
    /// Goes on with the bases of these rounds.
    pub(super) fn resume(directory: RoundDirectory, keep: Duration, rounds: &Timeline) -> Self {
        let based = rounds
            .0
            .iter()
            .filter_map(|it| Some((it.base.clone()?, Stamp(it.ended))));
        let mut complete: Vec<_> = based.collect();
        complete.dedup_by(|later, first| later.0 == first.0);
        let chain = rounds.chain(rounds.0.len().saturating_sub(1));
        let current = chain.first().zip(chain.last()).and_then(|(first, last)| {
            Some(BaseStart {
                name: last.base.clone()?,
                caches: first.caches.clone(),
                first: last.first,
            })
        });
        Self {
            directory,
            keep,
            complete,
            current,
            taking: None,
            pause: FIRST_PAUSE,
            next_attempt: Instant::now(),
            next_check: Instant::now(),
        }
    }

    pub(super) fn current(&self) -> Option<&BaseStart> {
        self.current.as_ref()
    }

    /// Now and then, fails if a file of the current base or of its rounds is missing or cut off.
    pub(super) fn check_files(&mut self, last_round: u64) -> Result<(), CliError> {
        let Some(base) = self
            .current
            .as_ref()
            .filter(|_| Instant::now() >= self.next_check)
        else {
            return Ok(());
        };
        self.next_check = Instant::now() + CHECK_EVERY;
        let rounds = self.directory.timeline(&base.name)?.0;
        if rounds
            .last()
            .is_none_or(|last| last.number < last_round || last.base.as_ref() != Some(&base.name))
        {
            return Err(CliError::Backup(format!(
                "files of the base {} or of its rounds are missing",
                base.name
            )));
        }
        self.directory.check(&rounds)
    }

    /// No base so far can be continued.
    pub(super) fn note_gap(&mut self) {
        self.current = None;
        self.taking.iter_mut().for_each(|it| it.has_gap = true);
    }

    /// Whether a base should begin. Keys that are no longer left out need a new one.
    pub(super) fn is_due(&self, caches: &CachedKeys) -> bool {
        let is_fresh = |base: &BaseStart| {
            time_of(&base.name) > Some(ago(self.keep.min(BASE_EVERY)))
                && base.caches.has_same_keys(caches)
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
        let thread = thread::Builder::new().name("base".into()).spawn(move || {
            let mut streams = Streams {
                data: &mut io::sink(),
                stderr: &mut io::sink(),
                is_terminal: false,
            };
            let taking = async {
                super::take(&path, &admin, &without, &mut streams)
                    .await
                    .map(drop)
            };
            block_on(taking).map_err(|why| why.to_string())
        })?;
        self.taking = Some(BaseInProgress {
            start,
            thread,
            has_gap: false,
        });
        Ok(())
    }

    /// Whether [`Self::collect`] has a result to take.
    pub(super) fn has_result(&self) -> bool {
        (self.taking.as_ref()).is_some_and(|it| it.thread.is_finished())
    }

    /// Makes a base that has ended the current one. Only rounds that begin afterwards may rest on it.
    pub(super) fn collect(&mut self, stderr: &mut dyn Write) -> io::Result<()> {
        let Some(taken) = self.taking.take_if(|it| it.thread.is_finished()) else {
            return Ok(());
        };
        let name = taken.start.name.clone();
        let why = match taken.thread.join() {
            Ok(Ok(())) if !taken.has_gap => {
                self.complete.push((name.clone(), stamp()));
                (self.current, self.pause) = (Some(taken.start), FIRST_PAUSE);
                return writeln!(stderr, "the base {name} is complete");
            }
            Ok(Ok(())) => "changes were missed meanwhile".to_owned(),
            Ok(Err(why)) => why,
            Err(_panic) => "an internal error".to_owned(),
        };
        let pause = self.pause.as_secs();
        self.next_attempt = Instant::now() + self.pause;
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        writeln!(
            stderr,
            "the base {name} has failed, and the next begins in {pause} s: {why}"
        )?;
        self.directory.remove_bases(|it| it == name)
    }

    /// Removes the bases and rounds that only times before the kept ones need.
    pub(super) fn prune(&mut self) -> io::Result<()> {
        let oldest = ago(self.keep);
        let needed = self
            .complete
            .iter()
            .rposition(|(_, since)| *since <= oldest);
        let Some((name, _)) = needed
            .filter(|at| *at > 0)
            .and_then(|at| self.complete.get(at))
            .cloned()
        else {
            return Ok(());
        };
        self.directory.remove_before(&name)?;
        self.complete.retain(|(kept, _)| *kept >= name);
        Ok(())
    }
}
