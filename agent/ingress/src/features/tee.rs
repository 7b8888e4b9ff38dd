//! Copies a streaming HTTP request body for request mirroring. The original never waits: a copy that lags too far is
//! aborted.

use bytes::Bytes;
use hyper::body::Frame;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum bytes buffered for one copy.
const LAG_BYTES_MAX: usize = 4 << 20;
/// Overhead charged per frame, so that many small frames also count.
const FRAME_OVERHEAD_BYTES: usize = 256;

/// `None` marks the end of the body.
type Piece = Option<Frame<Bytes>>;

/// The sending half. Dropping it early aborts the copy.
pub struct TeeSender {
    /// Bounded by `budget`.
    pieces: mpsc::UnboundedSender<Piece>,
    /// Byte budgets for this copy and for the node.
    budget: [Arc<Semaphore>; 2],
}

/// The receiving half.
pub struct TeeReceiver {
    pieces: mpsc::UnboundedReceiver<Piece>,
    is_complete: bool,
}

/// Bytes that count against the budget until they are written.
struct BudgetedBytes {
    bytes: Box<[u8]>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl AsRef<[u8]> for BudgetedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// `shared` has one permit per byte that all copies together may buffer.
pub fn tee(shared: Arc<Semaphore>) -> (TeeSender, TeeReceiver) {
    let (sender, pieces) = mpsc::unbounded_channel();
    let budget = [Arc::new(Semaphore::new(LAG_BYTES_MAX)), shared];
    (TeeSender { pieces: sender, budget }, TeeReceiver { pieces, is_complete: false })
}

impl TeeSender {
    /// Returns false if the copy is aborted.
    pub fn pass(&self, frame: &Frame<Bytes>) -> bool {
        let copy = match frame.data_ref() {
            Some(data) => self.copy_within_budget(data).map(Frame::data),
            None => frame.trailers_ref().cloned().map(Frame::trailers),
        };
        copy.is_some_and(|copy| self.pieces.send(Some(copy)).is_ok())
    }

    pub fn end(self) {
        // The receiver may already be gone.
        let _ = self.pieces.send(None);
    }

    /// Copies the data, because a small shared slice would retain its entire read buffer.
    fn copy_within_budget(&self, data: &[u8]) -> Option<Bytes> {
        let cost = u32::try_from(data.len() + FRAME_OVERHEAD_BYTES).ok()?;
        let [own_permit, node_permit] = self.budget.clone().map(|budget| budget.try_acquire_many_owned(cost).ok());
        Some(Bytes::from_owner(BudgetedBytes { _permits: [own_permit?, node_permit?], bytes: data.into() }))
    }
}

impl TeeReceiver {
    /// An aborted copy yields an error, so a partial body is never treated as complete.
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, &'static str>>> {
        if self.is_complete {
            return Poll::Ready(None);
        }
        let piece = std::task::ready!(self.pieces.poll_recv(context));
        self.is_complete = matches!(piece, Some(None));
        Poll::Ready(piece.ok_or("the mirrored body was aborted").transpose())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_copy_rests_while_the_client_sends_nothing() {
        let (_tap, mut copied) = tee(Arc::new(Semaphore::new(1)));
        skiff_test_support::assert_rests(std::future::poll_fn(|cx| copied.poll_frame(cx))).await;
    }

    #[test]
    fn unread_copy_is_bounded_and_releases_budget() {
        let check = |shared_mib: usize, expected: usize| {
            let shared = Arc::new(Semaphore::new(shared_mib << 20));
            let (tap, mut copied) = tee(shared.clone());
            let frame = Frame::data(vec![0; (1 << 20) - FRAME_OVERHEAD_BYTES].into());
            assert_eq!((0..99).take_while(|_| tap.pass(&frame)).count(), expected);
            drop(tap);
            let mut context = Context::from_waker(std::task::Waker::noop());
            let last = (0..=expected).map(|_| copied.poll_frame(&mut context)).reduce(|_, next| next);
            assert!(matches!(last, Some(Poll::Ready(Some(Err(_))))));
            assert_eq!(shared.available_permits(), shared_mib << 20);
        };

        check(32, 4);
        check(2, 2);
    }
}
