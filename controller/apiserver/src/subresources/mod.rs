//! Handlers for subresources and virtual resources: scale, binding, eviction, tokens, reviews, logs, exec and proxies.

pub mod binding;
pub mod components;
pub mod connect;
pub mod eviction;
pub mod finalize;
pub mod proxy;
pub mod reviews;
pub mod scale;
pub mod scale_form;
mod scale_managers;
pub mod token;
pub mod usage;
