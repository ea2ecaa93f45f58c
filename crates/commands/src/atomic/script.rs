//! Runs a script whose commands take effect at once.

use bytes::Bytes;

use super::AtomicOutcome;
use super::database::AtomicDatabase;
use crate::arguments::{Parsed, SYNTAX, fixed, script_parts};
use crate::clock::monotonic;
use crate::dynamo::command::{CommandError, LuaCall, ScriptLimit};
use crate::encoder::RespVersion;
use crate::engine::KeyEngine;
use crate::limits::SCRIPT_ALLOWANCE;
use crate::lua::{check_size, with_kept_large};
use crate::reply::{REDIS_VERSION, RespReply};
use crate::row::{CommandRun, NodeCommand, RespCommand};
use crate::scripts::host::{admit, all_or_nothing, call_of};

const TOO_SLOW: RespReply = fixed(
    "UNSUPPORTED the script was stopped, and nothing was applied: it may compute for 1 s, and take 5 s with its commands",
);

/// # Errors
/// The refusal of a script that has not begun.
pub(super) fn run(
    db: &AtomicDatabase,
    command: &RespCommand,
    words: &[Bytes],
) -> Parsed<AtomicOutcome> {
    let parts = script_parts(words)?;
    let source = words.get(1).ok_or(SYNTAX)?;
    check_size(source)?;
    let origin = &db.request.origin;
    let call = LuaCall {
        is_resp3: origin.version == RespVersion::Three,
        seed: Some(db.next_seed()),
        ..call_of(command, source.clone(), parts, |key, grant| {
            db.check(key, grant)
        })?
    };
    let micros = db.request.keys.micros();
    let ran = with_kept_large(|machine| {
        machine.set_deadline(db.request.deadline());
        let extend = machine.time_extender();
        let mut left = SCRIPT_ALLOWANCE.0;
        all_or_nothing(
            machine,
            &call,
            (&mut left, origin.script_bytes),
            &mut |words| {
                // The time of a command does not count as the script's computing.
                let began = monotonic();
                let reply = match admit(&call, micros, &words) {
                    Ok(command) if matches!(command.run, CommandRun::Node(NodeCommand::Info)) => {
                        info()
                    }
                    Ok(command) => db.execute(command, words),
                    Err(reply) => reply,
                };
                extend(monotonic() - began);
                Ok(reply)
            },
        )
    });
    Ok(match ran {
        Ok(reply) => AtomicOutcome::Reply(RespReply::Encoded(reply)),
        Err(CommandError::ScriptLimit(ScriptLimit::Time)) => AtomicOutcome::Undone(TOO_SLOW),
        Err(CommandError::ScriptLimit(ScriptLimit::Memory)) => {
            AtomicOutcome::Undone(RespReply::error(format!(
                "UNSUPPORTED the script was stopped, and nothing was applied: its values and its reply may each take {} MiB",
                origin.script_bytes >> 20
            )))
        }
        Err(why) => AtomicOutcome::Undone(why.into()),
    })
}

/// The part of `INFO` that is the same at every node. Scripts choose their commands by it.
fn info() -> RespReply {
    RespReply::Text(format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n\r\n# Cluster\r\ncluster_enabled:0\r\n"
    ))
}
