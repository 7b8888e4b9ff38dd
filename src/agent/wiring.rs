//! Ties the node's parts together: the tables' newest level, and what is derived from it, goes to pods, network, names and Ingresses; the traits that pods ask for are filled in.

use super::Options;
use super::derived::Derived;
use super::link::Link;
use super::names::Names;
use super::outside::Outside;
use super::reached;
use super::statics::Statics;
use anyhow::Context as _;
use futures_util::future::BoxFuture;
use skiff_network::policies::state::Policies;
use skiff_network::{Config, Network, Overlay, Peer, ServiceState};
use skiff_pods::{HostPort, PodIdentity, PodNetwork, TokenRequest, TokenSource};
use skiff_proto::fleet as pb;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A step of the network that failed is tried again after this.
const RETRY: Duration = Duration::from_millis(500);

/// Starts the node's network as the cluster's ranges want it.
pub async fn network(
    options: &Options,
    dir: &Path,
    node_ip: Ipv4Addr,
    welcome: &pb::Welcome,
) -> anyhow::Result<Network> {
    let cidr = |text: &str, what: &str| {
        text.parse::<skiff_network::Cidr>().map_err(|e| anyhow::anyhow!("the {what} {text:?} from the server: {e}"))
    };
    let config = Config {
        node: options.node.clone(),
        pod_cidr: cidr(&welcome.pod_cidr, "node's pod range")?,
        cluster_cidr: cidr(&welcome.cluster_cidr, "cluster's pod range")?,
        service_cidr: cidr(&welcome.service_cidr, "service range")?,
        node_ip,
        mtu: None,
        dns_ip: Some(welcome.cluster_dns.parse().context("the cluster DNS address from the server")?),
        state_dir: dir.join("network"),
        overlay: Overlay::Auto,
    };
    tokio::task::spawn_blocking(move || Network::start(config)).await?.context("starting the node's network")
}

/// Gives pods their links.
pub struct PodLinks(pub Network);

impl PodNetwork for PodLinks {
    fn attach(
        &self,
        pod: PodIdentity,
        netns: PathBuf,
        ports: Vec<HostPort>,
    ) -> BoxFuture<'static, Result<Ipv4Addr, String>> {
        let network = self.0.clone();
        Box::pin(async move {
            let ports = ports
                .into_iter()
                .filter_map(|p| {
                    Some(skiff_network::HostPort {
                        host_ip: p.host_ip.parse().ok().filter(|ip: &Ipv4Addr| !ip.is_unspecified()),
                        host_port: p.host_port,
                        container_port: p.container_port,
                        protocol: skiff_network::Protocol::named(Some(&p.protocol))?,
                    })
                })
                .collect();
            network.attach(&pod.uid, &netns, ports).await.map_err(|e| format!("{e:#}"))
        })
    }
    fn detach(&self, uid: String) -> BoxFuture<'static, Result<(), String>> {
        let network = self.0.clone();
        Box::pin(async move { network.detach(&uid).await.map_err(|e| format!("{e:#}")) })
    }
}

/// Asks the servers for service account tokens.
pub struct Tokens(pub Link);

impl TokenSource for Tokens {
    fn service_account_token(&self, request: TokenRequest) -> BoxFuture<'static, Result<String, String>> {
        let link = self.0.clone();
        Box::pin(async move {
            link.token(pb::TokenRequest {
                id: 0,
                namespace: request.namespace,
                service_account: request.service_account,
                audience: request.audience,
                expiration_seconds: request.expiration_seconds,
                pod: request.pod_name,
                pod_uid: request.pod_uid,
            })
            .await
        })
    }
}

/// Follows the tables: every new level goes to the pods at once, to routes, rules, names and Ingresses, and then counts as applied.
pub async fn follow(
    link: Link,
    (network, names, outside, pods): (Network, Names, Outside, Arc<Statics>),
    node: String,
    ranges: Vec<skiff_network::Cidr>,
) {
    let mut tables = link.tables();
    let mut derived = Derived::new(node, names.empty.clone(), ranges);
    let mut in_force = InForce::default();
    loop {
        let now = tables.borrow_and_update().clone();
        if now.desired.synced {
            derived.follow(&now, &addresses(&link.servers()));
            // First what isolates a pod, then the pod. One of which nothing could be said gets no packet through until it is.
            let isolated = in_force.isolate(&network, &derived).await;
            if isolated == Ok(true)
                && let Err(e) = reached::keep(link.dir(), now.desired.revision)
            {
                tracing::warn!("{e:#}");
            }
            pods.hear(&now.desired);
            names.publish(&derived.zone);
            outside.publish(&derived.ingress);
            if isolated.is_err() || in_force.reach(&network, &derived).await.is_err() {
                tokio::select! {
                    () = tokio::time::sleep(RETRY) => continue,
                    changed = tables.changed() => if changed.is_err() { return } else { continue },
                }
            }
            link.set_applied(now.desired.revision);
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}

/// What the kernel was told last.
#[derive(Default)]
struct InForce {
    peers: Option<Arc<Vec<Peer>>>,
    rules: Option<ServiceState>,
    policies: Option<Policies>,
}

impl InForce {
    /// Holds this node's pods to their policies; true where these were others before.
    async fn isolate(&mut self, network: &Network, derived: &Derived) -> Result<bool, ()> {
        let others = self.policies.as_ref() != Some(&derived.policies);
        if others {
            if let Err(e) = network.set_policies(derived.policies.clone()).await {
                tracing::warn!("the rules of network policies could not be set, trying again: {e:#}");
                return Err(());
            }
            self.policies = Some(derived.policies.clone());
        }
        Ok(others)
    }

    /// Brings routes and rules in step; what did not change is not touched.
    async fn reach(&mut self, network: &Network, derived: &Derived) -> Result<(), ()> {
        if self.peers.as_ref() != Some(&derived.peers) {
            if let Err(e) = network.set_nodes(derived.peers.to_vec()).await {
                tracing::warn!("routes to the other nodes could not be set, trying again: {e:#}");
                return Err(());
            }
            self.peers = Some(derived.peers.clone());
        }
        if self.rules.as_ref() != Some(&derived.rules) {
            if let Err(e) = network.set_services(derived.rules.clone()).await {
                tracing::warn!("service rules could not be set, trying again: {e:#}");
                return Err(());
            }
            self.rules = Some(derived.rules.clone());
        }
        Ok(())
    }
}

/// The addresses of `host:port`s, where they are given as such.
fn addresses(servers: &[String]) -> Vec<Ipv4Addr> {
    servers.iter().filter_map(|server| server.rsplit_once(':')?.0.parse().ok()).collect()
}
