//! The division of a node's memory, and the default for its size.

use std::fmt;

use serde::Serialize;

use super::macos_sysctl;

const MIB: u64 = 1024 * 1024;

/// The least memory in which a node can serve the largest requests.
pub const MIN_MEMORY: u64 = 256 * MIB;

/// The program itself, its threads, the log queue, the digests, and the margin for the time in which
/// a node reacts to [`MemoryPressure`].
const FIXED: u64 = 96 * MIB;

/// Memtables that can be in memory at once: one that is filled, two that are flushed, and flushed
/// ones that a merge or a scan still holds. The pinned filters and indexes take about one more.
const MEMTABLES: u64 = 6;

/// A larger memtable saves few writes, and a start replays it from the journal.
const MAX_MEMTABLE: u64 = 128 * MIB;

/// A start replays the changes of a shard that no checkpoint has. But a larger checkpoint writes a row once for more changes.
pub const MAX_UNSAVED: u64 = 128 * MIB;

/// The table of the row cache is allocated at the start.
const MAX_ROW_CACHE: u64 = 128 * MIB;

/// More bytes in flight would only wait longer for the disk.
const MAX_IN_FLIGHT: u64 = 2048 * MIB;

/// A worker queues operations for each other node, so the default has one for this many bytes.
const BYTES_A_WORKER: u64 = 128 * MIB;

/// One client connection is allowed for this many bytes. An idle one takes about a quarter of them.
const BYTES_A_CONNECTION: u64 = 64 * 1024;

/// The memory of a node, and its parts. All are in bytes, and the parts add up to the total.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct MemoryBudget {
    /// The whole.
    pub total: u64,
    /// Blocks of tables, and large values, that were read recently.
    pub block_cache: u64,
    /// Small records that were read recently.
    pub row_cache: u64,
    /// Writes that are not in tables yet, and the filters and indexes of the tables.
    pub memtables: u64,
    /// Requests and answers under way.
    pub in_flight: u64,
    /// The program, its connections, and what the allocator has not returned yet.
    pub other: u64,
    /// The rows and the log of a shard, if the node has one.
    #[serde(skip_serializing_if = "is_zero")]
    pub shard: u64,
}

/// The parts of [`MemoryBudget::shard`], in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardBudget {
    /// The latest entries of the log.
    pub recent: u64,
    /// The changed rows that make a checkpoint due. They count twice, since more collect while those are written.
    pub unsaved: u64,
    /// The memtables and the block cache of its storage engine.
    pub engine: u64,
    /// Rows that the disk has too.
    pub cache: u64,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

/// How near a node's resident memory is to its budget. The limits of all parts add up to more than
/// the budget, so the node tightens them when too many are reached at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// The ordinary limits apply.
    None,
    /// Large requests get less room, and connections that hold much memory may be closed.
    High,
    /// The node also refuses large Redis replies, and closes connections sooner.
    Critical,
}

impl MemoryPressure {
    /// The pressure as the status and the log show it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::High => "high",
            Self::Critical => "critical",
        }
    }
}

impl MemoryBudget {
    /// Divides this many bytes, or [`MIN_MEMORY`] if that is more.
    pub fn of(total: u64) -> Self {
        let total = total.max(MIN_MEMORY);
        let shared = total - FIXED;
        let row_cache = (shared / 32).min(MAX_ROW_CACHE);
        let memtables = MEMTABLES * (shared / 16).min(MAX_MEMTABLE);
        let in_flight = (shared / 4).min(MAX_IN_FLIGHT);
        let other = FIXED + total / 8;
        Self {
            total,
            block_cache: total - row_cache - memtables - in_flight - other,
            row_cache,
            memtables,
            in_flight,
            other,
            shard: 0,
        }
    }

    /// Gives a shard two thirds of the ring's caches and memtables.
    #[must_use]
    pub fn with_shard(self) -> Self {
        let [block_cache, row_cache, memtables] =
            [self.block_cache, self.row_cache, self.memtables].map(|part| part / 3);
        let kept = block_cache + row_cache + memtables + self.in_flight + self.other;
        Self {
            block_cache,
            row_cache,
            memtables,
            shard: self.total - kept,
            ..self
        }
    }

    pub fn shard_parts(&self) -> ShardBudget {
        let recent = self.shard / 20;
        let unsaved = (self.shard / 10).min(MAX_UNSAVED);
        // Each checkpoint fills a memtable, and up to three of those are in memory.
        let engine = (4 * unsaved).max(self.shard / 8);
        ShardBudget {
            recent,
            unsaved,
            engine,
            cache: self.shard - recent - 2 * unsaved - engine,
        }
    }

    /// The bytes that a node with this resident memory can add before it is under pressure.
    pub fn room(&self, resident: u64) -> u64 {
        (self.total - self.other / 8 * 5).saturating_sub(resident)
    }

