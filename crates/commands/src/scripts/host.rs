//! Runs the commands of a script. They pass the same table as a client's own.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;

use crate::arguments::{KeyArguments, Parsed, fixed, seeds_of};
use crate::dynamo::command::{CommandError, KeyCommand, LuaCall, Returned};
use crate::encoder::RespVersion;
use crate::executor::CommandHost;
use crate::limits::{SCRIPT_ALLOWANCE, STORE_SCRIPT_ALLOWANCE};
use crate::lua::{CommandSender, LuaMachine, Ran, sha1_hex, with_kept};
use crate::missing::missing_in_script;
use crate::reply::RespReply;
use crate::row::{CommandFlag, CommandRun, RespCommand};
use crate::security::tokens::Grant;
use crate::table::{find, named};

/// Begins the error that `library.lua` raises.
const MISSING_LIBRARY: &[u8] = b"-UNSUPPORTED Script attempted to access";

/// The moment at which a script runs.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScriptStart {
    /// The time against which the script checks whether keys have expired, in milliseconds.
    pub now: u64,
    /// The script's answer to `TIME`, in microseconds.
    pub micros: u64,
}

/// The call of a script with its keys and arguments, in RESP2 and without a seed. `check` checks a grant for a key.
///
/// # Errors
/// The caller may not use the first key.
pub fn call_of(
    command: &RespCommand,
    source: Bytes,
    (keys, args): (&[Bytes], &[Bytes]),
    check: impl Fn(&[u8], Grant) -> Parsed<()>,
) -> Parsed<LuaCall> {
    let is_read_only = command.grant == Some(Grant::Read);
    let [read, write] = [Grant::Read, Grant::Write]
        .map(|grant| keys.first().map_or(Ok(()), |key| check(key, grant)));
    let (may_read, may_write) = (read.is_ok(), write.is_ok());
    if !may_read {
        if is_read_only { read } else { write }?;
    }
    Ok(LuaCall {
        source,
        keys: keys.to_vec(),
        args: args.to_vec(),
        may_read,
        may_write,
        is_read_only,
        is_resp3: false,
        seed: None,
    })
}

/// Runs a script on its key with little memory, and subtracts what it has computed from the time left.
///
/// # Errors
/// A limit, an unsupported command, or one on another key.
pub fn run_in_store(
    call: &LuaCall,
    (start, left): (ScriptStart, &mut Duration),
    host: &mut CommandHost<'_>,
) -> Ran<Bytes> {
    let seeds = &mut seeds_of(call);
    let allowance = (left, STORE_SCRIPT_ALLOWANCE.1);
    let send = &mut |args: Vec<Bytes>| on_key(call, (start, seeds), &args, host);
    with_kept(|machine| all_or_nothing(machine, call, allowance, send))
}

/// Runs a script until it needs something that only Redis has. It cannot catch that refusal, since it would go
/// on without a write that it relies on.
pub(crate) fn all_or_nothing(
    machine: &mut LuaMachine,
    call: &LuaCall,
    allowance: (&mut Duration, usize),
    send: &mut CommandSender<'_>,
) -> Ran<Bytes> {
    let mut refusal = None;
    let reply = machine.run(call, allowance, &mut |args| match send(args)? {
        reply if reply.is_unsupported() => {
            refusal = Some(reply);
            Err(CommandError::OtherKeys)
        }
        reply => Ok(reply),
    });
    if let Some(RespReply::Error(why)) = refusal {
        let script = sha1_hex(&call.source);
        let error = RespReply::error(format!("{why} (nothing was applied) script: {script}."));
        return Err(CommandError::Unsupported(RespVersion::Two.encoded(error)));
    }
    match reply? {
        reply if reply.starts_with(MISSING_LIBRARY) => Err(CommandError::Unsupported(reply)),
        reply => Ok(reply),
    }
}

/// Runs a script on a copy of its key, with all the memory that a script may have.
pub fn run_at_length(
    call: &LuaCall,
    (start, left): (ScriptStart, &mut Duration),
    host: &mut CommandHost<'_>,
) -> Ran<Bytes> {
    let seeds = &mut seeds_of(call);
    all_or_nothing(
        &mut LuaMachine::new()?,
        call,
        (left, SCRIPT_ALLOWANCE.1),
        &mut |args| on_key(call, (start, seeds), &args, host),
    )
}

/// The command that needs the store. All others have their reply at once.
pub(crate) fn admit(
    call: &LuaCall,
    micros: u64,
    args: &[Bytes],
) -> Result<&'static RespCommand, RespReply> {
    let name = args.first().ok_or(fixed(
        "ERR Please specify at least one argument for this redis lib call",
    ))?;
    let Ok(command) = find(args) else {
        return Err(if named(name).is_some() {
            fixed("ERR Wrong number of args calling Redis command from script")
        } else {
            missing_in_script(args, call.is_read_only)
                .unwrap_or(fixed("ERR Unknown Redis command called from script"))
        });
    };
    Err(match (command.name, args) {
        ("time", _) => RespReply::time(micros),
        ("ping", [_]) => RespReply::Simple("PONG"),
        ("ping" | "echo", [_, text]) => RespReply::Bulk(text.clone()),
        (name @ ("select" | "pubsub" | "command" | "slowlog"), _) => RespReply::error(format!(
            "UNSUPPORTED a script cannot send '{name}' in Quorate"
        )),
        _ if !command.has(CommandFlag::InScripts) => {
            fixed("ERR This Redis command is not allowed from script")
        }
        _ if call.is_read_only && command.grant == Some(Grant::Write) => {
            fixed("ERR Write commands are not allowed from read-only scripts.")
        }
        _ => return Ok(command),
    })
}

fn on_key(
    call: &LuaCall,
    (start, seeds): (ScriptStart, &mut fastrand::Rng),
    args: &[Bytes],
    host: &mut CommandHost<'_>,
) -> Ran<RespReply> {
    let command = match admit(call, start.micros, args) {
        Ok(command) => command,
        Err(reply) => return Ok(reply),
    };
    let (CommandRun::Key(translate), Ok((key, rest))) =
        (command.run_for(args), command.key_and_rest(args))
    else {
        return Err(CommandError::OtherKeys);
    };
    if Some(key) != call.keys.first() {
        return Err(CommandError::OtherKeys);
    }
    let (name, now, seed) = (command.name, &|| Some(start.now), seeds.u64(..));
    let translated = match translate(KeyArguments {
        name,
        words: args,
        rest,
        now,
        seed,
    }) {
        Ok(translated) => translated,
        Err(reply) => return Ok(reply),
    };
    if translated.command.writes() && !call.may_write {
        return Ok(fixed(
            "NOPERM the token does not grant write for the script's key",
        ));
    } else if translated.command.reveals() && !call.may_read {
        return Ok(fixed(
            "NOPERM the token does not grant read for the script's key",
        ));
    }
    // Only the node that has received the script checks whether a key may have these.
    if translated.command.pops_list() || matches!(translated.command, KeyCommand::Stream(_)) {
        return Err(CommandError::OtherKeys);
    }
    let returned = host(&translated.command);
    if let Returned::Refused(why) = &returned
        && why.declines_write()
    {
        return Err(why.clone());
    }
    Ok((translated.answer)(returned).unwrap_or_else(|error| error))
}
