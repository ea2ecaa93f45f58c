//! The limits of the script that is running. Once it has met one, every later check fails too, so it
//! cannot catch that.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use crate::clock::{monotonic, thread_time};
use crate::dynamo::command::{CommandError, ScriptLimit};

/// The stack that a script may take, of the 2 MiB of a thread. Lua allows 200 calls through C, and those
/// of `gsub` would take more than all of it.
const STACK_BYTES: usize = 512 * 1024;

/// Checks the running script against its limits, and remembers whether the script has reached one.
#[derive(Debug, Default)]
pub(super) struct ScriptMeter {
    stopped: RefCell<Option<CommandError>>,
    /// The thread's time at which the script has used up its own. A busy machine costs it nothing.
    ends: Cell<Duration>,
    /// That cannot be before this moment, which is cheaper to check.
    not_before: Cell<Option<Instant>>,
    /// When the script must have ended, with the time of its commands.
    pub(super) deadline: Cell<Option<Instant>>,
    /// The address of the stack when the script began.
    stack: Cell<usize>,
    pub(super) memory: Cell<usize>,
    /// Whether commands answer the script in RESP3.
    pub(super) is_resp3: Cell<bool>,
    /// Whether a command has answered it with `UNSUPPORTED`.
    pub(super) was_refused: Cell<bool>,
    pub(super) random: RefCell<fastrand::Rng>,
}

impl ScriptMeter {
    pub(super) fn start(&self, time: Duration, memory: usize) {
        self.stopped.take();
        self.ends.set(thread_time() + time);
        self.not_before.set(Some(monotonic() + time));
        self.stack.set(stack_address());
        self.memory.set(memory);
        self.is_resp3.set(false);
        self.was_refused.set(false);
        self.random.replace(fastrand::Rng::new());
    }

    pub(super) fn extend(&self, time: Duration) {
        self.ends.update(|ends| ends + time);
    }

    pub(super) fn left(&self) -> Duration {
        self.ends.get().saturating_sub(thread_time())
    }

    pub(super) fn stopped(&self) -> Option<CommandError> {
        self.stopped.borrow().clone()
    }

    /// Stops the script, and returns the error that unwinds it.
    pub(super) fn stop(&self, why: CommandError) -> mlua::Error {
        self.stopped.borrow_mut().get_or_insert(why);
        mlua::Error::runtime("stopped")
    }

    pub(super) fn exceed(&self, limit: ScriptLimit) -> mlua::Error {
        self.stop(CommandError::ScriptLimit(limit))
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        if let Some(why) = self.stopped() {
            return Err(self.stop(why));
        } else if self.stack.get().saturating_sub(stack_address()) > STACK_BYTES {
            return Err(self.exceed(ScriptLimit::Depth));
        }
        let now = monotonic();
        if self.deadline.get().is_some_and(|moment| now >= moment) {
            return Err(self.exceed(ScriptLimit::Time));
        } else if self.not_before.get().is_some_and(|moment| now >= moment) {
            let left = self.left();
            if left.is_zero() {
                return Err(self.exceed(ScriptLimit::Time));
            }
            self.not_before.set(Some(now + left));
        }
        Ok(())
    }

    /// Checks the size of something that is made beside Lua's own memory.
    pub(super) fn check_size(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.memory.get() {
            return Err(self.exceed(ScriptLimit::Memory));
        }
        Ok(())
    }
}

/// The stack grows towards lower addresses.
fn stack_address() -> usize {
    let local = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&local)).addr()
}
