//! The replicated log of a shard, on `openraft`, and the links that lead to its leader. See docs/shard-internals.md.
//!
//! The executor, which gives the entries their meaning, knows only [`messages`] and [`handle`].

mod board;
mod entries;
pub mod executor;
mod feed;
mod figures;
pub mod forwarder;
mod founding;
pub mod handle;
mod history;
pub mod job_runner;
mod keeper;
pub mod links;
mod log_store;
mod log_writer;
pub mod messages;
mod network;
mod replica;
mod report;
mod row_copy;
pub mod saver;
mod space;
#[cfg(test)]
mod tests;
