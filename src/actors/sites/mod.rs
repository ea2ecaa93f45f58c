//! The links to other sites: sending changes, comparing digests, and the steps of joining.
//!
//! What may be sent, accepted and forgotten is decided in `dynamo::sites`. The calls of other sites
//! are answered in `handles`, since they need the actors of `replication` too.

mod comparison;
mod courier;
pub mod home_shards;
pub mod keeper;
mod large;
pub mod link;
pub mod members;
mod sender;
mod stages;
pub mod status;
#[cfg(test)]
mod tests;
