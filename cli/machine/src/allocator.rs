//! The global allocator: mimalloc, except for blocks of medium size.
//!
//! Objects are trees of small allocations, created by one thread and dropped by another, which mimalloc handles much
//! faster than the C library. But each thread has its own spans for each size of block, and one live block keeps its
//! whole span in memory. The larger the blocks, the more of that is unused. Measurements: `docs/decisions/0024-mimalloc.md`.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::RangeInclusive;

/// The sizes that go to the C library, which can release each free page.
const MEDIUM_BYTES: RangeInclusive<usize> = (1 << 10) + 1..=512 << 10;

#[global_allocator]
static ALLOCATOR: BySize = BySize;

struct BySize;

fn is_medium(size: usize) -> bool {
    MEDIUM_BYTES.contains(&size)
}

// SAFETY: callers pass a block's size with every call, so each block returns to the allocator that it came from.
unsafe impl GlobalAlloc for BySize {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_medium(layout.size()) {
            unsafe { System.alloc(layout) }
        } else if layout.align() <= align_of::<usize>() {
            // Every block has this alignment, and mimalloc's aligned entry point is slower.
            unsafe { libmimalloc_sys::mi_malloc(layout.size()).cast() }
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { if is_medium(layout.size()) { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe {
            if is_medium(layout.size()) { System.dealloc(block, layout) } else { MiMalloc.dealloc(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (is_medium(layout.size()), is_medium(size)) {
            (false, false) => unsafe { MiMalloc.realloc(block, layout, size) },
            (true, true) => unsafe { System.realloc(block, layout, size) },
            // SAFETY: the caller guarantees that the new layout is valid, and both blocks have the copied length.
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

/// Call this before the process has a second thread.
pub fn init() {
    // glibc would give each thread an arena, and `malloc_trim` shrinks only the first.
    #[cfg(target_env = "gnu")]
    // SAFETY: no other thread is allocating.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }

    skiff_daemon::memory::set_release(release);
}

/// Returns free pages to the kernel, except those that mimalloc has assigned to another thread.
fn release() {
    // SAFETY: any thread may call these at any time.
    unsafe {
        libmimalloc_sys::mi_collect(true);
        #[cfg(target_env = "gnu")]
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_content_between_the_allocators() {
        let sizes = [1, MEDIUM_BYTES.start() - 1, *MEDIUM_BYTES.start(), *MEDIUM_BYTES.end(), MEDIUM_BYTES.end() + 1];
        for before in sizes {
            for after in sizes {
                let mut block = vec![7_u8; before];
                block.reserve_exact(after.saturating_sub(before));
                block.truncate(after);
                block.shrink_to(after);
                release();

                assert_eq!(block.capacity(), after);
                assert!(block == vec![7; before.min(after)], "from {before} to {after} bytes");
            }
        }
    }
}
