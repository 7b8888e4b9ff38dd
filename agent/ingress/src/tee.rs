//! A copy of a body that is made while the body passes. The original never waits for it: a copy that falls too far behind is broken off.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// How far one copy may be behind.
const BEHIND_BYTES_MAX: usize = 4 << 20;
/// What a piece costs beside its bytes, so that many small ones count too.
const PIECE_BYTES: usize = 256;

/// None is the end.
type Piece = Option<Frame<Bytes>>;

/// Where pieces go in. Dropped before the end, it breaks the copy off.
pub struct Tap {
    /// Bounded by `room`.
    pieces: mpsc::UnboundedSender<Piece>,
    /// In bytes: for this copy, and for all of the node.
    room: [Arc<Semaphore>; 2],
}

/// Where they come out.
pub struct Copied {
    pieces: mpsc::UnboundedReceiver<Piece>,
    is_whole: bool,
}

/// Bytes that take their room until they have been written.
struct Held {
    bytes: Box<[u8]>,
    _room: [OwnedSemaphorePermit; 2],
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// `shared` has a permit for each byte that all copies together may hold.
pub fn tee(shared: Arc<Semaphore>) -> (Tap, Copied) {
    let (sender, pieces) = mpsc::unbounded_channel();
    let room = [Arc::new(Semaphore::new(BEHIND_BYTES_MAX)), shared];
    (Tap { pieces: sender, room }, Copied { pieces, is_whole: false })
}

impl Tap {
    /// False where the copy is given up.
    pub fn pass(&self, frame: &Frame<Bytes>) -> bool {
        let copy = match frame.data_ref() {
            Some(data) => self.hold(data).map(Frame::data),
            None => frame.trailers_ref().cloned().map(Frame::trailers),
        };
        copy.is_some_and(|copy| self.pieces.send(Some(copy)).is_ok())
    }

    pub fn end(self) {
        // Who does not listen any more needs no end.
        let _ = self.pieces.send(None);
    }

    /// Copied, not shared: a small piece would keep the whole buffer into which it was read.
    fn hold(&self, data: &[u8]) -> Option<Bytes> {
        let cost = u32::try_from(data.len() + PIECE_BYTES).ok()?;
        let [own, shared] = self.room.clone().map(|room| room.try_acquire_many_owned(cost).ok());
        Some(Bytes::from_owner(Held { _room: [own?, shared?], bytes: data.into() }))
    }
}

impl Copied {
    /// A copy that was broken off ends with an error, so that nobody takes a part for the whole.
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, &'static str>>> {
        if self.is_whole {
            return Poll::Ready(None);
        }
        let piece = std::task::ready!(self.pieces.poll_recv(context));
        self.is_whole = matches!(piece, Some(None));
        Poll::Ready(piece.ok_or("the copy was broken off").transpose())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_nobody_reads_is_bounded_and_gives_its_room_back() {
        let check = |shared_mib: usize, expect: usize| {
            let shared = Arc::new(Semaphore::new(shared_mib << 20));
            let ((tap, mut copied), piece) =
                (tee(shared.clone()), Frame::data(vec![0; (1 << 20) - PIECE_BYTES].into()));
            assert_eq!((0..99).take_while(|_| tap.pass(&piece)).count(), expect);
            drop(tap);
            let mut context = Context::from_waker(std::task::Waker::noop());
            let last = (0..=expect).map(|_| copied.poll_frame(&mut context)).reduce(|_, next| next);
            assert!(matches!(last, Some(Poll::Ready(Some(Err(_))))));
            assert_eq!(shared.available_permits(), shared_mib << 20);
        };
        check(32, 4);
        check(2, 2);
    }
}
