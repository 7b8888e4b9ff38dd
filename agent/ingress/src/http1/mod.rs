//! The HTTP/1.1 client for pods. It runs in the task of the request, where hyper's client needs a task for each
//! connection and three channels for each request.

pub mod body;
pub mod connection;
pub mod decoder;
pub mod exchange;
mod request;
pub mod response;
#[cfg(test)]
mod tests;
