//! Global allocator (mimalloc).
//!
//! Objects are trees of small allocations, created by one thread and dropped by another. The libc allocator spends a
//! third of a busy server's time on that and retains freed memory; mimalloc returns it to the OS. Measurements:
//! `docs/decisions/0024-mimalloc.md`.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns the free pages of the calling thread, and those of no thread, to the kernel.
pub fn release() {
    // SAFETY: any thread may call it at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
