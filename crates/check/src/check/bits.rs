//! Bit sets of a key's writes, by index. A key has only a few hundred writes.

/// A set of small numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Bits(Vec<u64>);

const WORD: usize = 64;

impl Bits {
    pub(super) fn insert(&mut self, n: usize) {
        let word = n / WORD;
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        if let Some(bits) = self.0.get_mut(word) {
            *bits |= 1 << (n % WORD);
        }
    }

    pub(super) fn contains(&self, n: usize) -> bool {
        let word = self.0.get(n / WORD).copied().unwrap_or(0);
        word & (1 << (n % WORD)) != 0
    }

    /// Adds all of the other set.
    pub(super) fn join(&mut self, other: &Self) {
        if self.0.len() < other.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        for (word, more) in self.0.iter_mut().zip(&other.0) {
            *word |= more;
        }
    }

    /// The numbers, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.0.len() * WORD).filter(|n| self.contains(*n))
    }
}

impl FromIterator<usize> for Bits {
    fn from_iter<T: IntoIterator<Item = usize>>(numbers: T) -> Self {
        let mut out = Self::default();
        numbers.into_iter().for_each(|n| out.insert(n));
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_hold_what_was_put_in_and_nothing_else() {
        let mut a: Bits = [0, 63, 64, 200].into_iter().collect();
        let b: Bits = [1, 64, 300].into_iter().collect();
        let of = |set: &Bits| set.iter().collect::<Vec<_>>();
        assert_eq!(of(&a), [0, 63, 64, 200]);
        assert!(a.contains(64) && !a.contains(65) && !a.contains(10_000));
        a.join(&b);
        assert_eq!(of(&a), [0, 1, 63, 64, 200, 300]);
    }
}
