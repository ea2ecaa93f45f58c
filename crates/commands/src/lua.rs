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
use std::thread::LocalKey;

use quorate_lua as _;
use sha1::{Digest, Sha1};

pub use self::machine::CommandSender;
pub(crate) use self::machine::LuaMachine;
use crate::arguments::Parsed;
use crate::dynamo::command::{CommandError, ScriptLimit};
use crate::limits::SCRIPT_BYTES;
use crate::reply::RespReply;

pub type Ran<T> = Result<T, CommandError>;

const NO_MEMORY: CommandError = CommandError::ScriptLimit(ScriptLimit::Memory);

/// The size of the sources whose compiled scripts a machine keeps. Lua collects garbage less often the more it
/// holds, so this is small where a script has little memory.
const COMPILED_BYTES: usize = 128 << 10;

/// The same for a machine that keeps all scripts of several job queues.
const MANY_COMPILED_BYTES: usize = 4 << 20;

/// A machine is replaced if a script leaves more memory in use. The next script could take that beyond its own limit.
const LARGE_MACHINE_BYTES: usize = 16 << 20;

/// Making a machine costs as much as ten short scripts.
type KeptMachine = RefCell<Option<LuaMachine>>;

thread_local! {
    static KEPT: KeptMachine = const { RefCell::new(None) };
    static KEPT_LARGE: KeptMachine = const { RefCell::new(None) };
}

/// The name of a script.
pub fn sha1_hex(bytes: &[u8]) -> String {
    Sha1::digest(bytes)
        .iter()
        .fold(String::new(), |mut hex, byte| {
            let _never_fails = write!(hex, "{byte:02x}");
            hex
        })
}

/// Uses the thread's machine for scripts with little memory.
pub(crate) fn with_kept<T>(work: impl FnOnce(&mut LuaMachine) -> Ran<T>) -> Ran<T> {
    with_machine(&KEPT, COMPILED_BYTES, work)
}

/// Uses the thread's machine for scripts with much memory.
pub(crate) fn with_kept_large<T>(work: impl FnOnce(&mut LuaMachine) -> Ran<T>) -> Ran<T> {
    with_machine(&KEPT_LARGE, MANY_COMPILED_BYTES, work)
}

/// A machine that has met a limit is replaced.
fn with_machine<T>(
    kept: &'static LocalKey<KeptMachine>,
    compiled_bytes: usize,
    work: impl FnOnce(&mut LuaMachine) -> Ran<T>,
) -> Ran<T> {
    let new = || LuaMachine::keeping(compiled_bytes);
    let mut machine = kept.take().map_or_else(new, Ok)?;
    let outcome = work(&mut machine);
    if !matches!(outcome, Err(CommandError::ScriptLimit(_)))
        && machine.used_bytes() <= LARGE_MACHINE_BYTES
    {
        kept.set(Some(machine));
    }
    outcome
}

/// Refuses a script that is too long.
pub fn check_size(source: &[u8]) -> Parsed<()> {
    match source.len() {
        ..=SCRIPT_BYTES => Ok(()),
        bytes => Err(RespReply::error(format!(
            "UNSUPPORTED the script has {bytes} bytes; the limit is {SCRIPT_BYTES}"
        ))),
    }
}

/// Checks that a script compiles.
pub fn check(source: &[u8]) -> Parsed<()> {
    with_kept(|machine| machine.compile(source))?.map(drop)
}
