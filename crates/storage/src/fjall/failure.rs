//! Classifies the engine's errors. A full disk is temporary. Every other failure is permanent.

use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};

use fjall::{Error, LsmError};
use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::EngineError;

/// The error of the last failed worker thread. The engine then refuses all writes, and gives the
/// reason only in its log.
static LAST_CRASH: Mutex<String> = Mutex::new(String::new());

/// Captures the errors of worker threads from the engine's log.
struct EngineLog;

impl Log for EngineLog {
    fn enabled(&self, line: &Metadata<'_>) -> bool {
        line.level() == Level::Error && line.target() == "fjall::worker_pool"
    }

    fn log(&self, line: &Record<'_>) {
        if self.enabled(line.metadata()) {
            *LAST_CRASH.lock().unwrap_or_else(PoisonError::into_inner) = line.args().to_string();
        }
    }

    fn flush(&self) {}
}

/// Installs [`EngineLog`] for this process.
pub(super) fn listen() {
    // Only the first call succeeds.
    if log::set_logger(&EngineLog).is_ok() {
        log::set_max_level(LevelFilter::Error);
    }
}

/// Whether an operation failed only because the disk is full or the user's quota is exceeded.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

impl From<Error> for EngineError {
    fn from(error: Error) -> Self {
        if matches!(error, Error::Poisoned) {
            let crash = LAST_CRASH.lock().unwrap_or_else(PoisonError::into_inner);
            // The printed names of the error kinds in `is_full`.
            let full = ["StorageFull", "QuotaExceeded"];
            let failed = format!("a worker thread failed: {crash}").into();
            return if full.iter().any(|kind| crash.contains(kind)) {
                Self::Interrupted(failed)
            } else {
                Self::Broken(failed)
            };
        }
        if let Error::Storage(LsmError::Io(io)) | Error::Io(io) = &error
            && is_full(io)
        {
            Self::Interrupted(Box::new(error))
        } else if is_damage(&error) {
            Self::Damaged(damage(&error).into())
        } else {
            broken(error)
        }
    }
}

/// Describes damage. The engine's own text is its `Debug` form, and names no file.
fn damage(error: &Error) -> &'static str {
    let (Error::Storage(LsmError::Io(io)) | Error::Io(io)) = error else {
        return if matches!(error, Error::Storage(LsmError::ChecksumMismatch { .. })) {
            "a file has a wrong checksum"
        } else {
            "a file is missing or has invalid content"
        };
    };
    if io.kind() == ErrorKind::NotFound {
        "a file is missing"
    } else {
        "a file is truncated or has invalid content"
    }
}

/// Classifies an I/O error.
pub(super) fn from_io(error: io::Error) -> EngineError {
    if is_full(&error) {
        EngineError::Interrupted(Box::new(error))
    } else {
        broken(error)
    }
}

/// Whether the error means that stored data is corrupt.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "fjall may add variants; one that is not known to be damage is not treated as such"
)]
fn is_damage(error: &Error) -> bool {
    match error {
        // A referenced file is missing, truncated or corrupt.
        Error::Storage(LsmError::Io(error)) | Error::Io(error) => matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::InvalidData
        ),
        Error::Storage(_)
        | Error::JournalRecovery(_)
        | Error::InvalidVersion(_)
        | Error::Decompress(_)
        | Error::InvalidTrailer
        | Error::InvalidTag(_)
        | Error::Unrecoverable => true,
        _ => false,
    }
}

fn broken(error: impl std::error::Error + Send + std::marker::Sync + 'static) -> EngineError {
    EngineError::Broken(Box::new(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_described_in_words_with_its_directory() {
        let at = std::path::Path::new("/data/records");
        let error = Error::Storage(LsmError::Io(ErrorKind::UnexpectedEof.into()));
        let text = EngineError::from(error).within(at).within(at).to_string();
        let start = "the stored data is damaged: in /data/records, a file is truncated";
        assert!(text.starts_with(start), "{text}");
    }
}
