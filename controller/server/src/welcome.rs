//! Builds the `Welcome` message of cluster-wide settings for agents, and republishes it when servers or CAs change.

use super::ServerState;
use skiff_fleet::Welcome;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub fn now(shared: &ServerState) -> Welcome {
    Welcome {
        service_cidr: shared.options.service_cidr.clone(),
        cluster_cidr: shared.options.cluster_cidr.clone(),
        cluster_dns: shared.cluster_dns().to_string(),
        cluster_domain: "cluster.local".into(),
        servers: shared.servers(),
        ca: shared.authority.bundle(),
        issuer: shared.authority.ca().hash().unwrap_or_default(),
    }
}

/// Republishes changes for the life of the process.
pub async fn publish_changes(shared: Arc<ServerState>, published: Arc<watch::Sender<Welcome>>) {
    loop {
        let now = now(&shared);
        published.send_if_modified(|published| {
            let changed = *published != now;
            *published = now;
            changed
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
