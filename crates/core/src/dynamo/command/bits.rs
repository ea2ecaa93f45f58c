//! Whole numbers at any bit of a string, as `SETBIT` and `BITFIELD` read and write them.

use serde::{Deserialize, Serialize};

/// One number, and what is done with it. Bit 0 is the highest of the first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitField {
    pub offset: usize,
    /// The number of bits: at most 64, or 63 without a sign.
    pub width: u8,
    pub is_signed: bool,
    pub action: BitAction,
}

/// What a [`BitField`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BitAction {
    /// Returns the number.
    Get,
    /// Replaces it, and returns the old one.
    Set(i64, BitOverflow),
    /// Adds to it, and returns the new one.
    Add(i64, BitOverflow),
}

/// What becomes of a number that does not fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BitOverflow {
    /// It loses its high bits.
    Wrap,
    /// The nearest one that fits is stored.
    Saturate,
    /// Nothing is stored or returned.
    Fail,
}

impl BitField {
    /// The length of the string that it writes to; 0 if it only reads.
    pub fn needs(&self) -> usize {
        let end = self.offset.saturating_add(self.width.into());
        if self.action == BitAction::Get {
            0
        } else {
            end.div_ceil(8)
        }
    }

    /// Runs on a string that is as long as it [needs](Self::needs).
    pub fn apply(&self, text: &mut [u8]) -> Option<i64> {
        let old = self.read(text);
        let (wanted, overflow) = match self.action {
            BitAction::Get => return Some(old),
            BitAction::Set(new, overflow) if self.is_signed => (new.into(), overflow),
            BitAction::Set(new, overflow) => (new.cast_unsigned().into(), overflow),
            BitAction::Add(amount, overflow) => (i128::from(old) + i128::from(amount), overflow),
        };
        let new = match overflow {
            BitOverflow::Wrap => self.wrapped(wanted),
            BitOverflow::Saturate => wanted.clamp(self.least(), self.wrapped(self.least() - 1)),
            BitOverflow::Fail => Some(wanted).filter(|wanted| self.wrapped(*wanted) == *wanted)?,
        };
        for (place, bit) in self.bits().rev().enumerate() {
            let (byte, mask) = (text.get_mut(bit / 8)?, 0x80 >> (bit % 8));
            *byte = if new >> place & 1 == 1 {
                *byte | mask
            } else {
                *byte & !mask
            };
        }
        Some(if let BitAction::Set(..) = self.action {
            old
        } else {
            self.read(text)
        })
    }

    /// The number. Bits beyond the string are 0.
    pub fn read(&self, text: &[u8]) -> i64 {
        let bit = |at: usize| text.get(at / 8).map_or(0, |byte| byte >> (7 - at % 8) & 1);
        let bits = self.bits().fold(0, |sum, at| 2 * sum + i128::from(bit(at)));
        i64::try_from(self.wrapped(bits)).unwrap_or(0)
    }

    fn bits(&self) -> std::ops::Range<usize> {
        self.offset..self.offset.saturating_add(self.width.min(64).into())
    }

    fn least(&self) -> i128 {
        -(i128::from(self.is_signed) << self.bits().len()) / 2
    }

    fn wrapped(&self, number: i128) -> i128 {
        (number - self.least()).rem_euclid(1 << self.bits().len()) + self.least()
    }
}
