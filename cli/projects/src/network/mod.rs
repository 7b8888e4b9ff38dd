//! A project's published ports, host names and connections to other projects.

pub mod joins;
pub mod ports;
pub mod published;
pub mod service;
pub mod sites;
mod table;
