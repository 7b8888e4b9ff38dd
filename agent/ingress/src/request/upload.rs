//! Wrapper for proxied request bodies: enforces the size limit, tracks upload progress and copies data for request
//! mirroring.

use crate::features::tee::{TeeReceiver, TeeSender, tee};
use crate::request::client_body::ClientBody;
use crate::request::headers;
use bytes::{Buf as _, Bytes};
use http::Request;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// A body up to this size can be read before it is sent.
pub const BUFFERED_BYTES_MAX: u64 = 64 << 10;

/// A request body being forwarded to a pod. The default is empty.
#[derive(Default)]
pub struct Upload {
    /// Read from the source, but not yet sent.
    buffered: Bytes,
    source: Source,
    /// Bytes remaining under the size limit.
    remaining_bytes: u64,
    pub progress: Progress,
    taps: Vec<TeeSender>,
}

#[derive(Default)]
enum Source {
    #[default]
    None,
    Client(ClientBody),
    Copied(TeeReceiver),
}

/// The reason that a client's body did not arrive.
#[derive(Clone, Copy)]
pub enum BodyFault {
    TooLong,
    Broken,
}

/// Upload progress, shared with the task that awaits the response. A request without a body has none.
#[derive(Clone, Default)]
pub struct Progress(Option<Arc<Mutex<ProgressState>>>);

#[derive(Default)]
struct ProgressState {
    last_activity: Option<Instant>,
    fault: Option<BodyFault>,
    awaits_client: bool,
}

impl Progress {
    fn state(&self) -> Option<MutexGuard<'_, ProgressState>> {
        Some(self.0.as_ref()?.lock())
    }

    pub fn fault(&self) -> Option<BodyFault> {
        self.state()?.fault
    }

    /// Whether the pod has all that the client has sent, but not the whole body.
    pub fn awaits_client(&self) -> bool {
        self.state().is_some_and(|state| state.awaits_client)
    }

    fn set_awaits_client(&self, is_awaited: bool) {
        if let Some(mut state) = self.state() {
            state.awaits_client = is_awaited;
        }
    }

    fn record(&self, fault: Option<BodyFault>) {
        if let Some(mut state) = self.state() {
            *state = ProgressState { last_activity: Some(Instant::now()), fault, awaits_client: false };
        }
    }

    /// Awaits the response. Returns `None` if the upload makes no progress for `limit`.
    pub async fn with_idle_timeout<T>(
        &self,
        limit: Duration,
        mut response: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        let mut since = Instant::now();
        loop {
            if let Ok(response) = tokio::time::timeout_at(since + limit, &mut response).await {
                return Some(response);
            }
            since = self.state()?.last_activity.filter(|last| *last > since)?;
        }
    }
}

impl Upload {
    fn of(source: Source, remaining_bytes: u64) -> (Upload, Progress) {
        let progress = Progress((!matches!(source, Source::None)).then(Arc::default));
        (
            Upload { buffered: Bytes::new(), source, remaining_bytes, progress: progress.clone(), taps: Vec::new() },
            progress,
        )
    }

    /// Wraps a body with a size limit.
    pub fn new(body: ClientBody, bytes_max: u64) -> (Upload, Progress) {
        Upload::of(if body.is_end_stream() { Source::None } else { Source::Client(body) }, bytes_max)
    }

    /// Reads the body until it ends or exceeds [`BUFFERED_BYTES_MAX`]. One that ends loses its trailers.
    pub async fn buffer(&mut self) -> Result<(), BodyFault> {
        let mut buffer = Vec::new();
        while buffer.len() as u64 <= BUFFERED_BYTES_MAX {
            let Some(frame) = poll_fn(|cx| Pin::new(&mut *self).poll_frame(cx)).await else {
                self.source = Source::None;
                break;
            };
            let frame = frame.map_err(|_| self.progress.fault().unwrap_or(BodyFault::Broken))?;
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
        }

        self.buffered = buffer.into();
        Ok(())
    }

    /// Whether the body can be sent more than once.
    pub fn is_repeatable(&self) -> bool {
        matches!(self.source, Source::None)
    }

    /// Takes the body for one attempt. A repeatable one also remains for the next.
    pub fn take(&mut self) -> Upload {
        let buffered = if self.is_repeatable() { self.buffered.clone() } else { Bytes::new() };
        std::mem::replace(self, Upload { buffered, ..Upload::default() })
    }

    /// Creates a copy that receives all data read from now on. `budget` is the byte budget of all copies.
    pub fn copy(&mut self, budget: &Arc<Semaphore>) -> (Upload, Progress) {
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

/// Estimates the memory that a request takes while it waits. Flow control stops a long body after its beginning.
pub fn waiting_bytes(request: &Request<Upload>) -> usize {
    const UNKNOWN_BODY_BYTES: u64 = 2 * BUFFERED_BYTES_MAX;
    const BODY_BYTES_MAX: u64 = 1 << 20;

    let fields: usize = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let path = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    let body = request.body().size_hint().exact().unwrap_or(UNKNOWN_BODY_BYTES).min(BODY_BYTES_MAX);
    fields + path + body as usize
}

/// A request with the same method, URI and headers.
pub fn with_head_of<A, B>(request: &Request<A>, body: B) -> Request<B> {
    let mut copy = Request::new(body);
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    *copy.extensions_mut() = request.extensions().clone();
    copy
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if !self.buffered.is_empty() {
            let frame = Frame::data(std::mem::take(&mut self.buffered));
            self.feed_copies(Some(&frame));
            return Poll::Ready(Some(Ok(frame)));
        }

        let next: Poll<Option<Result<_, Self::Error>>> = match &mut self.source {
            Source::None => Poll::Ready(None),
            Source::Client(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            Source::Copied(copied) => copied.poll_frame(context).map_err(Into::into),
        };
        self.progress.set_awaits_client(next.is_pending());
        let Some(frame) = std::task::ready!(next) else {
            self.feed_copies(None);
            return Poll::Ready(None);
        };
        self.progress.record(frame.is_err().then_some(BodyFault::Broken));
        let mut frame = frame?;
        if let Some(trailers) = frame.trailers_mut() {
            headers::clean_trailers(trailers);
        }

        let length = frame.data_ref().map_or(0, |data| data.remaining() as u64);
        match self.remaining_bytes.checked_sub(length) {
            Some(remaining_bytes) => self.remaining_bytes = remaining_bytes,
            None => {
                self.progress.record(Some(BodyFault::TooLong));
                return Poll::Ready(Some(Err("the body is longer than the Ingress allows".into())));
            }
        }
        self.feed_copies(Some(&frame));
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            _ if !self.buffered.is_empty() => false,
            Source::None => true,
            Source::Client(body) => body.is_end_stream(),
            Source::Copied(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::None => SizeHint::with_exact(self.buffered.len() as u64),
            Source::Client(body) if self.buffered.is_empty() => body.size_hint(),
            Source::Client(_) | Source::Copied(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::{assert_rests, count_polls};
    use std::pin::pin;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_upload_wakes_only_for_its_timeout() {
        let (_tap, copied) = tee(Arc::new(Semaphore::new(1)));
        let (mut upload, progress) = Upload::of(Source::Copied(copied), u64::MAX);
        assert_rests(upload.buffer()).await;
        assert!(progress.awaits_client());

        let limit = Duration::from_secs(60);
        let polled = count_polls(2 * limit, progress.with_idle_timeout(limit, pin!(upload.buffer()))).await;
        assert!(matches!((polled.polls, polled.output), (2, Some(None))));
    }
}
