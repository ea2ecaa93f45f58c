//! Exports a backup: merges the records and hints of all nodes, as a read of all replicas would. If the rounds contain
//! a key, its last state there replaces those records and hints. Merging that state with them would bring back a value
//! whose tombstone is gone.

mod intents;
mod on_shard;
mod paged;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;

use bytes::{Buf, Bytes};

use self::on_shard::{ExportedShard, ShardCopy};
use self::paged::{PagedCopies, PagedStore};
use super::ExportOutput;
use super::sorted_runs::SortedRuns;
use crate::cli::backup::manifest::show_progress;
use crate::cli::backup::source::{BackupSource, ONLY_IN_BASES};
use crate::cli::failure::CliError;
use crate::cli::pages::shown;
use crate::clock::Stamp;
use crate::dynamo::key::{KeyHash, PARTITIONS, Partition};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Shape, ShownValue, State, sync_since};
use crate::dynamo::replica_state::{Records, ReplicaState, View};
use crate::dynamo::ring::Ring;
use crate::text::counted;
use crate::wire::backup::StoredItem;
use crate::wire::export::{ExportLine, KeyName, LineValue, PartCounter};
use crate::wire::record::decode_record;
use crate::wire::state::{decode_state, decode_state_or_head};
use crate::wire::value::{conflicts, json};

/// The progress is offered for display after this many keys.
const PROGRESS_KEYS: usize = 1000;

/// The first byte of a sorted entry gives its origin: `COPY` for a node's record, `PAGED` for one whose rows lie apart, and `LATER_STATE` for a state from a
/// round.
const COPY: u8 = 0;
const PAGED: u8 = 1;
const LATER_STATE: u8 = 2;

/// What an export lacks.
pub(super) struct BackupLosses {
    /// The partitions of which no node in the backup has a whole copy.
    partitions: BTreeSet<Partition>,
    /// The number of keys that have only damaged copies.
    keys: usize,
}

impl BackupLosses {
    /// Fails if anything is lacking.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let why = match (self.partitions.len(), self.keys) {
            (0, 0) => return Ok(()),
            (0, keys) => format!("no intact copy of {}", counted(keys, "key")),
            (partitions, _) => format!("no whole copy of {partitions} of {PARTITIONS} partitions"),
        };
        Err(CliError::Backup(format!(
            "the export is incomplete: the backup has {why}. The other records were exported; use \
             another backup for the rest"
        )))
    }
}

/// Writes the wanted keys with a prefix. Nothing is written before all files are verified.
pub(super) fn export(
    source: &BackupSource,
    prefix: &str,
    is_wanted: impl Fn(&[u8]) -> bool,
    out: &mut ExportOutput<'_, '_>,
) -> Result<BackupLosses, CliError> {
    let is_wanted = |key: &[u8]| key.starts_with(prefix.as_bytes()) && is_wanted(key);
    let backup = &source.base;
    let nodes = &backup.manifest.nodes;
    backup.manifest.warn_of_left_out(out.streams.stderr)?;
    let views = nodes.iter().map(|node| backup.view(node));
    let views = views.collect::<Result<Vec<_>, _>>()?;
    let mut runs = SortedRuns::new(&std::env::temp_dir()).map_err(sorting_error)?;
    let mut shard = ShardCopy::if_wanted(source, prefix)?;
    let expected = (nodes.iter().map(|n| n.totals.items())).sum();
    let (mut done, mut anchors, mut paged) = (0, BTreeSet::new(), PagedCopies::default());
    for (number, (node, view)) in nodes.iter().zip(&views).enumerate() {
        for items in backup.items(node)? {
            let items = items?;
            done += items.len() as u64;
            for item in shard.take(items)? {
                paged.note_row(number, &item);
                if let Some((key, record)) =
                    current(view, item).filter(|(key, _)| is_wanted(key) && !source.leaves_out(key))
                {
                    anchors.extend(intents::anchor_of(&record));
                    let origin = if paged.note_record(number, &key, &record) {
                        PAGED
                    } else {
                        COPY
                    };
                    runs.push(key, &[&[origin], &record[..]].concat())
                        .map_err(sorting_error)?;
                }
            }
            show_progress(&mut out.progress, done, expected, out.streams)?;
        }
    }
    let committed = intents::committed(backup, &views, &anchors)?;
    let paged = paged.load(backup, |rows| {
        drop(out.progress.update(
            &format!("{rows} rows of large keys read"),
            None,
            out.streams.stderr,
        ));
    })?;
    source.read_rounds(|states| {
        for (key, state) in states.into_iter().filter(|(key, _)| is_wanted(key)) {
            runs.push(key, &[&[LATER_STATE], &state[..]].concat())
                .map_err(sorting_error)?;
        }
        Ok(())
    })?;
    let shard = shard.finish(source, is_wanted, &mut runs, out)?;
    // A backup without rounds has no cluster time, and no cluster confirms the local clock. So no value expires in the
    // export of such a backup.
    let time = source.cluster_time().unwrap_or(0);
    let is_lost = |partition: &Partition| !views.iter().any(|view| has_whole(view, *partition));
    let newest = views.iter().max_by_key(|view| view.epoch());
    let newest = newest.and_then(|view| view.ring.as_deref());
    Ok(BackupLosses {
        partitions: Partition::all().filter(is_lost).collect(),
        keys: write_merged((runs, paged, shard), (newest, &committed), time, out)?,
    })
}

