//! An exact set of dots: a version vector and a cloud of single dots beyond it.

use std::cmp::Reverse;

use super::{Dot, WriterId};

/// A set of writes: for each vector entry all of `1..=n`, and beside them the dots of the cloud.
///
/// Both lists are sorted and hold no duplicates, and a dot that touches the vector is folded into
/// it, so two equal sets are equal values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Context {
    vector: Vec<(WriterId, u64)>,
    cloud: Vec<Dot>,
}

impl Context {
    /// The empty set: the context of a key that was never written.
    pub fn empty() -> Self {
        Self::default()
    }

    /// Builds the set from any lists: sorts, drops zeros and duplicates, folds.
    pub fn from_parts(mut vector: Vec<(WriterId, u64)>, cloud: Vec<Dot>) -> Self {
        // Each writer's highest entry comes first, and stays.
        vector.sort_unstable_by_key(|&(writer, n)| (writer, Reverse(n)));
        vector.dedup_by_key(|entry| entry.0);
        vector.retain(|entry| entry.1 > 0);
        let mut out = Self { vector, cloud };
        out.fold();
        out
    }

    /// The vector's entries, sorted by writer.
    pub fn vector(&self) -> &[(WriterId, u64)] {
        &self.vector
    }

    /// The single dots beyond the vector, sorted.
    pub fn cloud(&self) -> &[Dot] {
        &self.cloud
    }

    /// Whether no write is in the set.
    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.cloud.is_empty()
    }

    /// Whether the write is in the set.
    pub fn covers(&self, dot: Dot) -> bool {
        self.vector_of(dot.writer) >= dot.n || self.cloud.binary_search(&dot).is_ok()
    }

    /// Whether every write of the other set is in this one.
    pub fn covers_all(&self, other: &Self) -> bool {
        // A canonical set has no cloud dot that touches its vector entry, so the entry of one
        // writer in `other` is covered only by the vector of `self`.
        other
            .vector
            .iter()
            .all(|&(writer, n)| self.vector_of(writer) >= n)
            && other.cloud.iter().all(|&dot| self.covers(dot))
    }

    /// The highest write of this writer in the set, 0 if there is none.
    pub fn highest(&self, writer: WriterId) -> u64 {
        let after = self.cloud.partition_point(|d| d.writer <= writer);
        let single = after.checked_sub(1).and_then(|i| self.cloud.get(i));
        let single = single.filter(|d| d.writer == writer).map_or(0, |d| d.n);
        self.vector_of(writer).max(single)
    }

    /// Every writer that has a write in the set, vector first.
    pub fn writers(&self) -> impl Iterator<Item = WriterId> + '_ {
        self.vector
            .iter()
            .map(|e| e.0)
            .chain(self.cloud.iter().map(|d| d.writer))
    }

    /// Adds all writes of the other set.
    pub fn join(&mut self, other: &Self) {
        for &(writer, n) in &other.vector {
            self.raise(writer, n);
        }
        self.cloud.extend_from_slice(&other.cloud);
        self.fold();
    }

    /// Adds one write.
    pub fn add(&mut self, dot: Dot) {
        if !self.covers(dot) {
            self.cloud.push(dot);
            self.fold();
        }
    }

    /// The subset that holds, for each writer, only the writes before its first dot in `dots`.
    pub(in crate::dynamo) fn before(&self, dots: &[Dot]) -> Self {
        let first = |writer: WriterId| {
            let own = dots.iter().filter(|d| d.writer == writer);
            own.map(|d| d.n).min().unwrap_or(u64::MAX)
        };
        let entry =
            |&(writer, n): &(WriterId, u64)| (writer, n.min(first(writer).saturating_sub(1)));
        let cloud = self.cloud.iter().filter(|d| d.n < first(d.writer));
        Self::from_parts(
            self.vector.iter().map(entry).collect(),
            cloud.copied().collect(),
        )
    }

    /// The subset of the writes of all other writers.
    pub(in crate::dynamo) fn without(&self, writer: WriterId) -> Self {
        let mut others = self.clone();
        others.vector.retain(|entry| entry.0 != writer);
        others.cloud.retain(|dot| dot.writer != writer);
        others
    }

    /// The number of entries: those of the vector and the dots of the cloud.
    pub fn entries(&self) -> usize {
        self.vector.len() + self.cloud.len()
    }

    /// A subset with `most` entries, or with more if it takes more to cover the `needed` dots. It
    /// prefers the vector, and the entries that are probably the latest.
    pub(in crate::dynamo) fn shortened(&self, most: usize, needed: &[Dot]) -> Self {
        let vector = self.vector.iter().map(|&(writer, n)| {
            let is_needed = needed.iter().any(|dot| dot.writer == writer && dot.n <= n);
            (is_needed, true, Dot { writer, n })
        });
        let cloud = (self.cloud.iter()).map(|dot| (needed.contains(dot), false, *dot));
        let mut entries: Vec<(bool, bool, Dot)> = vector.chain(cloud).collect();
        entries.sort_by_key(|&(is_needed, is_vector, dot)| {
            Reverse((is_needed, is_vector, dot.writer.ordinal, dot.n))
        });
        let needed = entries.partition_point(|&(is_needed, ..)| is_needed);
        let (mut vector, mut cloud) = (Vec::new(), Vec::new());
        for (_, is_vector, dot) in entries.into_iter().take(most.max(needed)) {
            if is_vector {
                vector.push((dot.writer, dot.n));
            } else {
                cloud.push(dot);
            }
        }
        Self::from_parts(vector, cloud)
    }

    fn vector_of(&self, writer: WriterId) -> u64 {
        match self.vector.binary_search_by_key(&writer, |e| e.0) {
            Ok(i) => self.vector.get(i).map_or(0, |e| e.1),
            Err(_absent) => 0,
        }
    }

    fn raise(&mut self, writer: WriterId, n: u64) {
        match self.vector.binary_search_by_key(&writer, |e| e.0) {
            Ok(i) => {
                if let Some(entry) = self.vector.get_mut(i) {
                    entry.1 = entry.1.max(n);
                }
            }
            Err(i) if n > 0 => self.vector.insert(i, (writer, n)),
            Err(_zero) => {}
        }
    }

    /// Sorts the cloud and moves into the vector every dot that touches it.
    fn fold(&mut self) {
        if self.cloud.is_empty() {
            return;
        }
        let mut cloud = std::mem::take(&mut self.cloud);
        cloud.sort_unstable();
        cloud.dedup();
        cloud.retain(|dot| {
            let known = self.vector_of(dot.writer);
            let before = dot.n.saturating_sub(1);
            if before == known {
                self.raise(dot.writer, dot.n);
            }
            before > known
        });
        self.cloud = cloud;
    }
}
