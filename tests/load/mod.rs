//! Real nodes under a load that takes whole cores for a minute. Requests must meet their deadlines
//! meanwhile, so these tests need a machine with little else to do.

mod contention;
// Only an optimised build reads 8 MiB well within the deadline.
mod largest;
pub(crate) mod memory;
mod pressure;
mod replacements;
mod several;
mod verify;
