//! Requests to the operating system that several modules make, and that differ on macOS.

use std::marker::PhantomData;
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

/// While it exists, the thread that has made it waits for a free core when it is woken, and displaces no running thread.
/// On a busy machine it then finds more work at each wake.
#[derive(Debug)]
pub struct PatientWakes(PhantomData<*const ()>);

impl PatientWakes {
    /// `None` unless Linux schedules the thread by its default policy.
    pub fn begin() -> Option<Self> {
        set_batch_policy(true).then(|| Self(PhantomData))
    }
}

impl Drop for PatientWakes {
    fn drop(&mut self) {
        set_batch_policy(false);
    }
}

/// Changes between the default policy and `SCHED_BATCH`. Returns false if the thread had neither, or had the wanted one.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no library of ours wraps these calls")]
fn set_batch_policy(is_batch: bool) -> bool {
    let policy = |is_batch| {
        if is_batch {
            libc::SCHED_BATCH
        } else {
            libc::SCHED_OTHER
        }
    };
    // SAFETY: the parameters consist of numbers, and outlast the call. 0 names the calling thread.
    unsafe {
        libc::sched_getscheduler(0) == policy(!is_batch)
            && libc::sched_setscheduler(0, policy(is_batch), &std::mem::zeroed()) == 0
    }
}

#[cfg(not(target_os = "linux"))]
fn set_batch_policy(_: bool) -> bool {
    false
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_thread_returns_to_the_default_policy() {
        for _ in 0..2 {
            let patient = PatientWakes::begin();
            assert!(patient.is_some() && PatientWakes::begin().is_none());
        }
    }
}
