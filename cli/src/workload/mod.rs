//! Workloads for the demo and tests, which need no external image: a web server and a load generator.

pub mod image;
pub mod load;
pub mod web;
