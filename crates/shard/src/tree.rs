//! A counted B+tree, which holds the entries of one value. Ranks, ranges and removals cost what they touch.
//!
//! The root is a part of the key's head, so a small value is one row. A pair of a branch has the first key below it,
//! and a link: the id of the child, and the bytes and the number of the entries below that. Pages are removed when they are empty, and
//! never merged.

use std::ops::Range;

use bytes::Bytes;

use crate::names::{number_at, row_name};
use crate::page::{PageDraft, TreePage};
use crate::rows::LayeredRows;

/// About the memory that an entry takes on its way into a reply, beside its own bytes.
pub(crate) const READ_ENTRY_BYTES: usize = 96;

/// A key with its new value, or with none to remove it.
pub(crate) type TreeChange = (Bytes, Option<Bytes>);

pub(crate) struct CountedTree<'a> {
    pub(crate) rows: &'a mut LayeredRows,
    /// The latest id of a page.
    pub(crate) ids: &'a mut u64,
    /// What the names of its pages begin with.
    pub(crate) start: [u8; 18],
    pub(crate) root: TreePage,
    /// The memory that ranges may still take. At 0 a range has left entries out.
    pub(crate) room: usize,
}

/// A stored page, as its parent will name it.
struct LinkedPage {
    page: TreePage,
    link: [[u8; 8]; 3],
}

/// The children that take the place of some children of a branch, by their places.
type Replacements = Vec<(usize, Vec<LinkedPage>)>;

/// The number of entries below each pair of a branch.
fn counts(branch: &TreePage) -> impl Iterator<Item = usize> {
    (branch.numbers_before_end(0)).map(|count| usize::try_from(count).unwrap_or(0))
}

/// The number of entries below the first pairs of a page.
fn entries_before(page: &TreePage, place: usize) -> usize {
    if page.height() == 0 {
        return place;
    }
    counts(page).take(place).sum()
}

pub(crate) fn entries_below(page: &TreePage) -> usize {
    entries_before(page, page.count())
}

/// The bytes of the keys and the values of all entries.
pub(crate) fn bytes_below(page: &TreePage) -> u64 {
    if page.height() == 0 {
        return page.start(page.count()) as u64;
    }
    page.numbers_before_end(8).sum()
}

/// The children of a branch that have some of these places. Each has its own place, its part of them, and whether that
/// is all of it.
fn children_within(page: &TreePage, places: Range<usize>) -> Vec<(usize, Range<usize>, bool)> {
    let (mut children, mut start) = (Vec::new(), 0);
    for (at, count) in counts(page).enumerate() {
        if start >= places.end {
            break;
        } else if start + count > places.start {
            let part = places.start.saturating_sub(start)..count.min(places.end - start);
            children.push((at, part.clone(), part.len() == count));
        }
        start += count;
    }
    children
}

/// Takes from sorted keys those that belong below the same child of a branch as the first. Returns them with its place.
fn next_share<'a, T>(
    branch: &TreePage,
    keys: &mut &'a [(Bytes, T)],
) -> Option<(usize, &'a [(Bytes, T)])> {
    let (first, _) = keys.first()?;
    let at = branch.count_while(&|key| key <= first).saturating_sub(1);
    let next = (at + 1 < branch.count()).then(|| branch.pair(at + 1).0);
    let count = keys.partition_point(|(key, _)| next.is_none_or(|next| key < next));
    Some((at, keys.split_off(..count)?))
}

fn rebuilt(page: &TreePage, replacements: &Replacements) -> Vec<TreePage> {
    let (mut draft, mut passed) = (PageDraft::new(page.height()), 0);
    for (at, children) in replacements {
        draft.copy(page, passed..*at);
        link_all(&mut draft, children);
        passed = at + 1;
    }
    draft.copy(page, passed..page.count());
    draft.into_pages()
}

fn link_all(branch: &mut PageDraft, children: &[LinkedPage]) {
    for child in children {
        branch.push(child.page.pair(0).0, child.link.as_flattened());
    }
}

fn merged(leaf: &TreePage, changes: &[TreeChange]) -> Vec<TreePage> {
    let (mut draft, mut passed) = (PageDraft::new(0), 0);
    for (key, value) in changes {
        let (before, is_there) = leaf.search(key);
        draft.copy(leaf, passed..before);
        passed = before + usize::from(is_there);
        if let Some(value) = value {
            draft.push(key, value);
        }
    }
    draft.copy(leaf, passed..leaf.count());
    draft.into_pages()
}

