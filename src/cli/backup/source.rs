//! A backup as of some time: an ordinary one, or a base with the rounds that have followed it.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use super::manifest::BackupDirectory;
use super::round_files::RoundDirectory;
use super::timeline::{Round, Timeline};
use crate::cli::failure::CliError;
use crate::cli::pages::shown;
use crate::cli::past_time::PastTime;
use crate::clock::{Stamp, stamp};
use crate::dynamo::ring::CachedKeys;
use crate::dynamo::ring::KeyTable;
use crate::shard::entry_time;
use crate::terminal::{printable, span};
use crate::text::counted;

/// Why the rounds lack the changes of a huge key.
pub(in crate::cli) const ONLY_IN_BASES: &str =
    "a key of over 100 000 entries or 8 MiB is only in the bases of a backup";

/// A warning is printed if the selected round began more than this many milliseconds before the wanted time.
const USUAL_DISTANCE: u64 = 15_000;

/// A backup that is opened for reading as of one time: a base, and any rounds that lead from the base to that time.
pub(in crate::cli) struct BackupSource {
    pub(in crate::cli) base: BackupDirectory,
    /// The time that the user has given.
    time: Option<Stamp>,
    directory: RoundDirectory,
    /// Empty for an ordinary backup.
    pub(super) rounds: Vec<Round>,
    /// The rounds after those that may have entries of the shard from up to `time`.
    later: Vec<Round>,
    /// The rounds of all bases, and those without one.
    timeline: Timeline,
    /// The sets of cached keys that `rounds` have left out, each with the number of the last round that did so.
    caches: Vec<(u64, CachedKeys)>,
    /// Which keys were on the shard, if the cluster had one. No rounds reach beyond a move.
    key_table: Option<KeyTable>,
}

impl BackupSource {
    /// Opens a backup as of the time `wanted`. Without `wanted`, a following backup is read up to its last round. A
    /// duration in `wanted` counts back from `now`, the cluster's time. If `now` is `None`, the cluster's time is
    /// estimated from this machine's clock and the last round.
    pub(in crate::cli) fn open(
        path: &Path,
        wanted: Option<&PastTime>,
        now: Option<Stamp>,
    ) -> Result<Self, CliError> {
        let (mut time, mut later) = (None, Vec::new());
        let (base, rounds, timeline) = match RoundDirectory::open(path)? {
            None => (
                BackupDirectory::open(path)?,
                Vec::new(),
                Timeline::default(),
            ),
            Some(directory) => {
                let mut all = directory.timeline("")?;
                if let Some(wanted) = wanted {
                    let last = all.0.last().cloned().unwrap_or_default();
                    let now = now.unwrap_or_else(|| last.cluster_now(stamp()));
                    // A clock that is behind must not hide the last rounds.
                    wanted.check_past(now.max(Stamp(last.ended)))?;
                    all = directory.reaching(all, *time.insert(wanted.before(now)))?;
                }
                let place = time.map_or_else(|| all.latest(), |time| all.at(time));
                let place = place.map_err(CliError::Backup)?;
                let rounds = all.chain(place);
                later = time.map_or_default(|time| all.later_entries(place, time).to_vec());
                (directory.base_of(rounds)?, rounds.to_vec(), all)
            }
        };
        if wanted.is_some() && rounds.is_empty() {
            let parent = RoundDirectory::open(&path.join("..")).ok().flatten();
            if parent.is_some() {
                return Err(CliError::Backup(format!(
                    "{} is only a base of a following backup: give the directory above it",
                    path.display()
                )));
            }
            return Err(CliError::Backup(format!(
                "{} was taken without --follow, so it has only the state of {}: leave out --at",
                path.display(),
                base.manifest.started
            )));
        }
        let caches = rounds.chunk_by(|a, b| a.caches == b.caches);
        let caches = caches.filter_map(<[Round]>::last);
        let caches = caches.map(|it| (it.number, it.caches.clone())).collect();
        // All snapshots beside a shard have the same ring, and a host may have only its own file.
        let has_shard = base.manifest.nodes.iter().any(|it| it.head.has_shard);
        let views = (base.manifest.nodes.iter().filter(|_| has_shard)).map(|it| base.view(it));
        let view = views.reduce(Result::or).transpose()?;
        Ok(Self {
            key_table: view.map(|it| it.key_table().clone()),
            base,
            time,
            directory: RoundDirectory(path.to_owned()),
            rounds,
            later,
            timeline,
            caches,
        })
    }

