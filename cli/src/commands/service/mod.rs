//! The server or agent that is installed on this machine: its settings, systemd unit, data directory and health.

pub mod data_location;
pub mod health;
pub mod settings;
pub mod systemd;
