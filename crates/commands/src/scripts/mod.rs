//! Passes the commands of a script to the table of commands. The interpreter is in `lua`.

pub mod host;
