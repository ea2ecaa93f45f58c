//! The files of a following backup.
//!
//! ```text
//! following.json   the format and the cluster
//! following.lock   empty; the follower holds a lock on it
//! NAME/            a base: an ordinary backup. NAME is a time, such as 20270102T063000.000Z
//! NAME.states      for each round: 4 bytes length | MessagePack of a list of keys with their states | …
//! NAME.rounds      a checksum and one line of JSON for each round, written after its states are synced
//! ```
//!
//! New files begin with each base, and with each start of the follower. No earlier file is written again.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::manifest::{BackupDirectory, CHECKSUMS, check_length, is_absent, unusable};
use super::timeline::{Round, Timeline};
use crate::cli::failure::CliError;
use crate::clock::{Stamp, monotonic};

pub(super) const MARKER: &str = "following.json";
const FORMAT: u64 = 1;
const ROUNDS: &str = ".rounds";
const STATES: &str = ".states";
const POLL_PAUSE: Duration = Duration::from_millis(250);

/// Keys and their encoded states. The state of an absent record is empty. An entry of the shard's log has an empty key.
pub(super) type StatePage = Vec<(Bytes, Bytes)>;

#[derive(Serialize, Deserialize)]
struct DirectoryMarker {
    format: u64,
    cluster: String,
}

/// The directory of a following backup.
#[derive(Debug, Clone)]
pub(super) struct RoundDirectory(pub(super) PathBuf);

/// The name of a base or a file, and the outcome of its removal.
pub(super) type Removal = (String, io::Result<()>);

/// Appends rounds to a new pair of files.
pub(super) struct RoundWriter {
    states: File,
    rounds: File,
    /// The lengths of the states file and the rounds file after the last complete round.
    lengths: (u64, u64),
    /// The end offset of the states written so far, and the checksum of the current round's states.
    written: (u64, u32),
}

/// The name of the files that begin at this time.
pub(in crate::cli) fn name_at(time: Stamp) -> String {
    time.to_string().replace(['-', ':'], "")
}

/// The inverse of `name_at`. Returns `None` for a name that `name_at` does not produce.
pub(super) fn time_of(name: &str) -> Option<Stamp> {
    let (mut rest, mut text) = (name, String::new());
    for (length, separator) in [(4, '-'), (2, '-'), (5, ':'), (2, ':')] {
        let (part, after) = rest.split_at_checked(length)?;
        text.extend(part.chars().chain([separator]));
        rest = after;
    }
    let time = (text + rest).parse().ok();
    time.filter(|time| name_at(*time) == name)
}

/// The contents of the marker file, `following.json`.
pub(super) fn marker_of(cluster: &str) -> serde_json::Result<String> {
    let marker = DirectoryMarker {
        format: FORMAT,
        cluster: cluster.to_owned(),
    };
    Ok(serde_json::to_string(&marker)? + "\n")
}

/// Opens a file that only its owner can read, and creates it if need be.
pub(super) fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options
}

