//! A counting allocator that records peak memory, so that a test can bound the memory of one request.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// An allocation that takes the process past this fails, which aborts the test instead of exhausting the machine.
const CAP_BYTES: usize = 2 << 30;

static NOW: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every block comes from the system's allocator and returns to it.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let now = NOW.fetch_add(layout.size(), Relaxed) + layout.size();
        PEAK.fetch_max(now, Relaxed);
        // SAFETY: the caller's layout is passed on.
        if now > CAP_BYTES { std::ptr::null_mut() } else { unsafe { System.alloc(layout) } }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        NOW.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the block was allocated above with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Runs `work`, and returns how many more bytes were allocated at its peak than before it.
pub async fn peak_of<T>(work: impl Future<Output = T>) -> (T, usize) {
    let before = NOW.load(Relaxed);
    PEAK.store(before, Relaxed);
    let result = work.await;
    (result, PEAK.load(Relaxed).saturating_sub(before))
}

/// Held by a test while it measures, because the counters are the process's.
pub static MEASURING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
