//! How the features of a server reach others: requests to nodes and servers, events, and error responses.

pub mod events;
pub mod relay;
pub mod response;
pub mod tunnel;
