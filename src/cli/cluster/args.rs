//! The subcommands of `quorate cluster` and their arguments.

use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;

use crate::cli::admin::AdminArgs;
use crate::dynamo::node_id::NodeId;
use crate::terminal::OutputArgs;

/// The subcommands of `quorate cluster`.
#[derive(Debug, clap::Subcommand)]
pub(in crate::cli) enum Verb {
    /// Show what is staged, and what it would move
    Plan {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Make what is staged, as one change; refuses if the plan is another than the one shown
    Commit {
        /// The epoch of the plan that was shown; without it, the plan is shown now
        #[arg(long)]
        epoch: Option<u64>,
        /// Members that get nothing by it, as the plan showed, or `none`. With --epoch and without
        /// this, it is refused if there are such members now
        #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
        without: Option<Vec<String>>,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Drop what is staged
    Revert {
        /// Only what is about this node
        node: Option<String>,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// How a node joins
    Join,
    /// Stage that a member hands over what it owns and ends
    Leave {
        /// Which member
        node: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage that a new node takes exactly what a member owns
    Replace {
        /// The member that goes
        old: String,
        /// The node that comes: started without --auto-commit, and so staged
        new: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Have requests steered round a member at once; moves nothing
    Down {
        /// Which member
        node: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Have requests steered to it again
    Up {
        /// Which member
        node: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage that a member that is gone for good is one no more, with no replacement
    Forget {
        /// Which member
        node: String,
        /// What it alone held is lost: say that you know. Not needed if the others are sure to have
        /// it all
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage another share of the data for a member
    Weight {
        /// Which member
        node: String,
        /// Its share of the data, relative to the others'
        #[arg(value_name = "WEIGHT")]
        to: NonZeroU32,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage another failure domain for a member
    Zone {
        /// Which member
        node: String,
        /// Replicas go to distinct zones where there are enough
        #[arg(value_name = "ZONE")]
        to: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Go back to the owners before the change under way
    Cancel {
        /// Also when some partitions are served by their new owners already
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Show what is moving, how far it is, and what it waits for
    Transfers {
        /// Wait until nothing moves any more and who has left has ended; tell how far it is
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Limit how fast partitions move, at the members that answer, and until each of them stops
    Limit {
        /// What is limited
        #[arg(value_enum)]
        what: Limited,
        /// Partitions that a node pulls at the same time
        at_once: NonZeroU32,
        /// Bytes per second of each node, or `none`
        #[arg(value_parser = rate)]
        bytes_s: Rate,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Make the data directory of a node that is no member any more one of a new node
    Rejoin {
        /// The directory of the node, which must not run
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Show what it would do, and do nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Make a copied data directory one of a cluster of its own; do so with the copy of each node
    Separate {
        /// What the new cluster is called; the same for every copy
        #[arg(value_name = "NAME", value_parser = name)]
        name: NodeId,
        /// The copied directory of a node, which must not run
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// The arguments of every subcommand that changes the cluster.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct ChangeArgs {
    /// Show what it would do, and do nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Wait until nothing moves any more and who has left has ended; tell how far it is
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

/// The subject of `quorate cluster limit`.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(in crate::cli) enum Limited {
    /// The partitions on their way to new owners
    Transfers,
}

/// Bytes per second, or no limit.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) struct Rate(pub(super) Option<NonZeroU64>);

fn rate(text: &str) -> Result<Rate, &'static str> {
    match (text, text.parse()) {
        ("none", _) => Ok(Rate(None)),
        (_, Ok(bytes)) => Ok(Rate(Some(bytes))),
        (_, Err(_)) => Err("a positive number of bytes per second, or none"),
    }
}

fn name(text: &str) -> Result<NodeId, &'static str> {
    NodeId::new(text).map_err(|_invalid| "1 to 63 of A-Z a-z 0-9 . _ -")
}
