//! Loads the kubeconfigs that kubectl accepts. Errors name the file and the field.

pub mod files;
pub mod merged;
pub mod server;
pub mod server_list;
pub mod user;

#[cfg(test)]
mod tests;
pub mod write;
