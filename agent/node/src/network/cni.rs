//! CNI plugin setup for pod interfaces, with warnings about unenforced NetworkPolicies.

use crate::context::Agent;
use crate::tables::Tables;
use skiff_daemon::tasks::TaskResult;
use skiff_network::Cidr;
use skiff_network::cni::{CniDirs, CniPlugins};
use std::sync::Arc;

/// Returns `None` if the node uses its built-in pod networking.
pub fn open(agent: &Agent) -> anyhow::Result<Option<Arc<CniPlugins>>> {
    let Agent { options, link, network, welcome, .. } = agent;
    let records = link.dir().join("network/cni");
    let Some(programs) = options.network.cni_dir.clone() else {
        let mut files = std::fs::read_dir(&records).into_iter().flatten().flatten();
        let has_records = files.any(|file| file.path().extension() == Some("json".as_ref()));
        anyhow::ensure!(
            !has_records,
            "pods on this node have interfaces created by CNI plugins (see {}): set --cni-dir again, and drain the node before removing it",
            records.display()
        );
        return Ok(None);
    };
    tracing::warn!(
        "using CNI plugins for pod interfaces: unless a plugin enforces them, NetworkPolicies do not apply and pods can spoof source addresses"
    );

    let configurations = options.network.cni_conf_dir.clone().unwrap_or_else(|| "/etc/cni/net.d".into());
    let dirs = CniDirs { programs, configurations, records };
    Ok(Some(Arc::new(CniPlugins::new(network.clone(), dirs, Cidr::list(&welcome.pod_cidr)?)?)))
}

/// Emits an event for each new policy that isolates a pod on this node.
pub async fn warn_of_policies(agent: &Agent) -> TaskResult {
    let mut tables = agent.link.tables();
    let mut previous = Tables::default().policies;

    loop {
        let current = tables.borrow_and_update().policies.clone();
        for ((namespace, name), ..) in previous.differences(&current).filter(|(_, before, _)| before.is_none()) {
            let message =
                format!("NetworkPolicy {namespace}/{name} applies on this node only if a CNI plugin enforces it");
            agent.link.warn("NetworkPolicyNotEnforced", message);
        }
        previous = current;
        tables.changed().await?;
    }
}
