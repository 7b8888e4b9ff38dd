//! Plans the installation of the systemd service, and removes what it has left.

pub mod data;
pub mod local_names;
pub mod membership;
pub mod mounts;
pub mod plan;
pub mod sudo_link;
