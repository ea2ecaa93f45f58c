//! The Redis commands and Lua scripts, for both engines.
//!
//! [`table::find`] gives the row of a command, and [`encoder::RespVersion::encode`] the bytes of its reply. An engine
//! that runs requests one after another implements [`atomic::AtomicKeys`], and calls [`atomic::run_at_once`]. The ring
//! runs the rows itself, and implements [`engine::KeyEngine`] for the commands on several keys.

pub mod arguments;
pub mod atomic;
pub mod data;
pub mod describe;
pub mod encoder;
pub mod engine;
pub mod failures;
pub mod grants;
pub mod lua;
pub mod missing;
pub mod reply;
pub mod row;
pub mod scripts;
pub mod subcommands;
pub mod table;

use quorate_core::{dynamo, executor};
use quorate_system::{clock, limits, security};
