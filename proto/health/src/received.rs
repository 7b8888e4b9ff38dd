//! A machine's latest measurements at the server that received them, with the distance between their clocks.

use jiff::SignedDuration;
use std::sync::Arc;
use std::time::Instant;

#[derive(Clone, Debug)]
pub struct Received<T> {
    pub health: Arc<T>,
    pub at: Instant,
    /// The sender's clock minus the receiver's, in the latest reports, newest first.
    offsets: [SignedDuration; 3],
}

impl<T> Received<T> {
    pub fn after(before: Option<&Received<T>>, health: T, offset: SignedDuration, at: Instant) -> Received<T> {
        let [first, second, _] = before.map_or([SignedDuration::ZERO; 3], |before| before.offsets);
        Received { health: Arc::new(health), at, offsets: [offset, first, second] }
    }

    /// How far the sender's clock is ahead. A delayed report looks like a slow clock, so the smallest offset counts.
    pub fn clock_offset(&self) -> SignedDuration {
        self.offsets.into_iter().min_by_key(|offset| offset.unsigned_abs()).unwrap_or_default()
    }
}