    /// The value for `--at` that selects the last round of this source; `None` if it has no rounds.
    pub(in crate::cli) fn last_round(&self) -> Option<Stamp> {
        self.rounds.last().map(|last| Stamp(last.ended))
    }

    /// The cluster time that decides which values have expired. `None` for a backup without rounds.
    pub(in crate::cli) fn cluster_time(&self) -> Option<u64> {
        let last = self.rounds.last()?;
        Some(self.time.map_or(last.ended, |time| time.0))
    }

    /// Whether the user wants the latest state, and the follower has made later rounds that cannot be used.
    pub(super) fn ends_early(&self) -> Result<bool, CliError> {
        let Some(last) = self.timeline.0.last().filter(|_| self.time.is_none()) else {
            return Ok(false);
        };
        let has_lost = self.directory.has_lost_rounds_after(last);
        Ok(last.base.is_none() || has_lost.map_err(CliError::file(&self.directory.0))?)
    }

    /// The time up to which the rounds have every acknowledged write; `None` without rounds.
    pub(in crate::cli) fn complete_until(&self) -> Option<Stamp> {
        self.rounds.last().map(|last| Stamp(last.began))
    }

    /// Whether any round has left out the keys of a cache.
    pub(in crate::cli) fn leaves_out_any(&self) -> bool {
        (self.caches.iter()).any(|(_, caches)| *caches != CachedKeys::default())
    }

    /// Whether any round has left out this key, so that its copy in the base may be outdated.
    pub(in crate::cli) fn leaves_out(&self, key: &[u8]) -> bool {
        self.leaves_out_since(0, key)
    }

    fn leaves_out_since(&self, round: u64, key: &[u8]) -> bool {
        (self.caches.iter()).any(|(last, caches)| *last >= round && caches.has(key))
            && !self.is_on_shard(key)
    }

    /// Whether the shard had this key.
    pub(in crate::cli) fn is_on_shard(&self, key: &[u8]) -> bool {
        self.key_table.iter().any(|it| it.in_force.is_strong(key))
    }

    /// Whether it may have had a key with this prefix.
    pub(in crate::cli) fn overlaps_shard(&self, prefix: &str) -> bool {
        (self.key_table.iter()).any(|it| it.overlaps_shard(prefix.as_bytes()))
    }

    fn is_all_on_shard(&self, prefix: &str) -> bool {
        (self.key_table.iter()).any(|it| it.is_all_on_shard(prefix.as_bytes()))
    }

    /// The large and the damaged keys that had changed since their last copy.
    pub(in crate::cli) fn outdated_keys(&self) -> BTreeSet<Bytes> {
        self.rounds.last().map_or_default(Round::keys_left)
    }

