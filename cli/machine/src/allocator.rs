//! The global allocator: mimalloc, except for blocks of medium size.
//!
//! Objects are trees of small allocations, created by one thread and dropped by another, which mimalloc handles much
//! faster than the C library. But each thread has its own spans for each size of block, and one live block keeps its
//! whole span in memory. The larger the blocks, the more of that is unused.
//!
//! Measurements: `docs/decisions/0024-mimalloc.md`.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};

/// The sizes that go to the C library, which can release each free page.
const MEDIUM_BYTES: RangeInclusive<usize> = (8 << 10) + 1..=512 << 10;
/// The sizes that also go there after [`save_idle_memory`].
const MODEST_BYTES: RangeInclusive<usize> = (1 << 10) + 1..=8 << 10;

static SAVES_IDLE_MEMORY: AtomicBool = AtomicBool::new(false);

#[global_allocator]
static ALLOCATOR: BySize = BySize;

struct BySize;

fn goes_to_system(size: usize) -> bool {
    MEDIUM_BYTES.contains(&size) || (MODEST_BYTES.contains(&size) && SAVES_IDLE_MEMORY.load(Ordering::Relaxed))
}

/// A block of a modest size may be from before [`save_idle_memory`], so only its address tells.
fn is_from_system(block: *mut u8, size: usize) -> bool {
    // SAFETY: the function accepts any address.
    let is_foreign = || unsafe { !libmimalloc_sys::mi_any_heap_contains(block.cast()) };
    MEDIUM_BYTES.contains(&size) || (MODEST_BYTES.contains(&size) && is_foreign())
}

// SAFETY: callers pass a block's size with every call, so each block returns to the allocator that it came from.
unsafe impl GlobalAlloc for BySize {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if goes_to_system(layout.size()) {
            unsafe { System.alloc(layout) }
        } else if layout.align() <= align_of::<usize>() {
            // Every block has this alignment, and mimalloc's aligned entry point is slower.
            unsafe { libmimalloc_sys::mi_malloc(layout.size()).cast() }
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe {
            if goes_to_system(layout.size()) { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe {
            if is_from_system(block, layout.size()) {
                System.dealloc(block, layout)
            } else {
                MiMalloc.dealloc(block, layout)
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (is_from_system(block, layout.size()), goes_to_system(size)) {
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

/// Gives the C library smaller blocks too. The proxy does not call this: there they would fragment the heap that has
/// its connections' buffers.
pub fn save_idle_memory() {
    SAVES_IDLE_MEMORY.store(true, Ordering::Relaxed);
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
        let edges = [MODEST_BYTES, MEDIUM_BYTES].map(|range| [range.start() - 1, *range.start(), range.end() + 1]);
        let sizes = edges.concat();

        for &before in &sizes {
            for &after in &sizes {
                SAVES_IDLE_MEMORY.store(false, Ordering::Relaxed);
                let mut block = vec![7_u8; before];
                save_idle_memory();
                block.reserve_exact(after.saturating_sub(before));
                block.truncate(after);
                block.shrink_to(after);
                release();

                assert_eq!(block.capacity(), after);
                assert_eq!(
                    is_from_system(block.as_mut_ptr(), after),
                    goes_to_system(after) && (before != after || MEDIUM_BYTES.contains(&after))
                );
                assert!(block == vec![7; before.min(after)], "from {before} to {after} bytes");
            }
        }
    }
}