/// The key and the record of an item, unless its node would discard it. Such an old copy may hold
/// a value whose tombstone was reaped.
fn current(view: &View, item: StoredItem) -> Option<(Bytes, Bytes)> {
    match item {
        StoredItem::Note(..) | StoredItem::Row(..) | StoredItem::ShardRow(..) => None,
        StoredItem::Hint(_, key, record) => view.trusts_its_hints().then_some((key, record)),
        StoredItem::Record(key, record) => match view.replica(KeyHash::of(&key).partition()) {
            ReplicaState::Held(Records::Outdated, _)
            | ReplicaState::Retired { unsent: false }
            | ReplicaState::Absent => None,
            ReplicaState::Held(..) | ReplicaState::Retired { unsent: true } => Some((key, record)),
        },
    }
}

fn has_whole(view: &View, partition: Partition) -> bool {
    let state = view.replica(partition);
    !view.stranger && matches!(state, ReplicaState::Held(records, _) if records >= Records::Own)
}

/// Writes each key that has a value. Returns the number of keys without an intact copy.
fn write_merged(
    (mut runs, mut paged, mut shard): (SortedRuns, PagedStore, Option<ExportedShard>),
    (ring, committed): (Option<&Ring>, &BTreeSet<u128>),
    time: u64,
    out: &mut ExportOutput<'_, '_>,
) -> Result<usize, CliError> {
    let (mut keys, mut damaged, mut lost) = (0, 0, 0);
    let mut merge = runs.merge().map_err(sorting_error)?;
    while let Some((key, mut records)) = merge.next_key().map_err(sorting_error)? {
        keys += 1;
        if keys % PROGRESS_KEYS == 0 {
            out.show_progress(None)?;
        }
        if let Some(shard) = shard
            .as_mut()
            .filter(|_| ring.is_some_and(|it| it.key_table().in_force.is_strong(&key)))
        {
            shard.write(&key, time, out)?;
            continue;
        }
        let name = KeyName::of(&key);
        let was_huge = choose_origin(&mut records);
        let copies = records.len();
        records.retain(|it| !it.starts_with(&[PAGED]));
        let has_paged = records.len() < copies;
        let mut record = paged.take(&key).filter(|_| has_paged);
        let (since, copies) = (
            ring.and_then(|it| it.strong_since(&key)),
            records.len() + usize::from(has_paged),
        );
        let states = records.into_iter().filter_map(decoded);
        let states: Vec<State> = states
            .chain(record.as_ref().and_then(|it| it.state().ok()))
            .collect();
        let is_damaged = states.len() < copies;
        let merged = states.into_iter().reduce(|a, b| sync_since(&a, &b, since));
        let state = match (merged, &mut record) {
            (Some(head), Some(record)) if head.huge().is_some() => {
                record.end_intent(ring, committed).ok()
            }
            (merged, _) => merged.and_then(|it| intents::ended(&key, it, ring, committed)),
        };
        let is_huge = was_huge || state.as_ref().is_some_and(|it| it.huge().is_some());
        if is_huge && out.later_parts.is_some() {
            out.name_huge_key(&name)?;
        } else if let Some(state) = state {
            damaged += usize::from(is_damaged);
            if was_huge {
                out.warn(&format!(
                    "warning: {}: {ONLY_IN_BASES}, so it is exported as the base has it",
                    shown(&name)
                ))?;
            }
            match record.filter(|_| state.huge().is_some()) {
                Some(record) => write_parts(&name, |after| record.part(after), time, out)?,
                None => write_state(name, &state.at(time), out)?,
            }
        } else {
            lost += 1;
            let why = if was_huge {
                format!("{ONLY_IN_BASES}, and the base lacks it")
            } else {
                "every copy is damaged".to_owned()
            };
            out.warn(&format!("{}: {why}", shown(&name)))?;
        }
    }
    if damaged > 0 {
        out.warn(&format!(
            "keys with a damaged copy, exported from their other copies: {damaged}"
        ))?;
    }
    Ok(lost)
}

