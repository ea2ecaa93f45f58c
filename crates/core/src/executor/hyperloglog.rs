//! The `HyperLogLog` of Redis, with its hash, its estimator (Ertl, 2017) and the bytes of both its encodings.
//!
//! It is stored as an ordinary string. Concurrent writes leave several such strings, and a reader sees their union, which
//! has the maximum of each register. The next write replaces them by that union, so no element is lost.

use bytes::Bytes;

use crate::dynamo::command::{CommandError, KeyContent, RegisterChange};

/// The bits of a hash that choose the register, and the others.
const INDEX_BITS: u32 = 14;
const RANK_BITS: u32 = 64 - INDEX_BITS;
const REGISTERS: u16 = 1 << INDEX_BITS;
const MAGIC: &[u8; 4] = b"HYLL";
/// The header has the magic, the encoding, three unused bytes, and the last count.
const HEADER_BYTES: usize = 16;
const ENCODING: usize = 4;
/// A dense string has six bits for each register.
const DENSE_BYTES: usize = REGISTERS as usize * 6 / 8;
/// A sparse string becomes dense beyond this size. It is the default of `hll-sparse-max-bytes`.
const SPARSE_BYTES: usize = 3000;
/// The highest rank of a sparse string, and the most registers in a run of one rank.
const SPARSE_RANK: u8 = 32;
const RANK_RUN: u16 = 4;
/// A run of up to so many empty registers takes one byte, and a longer one two.
const SHORT_RUN: u16 = 64;
/// The bit in the header's last byte which says that the last count is out of date.
const STALE: u8 = 0x80;

/// A set of elements that knows only about how many it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HyperLogLog {
    header: [u8; HEADER_BYTES],
    registers: RegisterForm,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum RegisterForm {
    Sparse(Vec<RegisterRun>),
    Dense(Vec<u8>),
}

/// The highest rank of each register among several `HyperLogLog`s. As a change, it merges them into another one.
#[derive(Debug, Default)]
pub struct RegisterUnion {
    ranks: Vec<u8>,
    has_dense: bool,
}

/// Neighbouring registers of the same rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RegisterRun {
    rank: u8,
    length: u16,
}

impl RegisterRun {
    fn bytes(self) -> usize {
        1 + usize::from(self.length > SHORT_RUN)
    }

    fn write(self, out: &mut Vec<u8>) {
        let [high, low] = (self.length - 1).to_be_bytes();
        match self.rank {
            0 if self.length > SHORT_RUN => out.extend([0x40 | high, low]),
            0 => out.push(low),
            rank => out.push(0x80 | (rank - 1) << 2 | low),
        }
    }

    /// `None` unless the runs cover each register once.
    fn read_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let (mut runs, mut covered) = (Vec::new(), 0);
        while covered < REGISTERS {
            let (rank, last) = match *bytes.split_off_first()? {
                byte @ 0x80.. => ((byte >> 2 & 0x1f) + 1, [0, byte & 3]),
                byte @ 0x40.. => (0, [byte & 0x3f, *bytes.split_off_first()?]),
                byte => (0, [0, byte]),
            };
            let length = u16::from_be_bytes(last) + 1;
            covered += length;
            runs.push(Self { rank, length });
        }
        (covered == REGISTERS && bytes.is_empty()).then_some(runs)
    }
}

