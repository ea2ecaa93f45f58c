//! `EVAL`: where a script runs, and how its commands reach the table. `lua` has the interpreter.

mod eval;
pub mod host;
pub(super) mod keys;
mod thread;
