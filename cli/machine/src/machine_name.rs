//! The name of this machine's server or node. The host name is only the default for the first start.

use anyhow::Context as _;
use std::path::Path;

/// Returns the name of a machine whose flag has the value `requested`. Volumes and pods are bound to a node's name, so
/// it never changes. A server without a node can be renamed with its flag.
pub fn resolve(data_dir: &Path, requested: Option<String>, runs_pods: bool) -> anyhow::Result<String> {
    if let Some(joined) = skiff_node::membership::identity::joined_name(data_dir).filter(|_| runs_pods) {
        if let Some(requested) = requested.filter(|requested| *requested != joined) {
            tracing::warn!(
                "the name {requested} is ignored, because this machine has joined as {joined}; to rename it, run \
                 `skiff uninstall` and join again"
            );
        }
        return Ok(joined);
    }

    if let Some(name) = requested.or_else(|| skiff_server::identity::recorded_name(data_dir).filter(|_| !runs_pods)) {
        return Ok(name);
    }

    let host = nix::unistd::gethostname().context("reading the host name; set --name")?;
    Ok(host.to_string_lossy().to_lowercase())
}

/// Returns the explanation and the fix if this machine was found to be a clone of a running one.
pub fn duplicate_notice(data_dir: &Path) -> Option<String> {
    skiff_server::identity::duplicate_notice(data_dir)
        .or_else(|| skiff_node::membership::identity::duplicate_notice(data_dir))
}
