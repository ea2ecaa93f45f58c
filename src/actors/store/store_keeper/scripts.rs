//! The time that scripts get on the store's thread. Most take microseconds, and so commit with their
//! group. One that runs out applies nothing, and its coordinator runs it beside this thread.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::commands::scripts::host::ScriptStart;
use crate::dynamo::command::{CommandError, LuaCall};
use crate::executor::CommandHost;
use crate::limits::STORE_SCRIPT_ALLOWANCE;

/// For this long after a script has run out, each write gets only a part of the time. A flood of
/// endless scripts then delays other writes less.
const TIME_AFTER_OVERRUN: Duration = Duration::from_millis(100);
const DIVISOR_AFTER_OVERRUN: u32 = 4;

/// Runs a script, and subtracts its computing time from the time that is left.
pub type RunScript =
    fn(&LuaCall, (ScriptStart, &mut Duration), &mut CommandHost<'_>) -> Result<Bytes, CommandError>;

pub(super) struct ScriptTime {
    pub(super) run: RunScript,
    ran_out: Option<Instant>,
}

impl ScriptTime {
    pub(super) fn new(run: RunScript) -> Self {
        Self { run, ran_out: None }
    }

    /// The time for the scripts of one write.
    pub(super) fn allowed(&self, now: Instant) -> Duration {
        let is_wary = self.ran_out.is_some_and(|at| now < at + TIME_AFTER_OVERRUN);
        STORE_SCRIPT_ALLOWANCE.0 / if is_wary { DIVISOR_AFTER_OVERRUN } else { 1 }
    }

    /// Notes what a write has left of it.
    pub(super) fn note(&mut self, left: Duration) {
        if left.is_zero() {
            self.ran_out = Some(Instant::now());
        }
    }
}
