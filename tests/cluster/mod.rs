//! Real nodes that serve, join, leave, are replaced and forgotten.

mod changes;
mod connections;
mod everyday;
mod joining;
mod many;
mod membership;
mod order;
mod quorums;
mod security;
mod watch;
