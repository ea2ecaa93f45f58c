//! The listener for Redis clients. Like `http` it only speaks: it makes reads and operations of
//! commands, and hands them to the same admission and coordinators.

pub mod glob;
pub mod reply;
