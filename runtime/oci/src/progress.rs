//! Image pull progress, shared by concurrent downloads.

use parking_lot::Mutex;

/// Progress of a pull, counting only layers that were missing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PullProgress {
    /// Completed layers.
    pub layers: u64,
    /// Completed layers that came from peers.
    pub layers_from_peers: u64,
    /// Total layers to fetch.
    pub layers_total: u64,
    /// Compressed bytes received.
    pub bytes: u64,
    /// Total compressed bytes to fetch.
    pub bytes_total: u64,
}

/// Tracks progress and reports each change to a callback.
pub struct ProgressMeter<'a> {
    progress: Mutex<PullProgress>,
    report: &'a (dyn Fn(PullProgress) + Sync),
}

impl<'a> ProgressMeter<'a> {
    /// Starts with all counts at zero.
    pub fn new(report: &'a (dyn Fn(PullProgress) + Sync)) -> ProgressMeter<'a> {
        ProgressMeter { progress: Mutex::default(), report }
    }

    /// Updates the progress and reports it.
    pub fn count(&self, change: impl FnOnce(&mut PullProgress)) {
        let mut progress = self.progress.lock();
        change(&mut progress);
        (self.report)(*progress);
    }

    /// Sets the totals from the layer sizes, and returns their sum.
    pub fn begin(&self, sizes: impl ExactSizeIterator<Item = u64>) -> u64 {
        let layers_total = sizes.len() as u64;
        let bytes_total = sizes.fold(0, u64::saturating_add);
        self.count(|progress| *progress = PullProgress { layers_total, bytes_total, ..PullProgress::default() });
        bytes_total
    }
}
