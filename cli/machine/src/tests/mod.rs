//! Tests that need the whole command line of the full binary.

mod config_file;
mod docker_habits;
mod help;
mod install_flags;
mod kubectl_habits;
