//! The program's allocator, chosen so that free memory can be returned to the system.
//!
//! mimalloc is faster for the many small blocks that another thread frees, and it returns a very large
//! block whole. But it keeps blocks of the sizes between in runs of up to 4 MiB for each size and thread,
//! and one live block holds its run. With values of mixed sizes, such runs held a third of `--memory` on
//! an idle node. So those blocks go to glibc, which can return every free page. Without glibc, as on
//! macOS, mimalloc takes all sizes.

#![expect(unsafe_code, reason = "an allocator has no safe interface")]

mod recent;

use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use mimalloc::MiMalloc;
use tokio::time::Instant;

use self::recent::{SmallSize, return_recent_blocks};

/// The sizes that mimalloc 3 keeps in its medium and large pages.
const MEDIUM_BYTES: RangeInclusive<usize> = 10 * 1024 + 1..=512 * 1024;

/// The alignment that `malloc` gives every block of at least this size. Asking for it costs as much as
/// the allocation itself.
const MALLOC_ALIGN: usize = 16;

/// glibc blocks other threads while it searches for free pages. So a pause follows each search, this
/// many times as long.
const TRIM_PAUSE: u32 = 9;

/// An allocator that chooses between mimalloc and the system's allocator by the size of each block.
#[derive(Debug)]
pub struct SizedAllocator;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

impl SizedAllocator {
    /// The blocks that were allocated or resized so far. Only the builds for tests count them.
    pub fn count() -> Option<u64> {
        cfg!(debug_assertions).then(|| ALLOCATIONS.load(Ordering::Relaxed))
    }
}

fn count_block() {
    if cfg!(debug_assertions) {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
    }
}

fn is_medium(bytes: usize) -> bool {
    cfg!(target_env = "gnu") && MEDIUM_BYTES.contains(&bytes)
}

// SAFETY: a block is freed or resized with the size that it has, so it reaches the allocator that made
// it. Each call passes its caller's guarantees on unchanged.
unsafe impl GlobalAlloc for SizedAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_block();
        if let Some(size) = SmallSize::of(layout.size(), layout.align()) {
            size.allocate()
        } else if is_medium(layout.size()) {
            unsafe { System.alloc(layout) }
        } else if layout.align() <= MALLOC_ALIGN {
            unsafe { libmimalloc_sys::mi_malloc(layout.size()).cast() }
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_block();
        if let Some(size) = SmallSize::of(layout.size(), layout.align()) {
            let block = size.allocate();
            if !block.is_null() {
                unsafe { block.write_bytes(0, layout.size()) };
            }
            block
        } else if is_medium(layout.size()) {
            unsafe { System.alloc_zeroed(layout) }
        } else {
            unsafe { MiMalloc.alloc_zeroed(layout) }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if let Some(size) = SmallSize::of(layout.size(), layout.align()) {
            unsafe { size.free(block) }
        } else if is_medium(layout.size()) {
            unsafe { System.dealloc(block, layout) }
        } else {
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let small = [layout.size(), size].map(|bytes| SmallSize::of(bytes, layout.align()));
        match (small, is_medium(layout.size()), is_medium(size)) {
            ([Some(old), Some(new)], ..) if old == new => block,
            (_, true, true) => {
                count_block();
                unsafe { System.realloc(block, layout, size) }
            }
            ([None, None], false, false) => {
                count_block();
                unsafe { MiMalloc.realloc(block, layout, size) }
            }
            // SAFETY: the caller guarantees that the new layout is valid. Both blocks hold the bytes
            // that are copied, and the old one stays if there is no new one.
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

/// Returns free pages to the system. Left alone, mimalloc keeps them for a second, in which large values
/// can free a hundred mebibytes, and glibc keeps most of them forever.
#[derive(Debug, Default)]
pub struct PageReturner {
    next_trim: Option<Instant>,
}

impl PageReturner {
    /// Returns what can be returned now.
    pub fn return_free_pages(&mut self) {
        return_recent_blocks();
        mimalloc::collect(true);
        let start = Instant::now();
        if self.next_trim.is_none_or(|next| next <= start) {
            #[cfg(target_env = "gnu")]
            // SAFETY: the function takes no pointer, and any thread may call it at any time.
            let _has_returned = unsafe { libc::malloc_trim(0) };
            self.next_trim = Some(Instant::now() + TRIM_PAUSE * start.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_raw_parts_mut;

    use super::*;

    #[test]
    fn small_blocks_are_aligned() {
        for (size, align) in (1..=1100).flat_map(|size| [8, 16, 32].map(|align| (size, align))) {
            let layout = Layout::from_size_align(size, align).unwrap();
            // SAFETY: each block is freed once, with its layout.
            for block in [(); 4].map(|()| unsafe { SizedAllocator.alloc(layout) }) {
                assert_eq!(block.addr() % align, 0, "{layout:?}");
                unsafe { SizedAllocator.dealloc(block, layout) };
            }
        }
    }

    #[test]
    fn a_block_keeps_its_bytes_and_its_alignment_between_any_two_sizes() {
        let (least, most) = MEDIUM_BYTES.into_inner();
        let sizes = [
            1,
            16,
            17,
            1024,
            1025,
            least - 1,
            least,
            most,
            most + 1,
            4 * most,
        ];
        for align in [1, 64, 4096] {
            for (before, after) in sizes.into_iter().flat_map(|a| sizes.map(|b| (a, b))) {
                let layout = |size| Layout::from_size_align(size, align).unwrap();
                let mut content = vec![0; before];
                // SAFETY: each block is used within its size, and freed once with its layout.
                unsafe {
                    let block = SizedAllocator.alloc_zeroed(layout(before));
                    assert!(from_raw_parts_mut(block, before) == content);
                    fastrand::Rng::with_seed(41).fill(&mut content);
                    from_raw_parts_mut(block, before).copy_from_slice(&content);
                    let block = SizedAllocator.realloc(block, layout(before), after);
                    PageReturner::default().return_free_pages();
                    content.truncate(after);
                    let is_kept = from_raw_parts_mut(block, content.len()) == content;
                    assert!(is_kept && block.addr() % align == 0, "{before} to {after}");
                    SizedAllocator.dealloc(block, layout(after));
                }
            }
        }
    }
}
