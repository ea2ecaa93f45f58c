//! Takes a command through one connection: from the socket to its handler, and its answer back to the socket.

mod confirming;
mod execute;
pub mod listener;
mod metering;
mod pipeline;
mod session;
mod socket;
mod transaction_meter;
