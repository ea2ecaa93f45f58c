//! Compares the target state of the keys with their state in the cluster. Both inputs are sorted by key, so neither is
//! held in memory.

mod preview;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};

use bytes::Bytes;

use super::huge::{PresentParts, digests};
use super::saved::keyed_lines;
use super::temporary_file;
use crate::cli::backup::source::BackupSource;
use crate::cli::endpoints::EndpointArgs;
use crate::cli::failure::CliError;
use crate::cli::key_parts::ListedRecord;
use crate::cli::pages::{PAGE_RECORDS, RangeArgs, shown};
use crate::cli::records::{QuorumArgs, one_line};
use crate::clock::Stamp;
use crate::terminal::{Progress, printable};
use crate::text::counted;
use crate::wire::export::{ExportLine, KeyName, LineValue};
use crate::wire::rounds::FollowedCluster;

/// The preview names this many keys of each kind.
const EXAMPLES: usize = 3;

/// The lines of an export, in the order of their keys.
pub(super) struct WantedKeys {
    pub(super) lines: File,
    /// The further parts of the huge keys whose first part is in `lines`.
    pub(super) later_parts: File,
    pub(super) prefix: String,
    /// The cluster's time at the start of the undo. A value with an earlier expiry time counts as expired.
    pub(super) now: Stamp,
    /// With a backup, the undo deletes the keys with the prefix that are not in `lines`. Without a backup, it leaves
    /// those keys alone.
    pub(super) backup: Option<BackupSource>,
    pub(super) scope: UndoScope,
    /// Whether strong keys go back too.
    pub(super) with_strong: bool,
    pub(super) cluster: FollowedCluster,
}

/// Which of the keys that exist now an undo changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UndoScope {
    /// The existing keys whose earlier state is known.
    Known,
    /// No existing key. The undo only restores missing keys.
    OnlyMissing,
    /// All existing keys. They were restored from the base, so they are no newer than any state in the rounds.
    AfterRestore,
}

/// What an undo does to a key that differs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UndoStep {
    Restore,
    Replace,
    Delete,
    /// The key's earlier value has expired in the meantime, so any current value is deleted.
    Expire,
    /// The key is in a cache and is deleted: a restore has brought it from the base, but the rounds omit its changes.
    Uncache,
    KeepUnknown,
    KeepLater,
    KeepStrong,
    /// No write can give a strong key several values.
    KeepSiblings,
    /// It is on the ring, and is huge now or was so then.
    KeepHuge,
}

impl UndoStep {
    /// The verb of its row in the preview, and the description of its keys.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Restore => ("restore", "gone"),
            Self::Replace => ("replace", "changed"),
            Self::Delete => ("delete", "absent then"),
            Self::Expire => ("delete", "expired, and written again"),
            Self::Uncache => ("delete", "in a cache that was not followed"),
            Self::KeepUnknown => ("leave", "state at that time unknown"),
            Self::KeepLater => ("leave", "written since"),
            Self::KeepStrong => ("leave", "strong"),
            Self::KeepSiblings => ("leave", "strong, and had several values"),
            Self::KeepHuge => ("leave", "over 100 000 entries or 8 MiB, now or then"),
        }
    }

    fn writes(self) -> bool {
        self < Self::KeepUnknown
    }

    fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::Expire | Self::Uncache)
    }
}

/// The keys that differ.
pub(super) struct UndoPlan {
    /// The export lines with the current values of the keys.
    before: BufWriter<File>,
    before_parts: BufWriter<File>,
    /// The digest of the later parts of each key in the wanted state, and in the present one.
    digests: [BTreeMap<Vec<u8>, u64>; 2],
    /// The lines to import in order to put the keys back.
    after: BufWriter<File>,
    /// For each [`UndoStep`], the number of keys and the names of the first few.
    steps: BTreeMap<UndoStep, (usize, Vec<KeyName>)>,
    /// The huge keys that it restores, each with the index of the line that has its first part.
    pub(super) first_parts: BTreeMap<Vec<u8>, usize>,
    /// For each cache, the number of keys that it puts back there.
    cached: BTreeMap<String, usize>,
    equal: usize,
    /// Names the keys that it changes, if they may hold job queues.
    with_queues: Option<&'static str>,
    /// The number of keys that are absent now, and whose earlier values have expired in the meantime.
    expired: usize,
    /// The keys of which the backup has only an older state than the wanted one.
    outdated: BTreeSet<Bytes>,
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

/// The key, if it is huge now or was so then, and has come without its parts.
fn unreachable_key<'a>(
    present: Option<&'a ListedRecord<'_>>,
    wanted: Option<&'a ListedRecord<'_>>,
) -> Option<&'a KeyName> {
    let mut both = present.into_iter().chain(wanted);
    both.find(|it| it.whole().is_none()).map(ListedRecord::key)
}

