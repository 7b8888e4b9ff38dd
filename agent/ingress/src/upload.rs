//! The body of a request on its way to a pod: as long as it may be, with a note of when it last moved, and copied for mirrors as it passes.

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

use crate::tee::{Copied, Tap, tee};

/// See the module.
pub struct Upload {
    source: Source,
    /// Bytes that may still come.
    left: u64,
    progress: Arc<Progress>,
    taps: Vec<Tap>,
}

enum Source {
    None,
    Client(Incoming),
    Copied(Copied),
}

/// How far a request's body has come, for who waits for the answer.
pub struct Progress {
    moved: Mutex<Instant>,
    is_too_long: AtomicBool,
}

impl Progress {
    fn new() -> Arc<Progress> {
        Arc::new(Progress { moved: Mutex::new(Instant::now()), is_too_long: AtomicBool::new(false) })
    }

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
    fn of(source: Source, left: u64) -> (Upload, Arc<Progress>) {
        let progress = Progress::new();
        (Upload { source, left, progress: progress.clone(), taps: Vec::new() }, progress)
    }

    /// A body of at most so many bytes.
    pub fn new(body: Incoming, bytes_max: u64) -> (Upload, Arc<Progress>) {
        Upload::of(Source::Client(body), bytes_max)
    }

    /// No body, for a request that is sent again.
    pub fn none(progress: Arc<Progress>) -> Upload {
        Upload { source: Source::None, left: 0, progress, taps: Vec::new() }
    }

    /// Another with what is read of this one from now on. `room` is that of all copies, in bytes.
    pub fn copy(&mut self, room: &Arc<Semaphore>) -> (Upload, Arc<Progress>) {
        if self.is_end_stream() {
            return Upload::of(Source::None, 0);
        }
        let (tap, copied) = tee(room.clone());
        self.taps.push(tap);
        Upload::of(Source::Copied(copied), u64::MAX)
    }

    /// Passes a frame, or the end, to the copies. Whoever reads need not ask on when it can tell that a frame was the last.
    fn tell_copies(&mut self, frame: Option<&Frame<Bytes>>) {
        if self.taps.is_empty() {
            return;
        }
        self.taps.retain(|tap| frame.is_none_or(|frame| tap.pass(frame)));
        if frame.is_none_or(Frame::is_trailers) || self.is_end_stream() {
            self.taps.drain(..).for_each(Tap::end);
        }
    }
}

/// A request that asks the same as another.
pub fn with_head_of(request: &Request<Upload>, body: Upload) -> Request<Upload> {
    let mut new = Request::new(body);
    *new.method_mut() = request.method().clone();
    *new.uri_mut() = request.uri().clone();
    *new.headers_mut() = request.headers().clone();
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
            self.tell_copies(None);
            return Poll::Ready(None);
        };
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
        self.tell_copies(Some(&frame));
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
