//! Ping interval and frame size of exec, attach and port-forward streams.

use std::time::Duration;

/// How often a client is asked for a sign of life. While a full queue keeps us from reading what a client sends, it is the failing
/// write that tells that the client is gone; and middle boxes see that the connection is in use.
pub(super) const PING_EVERY: Duration = Duration::from_secs(10);

/// What is passed on as one piece of a stream; the queues on the way hold so many pieces.
pub(super) const PIECE_BYTES_MAX: usize = 32 << 10;
