//! Compares the keys as they shall be with those of the cluster. Both are sorted, so neither is held in memory.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};

use super::saved::keyed_lines;
use crate::cli::backup::source::BackupSource;
use crate::cli::endpoints::EndpointArgs;
use crate::cli::export::nameless_file;
use crate::cli::failure::CliError;
use crate::cli::pages::{PAGE_RECORDS, RangeArgs, shown};
use crate::cli::records::{QuorumArgs, one_line};
use crate::clock::Stamp;
use crate::terminal::{Progress, printable, table};
use crate::text::counted;
use crate::wire::export::{ExportLine, KeyName, LineValue};

/// The preview names this many keys of each kind.
const EXAMPLES: usize = 3;

/// The lines of an export, in the order of their keys.
pub(super) struct WantedKeys {
    pub(super) lines: File,
    pub(super) prefix: String,
    /// The cluster's time at the start. The values that end before it have expired.
    pub(super) now: Stamp,
    /// With a backup, the other keys with the prefix shall be absent. Without one, they stay.
    pub(super) backup: Option<BackupSource>,
}

/// What an undo does to a key.
#[derive(Clone, Copy)]
enum UndoStep {
    Restore,
    Replace,
    Delete,
    /// The value that it had has expired since, so any present one is deleted.
    Expire,
}

/// The keys that differ.
pub(super) struct UndoPlan {
    /// Their present lines.
    before: BufWriter<File>,
    /// The lines that put them back.
    after: BufWriter<File>,
    /// The number of keys and the first ones, for each [`UndoStep`].
    steps: [(usize, Vec<KeyName>); 4],
    equal: usize,
    /// The keys that have expired since, and are absent.
    expired: usize,
    now: Stamp,
}

pub(super) fn lacks_grant(prefix: &str) -> CliError {
    CliError::Refused {
        status: 403,
        code: "forbidden".to_owned(),
        message: format!(
            "An undo needs the grants read and write for all keys with the prefix \"{}\"",
            printable(prefix)
        ),
        may_appear: false,
    }
}

fn text(line: &ExportLine<'_>) -> serde_json::Result<String> {
    Ok(one_line(&serde_json::to_string(line)?) + "\n")
}

impl UndoPlan {
    pub(super) async fn compare(
        wanted: WantedKeys,
        at: &EndpointArgs,
        stderr: &mut dyn Write,
    ) -> Result<Self, CliError> {
        let mut range = RangeArgs {
            prefix: wanted.prefix.clone(),
            quorum: QuorumArgs::default(),
            at: at.clone(),
        };
        let mut progress = Progress::begin();
        // Fallbacks would answer for absent owners, without their keys.
        range.quorum.default_to_strict();
        let mut pages = range
            .pages(PAGE_RECORDS, true, None, &progress)?
            .with_etags();
        let (mut plan, mut lines) = (
            Self::new(wanted.now)?,
            keyed_lines(&wanted.lines).peekable(),
        );
        while let Some(page) = pages.next().await? {
            let entries = pages.entries::<ExportLine<'_>>(&page)?;
            if pages.restriction.is_some() {
                return Err(lacks_grant(&wanted.prefix));
            }
            for present in &entries {
                let key = present.key.bytes().unwrap_or_default();
                let mut own = None;
                while let Some(line) =
                    lines.next_if(|it| !it.as_ref().is_ok_and(|(at, _)| *at > key))
                {
                    match line? {
                        (at, line) if at == key => own = Some(line),
                        (_, line) => plan.add(None, Some(&line))?,
                    }
                }
                if own.is_some()
                    || wanted
                        .backup
                        .as_ref()
                        .is_some_and(|it| !it.leaves_out(&key))
                {
                    plan.add(Some(present), own.as_deref())?;
                }
            }
            let done = counted(plan.count() + plan.equal, "key") + " compared";
            progress.update(&done, pages.percent(), stderr)?;
        }
        lines.try_for_each(|line| plan.add(None, Some(&line?.1)))?;
        progress.end(stderr)?;
        if let Some(backup) = &wanted.backup
            && plan.count() + plan.equal + plan.expired == 0
            && !wanted.prefix.is_empty()
        {
            let earlier = backup.last_round().map_or("backup", |_| "--at");
            return Err(CliError::Backup(format!(
                "no key has the prefix \"{}\", now or at that time: try an earlier {earlier}. A prefix is no \
                pattern, and the keys of Redis clients begin with redis/",
                printable(&wanted.prefix)
            )));
        }
        Ok(plan)
    }

