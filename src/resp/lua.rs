//! Lua 5.1 with the library of Redis, within limits that no script can escape.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua have many kinds, and few matter"
)]

mod bit;
mod functions;
mod json;
mod machine;
mod meter;
mod msgpack;
mod parameters;
mod patterns;
mod structs;
mod values;

use std::cell::RefCell;
use std::fmt::Write;

use quorate_lua as _;
use sha1::{Digest, Sha1};

pub(super) use self::machine::{CommandSender, LuaMachine};
use crate::dynamo::command::{CommandError, ScriptLimit};
use crate::resp::protocol::arguments::Parsed;

pub(super) type Ran<T> = Result<T, CommandError>;

const NO_MEMORY: CommandError = CommandError::ScriptLimit(ScriptLimit::Memory);

thread_local! {
    /// Making one costs as much as ten short scripts.
    static KEPT: RefCell<Option<LuaMachine>> = const { RefCell::new(None) };
}

/// The name of a script.
pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    Sha1::digest(bytes)
        .iter()
        .fold(String::new(), |mut hex, byte| {
            let _never_fails = write!(hex, "{byte:02x}");
            hex
        })
}

/// Uses the thread's machine. One that has met a limit is replaced.
pub(super) fn with_kept<T>(work: impl FnOnce(&mut LuaMachine) -> Ran<T>) -> Ran<T> {
    let mut machine = KEPT.take().map_or_else(LuaMachine::new, Ok)?;
    let outcome = work(&mut machine);
    if !matches!(outcome, Err(CommandError::ScriptLimit(_))) {
        KEPT.set(Some(machine));
    }
    outcome
}

/// Checks that a script compiles.
pub(super) fn check(source: &[u8]) -> Parsed<()> {
    with_kept(|machine| machine.compile(source))?.map(drop)
}
