//! Serves a request that was authenticated and authorized, with the help of all components.

pub mod dispatch;
pub mod endpoints;
pub mod reply;
pub mod request_body;
pub mod request_log;
pub mod request_trace;
pub mod selection;
pub mod state;
pub mod subresources;
pub mod verbs;
pub mod versions;
pub mod watch;
