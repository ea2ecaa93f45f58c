//! Requests to the operating system that several modules make, and that differ on macOS.

use std::process::Command;

use rustix::process::setpriority_process;

/// Sets the nice value of the calling thread. A refusal is ignored. Does nothing on macOS, where
/// the value applies to the whole process.
pub fn lower_thread_priority(nice: i32) {
    if cfg!(target_os = "linux") {
        // `None` means the calling thread.
        let _changed = setpriority_process(None, nice);
    }
}

/// A value of the macOS kernel, such as `hw.memsize`. `None` on Linux, which has `/proc` instead.
pub fn macos_sysctl(name: &str) -> Option<String> {
    if !cfg!(target_os = "macos") {
        return None;
    }
    let output = Command::new("/usr/sbin/sysctl").args(["-n", name]).output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
