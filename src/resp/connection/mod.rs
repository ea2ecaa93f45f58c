//! Takes a command through one connection: from the socket to its handler, and its answer back to the socket.

mod batch;
mod confirming;
mod execute;
pub mod listener;
mod metering;
mod order;
mod pipeline;
mod session;
mod socket;
mod transaction_meter;
