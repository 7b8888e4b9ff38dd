//! The bytes in the fixed buffers of a stream whose peers have stopped reading. The manual's page of limits lists them.

/// A stream whose handler declares nothing, such as a blob of the registry.
pub const DEFAULT: usize = 512 << 10;
/// The request's own state.
pub const HTTP2_STREAM: usize = 32 << 10;
/// Over HTTP/1, a stream also has a connection to itself, with its TLS buffers.
pub const HTTP1_STREAM: usize = 128 << 10;
/// Output from a node: the HTTP/2 window, and the queued frames.
pub const NODE_OUTPUT: usize = 512 << 10;
/// Output from a node, and the queued frames of input.
pub const NODE_DUPLEX: usize = NODE_OUTPUT + (256 << 10);
/// HTTP and TLS on top of a stream to a node.
pub const PROXY: usize = NODE_DUPLEX + (256 << 10);
/// The queues and the compression state of a SPDY session.
pub const SPDY: usize = 1 << 20;
