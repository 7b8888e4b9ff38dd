//! What a workstation and a machine both know about an installed server or agent.

pub mod config_edit;
pub mod config_file;
pub mod flags;
pub mod layout;
pub mod outline;
pub mod overlay;
