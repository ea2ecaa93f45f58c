//! A node's metrics, and their exposition for Prometheus.
//!
//! Code counts in plain atomics, so a request needs no lookup and no lock. Names, units and labels
//! are in the [`catalogue`]. The [`page`] combines both on a scrape.

pub mod calls;
pub mod catalogue;
pub mod counter;
pub mod histogram;
pub mod operations;
pub mod page;
pub mod process;
pub mod redis;
pub mod requests;
