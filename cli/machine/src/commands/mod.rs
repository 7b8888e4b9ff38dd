//! One module for each command, under the command's name. No command imports another.

pub(crate) mod agent;
pub(crate) mod bench;
pub(crate) mod builder;
pub(crate) mod check_objects;
pub(crate) mod container;
pub mod demo;
pub(crate) mod down;
pub(crate) mod install;
pub(crate) mod load;
pub(crate) mod recover;
pub(crate) mod server;
pub(crate) mod start_empty;
pub(crate) mod store;
pub(crate) mod uninstall;
pub(crate) mod up;
pub(crate) mod web;
