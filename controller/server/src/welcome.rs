//! What every agent is told of the cluster as a whole, and told again when it changes: servers come and go, and so do authorities.

use super::Shared;
use skiff_fleet::Welcome;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often it is looked at.
const LOOK: Duration = Duration::from_secs(2);

pub fn now(shared: &Shared) -> Welcome {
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

/// Keeps it up to date as long as the process lives.
pub async fn keep(shared: Arc<Shared>, told: Arc<watch::Sender<Welcome>>) {
    loop {
        let now = now(&shared);
        told.send_if_modified(|told| {
            let changed = *told != now;
            *told = now;
            changed
        });
        tokio::time::sleep(LOOK).await;
    }
}
