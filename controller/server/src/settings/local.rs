//! A server's copy of the cluster's settings, with which it starts before the store has a quorum.

use super::decide::{self, Record};
use crate::config::files::ServerFiles;
use crate::config::flags::{Flags, VIRTUAL_IP, Values};
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "settings.json";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LocalCopy {
    pub record: Record,
    /// Empty until a joining server has reached the store.
    pub member: String,
    /// This server's flags when it last updated the store.
    pub given: Values,
}

impl LocalCopy {
    /// Returns `None` in a new or restored data directory. COMPAT(0.2): those releases wrote no copy.
    pub fn read(data_dir: &Path) -> anyhow::Result<Option<LocalCopy>> {
        let path = data_dir.join("server").join(FILE);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("reading {}", path.display()))?,
        };

        let copy = skiff_json::from_slice(&bytes);
        copy.map(Some).with_context(|| format!("reading {}; delete it, and the store restores it", path.display()))
    }

    pub fn write(&self, files: &ServerFiles) -> anyhow::Result<()> {
        files.write_secret(FILE, &skiff_json::to_string(self)?)
    }

    /// Returns the stored virtual IP. A changed flag counts only once it is checked and stored.
    pub fn virtual_ip(&self) -> Option<std::net::IpAddr> {
        self.record.get(VIRTUAL_IP)?.values.first()?.parse().ok()
    }

    /// Returns the values with which a server with these flags starts.
    pub fn effective(&self, flags: &Flags) -> Values {
        decide::effective(&decide::merge(&self.record, &self.member, &self.given, flags), flags)
    }
}
