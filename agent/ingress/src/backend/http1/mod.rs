//! The HTTP/1.1 client for pods. It runs in the task of the request, where hyper's client needs a task for each
//! connection and three channels for each request.
//!
//! `inbound` and `scanner` are on the other side: they prepare a client's connection for hyper's server.

pub mod body;
pub mod connection;
pub mod decoder;
pub mod exchange;
#[cfg(test)]
mod fuzz;
pub mod inbound;
mod request;
pub mod response;
mod scanner;
#[cfg(test)]
mod tests;
