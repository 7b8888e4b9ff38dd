//! Pod operations, each run in a separate task: sandbox setup, image pulls, and container start and stop.

pub mod copy_up;
pub mod data_watch;
pub mod images;
pub mod kill;
pub mod linger;
pub mod mounts;
pub mod node_settings;
pub mod preconditions;
pub mod prepare;
pub mod pull;
pub mod sizes;
pub mod start;
pub mod token_renewal;
mod unread;
pub mod volume_files;
