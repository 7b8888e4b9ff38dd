//! The body of a request on its way to a pod: as long as it may be, and with a note of when it last moved.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::Instant;

/// See the module.
pub struct Upload {
    /// None: there is no body.
    body: Option<Incoming>,
    /// Bytes that may still come.
    left: u64,
    progress: Arc<Progress>,
}

/// How far a request's body has come, for who waits for the answer.
pub struct Progress {
    moved: Mutex<Instant>,
    is_too_long: AtomicBool,
}

impl Progress {
    /// Whether the body was longer than it may be.
    pub fn is_too_long(&self) -> bool {
        self.is_too_long.load(Ordering::Relaxed)
    }

    fn moved(&self) -> Instant {
        *self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the answer until nothing has happened for so long. None: that time has passed.
    pub async fn patiently<T>(&self, limit: Duration, answer: impl Future<Output = T>) -> Option<T> {
        let mut answer = std::pin::pin!(answer);
        loop {
            let until = self.moved() + limit;
            tokio::select! {
                biased;
                answer = &mut answer => return Some(answer),
                () = tokio::time::sleep_until(until) => if self.moved() + limit <= until { return None },
            }
        }
    }
}

impl Upload {
    /// A body of at most so many bytes.
    pub fn new(body: Incoming, bytes_max: u64) -> (Upload, Arc<Progress>) {
        let progress = Arc::new(Progress { moved: Mutex::new(Instant::now()), is_too_long: AtomicBool::new(false) });
        (Upload { body: Some(body), left: bytes_max, progress: progress.clone() }, progress)
    }

    /// No body, for a request that is sent again.
    pub fn none(progress: Arc<Progress>) -> Upload {
        Upload { body: None, left: 0, progress }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let Some(frame) = std::task::ready!(Pin::new(body).poll_frame(context)) else { return Poll::Ready(None) };
        *self.progress.moved.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        let frame = frame?;
        let length = frame.data_ref().map_or(0, |data| data.remaining() as u64);
        match self.left.checked_sub(length) {
            Some(left) => self.left = left,
            None => {
                self.progress.is_too_long.store(true, Ordering::Relaxed);
                return Poll::Ready(Some(Err("the body is longer than the Ingress allows".into())));
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}