impl RoundDirectory {
    /// `None` if no follower has used this directory.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, CliError> {
        let directory = Self(path.to_owned());
        if directory.cluster()?.is_some() {
            return Ok(Some(directory));
        } else if !directory
            .names(ROUNDS)
            .map_err(CliError::file(path))?
            .is_empty()
        {
            return Err(unusable(&path.join(MARKER), "it is missing"));
        }
        Ok(None)
    }

    /// The id of the cluster whose backup this is.
    pub(super) fn cluster(&self) -> Result<Option<String>, CliError> {
        let path = self.0.join(MARKER);
        let text = match fs::read(&path) {
            Err(why) if is_absent(&why) && self.0.read_dir().is_ok() => return Ok(None),
            text => text.map_err(CliError::file(&self.0))?,
        };
        match serde_json::from_slice(&text) {
            Err(_) if text.is_empty() => Ok(None),
            Ok(DirectoryMarker {
                format: FORMAT,
                cluster,
            }) => Ok(Some(cluster)),
            Ok(_) => Err(unusable(&path, "it needs a newer version of quorate")),
            Err(why) => Err(unusable(&path, why)),
        }
    }

    /// The sorted names of its files with this suffix.
    fn names(&self, suffix: &str) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for entry in self.0.read_dir()? {
            let name = entry?.file_name();
            let name = name.to_str().and_then(|name| name.strip_suffix(suffix));
            names.extend(name.filter(|it| time_of(it).is_some()).map(str::to_owned));
        }
        Ok(names)
    }

    /// The latest time in the name of any base, rounds file or states file.
    pub(super) fn latest_name(&self) -> io::Result<Option<Stamp>> {
        let names = [self.bases()?, self.names(ROUNDS)?, self.names(STATES)?];
        Ok(names.iter().filter_map(|it| time_of(it.last()?)).max())
    }

    /// Whether the base has its checksum file. A base that cannot be examined counts as complete, so that a failing
    /// disk does not cause the removal of a base.
    pub(super) fn is_complete(&self, base: &str) -> bool {
        let sums = self.0.join(base).join(CHECKSUMS).metadata();
        !sums.is_err_and(|why| is_absent(&why))
    }

    /// Whether a base is known to have all its files. It reads only the manifest.
    pub(super) fn is_whole(&self, base: &str) -> bool {
        BackupDirectory::open(&self.0.join(base)).is_ok_and(|it| it.check_lengths().is_ok())
    }

    /// The names of its bases, complete or not.
    pub(super) fn bases(&self) -> io::Result<BTreeSet<String>> {
        self.names("")
    }

    /// Reads the rounds from the files named `from` or later. A round whose base has been removed gets `None` as its
    /// `base`.
    pub(super) fn timeline(&self, from: &str) -> Result<Timeline, CliError> {
        let mut bases = self.bases().map_err(CliError::file(&self.0))?;
        bases.retain(|name| self.is_complete(name));
        let mut all = Vec::new();
        for name in self
            .names(ROUNDS)
            .map_err(CliError::file(&self.0))?
            .split_off(from)
        {
            let path = self.0.join(format!("{name}{ROUNDS}"));
            let text = match fs::read(&path) {
                // The follower has removed the file since the directory was listed.
                Err(why) if why.kind() == io::ErrorKind::NotFound => continue,
                text => text.map_err(CliError::file(&path))?,
            };
            // A damaged or unfinished line is skipped. Only the rounds that depend on it are lost; see `base_of`.
            let lines = text.split_inclusive(|byte| *byte == b'\n');
            for mut round in lines.filter_map(Round::decode) {
                round.base.take_if(|base| !bases.contains(base));
                round.file.clone_from(&name);
                all.push(round.in_cluster_time());
            }
        }
        Ok(Timeline(all))
    }

    /// Waits for the round that completes the shard's keys up to `time`, unless the follower seems to have stopped.
    pub(super) fn reaching(&self, mut rounds: Timeline, time: Stamp) -> Result<Timeline, CliError> {
        let deadline = monotonic() + rounds.patience();
        while rounds.shard_ends_before(time) && monotonic() < deadline {
            std::thread::sleep(POLL_PAUSE);
            rounds = self.timeline("")?;
        }
        Ok(rounds)
    }

    /// Whether rounds after `last` are lost: a whole line after it is damaged, or later states have no file of rounds.
    pub(super) fn has_lost_rounds_after(&self, last: &Round) -> io::Result<bool> {
        let is_damaged = |line: &[u8]| Round::decode(line).is_none();
        for name in self.names(STATES)?.split_off(&last.file) {
            let is_lost = match fs::read(self.0.join(format!("{name}{ROUNDS}"))) {
                Err(why) if is_absent(&why) => {
                    self.0.join(format!("{name}{STATES}")).metadata()?.len() > 0
                }
                text => (text?.split_inclusive(|byte| *byte == b'\n'))
                    .rfind(|line| line.ends_with(b"\n"))
                    .is_some_and(is_damaged),
            };
            if is_lost {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Opens the base of a chain of rounds, and checks that no round is missing. Reads no states.
    pub(super) fn base_of(&self, rounds: &[Round]) -> Result<BackupDirectory, CliError> {
        let last = rounds.last().cloned().unwrap_or_default();
        let base = BackupDirectory::open(&self.0.join(last.base.unwrap_or_default()))?;
        let mut next = last.first;
        for round in rounds {
            // A number may repeat: if a round fails after its line was written, the next round reuses its number.
            if round.number > next {
                return Err(CliError::Backup(format!(
                    "{} lacks the rounds before {}: a file is missing or damaged",
                    self.0.display(),
                    Stamp(round.began)
                )));
            }
            next = round.number + 1;
        }
        let ends = rounds
            .chunk_by(|a, b| a.file == b.file)
            .filter_map(<[Round]>::last);
        for round in ends {
            check_length(&self.0.join(format!("{}{STATES}", round.file)), round.end)?;
        }
        Ok(base)
    }

    /// Checks the rounds as `base_of` does, and also checks the lengths of the base's files.
    pub(super) fn check(&self, rounds: &[Round]) -> Result<(), CliError> {
        self.base_of(rounds)?.check_lengths()
    }

    /// Visits the states of `rounds` in order. The visited states are known to be intact only if the call succeeds.
    pub(super) fn read_states(
        &self,
        rounds: &[Round],
        mut visit: impl FnMut(&Round, StatePage) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        for rounds in rounds.chunk_by(|a, b| a.file == b.file) {
            let name = rounds.first().map_or("", |first| &first.file);
            let path = self.0.join(format!("{name}{STATES}"));
            let broken = |why| unusable(&path, why);
            let mut file = BufReader::new(File::open(&path).map_err(broken)?);
            let mut start = 0;
            for round in rounds {
                let mut unread = (&mut file).take(round.end.saturating_sub(start));
                let mut crc = 0;
                while !unread.fill_buf().map_err(broken)?.is_empty() {
                    visit(round, read_page(&mut unread, &mut crc).map_err(broken)?)?;
                }
                if crc != round.crc || unread.limit() > 0 {
                    let why = format!("the round of {} is damaged", Stamp(round.began));
                    return Err(unusable(&path, why));
                }
                start = round.end;
            }
        }
        Ok(())
    }

    /// Removes the bases whose names match `is_base`, and the files of rounds whose names match `is_round`. A failed
    /// removal does not stop the others.
    pub(super) fn remove(
        &self,
        is_base: impl Fn(&str) -> bool,
        is_round: impl Fn(&str) -> bool,
    ) -> io::Result<Vec<Removal>> {
        let mut removals = Vec::new();
        for name in self.bases()?.into_iter().filter(|name| is_base(name)) {
            let outcome = remove_base(&self.0.join(&name));
            removals.push((name, outcome));
        }
        // Remove the rounds files before the states files, because a rounds file declares its times as covered.
        for suffix in [ROUNDS, STATES] {
            for name in self
                .names(suffix)?
                .into_iter()
                .filter(|name| is_round(name))
            {
                let name = name + suffix;
                let outcome = fs::remove_file(self.0.join(&name));
                removals.push((name, outcome));
            }
        }
        Ok(removals)
    }
}

/// Removes a base. The checksum file is removed first, so that a partly removed base does not count as complete. If
/// `path` is a symbolic link, only the link is removed.
fn remove_base(path: &Path) -> io::Result<()> {
    if !path.is_symlink() {
        let files = path.read_dir()?.flatten().map(|entry| entry.path());
        for file in [path.join(CHECKSUMS)].into_iter().chain(files) {
            // Errors are ignored here, because `remove_dir_all` below reports any file that remains.
            drop(fs::remove_file(file));
        }
    }
    fs::remove_dir_all(path)
}

fn read_page(file: &mut impl Read, crc: &mut u32) -> io::Result<StatePage> {
    let (mut length, mut page) = ([0; 4], Vec::new());
    file.read_exact(&mut length)?;
    file.take(u32::from_be_bytes(length).into())
        .read_to_end(&mut page)?;
    *crc = crc32c::crc32c_append(*crc, &page);
    rmp_serde::from_slice(&page).map_err(|_undecodable| io::Error::other("a round is damaged"))
}

impl RoundWriter {
    pub(super) fn create(directory: &RoundDirectory, name: &str) -> io::Result<Self> {
        let create =
            |suffix| (private().create_new(true)).open(directory.0.join(format!("{name}{suffix}")));
        let (states, rounds) = (create(STATES)?, create(ROUNDS)?);
        File::open(&directory.0)?.sync_all()?;
        Ok(Self {
            states,
            rounds,
            lengths: (0, 0),
            written: (0, 0),
        })
    }

    /// Removes what has been written of a round that failed.
    pub(super) fn discard(&mut self) -> io::Result<()> {
        self.written = (self.lengths.0, 0);
        self.rounds.set_len(self.lengths.1)?;
        self.states.set_len(self.lengths.0)
    }

    pub(super) fn append(&mut self, page: &StatePage) -> io::Result<()> {
        let page = rmp_serde::to_vec(page).map_err(io::Error::other)?;
        let length = u32::try_from(page.len()).map_err(io::Error::other)?;
        let ((end, crc), bytes) = (self.written, [&length.to_be_bytes(), &page[..]].concat());
        self.states.write_all_at(&bytes, end)?;
        self.written = (end + bytes.len() as u64, crc32c::crc32c_append(crc, &page));
        Ok(())
    }

    /// Completes a round with the states that were appended since the last one.
    pub(super) fn seal(&mut self, mut round: Round) -> io::Result<()> {
        (round.end, round.crc) = self.written;
        let line = round.encode()?;
        self.states.sync_data()?;
        self.rounds.write_all_at(&line, self.lengths.1)?;
        self.rounds.sync_data()?;
        self.lengths = (round.end, self.lengths.1 + line.len() as u64);
        self.written = (round.end, 0);
        Ok(())
    }
}

impl Round {
    /// A line: the CRC-32C of the JSON, a space, and the JSON.
    fn encode(&self) -> io::Result<Vec<u8>> {
        let json = serde_json::to_string(self)? + "\n";
        Ok(format!("{:08x} {json}", crc32c::crc32c(json.as_bytes())).into_bytes())
    }

    fn decode(line: &[u8]) -> Option<Self> {
        let (sum, json) = line.split_at_checked(9)?;
        let is_intact = sum == format!("{:08x} ", crc32c::crc32c(json)).as_bytes();
        serde_json::from_slice(json).ok().filter(|_| is_intact)
    }
}

#[cfg(test)]
mod tests;
