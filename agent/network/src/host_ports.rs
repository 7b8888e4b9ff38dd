//! Persists pods' host ports, which a restarted agent cannot read from the kernel before the pods are attached again.

use crate::config::HostPort;
use anyhow::{Context, Result};
use skiff_base::atomic::{AtomicFile, Durability};
use std::collections::BTreeMap;
use std::path::Path;

const FILE: &str = "host-ports.json";

/// Loads the host ports by pod UID. If the file is corrupt, ports are restored when their pods are attached.
pub fn load(dir: &Path) -> BTreeMap<String, Vec<HostPort>> {
    skiff_json::from_slice(&std::fs::read(dir.join(FILE)).unwrap_or_default()).unwrap_or_default()
}

pub fn save(dir: &Path, host_ports: &BTreeMap<String, Vec<HostPort>>) -> Result<()> {
    let file = dir.join(FILE);
    let temp_path = file.with_extension("json.new");
    let write = || {
        std::fs::create_dir_all(dir)?;
        AtomicFile::new(&file, Durability::Unsynced).via(temp_path).write(&skiff_json::to_vec(host_ports)?)
    };
    write().with_context(|| format!("write the record of host ports {}", file.display()))
}

pub fn remove(dir: &Path) -> Result<()> {
    match std::fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).context("remove the record of host ports")
        }
        _ => Ok(()),
    }
}
