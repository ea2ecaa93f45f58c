//! The subcommands of `quorate cluster` and their arguments.

use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;

use crate::cli::admin::AdminArgs;
use crate::cli::endpoints::positive;
use crate::dynamo::node_id::NodeId;
use crate::terminal::OutputArgs;

/// The subcommands of `quorate cluster`.
#[derive(Debug, clap::Subcommand)]
pub(in crate::cli) enum Verb {
    /// Show the staged changes and the data that they would move
    Plan {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Apply all staged changes at once; fails if the plan has changed since it was shown
    Commit {
        /// Epoch of the reviewed plan [default: show the current plan and commit it]
        #[arg(long)]
        epoch: Option<u64>,
        /// Members that receive no partitions, as listed in the plan, or `none`. With --epoch
        /// alone, the commit fails if the plan has such members
        #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
        without: Option<Vec<String>>,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Discard staged changes
    Revert {
        /// Discard only the changes for this node
        node: Option<String>,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Explain how to add a node
    Join,
    /// Stage a member's departure: it hands over its partitions and exits
    Leave {
        /// Member name
        node: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage a replacement: a new node takes over all partitions of a member
    Replace {
        /// Member to replace
        old: String,
        /// New node; start it with --auto-commit false, so that its join is staged
        new: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Route requests around a member immediately; moves no data
    Down {
        /// Member name
        node: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Route requests to a member again
    Up {
        /// Member name
        node: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage the removal of a permanently lost member, without a replacement
    Forget {
        /// Member name
        node: String,
        /// Confirm that data held only by this member is lost. Not required if the other members
        /// are known to have all of it
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage a new weight for a member
    Weight {
        /// Member name
        node: String,
        /// Its share of the data, relative to the other members
        #[arg(value_name = "WEIGHT", value_parser = positive::<NonZeroU32>)]
        to: NonZeroU32,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Stage a new zone (failure domain) for a member
    Zone {
        /// Member name
        node: String,
        /// Zone name; replicas are placed in distinct zones where possible
        #[arg(value_name = "ZONE")]
        to: String,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Cancel the change in progress and return to the previous owners
    Cancel {
        /// Cancel even if new owners already serve some partitions
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Show the partition transfers, their progress, and what they are waiting for
    Transfers {
        /// Report progress until all transfers have finished and departing nodes have exited
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Limit the transfer rate on all reachable members, until they restart
    Limit {
        /// Activity to limit
        #[arg(value_enum)]
        what: Limited,
        /// Maximum number of partitions that a node fetches concurrently
        #[arg(value_parser = positive::<NonZeroU32>)]
        at_once: NonZeroU32,
        /// Maximum bytes per second for each node, or `none`
        #[arg(value_parser = rate)]
        bytes_s: Rate,
        #[command(flatten)]
        common: ChangeArgs,
    },
    /// Reset the data directory of a former member, so that it can join as a new node
    Rejoin {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Show the result without changing anything
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Assign a copied data directory to a new, separate cluster; run this on each node's copy
    Separate {
        /// Name of the new cluster; use the same name for every copy
        #[arg(value_name = "NAME", value_parser = name)]
        name: NodeId,
        /// Copied data directory of a stopped node
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// The arguments of every subcommand that changes the cluster.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct ChangeArgs {
    /// Show the result without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Report progress until all transfers have finished and departing nodes have exited
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

/// The subject of `quorate cluster limit`.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(in crate::cli) enum Limited {
    /// Partition transfers to new owners
    Transfers,
}

/// Bytes per second, or no limit.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) struct Rate(pub(super) Option<NonZeroU64>);

fn rate(text: &str) -> Result<Rate, &'static str> {
    match (text, text.parse()) {
        ("none", _) => Ok(Rate(None)),
        (_, Ok(bytes)) => Ok(Rate(Some(bytes))),
        (_, Err(_)) => Err("must be a positive number of bytes per second, or none"),
    }
}

pub(in crate::cli) fn name(text: &str) -> Result<NodeId, &'static str> {
    NodeId::new(text).map_err(|_invalid| "must be 1 to 63 characters from A-Z a-z 0-9 . _ -")
}
