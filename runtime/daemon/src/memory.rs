//! Returns free memory to the kernel. The allocator does so only while a thread allocates, so a process that has become
//! idle would keep the memory of its busiest time.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

const RELEASE_INTERVAL: Duration = Duration::from_secs(20);

static RELEASE: OnceLock<fn()> = OnceLock::new();

/// Registers the global allocator's function that releases the calling thread's free memory. The first call counts.
pub fn set_release(release: fn()) {
    RELEASE.get_or_init(|| release);
}

/// Releases the calling thread's free memory, unless it has done so recently. For threads that are about to sleep.
pub fn release_if_due() {
    thread_local! {
        static RELEASED: Cell<Instant> = Cell::new(Instant::now());
    }

    if let Some(release) = RELEASE.get()
        && RELEASED.get().elapsed() >= RELEASE_INTERVAL
    {
        release();
        RELEASED.set(Instant::now());
    }
}

/// Waits for a message, and meanwhile releases the calling thread's free memory. `None` if all senders are gone.
pub fn receive<T>(queue: &Receiver<T>) -> Option<T> {
    loop {
        match queue.recv_timeout(RELEASE_INTERVAL) {
            Ok(message) => return Some(message),
            Err(RecvTimeoutError::Timeout) => release_if_due(),
            Err(RecvTimeoutError::Disconnected) => return None,
        }
    }
}
