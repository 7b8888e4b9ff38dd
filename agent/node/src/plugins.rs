//! A node whose pods' links are made by CNI plugins, and what it has to say about that.

use super::Options;
use super::link::Link;
use super::tables::Tables;
use skiff_network::cni::{Dirs, Plugins};
use skiff_network::{Cidr, Network};
use skiff_proto::fleet::Welcome;
use std::sync::Arc;

/// None where the node makes links itself.
pub fn start(
    options: &Options,
    link: &Link,
    network: &Network,
    welcome: &Welcome,
) -> anyhow::Result<Option<Arc<Plugins>>> {
    let records = link.dir().join("network/cni");
    let Some(programs) = options.network.cni_dir.clone() else {
        anyhow::ensure!(
            std::fs::read_dir(&records)
                .into_iter()
                .flatten()
                .flatten()
                .all(|file| file.path().extension() != Some("json".as_ref())),
            "pods of this node have links that CNI plugins made (see {}): give --cni-dir again, and drain the node before leaving it out",
            records.display()
        );
        return Ok(None);
    };
    tracing::warn!(
        "CNI plugins make pods' links: unless one of them sees to it, no NetworkPolicy holds here, and pods can send by others' addresses"
    );
    tokio::spawn(warn_of_policies(link.clone()));
    let configurations = options.network.cni_conf_dir.clone().unwrap_or_else(|| "/etc/cni/net.d".into());
    let dirs = Dirs { programs, configurations, records };
    Ok(Some(Arc::new(Plugins::new(network.clone(), dirs, Cidr::list(&welcome.pod_cidr)?)?)))
}

/// An event for each policy that comes to isolate a pod of this node.
async fn warn_of_policies(link: Link) {
    let (mut tables, mut known) = (link.tables(), Tables::default().policies);
    loop {
        let now = tables.borrow_and_update().policies.clone();
        for ((namespace, name), ..) in known.differences(&now).filter(|(_, before, _)| before.is_none()) {
            let message = format!(
                "NetworkPolicy {namespace}/{name} holds on this node only if one of its CNI plugins sees to it"
            );
            link.warn("NetworkPolicyNotEnforced", message);
        }
        known = now;
        if tables.changed().await.is_err() {
            return;
        }
    }
}
