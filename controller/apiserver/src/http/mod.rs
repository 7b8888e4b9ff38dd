//! What HTTP says: paths to requests, media types, answers.

pub mod events;
pub mod media;
pub mod protobuf;
pub mod request;
pub mod respond;
pub mod shapes;
