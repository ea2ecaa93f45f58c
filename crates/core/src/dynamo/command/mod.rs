//! What Redis commands ask of one key, and their results. `executor` runs them.

mod bits;
mod held;
mod key_command;

pub use bits::{BitAction, BitField, BitOverflow};
pub use held::{HeldValue, KeyContent};
pub use key_command::{
    CommandError, ExpiryCondition, KeyCommand, LockReport, LuaCall, NewExpiry, Returned,
    ScoreChange, ScriptLimit,
};
