//! What is done for a pod, each in a task of its own: its sandbox, its images, its containers and their end.

pub mod equip;
pub mod images;
pub mod kill;
pub mod linger;
pub mod mounts;
pub mod prepare;
pub mod pull;
pub mod sizes;
pub mod start;
pub mod volume_files;
