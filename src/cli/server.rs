//! `quorate server`.

use std::io;

use rustix::process::{Signal, getpid, kill_process};
use slog::{error, warn};

use crate::config::{Config, Settings};
use crate::crash_point::CrashPoint;
use crate::{logging, node};

use super::environment;
use super::failure::CliError;
use crate::terminal::Streams;

/// The arguments of `server`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    settings: Settings,
    /// For `quorate verify`: kill this process at a step of a write
    #[arg(long, hide = true, value_parser = CrashPoint::named)]
    crash_at: Option<CrashPoint>,
}

/// Runs a node until it is stopped. `unknown` holds warnings about unknown variables.
pub(super) fn run(
    args: Args,
    unknown: Vec<String>,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    if let Some(step) = args.crash_at {
        step.arm();
    }
    let config = match Config::load(args.settings) {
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
        error!(log, "the node is exiting"; "error.message" => %why);
    }
    logs.close();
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
