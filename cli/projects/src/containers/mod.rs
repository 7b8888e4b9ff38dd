//! The containers of services: their states, commands, files and logs.

pub mod built_in;
pub mod captured;
mod container;
pub mod copy;
pub mod exec;
mod find;
pub mod helper;
pub mod logs;
pub mod unpack;

pub use container::{Container, State};
pub use find::{all_running, list, names_with_parts, of_pod, running, with_stopped};
