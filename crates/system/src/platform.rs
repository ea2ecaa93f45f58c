//! The seam at which a simulation replaces the operating system's threads and outgoing connections.
//!
//! A program never installs a [`Platform`]. The simulation of whole nodes installs one for the single thread on which
//! all of its nodes and clients run.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use crate::socket::Socket;

/// Work for another thread.
pub type Job = Box<dyn FnOnce() + Send>;

/// Hands a job to a thread that runs tasks.
pub type EventLoop = Arc<dyn Fn(Job) + Send + Sync>;

thread_local! {
    static SIMULATED: Cell<Option<&'static dyn Platform>> = const { Cell::new(None) };
}

/// What a simulation does in place of the operating system. Each call is about the simulated thread that makes it.
pub trait Platform {
    /// Starts a thread that runs tasks.
    fn start_event_loop(&self) -> EventLoop;

    /// Starts a thread that ends with its job, which may block.
    fn start_thread(&self, job: Job);

    /// A number that no other thread has.
    fn thread_number(&self) -> usize;

    /// How long the thread has computed.
    fn thread_time(&self) -> Duration;

    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Socket>>;

    /// The signals that ask a command to stop.
    fn stop_signals(&self) -> BoxStream<'static, ()>;

    /// Notes that a write has reached the crash point of this name. The call never returns if the node is killed there.
    fn pass(&self, point: &str);

    /// Ends the node.
    fn exit(&self, code: i32) -> !;
}

/// Replaces the operating system for the calling thread.
pub fn install(platform: &'static dyn Platform) {
    SIMULATED.set(Some(platform));
}

/// The simulation in which the caller runs, if any.
#[inline]
pub fn simulated() -> Option<&'static dyn Platform> {
    SIMULATED.get()
}

/// Ends the process, or the simulated node.
pub fn exit(code: i32) -> ! {
    match simulated() {
        None => std::process::exit(code),
        Some(platform) => platform.exit(code),
    }
}
