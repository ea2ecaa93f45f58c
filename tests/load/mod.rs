//! Real nodes under a load that takes whole cores for a minute. Requests must meet their deadlines
//! meanwhile, so these tests need a machine with little else to do.

mod contention;
mod largest;
pub(crate) mod memory;
mod pressure;
mod replacements;
mod several;
mod verify;
