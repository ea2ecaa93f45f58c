//! What a node and the commands need from their machine: clocks, limits of memory and files, host
//! names, sockets, and credentials.

pub mod clock;
pub mod crash_point;
pub mod limits;
pub mod names;
pub mod platform;
pub mod security;
pub mod socket;
#[cfg(target_os = "linux")]
pub mod writeback;
