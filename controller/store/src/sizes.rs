//! Size settings for the store's write-ahead log segments, snapshots and batches. The simulation uses small values, so
//! that rare cases occur often.

/// The defaults are the production values.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// A log segment is preallocated with this many zeros, plus slack for its last batch.
    pub segment: usize,
    pub segment_slack: usize,
    /// Smaller, because startup waits for the first segment.
    pub first_segment_bytes: usize,
    /// A snapshot is taken after this many entries.
    pub snapshot_entries: u64,
    /// Entries retained in memory before a snapshot's index, for slightly lagging followers.
    pub catch_up_entries: u64,
    /// Bytes of applied entries retained in memory for lagging members, and the same limit for a single-member group.
    pub log_bytes: usize,
    pub log_bytes_alone: usize,
    /// Keys per snapshot record, and bytes per chunk of a snapshot transfer.
    pub snapshot_keys: usize,
    pub snapshot_chunk_bytes: usize,
    /// Compacted revisions swept per batch: less than a millisecond of work.
    pub sweep_revisions: usize,
}

impl Sizes {
    /// Bytes of a segment.
    pub fn segment_bytes(&self) -> usize {
        self.segment + self.segment_slack
    }
}

impl Default for Sizes {
    fn default() -> Self {
        Sizes {
            segment: 16 << 20,
            segment_slack: 1 << 20,
            first_segment_bytes: 1 << 20,
            snapshot_entries: 500_000,
            catch_up_entries: 2000,
            log_bytes: 16 << 20,
            log_bytes_alone: 256 << 10,
            snapshot_keys: 1000,
            snapshot_chunk_bytes: 256 << 10,
            sweep_revisions: 512,
        }
    }
}
