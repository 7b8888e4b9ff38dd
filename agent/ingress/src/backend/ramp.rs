//! Lets held requests through to a pod a few at a time. All at once they would overflow its listen queue, and each
//! dropped connection would lose another second.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// Below the listen queue of small HTTP servers.
const AT_ONCE: usize = 4;
/// A request without a response by then has probably been accepted, and is slow for its own reasons.
const TURN_MAX: Duration = Duration::from_millis(50);
/// A long queue must not add more than this to a request's time.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub struct Ramp(Arc<Semaphore>);

/// Dropping it lets the next request through.
pub struct Turn {
    _done: oneshot::Sender<()>,
}

impl Default for Ramp {
    fn default() -> Ramp {
        Ramp(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

impl Ramp {
    /// `None` if the request has waited long enough to go without a turn.
    pub async fn turn(&self) -> Option<Turn> {
        let permit = timeout(WAIT_MAX, self.0.clone().acquire_owned()).await.ok()?.ok()?;
        let (done, finished) = oneshot::channel();
        tokio::spawn(async move {
            let _ = timeout(TURN_MAX, finished).await;
            drop(permit);
        });
        Some(Turn { _done: done })
    }
}
