//! Waits for processes that are not children of the test. This file may sleep, because it polls until
//! a deadline, and paces loads.

use std::collections::BTreeMap;
use std::io;
use std::thread::sleep;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Waits until the process is gone, with a patience of this many seconds.
#[track_caller]
pub(crate) fn wait_until_gone(pid: u32, seconds: u64) {
    let what = format!("process {pid} is gone");
    super::eventually(Duration::from_secs(seconds), &what, || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.ok().is_none_or(|text| text.contains(") Z "))
    });
}

/// The ids and titles of a process's children.
pub(crate) fn children(of: u32) -> io::Result<BTreeMap<u32, String>> {
    let all = std::fs::read_dir("/proc")?;
    let pids = all.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let named = pids.filter_map(|pid: u32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name may contain any character. The state and the parent's id follow it.
        let (_, rest) = stat.rsplit_once(") ")?;
        let parent: u32 = rest.split(' ').nth(1)?.parse().ok()?;
        let title = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        (parent == of && !title.is_empty()).then_some((pid, title))
    });
    Ok(named.collect())
}

/// Sleeps between two polls of a process that cannot be awaited.
pub(crate) fn pause() {
    sleep(LOOK_EVERY);
}

/// Sleeps between two rounds of a client, so that a load leaves the processor to the work under test.
pub(crate) fn pace() {
    sleep(Duration::from_millis(8));
}