impl UndoPlan {
    pub(super) async fn compare(
        wanted: &WantedKeys,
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
        let (mut plan, mut lines) = (Self::new(wanted)?, keyed_lines(&wanted.lines).peekable());
        let backup = wanted.backup.as_ref();
        let mut outdated = backup.map_or_default(BackupSource::outdated_keys);
        outdated.retain(|key| key.starts_with(wanted.prefix.as_bytes()));
        while let Some(page) = pages.next().await? {
            let entries = ListedRecord::all(&pages.entries(&page)?)?;
            if pages.restriction.is_some() {
                return Err(lacks_grant(&wanted.prefix));
            }
            for present in &entries {
                let key = present.key().bytes().unwrap_or_default();
                let mut own = None;
                while let Some(line) =
                    lines.next_if(|it| !it.as_ref().is_ok_and(|(at, _)| *at > key))
                {
                    match line? {
                        (at, line) if at == key => own = Some(line),
                        (_, line) => plan.add(wanted, None, Some(&line), None)?,
                    }
                }
                let is_left_out = own.is_none() && backup.is_none_or(|it| it.leaves_out(&key));
                let instead = match wanted.scope {
                    UndoScope::AfterRestore => is_left_out.then_some(UndoStep::Uncache),
                    _ if is_left_out => continue,
                    UndoScope::OnlyMissing => Some(UndoStep::KeepLater),
                    UndoScope::Known => outdated.contains(&*key).then_some(UndoStep::KeepUnknown),
                };
                if wanted.scope == UndoScope::OnlyMissing {
                    outdated.remove(&*key);
                }
                plan.add_present(
                    wanted,
                    (&range, &progress),
                    present,
                    own.as_deref(),
                    instead,
                )
                .await?;
            }
            let done = counted(plan.count() + plan.equal, "key") + " compared";
            progress.update(&done, pages.percent(), stderr)?;
        }
        lines.try_for_each(|line| plan.add(wanted, None, Some(&line?.1), None))?;
        progress.end(stderr)?;
        plan.outdated = outdated;
        if let Some(backup) = &wanted.backup
            && plan.steps.len() + plan.equal + plan.expired == 0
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

    fn new(wanted: &WantedKeys) -> Result<Self, CliError> {
        let file = || temporary_file().map(BufWriter::new);
        Ok(Self {
            before: file()?,
            before_parts: file()?,
            digests: [digests(&wanted.later_parts)?, BTreeMap::new()],
            after: file()?,
            steps: BTreeMap::new(),
            first_parts: BTreeMap::new(),
            cached: BTreeMap::new(),
            equal: 0,
            with_queues: None,
            expired: 0,
            outdated: BTreeSet::new(),
            now: wanted.now,
        })
    }

    /// Like [`Self::add`] for a key that exists now. It reads a huge key of the shard in its parts.
    async fn add_present(
        &mut self,
        keys: &WantedKeys,
        (range, progress): (&RangeArgs, &Progress),
        present: &ListedRecord<'_>,
        wanted: Option<&str>,
        instead: Option<UndoStep>,
    ) -> Result<(), CliError> {
        let is_on_shard =
            |key: &KeyName| keys.cluster.is_on_shard(&key.bytes().unwrap_or_default());
        if let ListedRecord::Huge(key, etag) = present
            && is_on_shard(key)
            && instead.is_none_or(UndoStep::writes)
            && let Some(PresentParts { first, mut later }) =
                PresentParts::read(range, key, progress).await?
        {
            let (mut first, count) = (
                serde_json::from_str::<ExportLine<'_>>(&first)?,
                self.count(),
            );
            first.etag.clone_from(etag);
            self.digests[1] = digests(&later)?;
            self.add(keys, Some(&ListedRecord::Whole(first)), wanted, instead)?;
            if self.count() > count {
                io::copy(&mut later, &mut self.before_parts)?;
            }
            return Ok(());
        }
        self.add(keys, Some(present), wanted, instead)
    }

    /// Compares a key's current line with its target line. If they differ, adds a step to the plan: `instead` if it is
    /// given, otherwise the usual step.
    fn add(
        &mut self,
        keys: &WantedKeys,
        present: Option<&ListedRecord<'_>>,
        wanted: Option<&str>,
        instead: Option<UndoStep>,
    ) -> Result<(), CliError> {
        let wanted = wanted.map(ListedRecord::of).transpose()?;
        if let Some(key) = unreachable_key(present, wanted.as_ref()) {
            let wanted_anyway = instead.filter(|it| *it == UndoStep::KeepLater);
            self.note(wanted_anyway.unwrap_or(UndoStep::KeepHuge), key);
            return Ok(());
        }
        let (present, wanted) = (
            present.and_then(ListedRecord::whole),
            wanted.as_ref().and_then(ListedRecord::whole),
        );
        let Some(key) = present.map(|it| &it.key).or(wanted.map(|it| &it.key)) else {
            return Ok(());
        };
        let had = wanted.map_or_default(ExportLine::values);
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
        let mut before = ExportLine::new(key.clone(), present.map_or_default(ExportLine::values));
        let record = key.bytes().unwrap_or_default();
        let kept = match (keys.cluster.is_strong(&record), keys.with_strong) {
            (true, false) => Some(UndoStep::KeepStrong),
            (true, true) => (lasting.len() > 1).then_some(UndoStep::KeepSiblings),
            (false, _) => None,
        };
        let [then, now] = self.digests.each_ref().map(|it| it.get(&record));
        if then == now && text(&before)? == text(&ExportLine::new(key.clone(), lasting))? {
            self.equal += 1;
            return Ok(());
        }
        let step = instead.or(kept).unwrap_or(step);
        self.note(step, key);
        if !step.writes() {
            return Ok(());
        }
        self.note_write(
            &keys.cluster,
            record,
            step,
            !step.deletes() && wanted.is_some_and(|it| it.from.is_some()),
        );
        // The node that writes the line leaves out the values that have expired by then.
        let mut after = ExportLine::new(key.clone(), had);
        after.if_match = present
            .map(|it| {
                it.etag
                    .clone()
                    .ok_or_else(|| serde::de::Error::missing_field("etag"))
            })
            .transpose()
            .map_err(CliError::Answer)?;
        before.from = present.and_then(|it| it.from);
        self.before.write_all(text(&before)?.as_bytes())?;
        self.after.write_all(text(&after)?.as_bytes())?;
        Ok(())
    }

    fn note_write(
        &mut self,
        cluster: &FollowedCluster,
        key: Vec<u8>,
        step: UndoStep,
        is_part: bool,
    ) {
        if cluster.is_strong(&key) {
            self.with_queues = Some("strong keys");
        } else if cluster.is_on_shard(&key) {
            self.with_queues.get_or_insert("keys of Redis clients");
        }
        let caches = cluster
            .evicting
            .iter()
            .filter(|it| key.starts_with(it.as_bytes()));
        if let Some(cache) = caches.max().filter(|_| !step.deletes()) {
            *self.cached.entry(cache.clone()).or_default() += 1;
        }
        if is_part {
            self.first_parts.insert(key, self.count() - 1);
        }
    }

    fn note(&mut self, step: UndoStep, key: &KeyName) {
        let (count, first) = self.steps.entry(step).or_default();
        *count += 1;
        first.extend((first.len() < EXAMPLES).then(|| key.clone()));
    }

    fn count_of(&self, is_counted: impl Fn(UndoStep) -> bool) -> usize {
        let steps = self.steps.iter().filter(|(step, _)| is_counted(**step));
        steps.map(|(_, (count, _))| count).sum()
    }

    /// The number of keys that the plan changes.
    pub(super) fn count(&self) -> usize {
        self.count_of(UndoStep::writes)
    }

    /// Fails if some keys will not have the wanted state after the plan is carried out.
    pub(super) fn check_complete(&self) -> Result<(), CliError> {
        use UndoStep::{KeepHuge, KeepSiblings, KeepStrong};
        let left = self.count_of(|step| matches!(step, KeepStrong | KeepSiblings | KeepHuge));
        let left = (left > 0).then(|| {
            let keys = counted(left, "key");
            format!("it has left out {keys}, for the reasons in the preview")
        });
        let outdated = self.outdated.first().map(|first| {
            let keys = counted(self.outdated.len(), "key");
            let first = shown(&KeyName::of(first));
            format!(
                "the backup has only an older state of {keys}, such as {first}; try another --at"
            )
        });
        let reasons: Vec<_> = left.into_iter().chain(outdated).collect();
        if reasons.is_empty() {
            return Ok(());
        }
        Err(CliError::Backup(format!(
            "the undo is incomplete: {}",
            reasons.join(", and ")
        )))
    }

    /// The present lines, their later parts, and the lines that put the keys back, each ready to be read.
    pub(super) fn into_files(self) -> io::Result<[File; 3]> {
        let rewound = |lines: BufWriter<File>| {
            let mut file = lines.into_inner()?;
            file.rewind().map(|()| file)
        };
        Ok([
            rewound(self.before)?,
            rewound(self.before_parts)?,
            rewound(self.after)?,
        ])
    }
}
