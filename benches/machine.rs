//! What both benchmarks need of the machine: free ports, and how much of its CPU time was stolen.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

use super::Outcome;

/// Finds a free port below the ephemeral range, so that no outgoing connection takes it before its
/// process listens.
pub(crate) fn free_address() -> Outcome<String> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let candidate = |_| {
        let n = std::process::id() * 100 + NEXT.fetch_add(1, Ordering::Relaxed);
        format!("127.0.0.1:{}", 10_000 + n % 20_000)
    };
    let mut candidates = (0..1000).map(candidate);
    let free = candidates.find(|address| TcpListener::bind(address).is_ok());
    Ok(free.ok_or("no port is free")?)
}

/// The machine's CPU time: what the hypervisor kept for others, and all of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineTime {
    stolen: f64,
    all: f64,
}

impl MachineTime {
    pub(crate) fn now() -> Outcome<Self> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let line = stat.lines().next().unwrap_or_default();
        let fields = line.split_whitespace().skip(1).take(8);
        let fields = fields.map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        Ok(Self {
            stolen: fields.last().copied().unwrap_or_default(),
            all: fields.iter().sum(),
        })
    }

    /// The percentage that was stolen since an earlier time.
    pub(crate) fn stolen_since(self, before: Self) -> f64 {
        100.0 * (self.stolen - before.stolen) / (self.all - before.all).max(1.0)
    }
}
