//! What may interrupt a command in the middle of its work: signals, and a closed standard error.

use std::io::{self, Write};

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::signal::unix::{SignalKind, signal};

use crate::node::is_hang_up_ignored;
use crate::platform::simulated;

/// SIGINT, SIGTERM, and possibly SIGHUP. Once a command listens for them, they no longer end its process.
pub(super) struct StopSignals(BoxStream<'static, ()>);

impl StopSignals {
    /// Includes SIGHUP, unless the command runs under `nohup`.
    pub(super) fn listen() -> io::Result<Self> {
        Self::with((!is_hang_up_ignored()).then(SignalKind::hangup))
    }

    /// Leaves out SIGHUP, for a command that takes a signal as a decision of its user.
    pub(super) fn deliberate() -> io::Result<Self> {
        Self::with(None)
    }

    fn with(further: Option<SignalKind>) -> io::Result<Self> {
        if let Some(platform) = simulated() {
            return Ok(Self(platform.stop_signals()));
        }
        let arrivals =
            |kind| signal(kind).map(|mut it| stream::poll_fn(move |cx| it.poll_recv(cx)));
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
        let all = kinds.into_iter().chain(further).map(arrivals);
        let all = all.collect::<io::Result<Vec<_>>>()?;
        Ok(Self(stream::select_all(all).boxed()))
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) {
        self.0.next().await;
    }
}

/// A writer to standard error that ignores write errors. A command then finishes its work even if nobody reads its
/// notices.
pub(super) struct LenientStderr;

impl Write for LenientStderr {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        drop(io::stderr().write_all(text));
        Ok(text.len())
    }

    fn write_fmt(&mut self, text: std::fmt::Arguments<'_>) -> io::Result<()> {
        // This holds the lock for the whole notice.
        drop(io::stderr().write_fmt(text));
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
