//! The root logger: one JSON object a line under ECS names, or text for people.
//!
//! The calling thread formats a record, and one thread per file writes it. A critical record, which
//! precedes an exit, waits until it is written. A logging failure never stops or blocks a node;
//! lost lines are counted. Keys must be unique across a record and its loggers, since log stores
//! refuse duplicates.

mod control;
mod fields;
mod json;
mod key_hash;
mod queue;
mod text;
mod warnings;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

pub use self::control::LogControl;
pub use self::fields::{FIELDS, Field, FieldKind};
pub use self::key_hash::{hide_keys_with, secret_hash, shown_hash};

use self::queue::Queue;
use self::text::{Text, text};
pub use crate::config::LogLevel;
use crate::config::{Config, LogFormat};

/// The tag of lines that are formatted in a faster way. Their values are only text and `u64`.
pub const FREQUENT: &str = "frequent";

/// Why logging could not start.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The log file cannot be opened.
    #[error("--log-file {}: {source}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Standard output or standard error cannot be used, or the writer thread cannot start.
    #[error("cannot start logging: {0}")]
    Console(#[from] io::Error),
}

/// Starts logging. Returns the root logger and its control handle.
pub fn start(config: &Config) -> Result<(Logger, LogControl), LogError> {
    let mut drain = Outputs {
        control: LogControl::nowhere(),
        json: Vec::new(),
        tail: json::tail(config.name.as_str()),
        text: None,
    };
    let format = match config.log_format {
        LogFormat::Auto if io::stderr().is_terminal() => LogFormat::Text,
        LogFormat::Auto => LogFormat::Json,
        format @ (LogFormat::Json | LogFormat::Text | LogFormat::Off) => format,
    };
    let console_queue = match format {
        LogFormat::Json | LogFormat::Auto => {
            let queue = console("log", io::stdout().as_fd())?;
            drain.json.push(queue.clone());
            Some(queue)
        }
        LogFormat::Text => {
            let queue = console("log", io::stderr().as_fd())?;
            drain.text = Some(text(Box::new(queue.clone())));
            Some(queue)
        }
        LogFormat::Off => None,
    };
    let file = match &config.log_file {
        Some(path) => {
            let opened = control::open(path).and_then(|file| Queue::start("log-file", file));
            let queue = opened.map_err(|source| LogError::File {
                path: path.clone(),
                source,
            })?;
            drain.json.push(queue.clone());
            Some((path.clone(), queue))
        }
        None => None,
    };
    drain.control = LogControl::new(config.log_level, console_queue, file);
    let control = drain.control.clone();
    Ok((Logger::root(drain, o!()), control))
}

/// A log whose callers write each line of text to `out` themselves. It needs no thread, so a simulation can use it.
pub fn without_thread(level: LogLevel, out: Box<dyn Write + Send>) -> (Logger, LogControl) {
    let control = LogControl::new(level, None, None);
    let drain = Outputs {
        control: control.clone(),
        json: Vec::new(),
        tail: Vec::new(),
        text: Some(text(out)),
    };
    (Logger::root(drain, o!()), control)
}

fn console(name: &str, stream: BorrowedFd<'_>) -> io::Result<Queue> {
    Queue::start(name, File::from(stream.try_clone_to_owned()?))
}

/// The destinations of log lines.
struct Outputs {
    control: LogControl,
    json: Vec<Queue>,
    /// The common end of every JSON line.
    tail: Vec<u8>,
    text: Option<Text<Box<dyn Write + Send>>>,
}

impl Drain for Outputs {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        self.control.warnings().note(record, values);
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let push = |line: &[u8]| self.control.push(&self.json, line);
        if !self.json.is_empty() && !json::with_line(record, values, &self.tail, push) {
            self.control.count_lost();
        }
        if let Some(text) = &self.text
            && text.log(record, values).is_err()
        {
            self.control.count_lost();
        }
        if record.level() == Level::Critical {
            self.control.flush();
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        self.control.is_enabled(level)
    }
}

#[cfg(test)]
pub(crate) mod tests;
