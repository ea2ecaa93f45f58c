//! Decides how long a caller's reads wait for each other, since a message costs as much as several reads.
//!
//! They wait for the answer to the previous message. If many are under way, they then also wait until they are half of
//! those. So a busy caller alternates between two full messages, and any other caller sends at once.

use std::time::Duration;

use crate::protocol::BatchName;

/// Reads wait for at most this long for the answer to earlier reads.
pub const GATHER_TIME: Duration = Duration::from_millis(5);

/// Those of a busy caller then wait for at most this long for further ones.
pub const FILL_TIME: Duration = Duration::from_millis(2);

/// A caller is busy if so many reads were under way at once.
const BUSY_READS: usize = 8;

/// It remembers that for one to two periods of so many messages.
const PERIOD_MESSAGES: u64 = 32;

#[derive(Default)]
pub(crate) struct ReadGathering {
    /// The last batch of the latest message, if that only reads and has no answer yet, and the number of its reads.
    awaited: Option<(BatchName, usize)>,
    /// No read waits beyond this time.
    deadline: Duration,
    /// The most reads that were under way at once, in this period and in the previous one.
    peaks: [usize; 2],
    messages: u64,
}

impl ReadGathering {
    /// `last_read` is absent for a message with more than reads.
    pub(crate) fn note_message(
        &mut self,
        last_read: Option<BatchName>,
        reads: usize,
        now: Duration,
    ) {
        self.note_wait(now);
        self.awaited = last_read.map(|name| (name, reads));
        self.deadline = last_read.map_or(now, |_| now + GATHER_TIME);
        self.messages += 1;
        if self.messages.is_multiple_of(PERIOD_MESSAGES) {
            self.peaks = [0, self.peaks[0]];
        }
    }

    /// A message leaves. The load has fallen if it has waited in vain.
    pub(crate) fn note_wait(&mut self, now: Duration) {
        if self.awaited.is_none() && now >= self.deadline {
            self.peaks = self.peaks.map(|peak| peak / 2);
        }
    }

    pub(crate) fn note_answer(&mut self, name: BatchName, waiting: usize, now: Duration) {
        if let Some((_, reads)) = self.awaited.take_if(|(awaited, _)| *awaited == name) {
            self.peaks[0] = self.peaks[0].max(reads + waiting);
            self.deadline = now + FILL_TIME;
        }
    }

    fn peak(&self) -> usize {
        self.peaks[0].max(self.peaks[1])
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.peak() >= BUSY_READS
    }

    /// Whether no message has left or been answered for a while.
    pub(crate) fn has_rested(&self, now: Duration) -> bool {
        now > self.deadline + GATHER_TIME
    }

    /// Whether so many reads go on waiting.
    pub(crate) fn holds(&self, waiting: usize, now: Duration) -> bool {
        let is_short = self.is_busy() && waiting < self.peak() / 2;
        now < self.deadline && (self.awaited.is_some() || is_short)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: BatchName = BatchName { slot: 0, number: 1 };

    /// Sends so many reads, and gets their answer at once.
    fn exchange(gathering: &mut ReadGathering, reads: usize, now: Duration) {
        gathering.note_message(Some(LAST), reads, now);
        assert!(gathering.holds(100, now) && !gathering.holds(1, now + GATHER_TIME));
        gathering.note_answer(LAST, 0, now);
    }

    #[test]
    fn only_a_busy_caller_waits_for_further_reads() {
        let mut gathering = ReadGathering::default();
        exchange(&mut gathering, BUSY_READS - 1, Duration::ZERO);
        assert!(!gathering.holds(1, Duration::ZERO));
        exchange(&mut gathering, 20, Duration::ZERO);
        assert!(gathering.holds(9, Duration::ZERO));
        assert!(!gathering.holds(10, Duration::ZERO) && !gathering.holds(1, FILL_TIME));
    }

    #[test]
    fn a_lone_client_waits_twice_after_a_burst_of_twenty() {
        let mut gathering = ReadGathering::default();
        let mut now = Duration::ZERO;
        exchange(&mut gathering, 20, now);
        for _ in 0..100 {
            if gathering.holds(1, now) {
                now += FILL_TIME;
            }
            exchange(&mut gathering, 1, now);
        }
        assert_eq!(now, 2 * FILL_TIME);
    }
}
