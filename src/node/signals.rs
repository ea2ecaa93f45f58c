//! Signals and file changes that a running node reacts to.

use std::io;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use slog::{Logger, error, info, warn};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Interval, interval};

use crate::config::Config;
use crate::logging::LogControl;
use crate::security::watched::Look;

/// How often the files of secrets, tokens and certificates are checked for changes.
const CHECK_FILES_EVERY: Duration = Duration::from_millis(500);

/// The signal handlers and the watched files.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
    /// Whether the process was started with SIGHUP ignored, as `nohup` does.
    outlives_terminal: bool,
    files: Vec<Arc<dyn Look>>,
    file_checks: Interval,
}

impl Signals {
    pub(super) fn listen(config: &Config) -> io::Result<Self> {
        // A handler replaces the inherited disposition, so that is read first.
        let outlives_terminal = is_hang_up_ignored();
        Ok(Self {
            outlives_terminal,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
            files: config.trust.files(),
            file_checks: interval(CHECK_FILES_EVERY),
        })
    }

    /// Waits for a signal to stop. SIGHUP reopens the log file. Without a log file it means that
    /// the terminal has closed, and stops the node unless it runs under `nohup`.
    pub(super) async fn end(&mut self, logs: &LogControl, log: &Logger) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hang_up.recv() => {}
                _ = self.file_checks.tick() => {
                    self.reload_files(log);
                    continue;
                }
            }
            let path = match logs.file() {
                Some(path) => path,
                None if self.outlives_terminal => continue,
                None => return,
            };
            match logs.reopen() {
                Ok(()) => info!(log, "log file reopened";
                    "event.action" => "log-reopened"),
                Err(why) => {
                    error!(log, "reopening the log file failed; still writing to the old file";
                        "error.message" => format!("{}: {why}", path.display()));
                }
            }
        }
    }

    fn reload_files(&self, log: &Logger) {
        for file in &self.files {
            let Some(read) = file.look() else { continue };
            match read {
                Ok(path) => {
                    info!(log, "file reloaded"; "event.action" => "reloaded", "file.path" => path);
                    let report = file.report().into_iter();
                    for notice in report.flat_map(|it| [it.problems, it.warnings].concat()) {
                        warn!(log, "{}", notice);
                    }
                }
                Err(why) => {
                    error!(log, "file reload failed";
                        "error.message" => why);
                }
            }
        }
    }
}

/// Whether the process was started with SIGHUP ignored. Call this before a handler for SIGHUP is installed.
pub(crate) fn is_hang_up_ignored() -> bool {
    if !cfg!(target_os = "linux") {
        return survives_hang_up(&mut Command::new("/bin/sh"));
    }
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    // SIGHUP is signal 1, and has the lowest bit.
    ignored.is_some_and(|mask| mask & 1 == 1)
}

/// Whether a shell survives its own SIGHUP. A child inherits an ignored signal, so this finds the
/// disposition without `/proc`.
fn survives_hang_up(shell: &mut Command) -> bool {
    let ended = shell.args(["-c", "kill -HUP $$"]).output();
    ended.is_ok_and(|ended| ended.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_survives_a_hang_up_only_if_its_parent_ignores_it() {
        assert!(survives_hang_up(Command::new("nohup").arg("/bin/sh")));
        let survives = survives_hang_up(&mut Command::new("/bin/sh"));
        assert_eq!(survives, is_hang_up_ignored());
    }
}
