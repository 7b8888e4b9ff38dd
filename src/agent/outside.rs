//! The proxy for Ingresses and Gateways on this node, and what the cluster is told of it.

use super::link::Link;
use super::machine::Condition;
use skiff_api::ingress::READY;
use skiff_ingress::{Bounds, Listening, Ports, Server, Table};
use std::sync::Arc;
use tokio::sync::watch;

/// How long an agent that is told to stop waits for requests: no new ones are taken meanwhile.
const DRAIN_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// The running proxy, and where new tables go. Cheap to clone.
#[derive(Clone)]
pub struct Outside {
    table: Arc<watch::Sender<Arc<Table>>>,
    server: Arc<Server>,
}

/// Serves nothing yet, and takes no port.
pub fn start(ports: Ports, relays: Vec<skiff_network::Cidr>) -> Outside {
    let relays = Arc::new(move |from| relays.iter().any(|range| range.contains(from)));
    let (table, follower) = watch::channel(Arc::default());
    Outside { table: Arc::new(table), server: Arc::new(Server::start(ports, Bounds::default(), relays, follower)) }
}

impl Outside {
    /// From now on requests go by this.
    pub fn publish(&self, table: &Table) {
        self.table.send_if_modified(|before| {
            let changed = **before != *table;
            if changed {
                for (secret, why) in &table.certificates.refused {
                    if before.certificates.refused.get(secret) != Some(why) {
                        tracing::warn!(secret, "a certificate cannot be used: {why}");
                    }
                }
                *before = Arc::new(table.clone());
            }
            changed
        });
    }

    /// Lets the requests end that are under way.
    pub async fn drain(&self) {
        if tokio::time::timeout(DRAIN_MAX, self.server.drain()).await.is_err() {
            tracing::warn!("requests from outside are cut off: they did not end within {DRAIN_MAX:?}");
        }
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
            now.refused_to_gateways.iter().for_each(|why| tracing::warn!("a Gateway is not served here: {why}"));
            link.change_state(|state| state.ingress = condition(&now));
            if listening.changed().await.is_err() {
                return;
            }
        }
    }
}

fn condition(now: &Listening) -> Option<Condition> {
    let ports: Vec<_> = now.ports.iter().map(ToString::to_string).collect();
    let served = (!ports.is_empty()).then(|| format!("Ingresses are served on {}", ports.join(" and ")));
    let refused = now.refused.iter().chain(&now.refused_to_gateways).cloned();
    let clauses: Vec<_> = refused.chain(served).chain(now.gateways.clauses()).collect();
    // A port that some Gateway does not get must not cost the Ingresses their addresses.
    let status = now.refused.is_empty();
    let reason = if status { "Listening" } else { "PortTaken" };
    (!clauses.is_empty()).then(|| Condition { kind: READY, status, reason, message: clauses.join("; ") })
}
