//! The tools behind `quorate dev`, `quorate bench` and `quorate verify`, which run real nodes, and
//! the client with which they and all other commands speak to a node.
//!
//! The programs in `benches/` start their nodes with its harness.
//!
//! No running node uses this crate. Only the JSON of reports and histories must stay compatible.

pub mod bench;
pub mod client;
pub mod dev;
pub mod harness;
pub mod terminal;
pub mod verify;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use quorate_storage::DirectoryError;
use quorate_storage::directory::check_links;

/// Why a tool failed. Displayed to the person who started it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Arguments that do not go together.
    #[error("{0}")]
    Usage(&'static str),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// Secrets or certificates that cannot be made.
    #[error("cannot set up a secure cluster: {0}")]
    Secure(String),
    /// A command for a running development cluster has failed.
    #[error("{0}")]
    Dev(String),
    /// A step of an operator of sites has failed.
    #[error("{0}")]
    Site(String),
    /// A strong rule, an exception or a cache rule did not come into force.
    #[error("cannot set the strong rule: {0}")]
    Rule(String),
    /// The clients of queues have no consumer group.
    #[error("cannot create the consumer group: {0}")]
    Group(String),
    /// A port that a node needs.
    #[error("port {port} for {name} is unavailable: {source}; choose other ports with --base-port")]
    Port {
        port: u16,
        name: String,
        source: io::Error,
    },
    /// A node has exited unexpectedly.
    #[error("{name} exited with {status} before it was ready; last lines of {}:\n{tail}", log.display())]
    NodeDied {
        name: String,
        status: ExitStatus,
        log: PathBuf,
        tail: String,
    },
    #[error("not ready after {seconds} s: {}", waiting.join("; "))]
    NotReady { seconds: u64, waiting: Vec<String> },
    #[error("all nodes have exited")]
    AllDied,
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("no operation succeeded: check that nodes are running at --endpoints")]
    NothingMeasured,
    #[error(
        "{0} additions returned a duplicate sum: this is expected only if the counter's first \
         owner changed or failed, or another program lowered the counter"
    )]
    RepeatedSums(u64),
    #[error("interrupted: nothing was checked")]
    Interrupted,
    /// A recorded history that cannot be checked.
    #[error(transparent)]
    History(#[from] quorate_check::history::InvalidHistory),
    #[error("guarantees were broken: {}", quorate_core::text::counted(.0, "violation"))]
    Violated(usize),
    /// A history that could not have shown a broken promise.
    #[error("the run is inconclusive")]
    Void,
    #[error("cannot get random numbers: {0}")]
    Random(#[from] getrandom::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// Standard output or standard error failed.
    #[error(transparent)]
    Stream(#[from] io::Error),
}

impl Error {
    /// Names the file that an operation has failed on.
    fn file(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::File {
            path: path.to_owned(),
            source: check_links(path).err().unwrap_or(source),
        }
    }
}
