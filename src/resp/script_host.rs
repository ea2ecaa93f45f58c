//! Runs the commands of a script. They pass the same table as a client's own.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;

use super::arguments::{KeyArguments, fixed, is};
use super::lua::{CommandSender, LuaMachine, Ran, with_kept};
use super::reply::RespReply;
use super::row::{CommandFlag, CommandRun, RespCommand};
use super::session::time;
use super::table::{COMMANDS, find};
use super::unsupported::missing_in_script;
use crate::dynamo::command::{CommandError, LuaCall, Returned};
use crate::executor::CommandHost;
use crate::limits::{SCRIPT_ALLOWANCE, STORE_SCRIPT_ALLOWANCE};
use crate::security::tokens::Grant;

/// Runs a script on its key with little memory, and subtracts what it has computed from the time left.
///
/// # Errors
/// A limit, or a command on another key.
pub fn run_in_store(
    call: &LuaCall,
    (now, left): (u64, &mut Duration),
    host: &mut CommandHost<'_>,
) -> Ran<Bytes> {
    let allowance = (left, STORE_SCRIPT_ALLOWANCE.1);
    with_kept(|machine| machine.run(call, allowance, &mut |args| on_key(call, now, &args, host)))
}

/// The same with all the memory that a script may have.
pub(super) fn run_at_length(
    call: &LuaCall,
    (now, left): (u64, &mut Duration),
    host: &mut CommandHost<'_>,
) -> Ran<Bytes> {
    LuaMachine::new()?.run(call, (left, SCRIPT_ALLOWANCE.1), &mut |args| {
        on_key(call, now, &args, host)
    })
}

/// Runs a script that may touch any key. `send` runs each command, and checks its grants.
pub(super) fn run_apart(call: &LuaCall, now: u64, send: &mut CommandSender<'_>) -> Ran<Bytes> {
    let (mut left, memory) = SCRIPT_ALLOWANCE;
    LuaMachine::new()?.run(
        call,
        (&mut left, memory),
        &mut |args| match admit(call, now, &args) {
            Ok(_) => send(args),
            Err(reply) => Ok(reply),
        },
    )
}

/// The command that needs the store. All others have their reply at once.
fn admit(call: &LuaCall, now: u64, args: &[Bytes]) -> Result<&'static RespCommand, RespReply> {
    let name = args.first().ok_or(fixed(
        "ERR Please specify at least one argument for this redis lib call",
    ))?;
    let Ok(command) = find(args) else {
        let is_known = COMMANDS.iter().any(|command| is(name, command.name));
        return Err(if is_known {
            fixed("ERR Wrong number of args calling Redis command from script")
        } else {
            missing_in_script(args, call.is_read_only)
                .unwrap_or(fixed("ERR Unknown Redis command called from script"))
        });
    };
    Err(match (command.name, args) {
        ("time", _) => time(now),
        ("ping", [_]) => RespReply::Simple("PONG"),
        ("ping" | "echo", [_, text]) => RespReply::Bulk(text.clone()),
        _ if !command.has(CommandFlag::InScripts) => {
            fixed("ERR This Redis command is not allowed from script")
        }
        _ if call.is_read_only && command.grant == Some(Grant::Write) => {
            fixed("ERR Write commands are not allowed from read-only scripts.")
        }
        _ => return Ok(command),
    })
}

fn on_key(call: &LuaCall, now: u64, args: &[Bytes], host: &mut CommandHost<'_>) -> Ran<RespReply> {
    let command = match admit(call, now, args) {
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
    let (name, now) = (command.name, Some(now));
    let translated = match translate(KeyArguments { name, rest, now }) {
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
    let returned = host(&translated.command);
    if let Returned::Refused(why) = &returned
        && why.declines_write()
    {
        return Err(why.clone());
    }
    Ok((translated.answer)(returned).unwrap_or_else(|error| error))
}
