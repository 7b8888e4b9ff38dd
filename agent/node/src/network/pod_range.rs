//! Moves a node to another pod range, which it gets when its Node is deleted and it joins again.
//!
//! The old range may belong to another node by then. The agent stores the new settings and restarts. The range that the
//! kernel has is recorded separately, so that it is also removed after an interrupted move or under a new identity.

use anyhow::Context as _;
use prost::Message as _;
use skiff_network::Cidr;
use skiff_proto::fleet::Welcome;
use std::path::Path;

const APPLIED: &str = "pod-range";

/// Whether a server assigns another range than the one in the stored settings.
pub fn has_changed(dir: &Path, received: &Welcome) -> bool {
    let stored = std::fs::read(dir.join("welcome.pb")).ok().and_then(|bytes| Welcome::decode(&bytes[..]).ok());
    stored.is_some_and(|stored| !stored.pod_cidr.is_empty() && stored.pod_cidr != received.pod_cidr)
}

/// Removes an earlier range from the kernel. Call it before the network starts with `range`.
pub fn switch_to(dir: &Path, range: &str) -> anyhow::Result<()> {
    let path = dir.join(APPLIED);
    let old = std::fs::read_to_string(&path).unwrap_or_default();
    if old == range {
        return Ok(());
    }

    // The file is not synced, because a power cut also clears the kernel's state.
    if let Ok(ranges) = Cidr::list(&old) {
        skiff_network::remove_pod_ranges(&ranges).with_context(|| format!("removing the pod range {old}"))?;
    }
    if let Err(error) = skiff_runtime::private::write(&path, range.as_bytes()) {
        tracing::warn!("cannot record the pod range in {}: {error}", path.display());
    }
    Ok(())
}
