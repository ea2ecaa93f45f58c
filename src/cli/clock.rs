//! `quorate clock`.

use crate::wire::clock::describe;

use super::failure::CliError;
use crate::terminal::{Streams, line};

/// The subcommands of `quorate clock`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// Show the writes that a clock covers
    Decode {
        /// Clock from a response
        token: String,
    },
}

/// Prints the contents of a clock token. Only its own cluster can verify it.
pub(super) fn run(verb: &Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let Verb::Decode { token } = verb;
    let claims = describe(token)?;
    let json = if streams.is_terminal {
        serde_json::to_vec_pretty(&claims)?
    } else {
        serde_json::to_vec(&claims)?
    };
    Ok(line(streams.data, &json)?)
}
