//! Measures this process's memory, and returns free memory to the kernel. The allocator does so only while a thread
//! allocates, so a process that has become idle would keep the memory of its busiest time.

use std::cell::Cell;
use std::io;
use std::ops::Range;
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

/// Keeps the pages of this program's file in memory once it has used them. Otherwise a shortage evicts its code, and it
/// is too slow to respond or to end the shortage.
pub fn keep_code_resident() -> io::Result<()> {
    let maps = std::fs::read_to_string("/proc/self/maps")?;

    for range in ranges_of_file_at(&maps, keep_code_resident as *const () as usize) {
        // SAFETY: locking changes no content, and the kernel checks the range.
        if unsafe { libc::mlock2(range.start as *const libc::c_void, range.len(), libc::MLOCK_ONFAULT) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// All mappings of the file that is mapped at `address` (proc(5), `/proc/PID/maps`).
fn ranges_of_file_at(maps: &str, address: usize) -> Vec<Range<usize>> {
    let mappings = maps.lines().filter_map(|line| {
        let [range, _, _, device, inode, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        let (start, end) = range.split_once('-')?;
        Some((usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?, (device, inode)))
    });

    let file = mappings.clone().find(|(range, _)| range.contains(&address)).map(|(_, file)| file);
    mappings.filter(|(_, other)| Some(*other) == file).map(|(range, _)| range).collect()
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
    fn the_code_is_the_file_of_a_function() {
        let maps = "1000-2000 r--p 00000000 fe:00 7   /bin/skiff\n2000-5000 r-xp 00001000 fe:00 7   /bin/skiff\n\
                    5000-6000 rw-p 00000000 00:00 0   [heap]\n7000-8000 r-xp 00000000 fe:01 7   /lib/libc.so\n";

        assert_eq!(ranges_of_file_at(maps, 0x2400), [0x1000..0x2000, 0x2000..0x5000]);
        assert!(ranges_of_file_at(maps, 0x9000).is_empty());
    }

    #[test]
    fn resident_memory_does_not_depend_on_the_page_size() {
        assert_eq!(resident_bytes_in("VmHWM:\t  9 kB\nVmRSS:\t  48 kB\n"), Some(48 << 10));
        assert!(resident_bytes() >= page_bytes() as u64);
    }
}
