//! How much of the machine's CPU time a hypervisor has kept for other guests.

use super::Outcome;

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
