//! Handlers for subresources and virtual resources: scale, binding, eviction, tokens, reviews, logs, exec and proxies.

pub mod binding;
pub mod components;
pub mod connect;
pub mod container;
pub mod eviction;
pub mod eviction_guard;
pub mod eviction_move;
pub mod finalize;
pub mod proxy;
pub mod reviews;
pub mod scale;
mod scale_managers;
pub mod streams;
pub mod token;
pub mod usage;
