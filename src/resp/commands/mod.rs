//! The table of commands, and their handlers in one file for each type.

mod bits;
pub(super) mod channels;
mod client_list;
pub(super) mod describe;
mod groups;
mod hashes;
mod info;
mod keys;
mod keyspace;
mod lists;
mod moves;
mod pops;
mod ranges;
pub mod row;
mod script_store;
pub(super) mod sentinel;
mod sets;
mod several;
mod sorted_sets;
mod stream_reads;
mod streams;
mod strings;
pub mod subcommands;
pub mod table;
pub(super) mod unsupported;
mod wait;
mod watch;
