//! The node's identity on disk: the name that its key has joined with, and the mark of a cloned machine.
//!
//! The mark is permanent, or a clone would take over the node with outdated volumes when the original reboots.

use anyhow::Context as _;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use skiff_proto::fleet::Welcome;
use std::path::Path;

/// The file in `agent/` that holds a server's reason for rejecting this machine as a duplicate.
pub(crate) const DUPLICATE: &str = "duplicate";

/// Why the agent cannot continue as the node that it started as. It then applies no further state.
#[derive(Clone)]
pub(crate) enum Halt {
    NewPodRange(Box<Welcome>),
    /// Another machine runs as this node, with the server's explanation.
    Duplicate(String),
}

/// Returns the name in the node's certificate, if the machine has joined.
pub fn joined_name(data_dir: &Path) -> Option<String> {
    let pem = std::fs::read(data_dir.join("agent/node.crt")).ok()?;
    let certificate = CertificateDer::from_pem_slice(&pem).ok()?;
    skiff_identity::common_name(&certificate)?.strip_prefix("system:node:").map(String::from)
}

/// Returns the explanation and the fix if this data directory was found to duplicate a running node.
pub fn duplicate_notice(data_dir: &Path) -> Option<String> {
    let path = data_dir.join("agent").join(DUPLICATE);
    let reason = std::fs::read_to_string(&path).ok().filter(|_| data_dir.join("agent/node.key").exists())?;
    Some(format!(
        "{reason}. To add this machine, run `skiff uninstall` here, which keeps volumes, and install it with a new \
         token and its own name. If this is the original, uninstall the other machine and delete {}",
        path.display()
    ))
}

/// Fails on a marked machine. The mark ends with the key that it was about.
pub(crate) fn check_unique(data_dir: &Path) -> anyhow::Result<()> {
    if let Some(notice) = duplicate_notice(data_dir) {
        anyhow::bail!(notice);
    }

    let path = data_dir.join("agent").join(DUPLICATE);
    if path.exists() {
        std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
    }
    Ok(())
}
