//! Sends large files to the disk while they are written.
//!
//! The storage engine writes a file of up to 64 MiB to memory, and then syncs it. The disk gets all of it at once, and
//! the sync of a client's write waits behind it. The engine has no option against that. So a thread watches its
//! folders, and starts to write out each file that has grown. This changes only when the bytes travel: the engine
//! still syncs its files, and still gets their errors.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

/// The time in which further writes gather. The engine writes about half a mebibyte in it.
const PAUSE: Duration = Duration::from_micros(500);
/// Only whole parts of this size are written out, so that no page travels twice.
const PART: u64 = 128 * 1024;

/// The watching thread, which ends when this is dropped. It sleeps while no file is written.
#[derive(Debug)]
pub struct Writeback {
    events: Arc<OwnedFd>,
    watches: Vec<i32>,
}

impl Writeback {
    /// Watches the files in these folders.
    pub fn start(folders: impl IntoIterator<Item = PathBuf>) -> io::Result<Self> {
        Self::start_with(folders, |file| drop(write_out(file)))
    }

    fn start_with(
        folders: impl IntoIterator<Item = PathBuf>,
        on_growth: impl Fn(&Path) + Send + 'static,
    ) -> io::Result<Self> {
        let events = Arc::new(inotify::init(CreateFlags::CLOEXEC)?);
        let watch = |folder| {
            Ok((
                inotify::add_watch(&events, &folder, WatchFlags::MODIFY)?,
                folder,
            ))
        };
        let folders: Vec<_> = folders.into_iter().map(watch).collect::<io::Result<_>>()?;
        let (watches, read) = (folders.iter().map(|it| it.0).collect(), events.clone());
        thread::Builder::new()
            .name("writeback".into())
            .spawn(move || follow(&read, folders, on_growth))?;
        Ok(Self { events, watches })
    }
}

impl Drop for Writeback {
    fn drop(&mut self) {
        for watch in &self.watches {
            // The watch of a deleted folder has ended already.
            let _has_ended = inotify::remove_watch(&self.events, *watch);
        }
    }
}

/// Reports the written files until the last watch has ended.
fn follow(events: &OwnedFd, mut folders: Vec<(i32, PathBuf)>, on_growth: impl Fn(&Path)) {
    let mut buffer = [MaybeUninit::uninit(); 16 * 1024];
    let (mut reader, mut grown) = (inotify::Reader::new(events, &mut buffer), Vec::new());
    while !folders.is_empty() {
        let event = match reader.next() {
            Ok(event) => event,
            Err(Errno::INTR) => continue,
            Err(_) => return,
        };
        if event.events().contains(ReadFlags::IGNORED) {
            folders.retain(|(watch, _)| *watch != event.wd());
        }
        let folder = folders.iter().find(|(watch, _)| *watch == event.wd());
        let name = event.file_name().and_then(|it| it.to_str().ok());
        grown.extend(
            folder
                .zip(name)
                .map(|((_, folder), name)| folder.join(name)),
        );
        if reader.is_buffer_empty() {
            grown.sort();
            grown.dedup();
            grown.drain(..).for_each(|file| on_growth(&file));
            thread::sleep(PAUSE);
        }
    }
}

/// Starts to write the file to the disk, and does not wait for that.
#[expect(unsafe_code, reason = "no library of ours wraps this call")]
fn write_out(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let whole = file.metadata()?.len() / PART * PART;
    let length = whole.try_into().map_err(io::Error::other)?;
    // SAFETY: the call takes no pointer, and the file is open.
    if whole > 0
        && unsafe {
            libc::sync_file_range(file.as_raw_fd(), 0, length, libc::SYNC_FILE_RANGE_WRITE)
        } != 0
    {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::mpsc::{RecvTimeoutError, channel};

    use super::*;

    #[test]
    fn written_files_are_reported_until_the_watch_is_dropped() {
        let (patience, (report, reports)) = (Duration::from_mins(1), channel());
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let paths = folders.iter().map(|it| it.path().to_owned());
        let on_growth = move |file: &Path| {
            report
                .send((file.to_owned(), write_out(file).is_ok()))
                .unwrap();
        };
        let writeback = Writeback::start_with(paths, on_growth).unwrap();
        for (folder, size) in folders.iter().zip([1, 3 * PART + 1]) {
            let (path, bytes) = (folder.path().join("7"), vec![7; size.try_into().unwrap()]);
            File::create(&path).unwrap().write_all(&bytes).unwrap();
            assert_eq!(reports.recv_timeout(patience), Ok((path, true)));
        }
        drop(writeback);
        assert_eq!(
            reports.recv_timeout(patience),
            Err(RecvTimeoutError::Disconnected)
        );
    }
}
