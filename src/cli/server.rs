//! `quorate server`.

use std::io;

use rustix::process::{Signal, getpid, kill_process};
use slog::{error, warn};

use crate::config::{Config, Settings};
use crate::{logging, node};

use super::environment;
use super::failure::CliError;
use crate::terminal::Streams;

/// Runs a node until it is stopped. `unknown` holds warnings about unknown variables.
pub(super) fn run(
    flags: Settings,
    unknown: Vec<String>,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let config = match Config::load(flags) {
        Ok(config) => config,
        Err(refused) => {
            // A misspelt variable may be the cause of the error.
            environment::warn(&unknown, streams)?;
            return Err(refused.into());
        }
    };
    let (log, logs) = logging::start(&config)?;
    let notices = config.notices.iter().cloned();
    for notice in notices.chain(unknown) {
        warn!(log, "{}", notice);
    }
    if config.exit_with_stdin {
        std::thread::Builder::new()
            .name("stdin".to_owned())
            .spawn(terminate_when_stdin_ends)?;
    }
    let end = actix::System::new().block_on(node::run(config, log.clone(), logs.clone()));
    if let Err(why) = &end {
        error!(log, "the node ends"; "error.message" => %why);
    }
    logs.flush();
    let lost = logs.lost();
    if lost > 0 {
        writeln!(streams.stderr, "{lost} log lines could not be written")?;
    }
    Ok(end?)
}

/// Sends SIGTERM to this process when standard input closes, as it does when the parent dies.
fn terminate_when_stdin_ends() {
    // A read error counts as the end of the input.
    drop(io::copy(&mut io::stdin().lock(), &mut io::sink()));
    if kill_process(getpid(), Signal::TERM).is_err() {
        std::process::abort();
    }
}
