//! Real nodes and their Redis clients.

mod access;
mod bad_input;
pub(crate) mod cache;
mod channels;
mod costs;
mod keyspace;
pub(crate) mod large;
mod lifetimes;
mod listener;
pub(crate) mod node;
mod operator;
mod order;
mod pipelines;
mod scripts;
pub(crate) mod sentinel;
mod sorted_sets;
mod tracking;
mod transactions;
mod verified;
