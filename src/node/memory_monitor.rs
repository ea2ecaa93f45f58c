//! Measures the resident memory of the node, and frees memory when it nears `--memory`.
//!
//! The pools count what requests are expected to take. This catches the rest: the buffers of many
//! connections, the allocator's slack, and several extreme loads at once.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context};
use slog::{Logger, warn};
use tokio::time::Instant;

use crate::connections::Connections;
use crate::limits::{MemoryPressure, PageReturner};
use crate::metrics::process::Process;

/// The fastest growth to expect, in bytes a millisecond. It sets the time of the next measurement.
const GROWTH: u64 = 2 * 1024 * 1024;
/// Bounds on the time between two measurements.
const INTERVAL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// The shortest time between two warnings, unless the pressure has risen.
const WARN_EVERY: Duration = Duration::from_mins(1);

/// One for each node.
pub(super) struct MemoryMonitor {
    clients: Arc<Connections>,
    log: Logger,
    allocator: PageReturner,
    /// The last warning.
    warned: Option<(Instant, MemoryPressure)>,
}

impl Actor for MemoryMonitor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.measure(ctx);
    }
}

impl MemoryMonitor {
    pub(super) fn new(clients: Arc<Connections>, log: Logger) -> Self {
        Self {
            clients,
            log,
            allocator: PageReturner::default(),
            warned: None,
        }
    }

    fn measure(&mut self, ctx: &mut Context<Self>) {
        let (memory, mut resident) = (self.clients.traffic().memory, Process::resident());
        if let Some(bytes) = resident.filter(|bytes| memory.room(*bytes) == 0) {
            // Returning pages takes time, for which there is no room then.
            if memory.pressure(bytes) == MemoryPressure::Critical {
                self.react(bytes);
            }
            self.allocator.return_free_pages();
            resident = Process::resident();
        }
        // The read fails while the process has no free file descriptor, and always on macOS.
        match resident {
            Some(resident) => self.react(resident),
            None => self.clients.resume_reading(),
        }
        let safe = Duration::from_millis(self.clients.traffic().room() / GROWTH);
        ctx.run_later(safe.clamp(INTERVAL.0, INTERVAL.1), Self::measure);
    }

    fn react(&mut self, resident: u64) {
        let traffic = self.clients.traffic();
        traffic.saw_resident(resident);
        let (pressure, total) = (traffic.pressure(), traffic.memory.total);
        let (stall_time, buffers) = match pressure {
            MemoryPressure::None => return self.clients.resume_reading(),
            MemoryPressure::High => (Duration::from_secs(1), total / 8),
            MemoryPressure::Critical => (Duration::from_millis(100), total / 16),
        };
        traffic.answers.free_stalled(stall_time, buffers / 2);
        self.clients.free_buffers(buffers);
        let is_news = |(at, last): (Instant, _)| pressure > last || at.elapsed() >= WARN_EVERY;
        if self.warned.is_none_or(is_news) {
            self.warned = Some((Instant::now(), pressure));
            warn!(self.log, "memory is nearly used up, so large requests wait or are refused; \
                raise --memory if this repeats"; "event.action" => "memory-pressure",
                "quorate.memory.pressure" => pressure.as_str(),
                "quorate.memory.resident" => resident);
        }
    }
}
