//! The proxy for Ingresses on this node, and what the cluster is told of it.

use super::link::Link;
use super::machine::Condition;
use skiff_api::ingress::READY;
use skiff_ingress::{Bounds, Listening, Ports, Server, Table};
use std::sync::Arc;
use tokio::sync::watch;

/// The running proxy, and where new tables go. Cheap to clone.
#[derive(Clone)]
pub struct Outside {
    table: Arc<watch::Sender<Arc<Table>>>,
    server: Arc<Server>,
}

/// Serves nothing yet, and takes no port.
pub fn start(ports: Ports, relays: Vec<skiff_network::Cidr>) -> anyhow::Result<Outside> {
    let relays = Arc::new(move |from| relays.iter().any(|range| range.contains(from)));
    let (table, follower) = watch::channel(Arc::default());
    Ok(Outside { table: Arc::new(table), server: Arc::new(Server::start(ports, Bounds::default(), relays, follower)?) })
}

impl Outside {
    /// From now on requests go by this.
    pub fn publish(&self, table: &Table) {
        self.table.send_if_modified(|before| {
            let changed = **before != *table;
            if changed {
                for (secret, why) in &table.certificates.refused {
                    if before.certificates.refused.get(secret) != Some(why) {
                        tracing::warn!(secret, "the certificate of an Ingress cannot be used: {why}");
                    }
                }
                *before = Arc::new(table.clone());
            }
            changed
        });
    }

    /// Answers so far, by the first digit of their status.
    pub fn answered(&self) -> [u64; 6] {
        self.server.answered()
    }

    /// Tells the cluster, by a condition of the Node, whether this node serves; nothing while there is nothing to serve.
    pub async fn tell(self, link: Link) {
        let mut listening = self.server.listening();
        loop {
            let now = listening.borrow_and_update().clone();
            now.refused.iter().for_each(|why| tracing::warn!("Ingresses are not served as they should be: {why}"));
            link.set_condition(condition(&now));
            if listening.changed().await.is_err() {
                return;
            }
        }
    }
}

fn condition(now: &Listening) -> Option<Condition> {
    let is_idle = now.ports.is_empty() && now.refused.is_empty();
    let ports: Vec<_> = now.ports.iter().map(ToString::to_string).collect();
    let (status, reason, message) = match now.refused.is_empty() {
        true => (true, "Listening", format!("Ingresses are served on {}", ports.join(" and "))),
        false => (false, "PortTaken", now.refused.join("; ")),
    };
    (!is_idle).then_some(Condition { kind: READY, status, reason, message })
}