/// Keeps only the last state from a round, if there is one. If that is the head of a huge key, it keeps the records of the
/// base instead, and returns `true`.
fn choose_origin(records: &mut Vec<Bytes>) -> bool {
    let Some(later) = records
        .last()
        .filter(|it| it.starts_with(&[LATER_STATE]))
        .cloned()
    else {
        return false;
    };
    records.retain(|it| !it.starts_with(&[LATER_STATE]));
    let is_huge = decoded(later.clone()).is_some_and(|it| it.huge().is_some());
    if !is_huge {
        *records = vec![later];
    }
    is_huge
}

/// The state of a sorted entry; `None` if it is damaged.
fn decoded(mut entry: Bytes) -> Option<State> {
    match entry.try_get_u8().ok()? {
        COPY => decode_state(&decode_record(entry).ok()?.state).ok(),
        _ if entry.is_empty() => Some(State::default()),
        _ => decode_state_or_head(&entry).ok(),
    }
}

fn write_state(
    key: KeyName,
    state: &State,
    out: &mut ExportOutput<'_, '_>,
) -> Result<(), CliError> {
    let values = state.values();
    if values.is_empty() {
        return Ok(());
    }
    let texts: Vec<Bytes> = values.iter().map(|value| json(value.shape)).collect();
    let values = values.iter().zip(&texts).map(|(value, text)| {
        serde_json::from_slice(text).map(|json| LineValue {
            json,
            of: value.shape.value_type(),
            expires: value.expires.map(|end| Stamp(end).to_string().into()),
        })
    });
    let conflicts = conflicts(&state.entries);
    let mut line = ExportLine::new(key, values.collect::<Result<_, _>>()?);
    line.conflicts = conflicts
        .as_deref()
        .map(serde_json::from_slice)
        .transpose()?;
    out.write(&line)
}

fn write_parts(
    key: &KeyName,
    mut part: impl FnMut(Bytes) -> Result<State, Fault>,
    time: u64,
    out: &mut ExportOutput<'_, '_>,
) -> Result<(), CliError> {
    let (mut cursor, mut counter) = (Some(Bytes::new()), PartCounter::default());
    while let Some(after) = cursor {
        let unread = |why| {
            CliError::Backup(format!(
                "cannot read {} from the backup: {why:?}",
                shown(key)
            ))
        };
        let stored = part(after.clone()).map_err(unread)?;
        let state = stored.at(time);
        let [
            ShownValue {
                shape: Shape::Entries(of, _),
                expires,
                ..
            },
        ] = state.values()[..]
        else {
            break;
        };
        cursor = state.huge().and_then(|it| it.next.clone());
        let text = json(Shape::Entries(of, &state.part_after(&after)));
        let value = LineValue {
            json: serde_json::from_slice(&text)?,
            of: Some(of),
            expires: expires.map(|end| Stamp(end).to_string().into()),
        };
        out.write_part(
            ExportLine::new(key.clone(), vec![value]),
            &mut counter,
            cursor.is_none(),
        )?;
    }
    Ok(())
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn sorting_error(why: io::Error) -> CliError {
    CliError::Backup(format!(
        "cannot sort the records in {}: {why}; set TMPDIR to a directory with as much free space as \
         the backup takes",
        std::env::temp_dir().display()
    ))
}
