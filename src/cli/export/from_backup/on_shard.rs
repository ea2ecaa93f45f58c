//! The keys of the shard in a backup. Its rows are copied to a temporary store, where the entries of the rounds change them.

use bytes::Bytes;
use tempfile::TempDir;

use super::paged::unstored;
use super::{sorting_error, write_parts, write_state};
use crate::cli::backup::source::BackupSource;
use crate::cli::export::ExportOutput;
use crate::cli::export::sorted_runs::SortedRuns;
use crate::cli::failure::CliError;
use crate::cli::restore::shard_rows::{failed, replay};
use crate::dynamo::quorum::Fault;
use crate::shard::{ShardArchive, ShardKeyName};
use crate::storage::ShardLoader;
use crate::text::counted;
use crate::wire::backup::StoredItem;
use crate::wire::export::KeyName;

/// Takes the rows while the files of the base are read, if the export may need any.
pub(super) struct ShardCopy(Option<(ShardLoader, TempDir)>);

pub(super) struct ExportedShard {
    keys: ShardArchive,
    _folder: TempDir,
}

impl ShardCopy {
    pub(super) fn if_wanted(source: &BackupSource, prefix: &str) -> Result<Self, CliError> {
        let is_wanted = source.overlaps_shard(prefix);
        let folder = is_wanted.then(tempfile::tempdir).transpose();
        let copy = |folder: TempDir| (ShardLoader::new(folder.path().join("shard")), folder);
        Ok(Self(folder.map_err(sorting_error)?.map(copy)))
    }

    /// Returns the items that it has no use for.
    pub(super) fn take(&mut self, items: Vec<StoredItem>) -> Result<Vec<StoredItem>, CliError> {
        match &mut self.0 {
            Some((loader, _)) => loader.take(items).map_err(unstored),
            None => Ok(items),
        }
    }

    /// Applies the rounds, and adds the names of the wanted keys to `runs`.
    pub(super) fn finish(
        self,
        source: &BackupSource,
        is_wanted: impl Fn(&[u8]) -> bool,
        runs: &mut SortedRuns,
        out: &mut ExportOutput<'_, '_>,
    ) -> Result<Option<ExportedShard>, CliError> {
        let Some((loader, folder)) = self.0 else {
            return Ok(None);
        };
        let rows = loader.finish().map_err(unstored)?;
        let rows = rows.ok_or_else(|| failed("its base has none of them"))?;
        let mut entries = 0;
        let keys = replay(source, &rows, || {
            entries += 1;
            let done = counted(entries, "change") + " of the shard applied";
            Ok(out.progress.update(&done, None, out.streams.stderr)?)
        })?;
        let add = |key: Bytes| {
            if is_wanted(&key) && source.is_on_shard(&key) {
                runs.push(key, &[])
            } else {
                Ok(())
            }
        };
        keys.visit_keys(add).map_err(sorting_error)?;
        Ok(Some(ExportedShard {
            keys,
            _folder: folder,
        }))
    }
}

impl ExportedShard {
    /// Writes the lines of a key.
    pub(super) fn write(
        &mut self,
        record: &Bytes,
        time: u64,
        out: &mut ExportOutput<'_, '_>,
    ) -> Result<(), CliError> {
        let (name, shown) = (ShardKeyName::of_record(record), KeyName::of(record));
        let mut part = |after| self.keys.part(name.clone(), after).ok_or(Fault::Broken);
        match part(Bytes::new()) {
            Ok(whole) if whole.huge().is_none() => write_state(shown, &whole, out),
            _ => write_parts(&shown, part, time, out),
        }
    }
}
