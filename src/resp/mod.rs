//! The listener for Redis clients. Like `http` it only speaks: it makes reads and operations of
//! commands, and hands them to the same admission and coordinators.

mod arguments;
pub mod database;
mod execute;
pub mod glob;
mod hashes;
mod keys;
pub mod reply;
mod sets;
mod several;
mod strings;
pub mod table;
