//! Measures this process's memory, and returns free memory to the kernel. The allocator does so only while a thread
//! allocates, so a process that has become idle would keep the memory of its busiest time.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

const RELEASE_INTERVAL: Duration = Duration::from_secs(20);

static RELEASE: OnceLock<fn()> = OnceLock::new();

/// The kernel's page size. On arm64 it may be 16 or 64 KiB.
pub fn page_bytes() -> usize {
    // SAFETY: `sysconf` only reads a constant of the process.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// This process's resident memory, or 0 without `/proc`.
pub fn resident_bytes() -> u64 {
    resident_bytes_in(&std::fs::read_to_string("/proc/self/status").unwrap_or_default()).unwrap_or(0)
}

fn resident_bytes_in(status: &str) -> Option<u64> {
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.split_whitespace().next()?;
    Some(kibibytes.parse::<u64>().ok()? << 10)
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_does_not_depend_on_the_page_size() {
        assert_eq!(resident_bytes_in("VmHWM:\t  9 kB\nVmRSS:\t  48 kB\n"), Some(48 << 10));
        assert!(resident_bytes() >= page_bytes() as u64);
    }
}
