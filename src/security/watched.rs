//! A value that is reloaded when its file changes. If the new content is invalid, the old value
//! stays.

use std::fs::metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;

/// A value that was read from files.
pub struct Watched<T> {
    files: Vec<PathBuf>,
    read: Box<Read<T>>,
    now: ArcSwap<T>,
    stamps: Mutex<Stamps>,
}

type Read<T> = dyn Fn() -> Result<T, String> + Send + Sync;

/// A file's change time, inode and length, to detect a change without reading it. `None` if it is
/// missing.
type Stamp = Option<(i64, i64, u64, u64)>;

#[derive(Default)]
struct Stamps {
    /// The stamps at the last read.
    read: Vec<Stamp>,
    /// The stamps at the last check.
    seen: Vec<Stamp>,
}

/// Any [`Watched`], whatever its value.
pub trait Look: Send + Sync {
    /// Reloads the files if they have changed and were stable since the last check, so that a
    /// partly written file is not read. Returns the first file's name, or `None` if nothing was
    /// read.
    ///
    /// # Errors
    /// Why the new content is invalid.
    fn look(&self) -> Option<Result<String, String>>;
}

impl<T> Watched<T> {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn open<const N: usize>(
        files: [PathBuf; N],
        read: impl Fn(&[PathBuf; N]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, String> {
        let stamps = stamps(&files);
        let first = read(&files)?;
        Ok(Arc::new(Self {
            files: files.to_vec(),
            read: Box::new(move || read(&files)),
            now: ArcSwap::from_pointee(first),
            stamps: Mutex::new(Stamps {
                read: stamps.clone(),
                seen: stamps,
            }),
        }))
    }

    /// A constant value without a file.
    pub fn fixed(value: T) -> Arc<Self> {
        Arc::new(Self {
            files: Vec::new(),
            read: Box::new(|| Err("no file says this".to_owned())),
            now: ArcSwap::from_pointee(value),
            stamps: Mutex::default(),
        })
    }

    /// The current value.
    pub fn now(&self) -> Arc<T> {
        self.now.load_full()
    }
}

impl<T: Send + Sync> Look for Watched<T> {
    fn look(&self) -> Option<Result<String, String>> {
        let now = stamps(&self.files);
        let mut stamps = self.stamps.lock().unwrap_or_else(PoisonError::into_inner);
        let is_unchanged = stamps.seen == now;
        stamps.seen.clone_from(&now);
        if !is_unchanged || stamps.read == now {
            return None;
        }
        stamps.read = now;
        drop(stamps);
        let name = self.files.first().map(|file| file.display().to_string());
        Some((self.read)().map(|new| {
            self.now.store(Arc::new(new));
            name.unwrap_or_default()
        }))
    }
}

impl<T> std::fmt::Debug for Watched<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Watched").field(&self.files).finish()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file| {
        let of = metadata(file).ok()?;
        Some((of.mtime(), of.mtime_nsec(), of.ino(), of.len()))
    };
    files.iter().map(stamp).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_changed_file_is_read_once_it_rests_and_kept_as_it_was_if_it_is_wrong() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("number");
        let number = |[file]: &[PathBuf; 1]| {
            let text = fs::read_to_string(file).map_err(|why| why.to_string())?;
            text.parse::<u32>().map_err(|why| why.to_string())
        };
        assert!(Watched::open([file.clone()], number).is_err());
        fs::write(&file, "1").unwrap();
        let watched = Watched::open([file.clone()], number).unwrap();
        assert!(watched.look().is_none());
        let steps = [("22", 22, true), ("none", 22, false), ("333", 333, true)];
        for (text, then, is_used) in steps {
            fs::write(&file, text).unwrap();
            assert!(watched.look().is_none(), "it may still be written");
            assert_eq!(watched.look().map(|read| read.is_ok()), Some(is_used));
            assert_eq!(*watched.now(), then);
            assert!(watched.look().is_none(), "told once");
        }
        fs::remove_file(&file).unwrap();
        assert!(watched.look().is_none());
        assert!(watched.look().is_some_and(|read| read.is_err()));
        assert_eq!(*watched.now(), 333);
    }
}
