//! The HTTP layer: request parsing, content negotiation and response encoding.

pub mod list;
pub mod media;
pub mod protobuf;
pub mod request;
pub mod respond;
pub mod shapes;
