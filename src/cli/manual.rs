//! The manual pages and the completions of shells, made of the command's own definitions.

use std::path::PathBuf;

use clap::Command;
use clap_complete::Shell;

use super::failure::CliError;
use crate::terminal::Streams;

/// What `completions` takes.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Completions {
    /// For which shell
    #[arg(value_enum)]
    shell: Shell,
}

/// What `manual` takes.
#[derive(Debug, clap::Args)]
pub(super) struct Manual {
    /// Where to write them; it is made if it is missing
    dir: PathBuf,
}

pub(super) fn completions(
    Completions { shell }: Completions,
    mut command: Command,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    // Written to a pipe that closes, it would panic.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "quorate", &mut script);
    Ok(streams.data.write_all(&script)?)
}

/// Writes one page for the program and one for each of its commands.
pub(super) fn manual(Manual { dir }: Manual, command: Command) -> Result<(), CliError> {
    let written =
        std::fs::create_dir_all(&dir).and_then(|()| clap_mangen::generate_to(command, &dir));
    written.map_err(|source| CliError::File { path: dir, source })
}
