//! Checks the promises: the workloads of clients, the history that they leave, and its checker.
//! `quorate verify` runs them against real nodes, and the simulation against the core.

pub mod changes;
pub mod check;
pub mod history;
pub mod random;
pub mod workload;
