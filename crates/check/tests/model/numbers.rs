//! Interns a few large values as small numbers.

use std::hash::Hash;

use fnv::FnvHashMap;

/// Maps numbers to values and values to numbers.
pub(crate) struct Numbered<T> {
    pub(crate) all: Vec<T>,
    numbers: FnvHashMap<T, u16>,
}

impl<T: Clone + Eq + Hash> Numbered<T> {
    pub(crate) fn new() -> Self {
        Self {
            all: Vec::new(),
            numbers: FnvHashMap::default(),
        }
    }

    pub(crate) fn number(&mut self, thing: T) -> u16 {
        let next = u16::try_from(self.all.len()).expect("few things");
        *self.numbers.entry(thing).or_insert_with_key(|thing| {
            self.all.push(thing.clone());
            next
        })
    }
}