/// Raises a register of a sparse string, and returns whether it was lower. `None` if only a dense string can hold it.
fn raise_run(runs: &mut Vec<RegisterRun>, index: u16, rank: u8) -> Option<bool> {
    let mut end = 0;
    let (at, old) = runs.iter().copied().enumerate().find(|(_, run)| {
        end += run.length;
        index < end
    })?;
    if old.rank >= rank {
        return Some(false);
    }
    let parts = [
        (old.rank, index + old.length - end),
        (rank, 1),
        (old.rank, end - index - 1),
    ];
    let parts = parts
        .into_iter()
        .filter(|it| it.1 > 0)
        .map(|(rank, length)| RegisterRun { rank, length });
    let added = parts.clone().map(RegisterRun::bytes).sum::<usize>() - old.bytes();
    let size = HEADER_BYTES + runs.iter().map(|it| it.bytes()).sum::<usize>();
    if rank > SPARSE_RANK || added > 0 && size + added > SPARSE_BYTES {
        return None;
    }
    runs.splice(at..=at, parts);
    // Redis joins equal neighbours in five steps from the run before, so the bytes depend on the order of the elements.
    let mut at = at.saturating_sub(1);
    for _ in 0..5 {
        match runs.get_mut(at..at + 2) {
            Some([run, next])
                if run.rank > 0
                    && run.rank == next.rank
                    && run.length + next.length <= RANK_RUN =>
            {
                run.length += next.length;
                runs.remove(at + 1);
            }
            _ => at += 1,
        }
    }
    Some(true)
}

impl Default for HyperLogLog {
    fn default() -> Self {
        Self {
            header: *b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80",
            registers: RegisterForm::Sparse(vec![RegisterRun {
                rank: 0,
                length: REGISTERS,
            }]),
        }
    }
}

impl HyperLogLog {
    /// The one that a key holds. The errors have the words of Redis.
    pub fn of(content: Option<&KeyContent>) -> Result<Option<Self>, CommandError> {
        super::string(content)?
            .map(|text| Self::parse(&text))
            .transpose()
    }

    /// Reads a string.
    pub fn parse(text: &[u8]) -> Result<Self, CommandError> {
        let other = || {
            CommandError::Stated("WRONGTYPE Key is not a valid HyperLogLog string value.".into())
        };
        let corrupt = || CommandError::Stated("INVALIDOBJ Corrupted HLL object detected".into());
        let (&header, rest) = text
            .split_first_chunk::<HEADER_BYTES>()
            .filter(|_| text.starts_with(MAGIC))
            .ok_or_else(other)?;
        let registers = match header[ENCODING] {
            0 if rest.len() == DENSE_BYTES => {
                let words = rest
                    .as_chunks()
                    .0
                    .iter()
                    .map(|&[a, b, c]| u32::from_le_bytes([a, b, c, 0]));
                RegisterForm::Dense(
                    words
                        .flat_map(|word| [0, 6, 12, 18].map(|shift| (word >> shift & 63) as u8))
                        .collect(),
                )
            }
            1 => RegisterForm::Sparse(RegisterRun::read_all(rest).ok_or_else(corrupt)?),
            _ => return Err(other()),
        };
        Ok(Self { header, registers })
    }

