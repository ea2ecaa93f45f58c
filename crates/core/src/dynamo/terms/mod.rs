//! Which owner writes the strong keys of a partition (P20).
//!
//! Each owner stores a *promise*, the highest term that it has agreed to, and refuses the writes of lower terms. An owner
//! is the *holder* once a majority, itself included, has promised its term. Safety rests only on these promises, so
//! timeouts and wrong suspicions cost only time.
//!
//! A term is valid under one ring. Every term of a newer ring is higher, and no owner accepts a call that was made under
//! another ring than its own. So a new owner needs no promise from the old ones.

mod election;
mod messages;
mod table;
#[cfg(test)]
mod tests;

pub use election::{Election, Elector};
pub use messages::{Fitness, RuleProgress, TermCall, TermReport};
pub use table::{OwnTerms, TermTable};
