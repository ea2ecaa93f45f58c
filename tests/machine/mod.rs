//! Tests that need root or external programs: network partitions, full disks, wrong clocks, traced system calls,
//! Consul, Prometheus and earlier releases.

mod clocks;
mod credentials;
mod defaults;
mod discovery;
mod disk_freed;
mod disk_full;
mod disk_refusals;
mod disk_shard;
mod disk_short;
mod events;
mod failover;
mod findings;
mod following;
mod levels;
mod monitoring;
mod owners;
mod partitions;
mod power;
mod release_check;
mod slow;
mod syncs;
