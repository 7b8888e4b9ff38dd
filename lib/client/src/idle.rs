//! A pool of connections that are ready for a request.

use bytes::Bytes;
use http_body_util::Full;
use parking_lot::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// An older connection may have been closed.
const IDLE_MAX: Duration = Duration::from_secs(1);

pub type Sender = hyper::client::conn::http1::SendRequest<Full<Bytes>>;

#[derive(Default)]
pub struct IdleConnections(Mutex<Vec<(Instant, Sender)>>);

impl IdleConnections {
    fn usable(&self) -> MutexGuard<'_, Vec<(Instant, Sender)>> {
        let mut idle = self.0.lock();
        idle.retain(|(since, sender)| since.elapsed() < IDLE_MAX && !sender.is_closed());
        idle
    }

    pub fn count(&self) -> usize {
        self.usable().len()
    }

    pub fn take(&self) -> Option<Sender> {
        self.usable().pop().map(|(_, sender)| sender)
    }

    pub fn put(&self, sender: Sender) {
        self.0.lock().push((Instant::now(), sender));
    }
}
