//! Wrapper for proxied request bodies: enforces the size limit, tracks upload progress and copies data for request
//! mirroring.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::tee::{TeeReceiver, TeeSender, tee};

/// A request body being forwarded to a pod. The default is empty.
#[derive(Default)]
pub struct Upload {
    source: Source,
    /// Bytes remaining under the size limit.
    left: u64,
    progress: Option<Arc<Progress>>,
    taps: Vec<TeeSender>,
}

#[derive(Default)]
enum Source {
    #[default]
    None,
    Client(Incoming),
    Copied(TeeReceiver),
}

/// Upload progress, shared with the task that awaits the response.
pub struct Progress {
    last_activity: Mutex<Instant>,
    is_too_long: AtomicBool,
}

impl Progress {
    fn new() -> Arc<Progress> {
        Arc::new(Progress { last_activity: Mutex::new(Instant::now()), is_too_long: AtomicBool::new(false) })
    }

    /// Whether the body exceeded the size limit.
    pub fn is_too_long(&self) -> bool {
        self.is_too_long.load(Ordering::Relaxed)
    }

    fn last_activity(&self) -> Instant {
        *self.last_activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Awaits the response. Returns `None` if the upload makes no progress for `limit`.
    pub async fn with_idle_timeout<T>(
        &self,
        limit: Duration,
        mut response: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        loop {
            let until = self.last_activity() + limit;
            tokio::select! {
                biased;
                response = &mut response => return Some(response),
                () = tokio::time::sleep_until(until) => if self.last_activity() + limit <= until { return None },
            }
        }
    }
}

impl Upload {
    fn of(source: Source, left: u64) -> (Upload, Arc<Progress>) {
        let progress = Progress::new();
        (Upload { source, left, progress: Some(progress.clone()), taps: Vec::new() }, progress)
    }

    /// Wraps a body with a size limit.
    pub fn new(body: Incoming, bytes_max: u64) -> (Upload, Arc<Progress>) {
        Upload::of(if body.is_end_stream() { Source::None } else { Source::Client(body) }, bytes_max)
    }

    /// Creates a copy that receives all data read from now on. `budget` is the byte budget of all copies.
    pub fn copy(&mut self, budget: &Arc<Semaphore>) -> (Upload, Arc<Progress>) {
        if self.is_end_stream() {
            return Upload::of(Source::None, 0);
        }
        let (tap, copied) = tee(budget.clone());
        self.taps.push(tap);
        Upload::of(Source::Copied(copied), u64::MAX)
    }

    /// Passes a frame or the end of stream to the copies. The reader may stop polling after the last frame, so that
    /// ends them too.
    fn feed_copies(&mut self, frame: Option<&Frame<Bytes>>) {
        if self.taps.is_empty() {
            return;
        }
        self.taps.retain(|tap| frame.is_none_or(|frame| tap.pass(frame)));
        if frame.is_none_or(Frame::is_trailers) || self.is_end_stream() {
            self.taps.drain(..).for_each(TeeSender::end);
        }
    }
}

/// A request with the same method, URI and headers.
pub fn with_head_of(request: &Request<Upload>, body: Upload) -> Request<Upload> {
    let mut new = Request::new(body);
    *new.method_mut() = request.method().clone();
    *new.uri_mut() = request.uri().clone();
    *new.headers_mut() = request.headers().clone();
    *new.extensions_mut() = request.extensions().clone();
    new
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let next: Poll<Option<Result<_, Self::Error>>> = match &mut self.source {
            Source::None => Poll::Ready(None),
            Source::Client(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            Source::Copied(copied) => copied.poll_frame(context).map_err(Into::into),
        };
        let Some(frame) = std::task::ready!(next) else {
            self.feed_copies(None);
            return Poll::Ready(None);
        };
        if let Some(progress) = &self.progress {
            *progress.last_activity.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        }
        let frame = frame?;
        let length = frame.data_ref().map_or(0, |data| data.remaining() as u64);
        match self.left.checked_sub(length) {
            Some(left) => self.left = left,
            None => {
                self.progress.iter().for_each(|progress| progress.is_too_long.store(true, Ordering::Relaxed));
                return Poll::Ready(Some(Err("the body is longer than the Ingress allows".into())));
            }
        }
        self.feed_copies(Some(&frame));
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::None => true,
            Source::Client(body) => body.is_end_stream(),
            Source::Copied(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::None => SizeHint::with_exact(0),
            Source::Client(body) => body.size_hint(),
            Source::Copied(_) => SizeHint::default(),
        }
    }
}
