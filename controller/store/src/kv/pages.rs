//! A buffer that returns its pages to the kernel when it is dropped.
//!
//! The allocator packs several of the store's blocks into one span, and releases a span only when all are free. After
//! compaction, the surviving blocks are scattered over most spans.

pub struct Pages(pub Vec<u8>);

impl AsRef<[u8]> for Pages {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        // SAFETY: `sysconf` only reads a constant of the process.
        let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        let skipped = self.0.as_ptr().align_offset(page).min(self.0.capacity());
        let whole_pages = (self.0.capacity() - skipped) / page * page;
        if whole_pages > 0 {
            // SAFETY: The range is within the buffer, which is not read again. Its pages become zeros.
            unsafe { libc::madvise(self.0.as_mut_ptr().add(skipped).cast(), whole_pages, libc::MADV_DONTNEED) };
        }
    }
}