    /// The string that `GET` returns.
    pub fn to_bytes(&self) -> Bytes {
        let mut header = self.header;
        header[ENCODING] = u8::from(!self.is_dense());
        let mut out = header.to_vec();
        match &self.registers {
            RegisterForm::Sparse(runs) => runs.iter().for_each(|it| it.write(&mut out)),
            RegisterForm::Dense(ranks) => out.extend(
                ranks
                    .as_chunks()
                    .0
                    .iter()
                    .flat_map(|[a, b, c, d]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]),
            ),
        }
        out.into()
    }

    /// The register of an element, and the rank that it gives to that register.
    pub fn register_of(element: &[u8]) -> (u16, u8) {
        let hash = murmur64a(element);
        let [low, high, ..] = hash.to_le_bytes();
        let [zeros, ..] = (hash >> INDEX_BITS | 1 << RANK_BITS)
            .trailing_zeros()
            .to_le_bytes();
        (u16::from_le_bytes([low, high]) % REGISTERS, zeros + 1)
    }

    fn is_dense(&self) -> bool {
        matches!(self.registers, RegisterForm::Dense(_))
    }

    fn ranks(&self) -> Vec<u8> {
        match &self.registers {
            RegisterForm::Sparse(runs) => runs
                .iter()
                .flat_map(|it| std::iter::repeat_n(it.rank, it.length.into()))
                .collect(),
            RegisterForm::Dense(ranks) => ranks.clone(),
        }
    }

    /// Returns whether its string has changed, which it does with every merge.
    pub fn apply(&mut self, change: &RegisterChange) -> bool {
        if change.merges_dense == Some(true) {
            self.registers = RegisterForm::Dense(self.ranks());
        }
        let mut has_changed = change.merges_dense.is_some();
        for (index, rank) in &change.ranks {
            has_changed |= self.raise(*index % REGISTERS, *rank % 64);
        }
        self.header[HEADER_BYTES - 1] |= if has_changed { STALE } else { 0 };
        has_changed
    }

    fn raise(&mut self, index: u16, rank: u8) -> bool {
        match &mut self.registers {
            RegisterForm::Dense(ranks) => ranks
                .get_mut(usize::from(index))
                .filter(|it| **it < rank)
                .map(|it| *it = rank)
                .is_some(),
            RegisterForm::Sparse(runs) => raise_run(runs, index, rank).unwrap_or_else(|| {
                self.registers = RegisterForm::Dense(self.ranks());
                self.raise(index, rank)
            }),
        }
    }

    /// The union of concurrent strings, of which those count that are `HyperLogLog`s. `None` unless the first and another
    /// one are. It does not depend on their order.
    pub fn union(first: &[u8], others: impl Iterator<Item = Bytes>) -> Option<Bytes> {
        let mut all = vec![Self::parse(first).ok()?];
        all.extend(others.filter_map(|it| Self::parse(&it).ok()));
        let (mut highest, mut union) = (RegisterUnion::default(), Self::default());
        highest.extend(Some(all).filter(|it| it.len() > 1)?);
        union.apply(&highest.into());
        Some(union.to_bytes())
    }

    /// About how many different elements it has. The standard error is 0.81 %.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "a count beyond 63 bits is as good as any"
    )]
    pub fn count(&self) -> i64 {
        let mut counts = [0.0; RANK_BITS as usize + 2];
        for rank in self.ranks() {
            counts
                .get_mut(usize::from(rank))
                .into_iter()
                .for_each(|it| *it += 1.0);
        }
        let all = f64::from(REGISTERS);
        let [empty, between @ .., highest] = counts;
        let sum = between
            .iter()
            .rfold(all * tau((all - highest) / all), |sum, count| {
                (sum + count) * 0.5
            });
        (0.5 / std::f64::consts::LN_2 * all * all / (sum + all * sigma(empty / all))).round() as i64
    }
}

impl Extend<HyperLogLog> for RegisterUnion {
    fn extend<T: IntoIterator<Item = HyperLogLog>>(&mut self, all: T) {
        self.ranks.resize(REGISTERS.into(), 0);
        for one in all {
            self.has_dense |= one.is_dense();
            for (own, its) in self.ranks.iter_mut().zip(one.ranks()) {
                *own = its.max(*own);
            }
        }
    }
}

impl From<RegisterUnion> for RegisterChange {
    fn from(all: RegisterUnion) -> Self {
        Self {
            ranks: (0..).zip(all.ranks).filter(|it| it.1 > 0).collect(),
            merges_dense: Some(all.has_dense),
        }
    }
}

/// The correction for the share of empty registers.
fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut weight, mut sum, mut before) = (1.0, x, -1.0);
    while sum > before {
        x *= x;
        (before, sum, weight) = (sum, sum + x * weight, 2.0 * weight);
    }
    sum
}

/// The correction for the registers that have the highest rank. `x` is the share of the others.
fn tau(mut x: f64) -> f64 {
    if x <= 0.0 {
        return 0.0;
    }
    let (mut weight, mut sum, mut before) = (0.5, 1.0 - x, 2.0);
    while sum < before {
        x = x.sqrt();
        (before, sum, weight) = (sum, sum - (1.0 - x) * (1.0 - x) * weight, 0.5 * weight);
    }
    sum / 3.0
}

