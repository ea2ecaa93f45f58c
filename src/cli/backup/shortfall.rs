//! What a backup and its rounds are known to lack. A command that reads them does the rest of its work, and
//! then fails with this list.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::manifest::{BackedUpNode, BackupDirectory};

use super::source::{BackupSource, ONLY_IN_BASES};
use crate::cli::failure::CliError;
use crate::cli::pages::shown;
use crate::clock::Stamp;
use crate::decision::OpenRecord;
use crate::dynamo::key::PARTITIONS;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::record::State;
use crate::text::counted;
use crate::wire::backup::StoredItem;
use crate::wire::export::KeyName;
use crate::wire::record::decode_record;
use crate::wire::state::{decode_state_or_head, is_excerpt};

/// A message names this many keys of each kind.
const NAMED_KEYS: usize = 10;

/// The changes that a backup lacks.
#[derive(Default)]
pub(in crate::cli) struct BackupShortfall {
    /// The keys of which the rounds last got only a head. Their records in the base stay, changed or not.
    pub(in crate::cli) huge: BTreeSet<Bytes>,
    /// A clause for each kind of loss.
    clauses: Vec<String>,
}

impl BackupShortfall {
    /// Reads and verifies the rounds. If they name a wanted huge key, it also reads the files of these nodes.
    pub(in crate::cli) fn of<'a>(
        source: &BackupSource,
        nodes: impl IntoIterator<Item = &'a BackedUpNode>,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Self, CliError> {
        let mut found = Self::default();
        let nodes: Vec<_> = nodes.into_iter().collect();
        if let Some(node) = nodes.first() {
            found.note_left_out(&source.base, node)?;
        }
        let Some(last) = source.rounds.last() else {
            return Ok(found);
        };
        let mut heads = huge_heads(source, &is_wanted)?;
        found.huge = heads.keys().cloned().collect();
        for node in nodes {
            drop_unchanged(&mut heads, source, node)?;
        }
        let wanted = |keys: &[KeyName]| {
            let is_wanted = |key: &&KeyName| key.bytes().is_some_and(|key| is_wanted(&key));
            keys.iter().filter(is_wanted).cloned().collect::<Vec<_>>()
        };
        let huge: Vec<_> = heads.keys().map(|key| KeyName::of(key)).collect();
        found.note_keys(&huge, ONLY_IN_BASES);
        let damage = "too few copies in the cluster were intact";
        found.note_keys(&wanted(&last.damaged), damage);
        let pace = "a key of 256 KiB or more is copied once a minute";
        found.note_keys(&wanted(&last.postponed), pace);
        if source.ends_early()? {
            found.clauses.push(format!(
                "all changes after {}, since the later rounds are damaged or have no complete base (to accept that, \
                give --at {})",
                Stamp(last.began),
                Stamp(last.ended)
            ));
        }
        Ok(found)
    }

    /// Adds the partitions of which most owners were left out. Those may have been the only ones to acknowledge a write.
    fn note_left_out(
        &mut self,
        backup: &BackupDirectory,
        node: &BackedUpNode,
    ) -> Result<(), CliError> {
        let without = &backup.manifest.without;
        if without.is_empty() {
            return Ok(());
        }
        let view = backup.view(node)?;
        let rows = view.ring.iter().flat_map(|ring| &ring.placements);
        let lacks_most = |owners: &[NodeId]| {
            2 * owners.iter().filter(|it| without.contains(it)).count() > owners.len()
        };
        let partitions = rows.filter(|row| lacks_most(&row.owners)).count();
        if partitions > 0 {
            self.clauses.push(format!(
                "most owners of {partitions} of {PARTITIONS} partitions, and so any write that only they had"
            ));
        }
        Ok(())
    }

    fn note_keys(&mut self, keys: &[KeyName], why: &str) {
        if keys.is_empty() {
            return;
        }
        let mut names: Vec<_> = keys.iter().take(NAMED_KEYS).map(shown).collect();
        names.extend((keys.len() > NAMED_KEYS).then(|| "…".to_owned()));
        let count = counted(keys.len(), "key");
        let names = names.join(", ");
        (self.clauses).push(format!(
            "the last changes of {count} ({names}), since {why}"
        ));
    }

    /// Adds a change of the rules since the base. Only a restore takes the rules from a backup.
    pub(in crate::cli) fn note_rules(&mut self, source: &BackupSource) {
        let mut digests = source.rounds.iter().filter_map(|round| round.rules);
        if digests
            .next()
            .zip(digests.next_back())
            .is_some_and(|(first, last)| first != last)
        {
            let clause = "a change of the rules that is newer than its base (check quorate strong list, and quorate \
                expiry list)";
            self.clauses.push(clause.to_owned());
        }
    }

    /// Fails if anything is lacking. `done` tells the user what the command has done all the same.
    pub(in crate::cli) fn check(&self, done: &str) -> Result<(), CliError> {
        if self.clauses.is_empty() {
            return Ok(());
        }
        let all = self.clauses.join("; and ");
        Err(CliError::Backup(format!("the backup lacks {all}. {done}")))
    }
}

/// The wanted keys whose last state in the rounds is the head of a huge key, each with that head.
fn huge_heads(
    source: &BackupSource,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<BTreeMap<Bytes, Option<State>>, CliError> {
    let mut heads = BTreeMap::new();
    source.read_rounds(|states| {
        for (key, state) in states {
            if is_excerpt(&state) && is_wanted(&key) {
                heads.insert(key, decode_state_or_head(&state).ok());
            } else {
                heads.remove(&key);
            }
        }
        Ok(())
    })?;
    Ok(heads)
}

/// Removes the heads whose writes this node's record in the base has. A round also names a key that was written just
/// before the snapshot, or that has only got a new stamp.
fn drop_unchanged(
    heads: &mut BTreeMap<Bytes, Option<State>>,
    source: &BackupSource,
    node: &BackedUpNode,
) -> Result<(), CliError> {
    if heads.is_empty() {
        return Ok(());
    }
    for items in source.base.items(node)? {
        for item in items? {
            if let StoredItem::Record(key, record) = item
                && let Some(Some(head)) = heads.get(&key)
                && let Ok(record) = decode_record(record)
                && let Ok(record) = OpenRecord::decode(&record.state)
                && record.head().context.covers_all(&head.context)
            {
                heads.remove(&key);
            }
        }
    }
    Ok(())
}
