//! Publish and subscribe. Nothing is stored.
//!
//! A node with subscribers tells every other member its topics, and polls it for their messages. So a
//! message travels only to nodes that want it, in its publisher's order, and the node of a subscriber
//! is the one that notices a gap. It then closes its subscribers, which makes their clients resynchronise.

pub mod feed;
pub mod hub;
pub mod mailbox;
pub mod naming;
pub mod relay;
pub mod sentinel;
mod topics;

pub use topics::{ChannelTopic, TopicKind};

#[cfg(test)]
mod tests;
