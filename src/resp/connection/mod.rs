//! The way of a command through one connection, from the socket to its handler and back.

mod batch;
mod execute;
pub mod listener;
mod metering;
mod order;
mod pipeline;
mod session;
mod socket;
mod transaction_meter;
