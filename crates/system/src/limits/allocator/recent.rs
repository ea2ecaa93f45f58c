//! The small blocks that a thread has freed last, which are still in the processor's cache.
//!
//! mimalloc hands out all other free blocks of a page before it reuses a freed one. So a busy thread cycles through 64 KiB
//! for each size, and nearly every allocation waits for memory.

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use libmimalloc_sys::{mi_free, mi_malloc};

use super::MALLOC_ALIGN;

/// The largest small block.
const SMALL_BYTES: usize = 1024;

/// The most blocks of one size that a thread keeps. Each may hold a page of mimalloc.
const KEPT_BLOCKS: u8 = 96;

/// Rises when all threads must give their blocks back.
static RETURNS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static RECENT: RecentBlocks = const {
        RecentBlocks {
            stacks: [const { BlockStack { top: Cell::new(None), count: Cell::new(0) } }; _],
            returns: Cell::new(0),
        }
    };
}

/// The size of a small block, in units of [`MALLOC_ALIGN`]. Blocks of one size can stand in for each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SmallSize(usize);

struct RecentBlocks {
    stacks: [BlockStack; SMALL_BYTES / MALLOC_ALIGN + 1],
    returns: Cell<u32>,
}

/// Each block begins with the address of the one below it.
struct BlockStack {
    top: Cell<Option<NonNull<u8>>>,
    count: Cell<u8>,
}

impl BlockStack {
    #[inline]
    fn pop(&self) -> Option<NonNull<u8>> {
        let block = self.top.get()?;
        // SAFETY: the stack owns the block, and `push` has written this address into it.
        self.top.set(unsafe { block.cast().read() });
        self.count.update(|count| count - 1);
        Some(block)
    }

    /// # Safety
    /// The block has the size of this stack, and nothing else uses it.
    #[inline]
    unsafe fn push(&self, block: NonNull<u8>) {
        unsafe { block.cast().write(self.top.replace(Some(block))) };
        self.count.update(|count| count + 1);
    }
}

impl RecentBlocks {
    #[cold]
    fn give_back(&self) {
        self.returns.set(RETURNS.load(Relaxed));
        for stack in &self.stacks {
            while let Some(block) = stack.pop() {
                // SAFETY: mimalloc has made the block, and the stack no longer has it.
                unsafe { mi_free(block.as_ptr().cast()) };
            }
        }
    }
}

impl Drop for RecentBlocks {
    fn drop(&mut self) {
        self.give_back();
    }
}

impl SmallSize {
    #[inline]
    pub(super) fn of(bytes: usize, align: usize) -> Option<Self> {
        (bytes <= SMALL_BYTES && align <= MALLOC_ALIGN).then(|| Self(bytes.div_ceil(MALLOC_ALIGN)))
    }

    #[inline]
    pub(super) fn allocate(self) -> *mut u8 {
        match RECENT.try_with(|recent| recent.stacks.get(self.0)?.pop()) {
            Ok(Some(block)) => block.as_ptr(),
            // SAFETY: mimalloc takes any size.
            Ok(None) | Err(_) => unsafe { mi_malloc(self.0 * MALLOC_ALIGN).cast() },
        }
    }

    /// # Safety
    /// [`Self::allocate`] has returned the block for this size, and nothing uses it any more.
    #[inline]
    pub(super) unsafe fn free(self, block: *mut u8) {
        let keep = |recent: &RecentBlocks| {
            if recent.returns.get() != RETURNS.load(Relaxed) {
                recent.give_back();
            }
            let stack = (recent.stacks.get(self.0)).filter(|it| it.count.get() < KEPT_BLOCKS)?;
            unsafe { stack.push(NonNull::new(block)?) };
            Some(())
        };
        if RECENT.try_with(keep) != Ok(Some(())) {
            unsafe { mi_free(block.cast()) };
        }
    }
}

/// Makes each thread give its blocks back to mimalloc when it next frees one.
pub(super) fn return_recent_blocks() {
    RETURNS.fetch_add(1, Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_reuses_a_limited_number_of_blocks_and_the_latest_first() {
        let size = SmallSize::of(40, 8).unwrap();
        let kept = || RECENT.with(|recent| recent.stacks[size.0].count.get());
        // Another test may have all blocks returned meanwhile, which leaves fewer.
        for block in [(); 200].map(|()| size.allocate()) {
            // SAFETY: each block is freed once, with its size.
            unsafe { size.free(block) };
            assert!((1..=KEPT_BLOCKS).contains(&kept()));
        }
        let block = size.allocate();
        return_recent_blocks();
        unsafe { size.free(block) };
        assert_eq!(kept(), 1);
        assert_eq!(SmallSize::of(33, 16).unwrap().allocate(), block);
    }
}