/// `MurmurHash64A` with the seed of Redis.
fn murmur64a(bytes: &[u8]) -> u64 {
    let times = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let folded = |number: u64| number ^ number >> 47;
    let (words, tail) = bytes.as_chunks();
    let start = 0xadc8_3b19 ^ times(bytes.len() as u64);
    let mut hash = words.iter().fold(start, |hash, word| {
        times(hash ^ times(folded(times(u64::from_le_bytes(*word)))))
    });
    if !tail.is_empty() {
        hash = times(
            hash ^ tail
                .iter()
                .rfold(0, |word, byte| word << 8 | u64::from(*byte)),
        );
    }
    folded(times(folded(hash)))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use proptest::collection::vec;
    use proptest::prelude::any;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    fn of(numbers: Range<u32>) -> HyperLogLog {
        let ranks = numbers
            .map(|it| HyperLogLog::register_of(it.to_string().as_bytes()))
            .collect();
        let mut all = HyperLogLog::default();
        all.apply(&RegisterChange {
            ranks,
            merges_dense: None,
        });
        all
    }

    #[test]
    fn counts_and_bytes_are_those_of_redis() {
        // From Redis 7.0.15, after PFADD of the numbers from 0: the count, and the length and the FNV-1a hash of the string.
        for (elements, count, length, hash) in [
            (0, 0, 18, 0x524b_c36d_036c_0579),
            (1, 1, 21, 0x09b3_a6ff_a7c5_6d77),
            (100, 100, 287, 0xf1f9_664f_b7b7_74bc),
            (1_600, 1_611, 2_926, 0x8f8a_cc96_8b1a_3250),
            (1_700, 1_709, 12_304, 0x719a_fbae_fa4f_57c2),
            (100_000, 99_565, 12_304, 0x6ec0_4028_d59d_8fa6),
        ] {
            let (all, text) = (of(0..elements), of(0..elements).to_bytes());
            assert_eq!(
                (all.count(), text.len(), crate::dynamo::key::fnv1a64(&text)),
                (count, length, hash),
                "{elements}"
            );
            assert_eq!(HyperLogLog::parse(&text).unwrap().to_bytes(), text);
        }
    }

    #[test]
    fn a_union_has_the_registers_of_all_elements_in_any_order() {
        for size in [10, 500, 5000] {
            let [a, b, c] = [0..size, size / 2..2 * size, 3..4].map(|it| of(it).to_bytes());
            let union =
                HyperLogLog::union(&a, [b.clone(), "text".into(), c.clone()].into_iter()).unwrap();
            assert_eq!(
                HyperLogLog::parse(&union).unwrap().ranks(),
                of(0..2 * size).ranks()
            );
            assert_eq!(
                HyperLogLog::union(&c, [b.clone(), a].into_iter()),
                Some(union)
            );
            assert_eq!(HyperLogLog::union(b"text", [b, c].into_iter()), None);
        }
    }

    proptest::proptest! {
        #![proptest_config(Config { cases: 300, rng_seed: RngSeed::Fixed(1), ..Config::default() })]
        #[test]
        fn a_damaged_string_is_refused_or_stays_readable(size in 0..3000_u32, changes in vec(any::<(u16, u8)>(), 0..3), ranks in vec(any::<(u16, u8)>(), 0..9)) {
            let mut text = of(0..size).to_bytes().to_vec();
            for (at, byte) in changes {
                let at = usize::from(at) % text.len();
                text[at] = byte;
            }
            if let Ok(mut all) = HyperLogLog::parse(&text) {
                all.apply(&RegisterChange { ranks, merges_dense: None });
                assert_eq!(HyperLogLog::parse(&all.to_bytes()).unwrap().count(), all.count());
            }
        }
    }
}