    fn new(now: Stamp) -> Result<Self, CliError> {
        let dir = std::env::temp_dir();
        let file = || {
            nameless_file(&dir)
                .map(BufWriter::new)
                .map_err(CliError::file(&dir))
        };
        Ok(Self {
            before: file()?,
            after: file()?,
            steps: Default::default(),
            equal: 0,
            expired: 0,
            now,
        })
    }

    fn add(
        &mut self,
        present: Option<&ExportLine<'_>>,
        wanted: Option<&str>,
    ) -> Result<(), CliError> {
        let wanted = wanted
            .map(serde_json::from_str::<ExportLine<'_>>)
            .transpose()?;
        let Some(key) = present
            .map(|it| &it.key)
            .or(wanted.as_ref().map(|it| &it.key))
        else {
            return Ok(());
        };
        let had = wanted.as_ref().map(ExportLine::values).unwrap_or_default();
        let is_over = |end: &str| end.parse::<Stamp>().is_ok_and(|end| end <= self.now);
        let lasts = |value: &&LineValue<'_>| !value.expires.as_deref().is_some_and(is_over);
        let lasting: Vec<_> = had.iter().filter(lasts).cloned().collect();
        let step = match (present, lasting.is_empty()) {
            (None, true) => {
                self.expired += usize::from(!had.is_empty());
                return Ok(());
            }
            (None, false) => UndoStep::Restore,
            (Some(_), false) => UndoStep::Replace,
            (Some(_), true) if had.is_empty() => UndoStep::Delete,
            (Some(_), true) => UndoStep::Expire,
        };
        let before = ExportLine::new(
            key.clone(),
            present.map(ExportLine::values).unwrap_or_default(),
        );
        let before = text(&before)?;
        if before == text(&ExportLine::new(key.clone(), lasting))? {
            self.equal += 1;
            return Ok(());
        }
        // The node that writes the line leaves out the values that have expired by then.
        let mut after = ExportLine::new(key.clone(), had);
        after.if_match = present
            .map(|it| it.etag.clone().ok_or(CliError::NodeTooOld))
            .transpose()?;
        self.before.write_all(before.as_bytes())?;
        self.after.write_all(text(&after)?.as_bytes())?;
        if let Some((count, first)) = self.steps.get_mut(step as usize) {
            *count += 1;
            first.extend((first.len() < EXAMPLES).then(|| key.clone()));
        }
        Ok(())
    }

    /// The number of keys that it changes.
    pub(super) fn count(&self) -> usize {
        self.steps.iter().map(|(count, _)| count).sum()
    }

    pub(super) fn show(&self, out: &mut dyn Write) -> io::Result<()> {
        let steps = [
            ("restore", "gone"),
            ("replace", "changed"),
            ("delete", "absent then"),
            ("delete", "expired, and written again"),
        ];
        let mut rows = Vec::new();
        for ((verb, which), (count, first)) in steps.into_iter().zip(&self.steps) {
            let mut names: Vec<String> = first.iter().map(shown).collect();
            names.extend((*count > first.len()).then(|| "…".to_owned()));
            let row = [
                verb.to_owned(),
                count.to_string(),
                format!("{which}: {}", names.join(", ")),
            ];
            rows.extend((*count > 0).then(|| row.to_vec()));
        }
        for (count, which) in [(self.equal, "unchanged"), (self.expired, "expired")] {
            rows.extend(
                (count > 0).then(|| vec!["leave".to_owned(), count.to_string(), which.to_owned()]),
            );
        }
        table(out, &rows)?;
        if self.count() == 0 {
            return writeln!(out, "nothing differs");
        }
        writeln!(
            out,
            "Counters that issue ids, sessions that were ended, and the copies in other sites go back too."
        )
    }

    /// The present lines and those that put the keys back, each ready to be read.
    pub(super) fn into_files(self) -> io::Result<(File, File)> {
        let rewound = |lines: BufWriter<File>| {
            let mut file = lines.into_inner()?;
            file.rewind().map(|()| file)
        };
        Ok((rewound(self.before)?, rewound(self.after)?))
    }
}