    /// The pressure at this resident memory. The rest of the budget is for requests that have begun.
    pub fn pressure(&self, resident: u64) -> MemoryPressure {
        if self.room(resident) > 0 {
            MemoryPressure::None
        } else if resident < self.total - self.other / 2 {
            MemoryPressure::High
        } else {
            MemoryPressure::Critical
        }
    }

    /// The capacity to give the engine's cache. It counts only the bytes of its blocks, and the
    /// allocator rounds each up by as much as a quarter.
    pub fn cached_bytes(&self) -> u64 {
        self.block_cache / 5 * 4
    }

    /// The size at which the memtable of the records is flushed.
    pub fn memtable(&self) -> u64 {
        self.memtables / MEMTABLES
    }

    /// The memory for the orders of large sorted sets. It is a part of `other`.
    pub fn rankings(&self) -> usize {
        usize::try_from(self.total / 16).unwrap_or(usize::MAX)
    }

    /// The memory for subscriptions, and as much again for messages that wait. Both are parts of `other`.
    pub fn channels(&self) -> usize {
        usize::try_from(self.total / 32).unwrap_or(usize::MAX)
    }

    /// The bytes for the table of recent uses of cached keys. The indexes of the keys of small caches get the same
    /// amount in addition. Both amounts are parts of `other`.
    pub fn caches(&self) -> usize {
        usize::try_from((self.total / 64).min(256 * MIB)).unwrap_or(usize::MAX)
    }

    /// The bytes for tracking the tombstones that wait for their grace period. The tombstones of caches get the same
    /// amount in addition. Both amounts are parts of `other`.
    pub fn tombstones(&self) -> usize {
        usize::try_from(self.total / 32).unwrap_or(usize::MAX)
    }

    /// How many scripts may run beside the store's thread at once.
    pub fn long_scripts(&self) -> usize {
        usize::try_from(self.total / (128 * MIB))
            .unwrap_or(usize::MAX)
            .min(16)
    }

    /// The most workers that a node starts by default.
    pub fn workers(&self) -> usize {
        usize::try_from(self.total / BYTES_A_WORKER).unwrap_or(usize::MAX)
    }

    /// The most connections of clients.
    pub fn connections(&self) -> usize {
        usize::try_from(self.total / BYTES_A_CONNECTION).unwrap_or(usize::MAX)
    }
}

impl fmt::Display for MemoryBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} MiB of memory: {} for the block cache, {} for the row cache, {} for memtables, {} \
            for requests in flight, {} for the rest",
            self.total / MIB,
            self.block_cache / MIB,
            self.row_cache / MIB,
            self.memtables / MIB,
            self.in_flight / MIB,
            self.other / MIB
        )?;
        if self.shard > 0 {
            write!(f, ", and {} for the shard", self.shard / MIB)?;
        }
        Ok(())
    }
}

/// For programs that open a store briefly.
impl Default for MemoryBudget {
    fn default() -> Self {
        Self::of(1024 * MIB)
    }
}

/// The memory that the system grants this process, as far as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryLimits {
    machine: Option<u64>,
    /// The lowest limit of the process's cgroup and of its parents.
    cgroup: Option<u64>,
}

impl MemoryLimits {
    /// The limits of this process.
    pub fn current() -> Self {
        let limits = Self::read(|path| std::fs::read_to_string(path).ok());
        let on_macos = || macos_sysctl("hw.memsize")?.parse().ok();
        Self {
            machine: limits.machine.or_else(on_macos),
            ..limits
        }
    }

    /// The most bytes that the process can get.
    pub fn available(self) -> Option<u64> {
        self.cgroup.or(self.machine)
    }

