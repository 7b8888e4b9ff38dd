//! Counts what a piece of work allocates on this thread. Unlike time, that is the same on every machine.

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;

/// An allocation that takes one stage past this fails, which aborts the test instead of exhausting the machine.
const ABORT_BYTES: i64 = 4 << 30;

#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub allocations: i64,
    /// The sum of all allocations.
    pub bytes: i64,
    pub peak_bytes: i64,
    live_bytes: i64,
    /// Only printed. It shows the loops that allocate nothing.
    pub cpu_ms: i64,
}

thread_local! {
    static COST: Cell<Cost> = const { Cell::new(Cost { allocations: 0, bytes: 0, peak_bytes: 0, live_bytes: 0, cpu_ms: 0 }) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every block comes from the system's allocator and returns to it.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if count(layout.size() as i64) > ABORT_BYTES {
            return std::ptr::null_mut();
        }
        // SAFETY: the caller's layout is passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as i64));
        // SAFETY: the block was allocated above with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Returns the bytes in use.
fn count(change: i64) -> i64 {
    // SAFETY: only this thread uses the cell, and nothing below allocates or refers to it again.
    let cost = unsafe { &mut *COST.with(Cell::as_ptr) };
    cost.live_bytes += change;

    if change > 0 {
        cost.allocations += 1;
        cost.bytes += change;
    }
    if cost.live_bytes > cost.peak_bytes {
        cost.peak_bytes = cost.live_bytes;
    }
    cost.live_bytes
}

fn cpu_ms() -> i64 {
    getrusage(UsageWho::RUSAGE_THREAD).expect("this thread's usage").user_time().num_milliseconds()
}

/// The cost of each stage, by its name.
#[derive(Default)]
pub struct Costs(pub BTreeMap<&'static str, Cost>);

impl Costs {
    pub fn measure<T>(&mut self, stage: &'static str, work: impl FnOnce() -> T) -> T {
        let cpu_before = cpu_ms();
        COST.set(Cost::default());
        let result = work();

        self.0.insert(stage, Cost { cpu_ms: cpu_ms() - cpu_before, ..COST.get() });
        result
    }
}
