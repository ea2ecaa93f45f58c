//! RESP2 and RESP3: the parser of commands and their arguments, the replies, and the encoder.

pub(super) mod arguments;
pub(super) mod encoder;
pub(super) mod failures;
pub(super) mod output;
pub(super) mod parser;
pub mod reply;
