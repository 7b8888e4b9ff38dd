//! Builds the `Welcome` message of cluster-wide settings for agents, and republishes it when servers or CAs change.

use crate::ServerState;
use crate::state::features::Nodes;
use skiff_daemon::tasks::TaskResult;
use skiff_fleet::Welcome;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

fn current_welcome(server: &ServerState) -> Welcome {
    Welcome {
        service_cidr: server.options.service_cidr.clone(),
        cluster_cidr: server.options.cluster_cidr.clone(),
        cluster_dns: server.cluster_dns().to_string(),
        cluster_domain: "cluster.local".into(),
        servers: server.servers(),
        ca: server.cluster_ca.bundle(),
        issuer: server.cluster_ca.ca().hash().unwrap_or_default(),
    }
}

/// Sends the message to the agents if it has changed.
pub fn publish(server: &Nodes) {
    server.welcome.send_if_modified(|published| {
        let before = std::mem::replace(published, current_welcome(server));
        before != *published
    });
}

pub async fn publish_changes(server: Arc<Nodes>) -> TaskResult {
    loop {
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
        publish(&server);
    }
}
