//! Compares and saves the huge keys of the shard in their parts. The first part stands for its key in the plan.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{Hash, Hasher};
use std::io::{self, Seek, Write};

use fnv::FnvHasher;

use super::saved::keyed_lines;
use super::temporary_file;
use crate::cli::endpoints::RetryingClient;
use crate::cli::export::{numbered_part, sorted};
use crate::cli::failure::CliError;
use crate::cli::key_parts::KeyParts;
use crate::cli::pages::RangeArgs;
use crate::cli::records::one_line;
use crate::terminal::Progress;
use crate::wire::export::{KeyName, PartCounter};

/// A huge key as the cluster has it now.
pub(super) struct PresentParts {
    pub(super) first: String,
    pub(super) later: File,
}

/// The digest of the parts of each key in a file. Equal values are divided into equal parts.
pub(super) fn digests(mut parts: &File) -> io::Result<BTreeMap<Vec<u8>, u64>> {
    let mut hashers = BTreeMap::<_, FnvHasher>::new();
    parts.rewind()?;
    for part in keyed_lines(parts) {
        let (key, line) = part?;
        line.hash(hashers.entry(key).or_default());
    }
    parts.rewind()?;
    Ok(hashers
        .into_iter()
        .map(|(key, it)| (key, it.finish()))
        .collect())
}

impl PresentParts {
    /// `None` if the key has been deleted meanwhile. After any other write, its etag keeps the undo from changing it.
    pub(super) async fn read(
        range: &RangeArgs,
        key: &KeyName,
        progress: &Progress,
    ) -> Result<Option<Self>, CliError> {
        let mut client = RetryingClient::new(&range.at, 0, progress.retry_notice())?;
        let (mut parts, mut counter) = (KeyParts::of(key, &range.quorum), PartCounter::default());
        let (mut first, mut later) = (None, temporary_file()?);
        while let Some(answer) = parts.next(&mut client).await? {
            let part = sorted(&serde_json::from_slice(&answer.body)?);
            if let Some(part) = numbered_part(part, &mut counter, parts.is_over()) {
                let line = one_line(&serde_json::to_string(&part)?);
                match first {
                    None => first = Some(line),
                    Some(_) => writeln!(later, "{line}")?,
                }
            }
        }
        Ok(first.map(|first| Self { first, later }))
    }
}
