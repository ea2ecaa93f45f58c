//! What Redis commands ask of one key, and their results. `executor` runs them.

mod bits;
mod held;
mod key_command;
mod moved;
mod queues;
mod returned;

pub use bits::{BitAction, BitField, BitOverflow};
pub use held::{HeldValue, KeyContent};
pub use key_command::{
    ExpiryCondition, KeyCommand, LuaCall, NewExpiry, RegisterChange, ScoreChange,
};
pub use moved::{MovedValues, RingVersion};
pub use queues::{
    ClaimTerms, DeliveryTime, GroupCommand, IdRange, KeptEntries, ListCommand, NewId, ReplyTree,
    StreamCommand, StreamTrim,
};
pub use returned::{CommandError, Returned, ScriptLimit};
