//! Moves a node to another pod range, which it gets when its Node is deleted and it joins again.
//!
//! The old range may belong to another node by then. The agent stores the new settings beside the current ones and
//! restarts. At startup it removes the old range from the kernel and only then replaces the settings, so an interrupted
//! move is repeated.

use anyhow::Context as _;
use prost::Message as _;
use skiff_network::Cidr;
use skiff_proto::fleet::Welcome;
use std::path::Path;

const CURRENT: &str = "welcome.pb";
const NEXT: &str = "welcome.next.pb";

fn stored_range(path: &Path) -> Option<String> {
    let welcome = Welcome::decode(&std::fs::read(path).ok()?[..]).ok()?;
    Some(welcome.pod_cidr).filter(|range| !range.is_empty())
}

/// Whether a server assigns another range than the one that the node uses.
pub fn has_changed(dir: &Path, received: &Welcome) -> bool {
    !received.pod_cidr.is_empty() && stored_range(&dir.join(CURRENT)).is_some_and(|range| range != received.pod_cidr)
}

/// Stores the settings for the next start.
pub fn begin_move(dir: &Path, received: &Welcome) -> anyhow::Result<()> {
    let path = dir.join(NEXT);
    skiff_runtime::private::write(&path, &received.encode_to_vec())
        .and_then(|()| std::fs::File::open(&path)?.sync_all())
        .with_context(|| format!("writing {}", path.display()))
}

/// Completes a pending move. Call it before the network starts.
pub fn finish_move(dir: &Path) -> anyhow::Result<()> {
    if stored_range(&dir.join(NEXT)).is_none() {
        return Ok(());
    }

    if let Some(old) = stored_range(&dir.join(CURRENT)) {
        skiff_network::remove_pod_ranges(&Cidr::list(&old)?)
            .with_context(|| format!("removing the pod range {old}"))?;
    }
    std::fs::rename(dir.join(NEXT), dir.join(CURRENT)).context("storing the node's new pod range")
}
