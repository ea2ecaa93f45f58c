//! `quorate dev`.

use std::path::PathBuf;

use super::failure::CliError;
use crate::lab;
use crate::terminal::Streams;

/// What `dev` takes.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// Node i serves clients on this port + 10·i, operators on the next one, nodes on the one after
    #[arg(long, default_value_t = 8080, value_parser = clap::value_parser!(u16).range(1..))]
    base_port: u16,
    /// Where the nodes keep data and logs; a second start goes on with them [default:
    /// ~/.local/share/quorate/dev]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// With everything switched on: TLS between nodes and for clients, and tokens
    #[arg(long)]
    secure: bool,
    /// Further flags of `quorate server`, for every node
    #[arg(last = true, value_name = "SERVER FLAGS")]
    flags: Vec<String>,
}

pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let Args {
        nodes,
        base_port,
        dir,
        secure,
        flags,
    } = args;
    Ok(lab::dev::run(nodes, base_port, dir, (&flags, secure), streams).await?)
}
