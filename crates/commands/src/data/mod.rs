//! The rows and the handlers of the commands on data, in one file for each type.

pub(crate) mod bits;
pub(crate) mod groups;
pub(crate) mod hashes;
pub(crate) mod hyperloglogs;
pub(crate) mod keys;
pub(crate) mod keyspace;
pub(crate) mod lists;
pub(crate) mod moves;
pub(crate) mod pops;
pub(crate) mod ranges;
pub(crate) mod sets;
pub(crate) mod several;
pub(crate) mod sorted_sets;
pub(crate) mod stream_reads;
pub(crate) mod streams;
pub(crate) mod strings;

pub use hashes::edit;
pub use keys::type_name;
pub use keyspace::TOO_MANY_KEYS;
pub use moves::rename_by_copy;
pub use pops::MOVE;