    fn read(file: impl Fn(&str) -> Option<String>) -> Self {
        let machine = file("/proc/meminfo").and_then(|text| {
            let total = text.lines().find_map(|l| l.strip_prefix("MemTotal:"))?;
            Some(total.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
        });
        let groups = file("/proc/self/cgroup").unwrap_or_default();
        let files = groups.lines().flat_map(limit_files);
        // Without a limit, a file holds "max" or a huge number.
        let limits = files.filter_map(|path| file(&path)?.trim().parse().ok());
        let cgroup = limits.filter(|limit| *limit < machine.unwrap_or(u64::MAX));
        Self {
            machine,
            cgroup: cgroup.min(),
        }
    }

    /// The default for a node. The engine reads through the page cache, which needs the rest. A
    /// cgroup with a limit is assumed to be the node's own, and a machine to be shared.
    pub fn default_total(self) -> u64 {
        let share = (self.cgroup.map(|limit| limit / 2)).or(self.machine.map(|all| all / 4));
        share.map_or(MemoryBudget::default().total, |share| share / MIB * MIB)
    }
}

/// The files that may hold a memory limit for one line of `/proc/self/cgroup`. A container may see
/// its own group as the root, so missing folders are expected.
fn limit_files(line: &str) -> Vec<String> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else {
        return Vec::new();
    };
    let (mount, names): (_, &[_]) = if controllers.is_empty() {
        ("/sys/fs/cgroup", &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|name| name == "memory") {
        ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
    } else {
        return Vec::new();
    };
    let groups = std::path::Path::new(group).ancestors();
    let files = groups.flat_map(|group| names.iter().map(|name| group.join(name)));
    files.map(|f| format!("{mount}{}", f.display())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_begins_above_all_parts_but_the_last_and_leaves_a_margin() {
        use MemoryPressure::{Critical, High, None};
        let least = MemoryBudget::of(MIN_MEMORY);
        let pressures = [175, 176, 191, 192, 999].map(|mib| least.pressure(mib * MIB));
        assert_eq!(pressures, [None, High, High, Critical, Critical]);
        for budget in (8..20).map(|power| MemoryBudget::of(MIB << power)) {
            assert!(budget.room(budget.total - budget.other) >= 48 * MIB);
            assert_eq!(budget.pressure(budget.total - 64 * MIB), Critical);
        }
    }

    #[test]
    fn the_parts_follow_from_the_total_and_add_up_to_it() {
        // In MiB: total, block cache, row cache, memtables, in flight, other.
        let rows = [
            [256, 23, 5, 60, 40, 128],
            [512, 79, 13, 156, 104, 160],
            [1024, 191, 29, 348, 232, 224],
            [4096, 1595, 125, 768, 1000, 608],
            [65_536, 54_304, 128, 768, 2048, 8288],
        ];
        for row in rows {
            let b = MemoryBudget::of(row[0] * MIB);
            let parts = [
                b.block_cache,
                b.row_cache,
                b.memtables,
                b.in_flight,
                b.other,
            ];
            assert_eq!(parts.map(|part| part / MIB), row[1..]);
            assert_eq!(parts.iter().sum::<u64>(), b.total);
        }
        assert_eq!(MemoryBudget::of(0), MemoryBudget::of(MIN_MEMORY));
        assert_eq!(MemoryBudget::of(u64::MAX).memtable(), MAX_MEMTABLE);
    }

    #[test]
    fn a_shard_takes_its_parts_from_those_of_the_ring() {
        // In MiB: total, the ring's caches and memtables, recent entries, unsaved rows, engine, cache.
        for row in [
            [256, 29, 2, 5, 23, 20],
            [512, 82, 8, 16, 66, 57],
            [4096, 829, 82, 128, 512, 807],
        ] {
            let budget = MemoryBudget::of(row[0] * MIB).with_shard();
            let ring = budget.block_cache + budget.row_cache + budget.memtables;
            let shard = budget.shard_parts();
            let parts = [ring, shard.recent, shard.unsaved, shard.engine, shard.cache];
            assert_eq!(parts.map(|part| part / MIB), row[1..]);
            let rest = shard.unsaved + budget.in_flight + budget.other;
            assert_eq!(parts.iter().sum::<u64>() + rest, budget.total);
        }
    }

    #[test]
    fn the_default_is_half_of_a_cgroup_or_a_quarter_of_the_machine() {
        let (gib, two_gib, none) = ("1073741824\n", "2147483648\n", "9223372036854771712\n");
        let v1 = "5:cpu:/\n4:memory:/docker/c\n0::/\n";
        let rows: [(_, &[_], _); 8] = [
            ("", &[], 4096),
            ("0::/\n", &[("memory.max", "max\n")], 4096),
            ("0::/\n", &[("memory.max", gib)], 512),
            ("0::/a/b\n", &[("a/b/memory.high", two_gib)], 1024),
            (
                "0::/a/b\n",
                &[("a/b/memory.max", two_gib), ("a/memory.max", gib)],
                512,
            ),
            (v1, &[("memory/memory.limit_in_bytes", none)], 4096),
            (v1, &[("memory/memory.limit_in_bytes", gib)], 512),
            (v1, &[("memory/docker/c/memory.limit_in_bytes", gib)], 512),
        ];
        for (groups, limits, mib) in rows {
            let file = |path: &str| match path {
                "/proc/meminfo" => Some("MemTotal:       16777300 kB\nMemFree: 1 kB\n".to_owned()),
                "/proc/self/cgroup" => Some(groups.to_owned()),
                _ => (limits.iter())
                    .find(|(name, _)| path.strip_prefix("/sys/fs/cgroup/") == Some(name))
                    .map(|(_, text)| (*text).to_owned()),
            };
            let total = MemoryLimits::read(file).default_total();
            assert_eq!(total, mib * MIB, "{groups:?} {limits:?}");
        }
        assert_eq!(MemoryLimits::read(|_| None).default_total(), 1024 * MIB);
    }
}