    /// Visits the keys and the encoded states of the rounds. A later state replaces an earlier one. A state is skipped
    /// if a later round has left out its key.
    pub(in crate::cli) fn read_rounds(
        &self,
        mut visit: impl FnMut(Vec<(Bytes, Bytes)>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        (self.directory).read_states(&self.rounds, |round, mut states| {
            states.retain(|(key, _)| !key.is_empty() && !self.leaves_out_since(round.number, key));
            visit(states)
        })
    }

    /// Visits the entries of the shard up to the wanted time. The base has those below the index `end`, and some of them are
    /// visited too. The caller has verified the rounds with [`Self::read_rounds`].
    pub(in crate::cli) fn read_entries(
        &self,
        mut end: u64,
        mut visit: impl FnMut(&[u8]) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let rounds = [&self.rounds[..], &self.later].concat();
        for round in &rounds {
            let span = round.shard.as_ref().filter(|it| it.indexes.start <= end);
            let lack = || {
                CliError::Backup(format!(
                    "the backup lacks changes of the shard before {}",
                    Stamp(round.began)
                ))
            };
            end = end.max(span.ok_or_else(lack)?.indexes.end);
        }
        let mut left = (self.time).map_or(Ok(usize::MAX), |it| self.entries_until(&rounds, it))?;
        self.directory.read_states(&rounds, |_, page| {
            for (_, entry) in page.iter().filter(|(key, _)| key.is_empty()).take(left) {
                left -= 1;
                visit(entry)?;
            }
            Ok(())
        })
    }

    /// Verifies these rounds, and counts their entries up to a time.
    fn entries_until(&self, rounds: &[Round], wanted: Stamp) -> Result<usize, CliError> {
        let last = self.rounds.last().map_or(0, |it| it.number);
        let (mut seen, mut count, mut is_over) = (0, 0, false);
        self.directory.read_states(rounds, |round, page| {
            for (_, entry) in page.iter().filter(|(key, _)| key.is_empty()) {
                seen += 1;
                // The times of earlier rounds may be from before a jump of the cluster's time.
                let time = (round.number >= last).then(|| entry_time(entry)).flatten();
                is_over |= time.is_some_and(|it| it > wanted.0);
                // The leader may not have known the time. Such an entry counts once a later one does.
                if !is_over && (time.is_some() || round.number <= last) {
                    count = seen;
                }
            }
            Ok(())
        })?;
        Ok(count)
    }

    /// Lists the flushes near the wanted time. Marks those before `ended`, because the keys may already have their effect.
    fn name_flushes(&self, prefix: &str, ended: Stamp, stderr: &mut dyn Write) -> io::Result<()> {
        let near = self.time.map(|it| self.timeline.flushes_near(it, prefix));
        let Some(near) = near.filter(|it| !it.is_empty()) else {
            return Ok(());
        };
        writeln!(stderr, "flushes near that time:")?;
        for flush in near {
            write!(stderr, "  {flush}")?;
            if flush.time() < ended {
                write!(stderr, "; to go back before it, give --at {}", flush.time())?;
            }
            writeln!(stderr)?;
        }
        Ok(())
    }

    /// Prints up to which time the keys under `prefix` are complete. The selected round has `began` at that time.
    fn name_times(&self, prefix: &str, began: Stamp, stderr: &mut dyn Write) -> io::Result<()> {
        let later = self.later.last().zip(self.time);
        let of_shard = later.filter(|_| self.overlaps_shard(prefix));
        let of_shard = of_shard.map(|(last, time)| Stamp(last.began).min(time));
        let times = match of_shard {
            Some(exact) if self.is_all_on_shard(prefix) => vec![("", exact)],
            Some(exact) => vec![(" of Redis clients", exact), (" of other clients", began)],
            None => vec![("", began)],
        };
        for (whose, complete) in times {
            let wanted = self.time.filter(|time| *time != complete);
            let missing = wanted.map_or(0, |time| time.0.saturating_sub(complete.0));
            let distance = span(Duration::from_millis(missing));
            let before = wanted.map_or_default(|time| format!(", {distance} before {time}"));
            writeln!(stderr, "the keys{whose} as of {complete}{before}")?;
            if missing > USUAL_DISTANCE
                || self
                    .time
                    .is_some_and(|it| self.timeline.shard_ends_before(it))
            {
                let late = "the backup has no later round before that time, so the writes between are missing";
                writeln!(stderr, "warning: {late}")?;
            }
        }
        Ok(())
    }

    /// Prints the time that the selected rounds represent, and what they lack of the keys under `prefix`.
    pub(in crate::cli) fn describe(&self, prefix: &str, stderr: &mut dyn Write) -> io::Result<()> {
        let Some(last) = self.rounds.last() else {
            return Ok(());
        };
        self.name_times(prefix, Stamp(last.began), stderr)?;
        for warning in last
            .clock_warning()
            .into_iter()
            .chain(last.damage_warning())
        {
            writeln!(stderr, "warning: {warning}")?;
        }
        let exact = self
            .time
            .filter(|_| !self.later.is_empty() && self.overlaps_shard(prefix));
        self.name_flushes(prefix, exact.unwrap_or(Stamp(last.ended)), stderr)?;
        let caches = self.caches.iter().flat_map(|(_, it)| it.prefixes());
        let caches = caches.filter(|it| it.starts_with(prefix) || prefix.starts_with(it));
        let caches = caches.filter(|it| !self.is_all_on_shard(it));
        for cache in caches.collect::<BTreeSet<_>>() {
            let cache = printable(cache);
            writeln!(
                stderr,
                "the cache \"{cache}\" was not followed, so the backup lacks its keys"
            )?;
        }
        let mut large = last.postponed.clone();
        large.retain(|key| {
            key.bytes()
                .is_some_and(|key| key.starts_with(prefix.as_bytes()))
        });
        match large.first() {
            None => Ok(()),
            Some(first) => writeln!(
                stderr,
                "{}, such as {}, may be up to a minute older: such keys are copied once a minute",
                counted(large.len(), "large key"),
                shown(first)
            ),
        }
    }
}
