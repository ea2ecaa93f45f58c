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

/// See the module.
pub(in crate::cli) struct BackupSource {
    pub(in crate::cli) base: BackupDirectory,
    /// The time at which lifetimes are judged, if the user has given one.
    pub(in crate::cli) time: Option<Stamp>,
    directory: RoundDirectory,
    /// Empty for an ordinary backup.
    rounds: Vec<Round>,
    /// What any of them has left out.
    caches: Vec<CachedKeys>,
}

/// Parses `--at`.
pub(in crate::cli) fn past_time(text: &str) -> Result<Stamp, &'static str> {
    let text = text.trim().to_ascii_uppercase();
    let (now, back) = (
        stamp(),
        text.strip_suffix("AGO").unwrap_or(&text).trim_end(),
    );
    // A bare number may have been meant as a timestamp.
    let seconds = ttl(back)
        .ok()
        .filter(|_| back.ends_with(char::is_alphabetic));
    let ago = seconds.map(|it| Stamp(now.0.saturating_sub(it.saturating_mul(1000))));
    match ago.or_else(|| text.replacen(' ', "T", 1).parse().ok()) {
        Some(time) if time > now => Err("is in the future"),
        Some(time) => Ok(time),
        None => Err(
            "must be a duration such as 10m, or a time with its zone such as 2027-01-02T03:04:05Z",
        ),
    }
}

impl BackupSource {
    /// Without a time, a following backup is read up to its last round.
    pub(in crate::cli) fn open(path: &Path, time: Option<Stamp>) -> Result<Self, CliError> {
        let (mut base, mut rounds) = (path.to_owned(), Vec::new());
        if let Some(directory) = RoundDirectory::open(path)? {
            let all = directory.timeline()?;
            let none = || format!("{} has no complete round yet", path.display());
            let place = time.map_or_else(|| all.latest().ok_or_else(none), |time| all.at(time));
            rounds = all.chain(place.map_err(CliError::Backup)?).to_vec();
            base.extend(rounds.last().and_then(|last| last.base.as_ref()));
        }
        let base = BackupDirectory::open(&base)?;
        if time.is_some() && rounds.is_empty() {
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
        for text in ["10m", "10M", " 10 min ago ", "600s"] {
            let back = stamp().0.abs_diff(past_time(text).unwrap().0);
            assert!((590_000..660_000).contains(&back), "{text}: {back}");
        }
        for text in [
            "2020-01-02T03:04:05Z",
            "2020-01-02 04:04:05+01:00",
            "2020-01-02t03:04:05z",
        ] {
            assert_eq!(past_time(text), Ok(Stamp(1_577_934_245_000)), "{text}");
        }
        for text in [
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
