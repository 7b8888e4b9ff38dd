//! COMPAT(0.1): recognises a local cluster without a manifest. Those releases wrote none and accepted any directory, so
//! the supervisor's spec file identifies their clusters.

use crate::plan;
use crate::spec::SupervisorSpec;
use std::fs;
use std::path::Path;

pub struct FoundCluster {
    pub servers: usize,
    pub agents: usize,
    /// The API's port on 127.0.0.1, or 0.
    pub port: u16,
}

pub fn find_cluster(dir: &Path, spec_file: &Path) -> Option<FoundCluster> {
    let spec: SupervisorSpec = skiff_json::from_slice(&fs::read(spec_file).ok()?).ok()?;
    if !plan::is_cluster_name(&spec.instance) {
        return None;
    }

    let count = |kind: char| (1..).take_while(|number| has_run(dir, &format!("{kind}{number}"))).count();
    let kubeconfig = fs::read_to_string(dir.join("kubeconfig")).unwrap_or_default();
    let port = kubeconfig.split_once("https://127.0.0.1:").and_then(|(_, rest)| {
        let digits = rest.split(|character: char| !character.is_ascii_digit()).next()?;
        digits.parse().ok()
    });

    Some(FoundCluster { servers: count('s'), agents: count('a'), port: port.unwrap_or(0) })
}

/// Whether a node of this name has left its log and its data in the folder.
pub fn has_run(dir: &Path, node: &str) -> bool {
    let data = if plan::is_server(node) { "server" } else { "agent" };
    dir.join(format!("{node}.log")).is_file() && dir.join(node).join(data).is_dir()
}