impl CountedTree<'_> {
    fn name_of(&self, link: &[u8]) -> Bytes {
        row_name(&self.start, &[number_at(link, 0)], &[])
    }

    fn child(&mut self, link: &[u8]) -> TreePage {
        let bytes = self.rows.get(&self.name_of(link));
        TreePage::of(bytes.unwrap_or_else(|| self.rows.source.unreadable("a page of a value")))
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        let mut page = self.root.clone();
        loop {
            let at = page.count_while(&|other| other <= key).checked_sub(1)?;
            let (found, value) = page.pair(at);
            if page.height() == 0 {
                return (found == key).then(|| page.bytes().slice_ref(value));
            }
            page = self.child(value);
        }
    }

    /// Calls `found` with the value of each of these sorted keys that it has. Each page is read at most once.
    pub(crate) fn find_all<T>(
        &mut self,
        keys: &[(Bytes, T)],
        mut found: impl FnMut(&(Bytes, T), &[u8]),
    ) {
        self.find_below(&self.root.clone(), keys, &mut found);
    }

    fn find_below<T>(
        &mut self,
        page: &TreePage,
        mut keys: &[(Bytes, T)],
        found: &mut impl FnMut(&(Bytes, T), &[u8]),
    ) {
        if page.height() == 0 {
            for wanted in keys {
                if let (at, true) = page.search(&wanted.0) {
                    found(wanted, page.pair(at).1);
                }
            }
            return;
        }
        while let Some((at, share)) = next_share(page, &mut keys) {
            let child = self.child(page.pair(at).1);
            self.find_below(&child, share, found);
        }
    }

    /// The number of keys before the first one for which `is_before` does not hold.
    pub(crate) fn count_while(&mut self, is_before: &dyn Fn(&[u8]) -> bool) -> usize {
        let (mut page, mut count) = (self.root.clone(), 0);
        loop {
            let passed = page.count_while(is_before);
            let Some(at) = passed.checked_sub(1).filter(|_| page.height() > 0) else {
                return count + passed;
            };
            count += entries_before(&page, at);
            page = self.child(page.pair(at).1);
        }
    }

    /// The keys and values at these places, as far as the tree has them.
    pub(crate) fn entries(&mut self, places: Range<usize>) -> Vec<(Bytes, Bytes)> {
        let mut found = Vec::new();
        if !places.is_empty() {
            self.collect(&self.root.clone(), places, &mut found);
        }
        found
    }

    fn collect(&mut self, page: &TreePage, places: Range<usize>, found: &mut Vec<(Bytes, Bytes)>) {
        if page.height() == 0 {
            let pairs = (places.start..places.end.min(page.count())).map(|at| page.pair(at));
            let shared = |part| page.bytes().slice_ref(part);
            for (key, value) in pairs {
                self.room = (self.room).saturating_sub(READ_ENTRY_BYTES + key.len() + value.len());
                found.push((shared(key), shared(value)));
            }
            return;
        }
        for (at, part, _) in children_within(page, places) {
            if self.room > 0 {
                let child = self.child(page.pair(at).1);
                self.collect(&child, part, found);
            }
        }
    }

    /// Applies changes that are sorted by key. No key may come twice. Each page is rewritten at most once.
    pub(crate) fn edit(&mut self, changes: &[TreeChange]) {
        let pages = self.edited(&self.root.clone(), changes);
        self.replace_root(pages);
    }

    fn edited(&mut self, page: &TreePage, mut changes: &[TreeChange]) -> Vec<TreePage> {
        if page.height() == 0 {
            return merged(page, changes);
        }
        let mut replacements = Vec::new();
        while let Some((at, share)) = next_share(page, &mut changes) {
            let link = page.pair(at).1;
            let child = self.child(link);
            let pages = self.edited(&child, share);
            replacements.push((at, self.store(pages, Some(link))));
        }
        rebuilt(page, &replacements)
    }

    /// Removes the entries at these places. It reads no leaf that loses all its entries.
    pub(crate) fn remove(&mut self, places: Range<usize>) {
        let pages = self.without(&self.root.clone(), places);
        self.replace_root(pages);
    }

    fn without(&mut self, page: &TreePage, places: Range<usize>) -> Vec<TreePage> {
        if page.height() == 0 {
            let mut draft = PageDraft::new(0);
            draft.copy(page, 0..places.start.min(page.count()));
            draft.copy(page, places.end.min(page.count())..page.count());
            return draft.into_pages();
        }
        let mut replacements = Vec::new();
        for (at, part, is_whole) in children_within(page, places) {
            let link = page.pair(at).1;
            let pages = if page.height() == 1 && is_whole {
                Vec::new()
            } else {
                let child = self.child(link);
                self.without(&child, part)
            };
            replacements.push((at, self.store(pages, Some(link))));
        }
        rebuilt(page, &replacements)
    }

    /// Stores pages in the place of the one with the link `old`. The first takes its id.
    fn store(&mut self, pages: Vec<TreePage>, mut old: Option<&[u8]>) -> Vec<LinkedPage> {
        let mut linked = Vec::with_capacity(pages.len());
        for page in pages {
            let id = if let Some(link) = old.take() {
                number_at(link, 0)
            } else {
                *self.ids += 1;
                *self.ids
            };
            let link = [id, bytes_below(&page), entries_below(&page) as u64].map(u64::to_be_bytes);
            let name = self.name_of(link.as_flattened());
            self.rows.put(&name, Some(page.bytes().clone()));
            linked.push(LinkedPage { page, link });
        }
        if let Some(emptied) = old {
            self.rows.put(&self.name_of(emptied), None);
        }
        linked
    }

    fn replace_root(&mut self, mut pages: Vec<TreePage>) {
        while let [first, _, ..] = &pages[..] {
            let mut draft = PageDraft::new(first.height() + 1);
            link_all(&mut draft, &self.store(pages, None));
            pages = draft.into_pages();
        }
        let mut root = pages.pop().unwrap_or_default();
        while root.height() > 0 && root.count() == 1 {
            let link = root.pair(0).1;
            let only = self.child(link);
            self.rows.put(&self.name_of(link), None);
            root = only;
        }
        self.root = root;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::fixture::MemoryRows;

    fn random_changes(random: &mut fastrand::Rng) -> BTreeMap<Bytes, Option<Bytes>> {
        let most = *random.choice(&[1, 3, 200]).unwrap();
        let change = |_| {
            let padding = if random.usize(..50) == 0 { 600 } else { 0 };
            let key = format!("{:03}{}", random.usize(..700), "k".repeat(padding));
            let length = *random.choice(&[0, 5, 5, 5, 40, 900]).unwrap();
            let value = (random.usize(..3) > 0).then(|| vec![random.u8(..); length].into());
            (key.into(), value)
        };
        (0..most).map(change).collect()
    }

    #[test]
    fn a_tree_answers_as_a_sorted_map_and_leaves_no_page_when_it_is_emptied() {
        for seed in 0..40 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut rows = LayeredRows::new(Box::new(MemoryRows::default()), 1 << 20);
            let mut tree = CountedTree {
                rows: &mut rows,
                ids: &mut 0,
                start: [b't'; 18],
                root: TreePage::default(),
                room: usize::MAX,
            };
            let (mut model, mut tallest) = (BTreeMap::<Bytes, Bytes>::new(), 0);
            for _ in 0..60 {
                let start = random.usize(..=model.len());
                let places = start..start + random.usize(..=(model.len() - start).min(90));
                let within = model.clone().into_iter().take(places.end).skip(start);
                let within: Vec<_> = within.collect();
                assert_eq!(tree.entries(places.clone()), within, "seed {seed}");
                if random.usize(..5) == 0 {
                    tree.remove(places);
                    model.retain(|key, _| within.iter().all(|it| it.0 != key));
                }
                let changes = Vec::from_iter(random_changes(&mut random));
                for (key, _) in changes.iter().take(5) {
                    assert_eq!(tree.get(key).as_ref(), model.get(key), "seed {seed}");
                    let before = model.range::<Bytes, _>(..key).count();
                    assert_eq!(tree.count_while(&|it| it < key), before, "seed {seed}");
                }
                let mut found = Vec::new();
                tree.find_all(&changes, |(key, _), value| {
                    found.push((key.clone(), value.to_vec()));
                });
                let known = (changes.iter())
                    .filter_map(|(key, _)| Some((key.clone(), model.get(key)?.to_vec())));
                assert_eq!(found, Vec::from_iter(known), "seed {seed}");
                tree.edit(&changes);
                for (key, value) in changes {
                    model.remove(&key);
                    model.extend(value.map(|value| (key, value)));
                }
                assert_eq!(entries_below(&tree.root), model.len(), "seed {seed}");
                let bytes: usize = model.iter().map(|it| it.0.len() + it.1.len()).sum();
                assert_eq!(bytes_below(&tree.root), bytes as u64, "seed {seed}");
                tallest = tallest.max(tree.root.height());
            }
            assert!(tallest >= 2, "seed {seed}");
            assert_eq!(tree.entries(0..usize::MAX), Vec::from_iter(model));
            tree.remove(0..usize::MAX);
            rows.commit_request();
            let stored = rows.begin_saving().unwrap();
            let kept = stored.changes_with((b"m", b"")).into_iter();
            assert_eq!(kept.filter_map(|it| it.1).count(), 1, "seed {seed}");
        }
    }
}
