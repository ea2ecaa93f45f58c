//! A value that is reloaded when its file changes. If the reload fails, the value decides what
//! remains of it, and the reload is retried until it succeeds.

use std::fs::metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use tokio::sync::Notify;

use super::report::{Credential, FileReport};

/// A value that was read from files.
pub struct Watched<T> {
    /// The flag that names the first file.
    flag: &'static str,
    files: Vec<PathBuf>,
    read: Box<Read<T>>,
    now: ArcSwap<T>,
    reloads: Mutex<Reloads>,
    reloaded: Arc<Notify>,
}

type Read<T> = dyn Fn() -> Result<T, String> + Send + Sync;

/// A file's change time, inode and length, to detect a change without reading it. `None` if it is
/// missing. The modification time would not do, since `cp -p` and `rsync` set it.
type Stamp = Option<(i64, i64, u64, u64)>;

#[derive(Default)]
struct Reloads {
    /// The stamps at the last read.
    read: Vec<Stamp>,
    /// The stamps at the last check.
    seen: Vec<Stamp>,
    /// Why the last read failed.
    error: Option<String>,
}

/// Any [`Watched`], whatever its value.
pub trait Look: Send + Sync {
    /// Reloads the files if they have changed or the last reload failed. They must have been stable
    /// since the last check, so that a partly written file is not read. Returns the first file's
    /// name, or `None` if nothing was read or the same error occurred again.
    fn look(&self) -> Option<Result<String, String>>;

    /// The state of the files; `None` for a constant value.
    fn report(&self) -> Option<FileReport>;
}

impl<T> Watched<T> {
    /// Reads the files for the first time.
    pub fn open<const N: usize>(
        flag: &'static str,
        files: [PathBuf; N],
        read: impl Fn(&[PathBuf; N]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, String> {
        let stamps = stamps(&files);
        let first = read(&files)?;
        Ok(Arc::new(Self {
            flag,
            files: files.to_vec(),
            read: Box::new(move || read(&files)),
            now: ArcSwap::from_pointee(first),
            reloaded: Arc::default(),
            reloads: Mutex::new(Reloads {
                read: stamps.clone(),
                seen: stamps,
                error: None,
            }),
        }))
    }

    /// A constant value without a file.
    pub fn fixed(value: T) -> Arc<Self> {
        Arc::new(Self {
            flag: "",
            files: Vec::new(),
            read: Box::new(|| Err("this setting has no file to reload".to_owned())),
            now: ArcSwap::from_pointee(value),
            reloaded: Arc::default(),
            reloads: Mutex::default(),
        })
    }

    /// The current value.
    pub fn now(&self) -> Arc<T> {
        self.now.load_full()
    }

    /// Ends after the first reload since this call.
    pub fn next_reload(&self) -> impl Future<Output = ()> + use<T> {
        self.reloaded.clone().notified_owned()
    }

    fn name(&self) -> Option<String> {
        self.files.first().map(|file| file.display().to_string())
    }

    fn reloads(&self) -> MutexGuard<'_, Reloads> {
        self.reloads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Credential + Send + Sync> Look for Watched<T> {
    fn look(&self) -> Option<Result<String, String>> {
        let now = stamps(&self.files);
        let mut reloads = self.reloads();
        let is_stable = reloads.seen == now;
        let is_changed = reloads.read != now;
        reloads.seen.clone_from(&now);
        if !is_stable || !is_changed && reloads.error.is_none() {
            return None;
        }
        reloads.read = now;
        // Reports must not wait for a slow file system.
        drop(reloads);
        let read = (self.read)().map_err(|why| format!("{why}; {}", T::AFTER_FAILURE));
        let error = read.as_ref().err().cloned();
        if !is_changed && self.reloads().error == error {
            return None;
        }
        let remainder = || self.now().after_failure(self.files.first()?);
        if let Some(new) = read.ok().or_else(remainder) {
            self.now.store(Arc::new(new));
            self.reloaded.notify_waiters();
        }
        self.reloads().error.clone_from(&error);
        Some(error.map_or_else(|| Ok(self.name().unwrap_or_default()), Err))
    }

    fn report(&self) -> Option<FileReport> {
        let error = self.reloads().error.clone();
        Some(FileReport::of(self.flag, self.name()?, &*self.now(), error))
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
        Some((of.ctime(), of.ctime_nsec(), of.ino(), of.len()))
    };
    files.iter().map(stamp).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;

    impl Credential for u32 {}

    fn number([file]: &[PathBuf; 1]) -> Result<u32, String> {
        let text = fs::read_to_string(file).map_err(|why| why.to_string())?;
        text.parse::<u32>().map_err(|why| why.to_string())
    }

    #[test]
    fn a_changed_file_is_read_once_it_rests_and_kept_as_it_was_if_it_is_wrong() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("number");
        assert!(Watched::open("--n", [file.clone()], number).is_err());
        fs::write(&file, "1").unwrap();
        let watched = Watched::open("--n", [file.clone()], number).unwrap();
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

    #[test]
    fn a_failed_reload_is_reported_and_retried_although_the_file_stays_the_same() {
        static IS_READABLE: AtomicBool = AtomicBool::new(true);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("number");
        fs::write(&file, "1").unwrap();
        let read = |files: &[PathBuf; 1]| {
            let number = number(files).ok().filter(|_| IS_READABLE.load(Relaxed));
            number.ok_or_else(|| "denied".to_owned())
        };
        let watched = Watched::open("--n", [file.clone()], read).unwrap();
        IS_READABLE.store(false, Relaxed);
        fs::write(&file, "22").unwrap();
        let looks = [(); 3].map(|()| watched.look());
        let failure = "denied; the previous content stays in use".to_owned();
        assert_eq!(looks, [None, Some(Err(failure)), None]);
        assert!(watched.report().unwrap().reload_failed);
        IS_READABLE.store(true, Relaxed);
        assert!(watched.look().is_some_and(|read| read.is_ok()));
        assert_eq!(*watched.now(), 22);
        assert!(!watched.report().unwrap().reload_failed);
    }
}
