//! What the harness needs from a simulation of whole nodes, which takes the place of the processes and the relays.

use std::fmt::Debug;
use std::io;
use std::process::ExitStatus;

use futures_util::future::LocalBoxFuture;
use rustix::process::Signal;
use tokio::task::JoinHandle;

use super::Endpoints;
use super::treatment::Treatment;

/// A fault of a node's machine that only a simulation can cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineFault {
    /// The machine falls silent, and its disk loses what was not synced.
    PowerLoss,
    /// The node is killed, and its disk is replaced by an earlier copy.
    OldDisk,
    /// Another program fills the disk.
    FullDisk,
    /// Syncs and reads take long.
    SlowDisk,
    /// The wall clock jumps while the node runs.
    ClockJump,
}

impl MachineFault {
    /// Whether the node must be started again afterwards.
    pub fn ends_node(self) -> bool {
        matches!(self, Self::PowerLoss | Self::OldDisk)
    }
}

/// A loss after which only an operator can continue the shard. It may take acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disaster {
    /// All voters but one lose their replicas, and `shards recover` follows.
    LostMajority,
    /// All members lose their disks, and a backup is restored.
    LostCluster,
}

/// Runs nodes, and the network between them. A node is identified by its name.
pub trait Simulator: Debug {
    /// Starts a node as `quorate` would with these arguments.
    fn start(&self, node: &str, arguments: &[String]) -> io::Result<()>;

    /// Whether the node runs, or is paused.
    fn runs(&self, node: &str) -> bool;

    /// How its last run has ended, if it has.
    fn ended(&self, node: &str) -> Option<ExitStatus>;

    /// Kills, pauses, resumes or stops a running node.
    fn signal(&self, node: &str, signal: Signal);

    /// Empties the node's disk.
    fn wipe(&self, node: &str);

    /// Begins or ends a fault of the node's machine.
    fn harm(&self, node: &str, fault: MachineFault, begins: bool);

    /// Lets a disaster strike the members with these names and admin addresses soon. The task ends when an operator has
    /// repaired it. Further faults may begin meanwhile.
    fn strike(&self, disaster: Disaster, members: Vec<(String, String)>) -> JoinHandle<()>;

    /// Applies the treatment to these directed links, and heals the other links that were given for this network.
    fn treat(&self, network: &str, links: Vec<[String; 2]>, treatment: Treatment);

    /// How many messages the treatments have delayed or lost so far.
    fn disturbed(&self) -> u64;

    /// The clients begin, so the simulation can start further ones. The faults hit the cluster with these endpoints.
    fn clients_begin(&self, endpoints: Endpoints);

    /// The last fault is over, so the further clients end too.
    fn clients_end(&self);

    /// Whether a key belongs to the further clients, and is therefore missing from the history.
    fn is_further_key(&self, key: &str) -> bool;

    /// The final reads are made at these endpoints, of all sites. Makes further checks while the nodes still run.
    fn conclude(&self, endpoints: Vec<String>) -> LocalBoxFuture<'_, ()>;
}
