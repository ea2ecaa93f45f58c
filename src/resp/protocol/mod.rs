//! RESP2 and RESP3 on a connection: the parser of commands, and the buffer of encoded replies.

pub(super) mod output;
pub(super) mod parser;
