//! The roles of an installed service, and the places of its files.

use std::path::{Path, PathBuf};

pub const BINARY: &str = "/usr/local/bin/skiff";
pub const UNIT_DIR: &str = "/etc/systemd/system";
pub const PACKAGE_BINARY: &str = "/usr/bin/skiff";
pub const DEFAULT_DATA_DIR: &str = "/var/lib/skiff";

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    pub const ALL: [Role; 2] = [Role::Server, Role::Agent];

    pub fn name(self) -> &'static str {
        if self == Role::Server { "server" } else { "agent" }
    }

    pub fn unit(self) -> &'static str {
        if self == Role::Server { "skiff-server.service" } else { "skiff-agent.service" }
    }

    pub fn env_file(self) -> PathBuf {
        format!("/etc/skiff/{}.env", self.name()).into()
    }

    /// The role with which a data directory has joined a cluster.
    pub fn of_data(data_dir: &Path) -> Option<Role> {
        let identities = [(Role::Server, "server/ca.key"), (Role::Agent, "agent/node.crt")];
        identities.into_iter().find(|(_, file)| data_dir.join(file).exists()).map(|(role, _)| role)
    }
}
