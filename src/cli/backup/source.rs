//! A backup as of some time: an ordinary one, or a base with the rounds that have followed it.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use super::manifest::BackupDirectory;
use super::round_files::RoundDirectory;
use super::timeline::Round;
use crate::cli::failure::CliError;
use crate::cli::pages::shown;
use crate::cli::records::ttl;
use crate::clock::{Stamp, stamp};
use crate::dynamo::ring::CachedKeys;
use crate::terminal::{printable, span};
use crate::text::counted;

/// A round that began more milliseconds than this before the wanted time gets a warning.
const USUAL_DISTANCE: u64 = 15_000;

/// See the module.
pub(in crate::cli) struct BackupSource {
    pub(in crate::cli) base: BackupDirectory,
    /// The time that the user has given.
    time: Option<Stamp>,
    directory: RoundDirectory,
    /// Empty for an ordinary backup.
    rounds: Vec<Round>,
    /// What any of them has left out.
    caches: Vec<CachedKeys>,
}

/// Parses `--at`.
pub(in crate::cli) fn past_time(text: &str) -> Result<Stamp, &'static str> {
    let (text, now) = (text.trim().to_ascii_uppercase(), stamp());
    let ago = seconds_back(&text).map(|it| Stamp(now.0.saturating_sub(it.saturating_mul(1000))));
    match ago.or_else(|| with_zone(&text)) {
        Some(time) if time > now => Err("is in the future"),
        Some(time) => Ok(time),
        None => Err(
            "must be a duration such as 10m, or a time with its zone such as 2027-01-02T03:04:05Z",
        ),
    }
}

/// Each number needs its unit, since a bare one may have been meant as a timestamp.
fn seconds_back(text: &str) -> Option<u64> {
    let mut rest = text.strip_suffix("AGO").unwrap_or(text).trim();
    let mut seconds = (rest == "NOW").then_some(0_u64);
    while let Some(unit) = rest.find(char::is_alphabetic).filter(|_| rest != "NOW") {
        let next = rest.get(unit..)?.find(|c: char| c.is_ascii_digit());
        let (part, after) = rest.split_at(next.map_or(rest.len(), |next| unit + next));
        (seconds, rest) = (seconds.unwrap_or(0).checked_add(ttl(part).ok()?), after);
    }
    seconds.filter(|_| matches!(rest, "" | "NOW"))
}

/// RFC 3339, also without seconds, with a space, or with a zone as `journalctl` and `date` print it.
fn with_zone(text: &str) -> Option<Stamp> {
    let (day, rest) = text.split_once([' ', 'T'])?;
    let (time, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-'])?);
    let (time, zone) = (time.trim_end(), zone.replace("UTC", "Z").replace(':', ""));
    let seconds = if time.len() == "00:00".len() {
        ":00"
    } else {
        ""
    };
    let zone = match zone.split_at_checked("+00".len()) {
        Some((hours, minutes)) => format!("{hours}:{minutes:0>2}"),
        None => zone,
    };
    format!("{day}T{time}{seconds}{zone}").parse().ok()
}

impl BackupSource {
    /// Without a time, a following backup is read up to its last round.
    pub(in crate::cli) fn open(path: &Path, time: Option<Stamp>) -> Result<Self, CliError> {
        let (base, rounds) = match RoundDirectory::open(path)? {
            None => (BackupDirectory::open(path)?, Vec::new()),
            Some(directory) => {
                let all = directory.timeline("")?;
                let place = time.map_or_else(|| all.latest(), |time| all.at(time));
                let rounds = all.chain(place.map_err(CliError::Backup)?);
                (directory.base_of(rounds)?, rounds.to_vec())
            }
        };
        if time.is_some() && rounds.is_empty() {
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
        let mut caches: Vec<_> = rounds.iter().map(|round| round.caches.clone()).collect();
        caches.dedup();
        Ok(Self {
            base,
            time,
            directory: RoundDirectory(path.to_owned()),
            rounds,
            caches,
        })
    }

    /// The time for `--at` that selects its last round, if it has rounds.
    pub(in crate::cli) fn last_round(&self) -> Option<Stamp> {
        self.rounds.last().map(|last| Stamp(last.ended))
    }

    /// The cluster's time at which lifetimes are judged. Only rounds know it.
    pub(in crate::cli) fn cluster_time(&self) -> Option<u64> {
        let last = self.rounds.last()?;
        let time = self.time.map_or(last.ended, |time| time.0);
        Some(time.saturating_sub_signed(last.ahead))
    }

    /// Whether the rounds have left out this key, so that its state is unknown.
    pub(in crate::cli) fn leaves_out(&self, key: &[u8]) -> bool {
        self.caches.iter().any(|caches| caches.has(key))
    }

    /// Visits the keys and the encoded states of the rounds. A later state replaces an earlier one.
    pub(in crate::cli) fn read_rounds(
        &self,
        visit: impl FnMut(Vec<(Bytes, Bytes)>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.directory.read_states(&self.rounds, visit)
    }

    /// Says which time the rounds stand for, and what they lack of the keys with this prefix.
    pub(in crate::cli) fn describe(&self, prefix: &str, stderr: &mut dyn Write) -> io::Result<()> {
        let Some(last) = self.rounds.last() else {
            return Ok(());
        };
        let before = self.time.map(|time| {
            let distance = Duration::from_millis(time.0.saturating_sub(last.began));
            format!(", {} before {time}", span(distance))
        });
        writeln!(
            stderr,
            "the keys as of {}{}",
            Stamp(last.began),
            before.unwrap_or_default()
        )?;
        if self
            .time
            .is_some_and(|time| time.0 > last.began + USUAL_DISTANCE)
        {
            let late =
                "the backup has no later round before that time, so the writes between are missing";
            writeln!(stderr, "warning: {late}")?;
        }
        for warning in last
            .clock_warning()
            .into_iter()
            .chain(last.damage_warning())
        {
            writeln!(stderr, "warning: {warning}")?;
        }
        let caches = self.caches.iter().flat_map(CachedKeys::prefixes);
        let caches = caches.filter(|it| it.starts_with(prefix) || prefix.starts_with(it));
        for cache in caches.collect::<BTreeSet<_>>() {
            let cache = printable(cache);
            writeln!(
                stderr,
                "the cache \"{cache}\" was not followed, so its keys are left out"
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_duration_back_or_has_its_zone() {
        for text in ["10m", "10M", " 10 min ago ", "600s", "9m60s", "9m 60s"] {
            let back = stamp().0.abs_diff(past_time(text).unwrap().0);
            assert!((590_000..660_000).contains(&back), "{text}: {back}");
        }
        for text in [
            "2020-01-02T03:04:05Z",
            "2020-01-02 04:04:05+01:00",
            "2020-01-02t03:04:05z",
            "2020-01-02T04:04:05+0100",
            "2020-01-02 03:04:05 UTC",
            "2020-01-02 01:04:05-02",
        ] {
            assert_eq!(past_time(text), Ok(Stamp(1_577_934_245_000)), "{text}");
        }
        assert_eq!(past_time("2020-01-02T03:04Z"), Ok(Stamp(1_577_934_240_000)));
        assert!(stamp() <= past_time("now").unwrap());
        for text in [
            "1h30",
            "",
            "600",
            "-10m",
            "03:04",
            "2020-01-02 03:04:05",
            "9999-01-01T00:00:00Z",
        ] {
            assert!(past_time(text).is_err(), "{text}");
        }
    }
}
