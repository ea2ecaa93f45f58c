//! Moves keys between the ring and the shard when a rule has changed. [`KeyTable`](crate::dynamo::ring::KeyTable) has the
//! steps of a move.

mod changes;
mod copier;
pub mod former;
pub mod key_mover;
pub mod members;
mod obstacle;
