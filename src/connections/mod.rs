//! The connections of a listener, whatever protocol it speaks: how many may be open, which one ends
//! to make room, and how long a client may take.

mod accept;
mod activity;
mod limit;
mod read_ahead;
mod timed_stream;

pub use accept::{accept, handshake};
pub use activity::Activity;
pub use limit::{ConnectionPermit, Connections};
pub use timed_stream::TimedStream;
