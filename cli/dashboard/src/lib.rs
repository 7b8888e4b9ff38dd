//! The dashboard's local server: serves the embedded page on 127.0.0.1 and calls the API with the user's credentials.
//!
//! ```text
//!   /, /app.js, ...    the page (`web/`), without a session
//!   /session, /link    exchange a one-time token for the session; print a new link
//!   /k8s/PATH          a request to the API
//!   /stream/PATH       a watch or a followed log, over a WebSocket
//!   /socket/PATH       exec, over a WebSocket
//!   /connection        the state of the connection to the cluster, over a WebSocket
//!   /local/...         the caller's routes
//! ```

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod assets;
mod browser;
mod failure;
mod guard;
mod proxy;
mod server;
mod upstream;

pub use failure::Failure;
pub use server::Dashboard;
pub use upstream::Upstream;
