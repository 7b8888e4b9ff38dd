//! What is done for a pod, each in a task of its own: its sandbox, its images, its containers and their end.

pub mod equip;
pub mod images;
pub mod kill;
pub mod prepare;
pub mod start;
