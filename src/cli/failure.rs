//! The errors of commands, and their exit codes.

use std::io;
use std::path::{Path, PathBuf};

use crate::client::Answer;
use crate::client::connection::Broken;
use crate::config::ConfigError;
use crate::discovery::consul::agent::ConsulError;
use crate::lab;
use crate::logging::LogError;
use crate::node::NodeError;
use crate::storage::directory::{DirectoryError, SeparationError, check_links};
use crate::terminal::printable;
use crate::text::counted;
use crate::wire::clock::ClockError;

/// Why a command failed. Displayed to the person who typed it.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Separation(#[from] SeparationError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A backup cannot be taken or used.
    #[error("{0}")]
    Backup(String),
    /// A call to the member of this name failed.
    #[error("{0}: {1}")]
    OfMember(String, Box<CliError>),
    /// A file of tokens or certificates is invalid.
    #[error("{0}")]
    Trust(String),
    /// The arguments are invalid, or conflict with each other.
    #[error("{0}")]
    Usage(&'static str),
    #[error("--at means {0}, which is in the future")]
    FutureTime(String),
    #[error("no node answered: {}", list(.0))]
    Unreachable(Vec<(String, Broken)>),
    /// A node answered with an HTTP error.
    #[error("{}", refusal(message, code, *status, *may_appear))]
    Refused {
        status: u16,
        /// The stable error code of the API.
        code: String,
        message: String,
        /// Whether the request may have taken effect, or may still do so.
        may_appear: bool,
    },
    /// A change failed, and may have been applied.
    #[error(
        "{0}. The outcome of the change is unknown, so it was not sent again: it may have been \
        applied, or appear later, and would then count twice"
    )]
    InDoubt(Box<CliError>),
    /// `get --one` found siblings.
    #[error(
        "the key has {0} values in conflict: run quorate get without --one to see them and how to \
         merge them"
    )]
    Conflict(usize),
    #[error("the key has no entry {0:?}")]
    NoEntry(String),
    #[error("the key is not a {wanted}: its type is {found}; to print it whole: quorate get KEY")]
    WrongType { wanted: &'static str, found: String },
    /// A command on several keys has failed for some, and has reported each.
    #[error("{count} of {all} keys failed")]
    KeysFailed {
        count: usize,
        all: usize,
        exit_code: u8,
    },
    /// The user has answered no. The text says what did not happen.
    #[error("{0}")]
    Declined(&'static str),
    #[error("{0}: there is no terminal to confirm on, so add --yes")]
    Unconfirmed(&'static str),
    /// A change of the strong rules has only its first epoch. The text says what it waits for.
    #[error(
        "the change is still pending, and waits for {0}. It goes on without this command: repeat the \
        command to wait again, or reverse it"
    )]
    StillPending(String),
    #[error("another command has reversed the change meanwhile; see quorate strong list")]
    Reversed,
    /// A command on sites cannot go on.
    #[error("{0}")]
    Site(String),
    #[error("not ready: {0}")]
    NotServing(String),
    #[error("not safe to stop: {0}")]
    UnsafeToStop(String),
    #[error("not all is well")]
    NotWell,
    /// The number of problems that `doctor` found.
    #[error("checks that failed: {0}")]
    Problems(usize),
    #[error("invalid response: {0}")]
    Answer(#[from] serde_json::Error),
    /// The token covers only a part of the keys. The second field says what was done.
    #[error("{0}. {1}; name one of these prefixes, or use a token that may read more")]
    Restricted(String, &'static str),
    #[error("interrupted")]
    Interrupted,
    /// An import ended early. All lines before `next_line` are imported.
    #[error("{why}; to continue, import again with --from-line {next_line}")]
    ImportStopped { why: String, next_line: usize },
    /// An import from Redis ended early.
    #[error("{0}; run the import again to complete it")]
    CopyStopped(String),
    /// A move from or to Redis has failed, and a retry would not help.
    #[error("{0}")]
    Move(String),
    /// A move was stopped because it would have destroyed data. The text says what to do next.
    #[error("{0}")]
    MoveUnsafe(String),
    #[error("Redis has flushed or swapped a database, or reset its statistics")]
    Flushed,
    #[error("cannot read from Redis at {address}: {source}")]
    Redis { address: String, source: io::Error },
    #[error(
        "{} could not be imported; fix the cause and import again, which leaves imported \
         records unchanged", counted(.0, "line")
    )]
    NotImported(u64),
    #[error("{} would not be imported", counted(.0, "record"))]
    NotImportable(u64),
    #[error("invalid clock: {0}")]
    Clock(#[from] ClockError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// A testing tool failed, or found a broken promise.
    #[error(transparent)]
    Lab(#[from] lab::Error),
    #[error(transparent)]
    Consul(#[from] ConsulError),
    #[error("cannot get random numbers: {0}")]
    Random(#[from] getrandom::Error),
    /// The reader of standard output has gone.
    #[error(
        "standard output was closed, so the output is incomplete and the command may not have \
         finished: check its effect, and let the next program read all of the output"
    )]
    OutputClosed,
    /// Standard input, output or error failed.
    #[error(transparent)]
    Stream(#[from] io::Error),
}

fn list(tried: &[(String, Broken)]) -> String {
    let each = tried.iter().map(|(at, why)| format!("{at}: {why}"));
    each.collect::<Vec<_>>().join("; ")
}

/// Describes an error answer, with a hint if the address belongs to the wrong listener, or to an old
/// node.
fn refusal(message: &str, code: &str, status: u16, may_appear: bool) -> String {
    match code {
        "" if status == 404 => format!(
            "this address does not serve commands (status {status}): by default --endpoints takes \
             port 8080 and --admin port 8081; port 8082 is for other nodes"
        ),
        "" => format!("{message} (status {status})"),
        "no_such_resource" => format!(
            "{message} ({code}, {status}): --endpoints takes client addresses, --admin takes admin \
             addresses"
        ),
        "parameter_unknown" | "field_unknown" => {
            format!("{message} ({code}, {status}): the node is older than this command: upgrade it")
        }
        _ if may_appear => {
            format!("{message} ({code}, {status}); the request may still have been applied")
        }
        _ => format!("{message} ({code}, {status})"),
    }
}

impl CliError {
    /// Adds the path to an I/O error. A broken link in the path is named as the cause.
    pub(super) fn file(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::File {
            path: path.to_owned(),
            source: check_links(path).err().unwrap_or(source),
        }
    }

    /// 1 error, 2 usage, 3 not found, 4 quorum not met, 5 unauthorised, 6 several values.
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::Config(_)
            | Self::Trust(_)
            | Self::Usage(_)
            | Self::FutureTime(_)
            | Self::Unconfirmed(_)
            | Self::Clock(_)
            | Self::Lab(lab::Error::Usage(_)) => 2,
            Self::Refused { status, code, .. } => match (status, code.as_str()) {
                (404, "not_found") => 3,
                (503, "quorum_not_met") => 4,
                (401, _) | (403, "forbidden") => 5,
                _ => 1,
            },
            Self::InDoubt(why) | Self::OfMember(_, why) => why.exit_code(),
            Self::NoEntry(_) => 3,
            Self::Conflict(_) => 6,
            Self::KeysFailed { exit_code, .. } => *exit_code,
            Self::Node(_)
            | Self::Log(_)
            | Self::Unreachable(_)
            | Self::NotServing(_)
            | Self::UnsafeToStop(_)
            | Self::NotWell
            | Self::Problems(_)
            | Self::Declined(_)
            | Self::StillPending(_)
            | Self::Reversed
            | Self::Site(_)
            | Self::Answer(_)
            | Self::Restricted(..)
            | Self::Interrupted
            | Self::ImportStopped { .. }
            | Self::CopyStopped(_)
            | Self::Move(_)
            | Self::MoveUnsafe(_)
            | Self::Flushed
            | Self::WrongType { .. }
            | Self::Redis { .. }
            | Self::NotImported(_)
            | Self::NotImportable(_)
            | Self::File { .. }
            | Self::Lab(_)
            | Self::Consul(_)
            | Self::Random(_)
            | Self::Separation(_)
            | Self::Directory(_)
            | Self::Backup(_)
            | Self::OutputClosed
            | Self::Stream(_) => 1,
        }
    }

    /// Whether the reader of the output has closed the pipe.
    pub(super) fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Stream(e) | Self::Lab(lab::Error::Stream(e)) if e.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Turns a node's error answers into the errors of a command.
pub(super) trait AnswerExt: Sized {
    /// The answer, unless it is an error.
    fn successful(self) -> Result<Self, CliError>;
    fn refusal(&self) -> CliError;
}

impl AnswerExt for Answer {
    fn successful(self) -> Result<Self, CliError> {
        if !self.is_success() {
            return Err(self.refusal());
        }
        Ok(self)
    }

    fn refusal(&self) -> CliError {
        let body = self.error_body();
        CliError::Refused {
            status: self.status,
            code: body.code,
            message: printable(&body.message),
            may_appear: body.outcome == "unknown",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_follow_status_and_code() {
        let rows = [
            (404, "not_found", 3),
            (404, "no_such_resource", 1),
            (404, "", 1),
            (503, "quorum_not_met", 4),
            (503, "overloaded", 1),
            (401, "unauthorised", 5),
            (403, "forbidden", 5),
            (403, "origin_refused", 1),
            (409, "already_exists", 1),
            (400, "clock_invalid", 1),
            (500, "", 1),
        ];
        for (status, code, want) in rows {
            let failure = CliError::Refused {
                status,
                code: code.to_owned(),
                message: String::new(),
                may_appear: false,
            };
            assert_eq!(failure.exit_code(), want, "{status} {code}");
        }
        assert_eq!(CliError::Usage("").exit_code(), 2);
        assert_eq!(CliError::Conflict(2).exit_code(), 6);
        assert_eq!(CliError::Unreachable(Vec::new()).exit_code(), 1);
    }

    #[test]
    fn a_refusal_says_what_is_known_of_its_effect() {
        let rows = [
            ("quorum_not_met", false, "Text (quorum_not_met, 503)"),
            (
                "quorum_not_met",
                true,
                "Text (quorum_not_met, 503); the request may still have been applied",
            ),
            ("", false, "Text (status 503)"),
        ];
        for (code, may_appear, want) in rows {
            assert_eq!(refusal("Text", code, 503, may_appear), want);
        }
        assert!(refusal("Text", "", 404, false).contains("port 8080"));
        assert!(refusal("Text", "no_such_resource", 404, false).contains("--admin"));
    }

    #[test]
    fn only_a_closed_pipe_is_quiet() {
        let of = |kind| CliError::Stream(io::Error::from(kind)).is_closed_pipe();
        assert!(of(io::ErrorKind::BrokenPipe));
        assert!(!of(io::ErrorKind::StorageFull));
    }
}
