//! Seeded random choices. Two runs with the same seed use the same keys and faults in the same
//! order.

use std::time::Duration;

/// A sequence of its own for each seed.
pub struct Random(fastrand::Rng);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    /// A number below `bound`; 0 if that is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0.usize(..bound.max(1))
    }

    /// A time from the first number of milliseconds up to the second.
    pub fn millis(&mut self, (least, most): (usize, usize)) -> Duration {
        Duration::from_millis((least + self.below(most - least)) as u64)
    }

    /// Appends a JSON string of this many bytes, quotes included.
    pub fn json_string(&mut self, bytes: usize, out: &mut Vec<u8>) {
        out.push(b'"');
        let end = out.len() + bytes.saturating_sub(2);
        while out.len() < end {
            let letters = self.0.u64(..).to_le_bytes().map(|b| b'a' + (b & 15));
            let room = letters.len().min(end - out.len());
            out.extend_from_slice(letters.get(..room).unwrap_or_default());
        }
        out.push(b'"');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests and users rely on the schedules of particular seeds. An update of `fastrand` may change
    /// them.
    #[test]
    fn a_seed_keeps_its_sequence() {
        let mut random = Random::new(1_234_567);
        let numbers = [(); 3].map(|()| random.below(1_000_000));
        assert_eq!(numbers, [744_068, 710_125, 81_632]);
    }

    #[test]
    fn numbers_below_a_bound_reach_all_of_it() {
        let mut random = Random::new(7);
        let mut seen = [false; 10];
        for _ in 0..1000 {
            seen[random.below(10)] = true;
        }
        assert_eq!(seen, [true; 10]);
        assert_eq!((random.below(1), random.below(0)), (0, 0));
    }

    #[test]
    fn values_are_json_strings_of_the_size_asked_for() {
        for bytes in [2, 3, 9, 10, 11, 100] {
            let mut out = Vec::new();
            Random::new(1).json_string(bytes, &mut out);
            assert_eq!(out.len(), bytes);
            let text: String = serde_json::from_slice(&out).unwrap();
            assert_eq!(text.len(), bytes - 2);
        }
    }
}
