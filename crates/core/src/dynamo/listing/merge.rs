//! Makes one page of the pages that two engines have for the same range. No key is in both, but a prefix may be.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::sweep::RingPosition;
use super::{KeyRange, LISTED_BYTES, Page, last_of};

impl KeyRange {
    /// The last key that a page covers if it ends with this key or prefix.
    fn covered_by(&self, end: &Bytes) -> Bytes {
        let prefix = self.folded(end).filter(|prefix| *prefix == &end[..]);
        (prefix.and_then(last_of)).map_or_else(|| end.clone(), |last| last.as_bytes().clone())
    }
}

impl<T> Page<T> {
    /// The part of the range that both pages cover, within the limits of one page. `describe` returns the key of an
    /// entry, and the size of the values that it shows.
    #[must_use]
    pub fn merged(
        self,
        other: Self,
        range: &KeyRange,
        limit: usize,
        describe: impl Fn(&T) -> (Bytes, u64),
    ) -> Self {
        if range.sweep.is_some() {
            return self.swept_with(other, describe);
        }
        let ends = self.next.iter().chain(&other.next);
        let mut end = ends.min_by_key(|end| range.covered_by(end)).cloned();
        let mut page = Self {
            estimate: self.estimate.zip(other.estimate).map(|(a, b)| a + b),
            ..Self::default()
        };
        let mut all = BTreeMap::new();
        for Self { keys, prefixes, .. } in [self, other] {
            all.extend(prefixes.into_iter().map(|prefix| (prefix, None)));
            all.extend(keys.into_iter().map(|it| (describe(&it).0, Some(it))));
        }
        if let Some(last) = end.as_ref().map(|end| range.covered_by(end)) {
            all.retain(|name, _| *name <= last);
        }
        let mut bytes = 0;
        while let Some((name, entry)) = all.pop_first() {
            bytes += entry.as_ref().map_or(0, |it| describe(it).1);
            page.prefixes.extend(entry.is_none().then(|| name.clone()));
            page.keys.extend(entry);
            if !all.is_empty() && (page.count() >= limit || bytes >= LISTED_BYTES) {
                end = Some(name);
                break;
            }
        }
        page.end(range, end.as_ref());
        page
    }

    /// Both engines sweep their keys by the same positions, so a cursor stays valid when keys move.
    fn swept_with(mut self, other: Self, describe: impl Fn(&T) -> (Bytes, u64)) -> Self {
        let end = self
            .next_position
            .into_iter()
            .chain(other.next_position)
            .min();
        self.keys.extend(other.keys);
        (self.keys).retain(|it| end.is_none_or(|end| RingPosition::of(&describe(it).0) < end));
        self.next_position = end;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Spaces separate the names. Those that end with `/` are prefixes, and `>` marks the end of the page.
    fn page(names: &'static str) -> Page<Bytes> {
        let mut page = Page::default();
        for name in names.split_whitespace() {
            match name.strip_prefix('>') {
                Some(next) => page.next = Some(next.into()),
                None if name.ends_with('/') => page.prefixes.push(name.into()),
                None => page.keys.push(name.into()),
            }
        }
        page
    }

    #[test]
    fn a_merged_page_skips_no_key_and_repeats_no_prefix() {
        let range = KeyRange {
            delimiter: "/".into(),
            ..KeyRange::default()
        };
        let describe = |key: &Bytes| (key.clone(), u64::from(key == "big") * LISTED_BYTES);
        for (one, other, wanted) in [
            ("a c", "b", "a b c"),
            ("a c e", "b d", "a b c >c"),
            ("a >b", "c", "a >b"),
            ("a d >d", "b >b", "a b >b"),
            ("a/ c", "a/ b/", "a/ b/ c"),
            ("a b c/", "c/ d", "a b c/ >c/"),
            ("a/ >a/", "a/ b", "a/ >a/"),
            (">a/gone", "a/ >a/", "a/ >a/"),
            (">a/gone", "b", ">a/gone"),
            ("a big", "c", "a big >big"),
        ] {
            for (one, other) in [(one, other), (other, one)] {
                let merged = page(one).merged(page(other), &range, 3, describe);
                assert_eq!(merged, page(wanted), "{one} and {other}");
            }
        }
    }
}
