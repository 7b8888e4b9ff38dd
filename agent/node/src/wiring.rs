//! Ties the node's parts together: the tables' newest level, and what is derived from it, goes to pods, network, names and Ingresses; the traits that pods ask for are filled in.

use super::Options;
use super::dataplane::DataPlane;
use super::derived::Derived;
use super::link::Link;
use super::probes::Routed;
use super::reached;
use super::statics::Statics;
use anyhow::Context as _;
use futures_util::future::BoxFuture;
use skiff_network::cni::Plugins;
use skiff_network::policies::state::Policies;
use skiff_network::{Cidr, Config, Network, Overlay, Peer, Ranges, ServiceState, Wishes};
use skiff_pods::{HostPort, PodEvent, PodIdentity, PodNetwork, Report, TokenRequest, TokenSource};
use skiff_proto::fleet as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A step of the network that failed is tried again after this.
const RETRY: Duration = Duration::from_millis(500);

/// Starts the node's network as the cluster's ranges want it.
pub async fn network(
    options: &Options,
    dir: &Path,
    node_ips: &[IpAddr],
    welcome: &pb::Welcome,
) -> anyhow::Result<Network> {
    let all = |text: &str| Cidr::list(text).context("the cluster's ranges, as the server tells them");
    let like = |pods: Cidr, text: &str| {
        let family = all(text)?.into_iter().filter(|range| range.is_of_family(pods.base()));
        let found = family.max_by_key(|range| range.contains(pods.base()));
        found.with_context(|| {
            format!("this node's pods have {pods}, the cluster has only {text}: give every server the same ranges")
        })
    };
    let ranges = |pods| {
        Ok(Ranges { pods, cluster: like(pods, &welcome.cluster_cidr)?, services: like(pods, &welcome.service_cidr)? })
    };
    let config = Config {
        node: options.node.clone(),
        ranges: all(&welcome.pod_cidr)?.into_iter().map(ranges).collect::<anyhow::Result<_>>()?,
        node_ips: node_ips.to_vec(),
        mtu: options.network.mtu,
        dns_ip: Some(welcome.cluster_dns.parse().context("the cluster DNS address from the server")?),
        state_dir: dir.join("network"),
        overlay: options.network.overlay(),
        further: all(&welcome.cluster_cidr)?,
        plugins: options.network.cni_dir.is_some(),
    };
    anyhow::ensure!(
        !config.plugins || config.overlay != Overlay::Wireguard,
        "--overlay wireguard cannot tell the links of CNI plugins from the wire: leave out --cni-dir, or take a plugin that encrypts"
    );
    tokio::task::spawn_blocking(move || Network::start(config)).await?.context("starting the node's network")
}

/// All of the cluster's own addresses.
fn ranges(welcome: &pb::Welcome) -> Vec<Cidr> {
    [&welcome.cluster_cidr, &welcome.service_cidr].into_iter().flat_map(|all| Cidr::list(all)).flatten().collect()
}

/// Takes up the ranges of pods that the servers have now, if they are others; true then. Those of a server that lacks this node's own are left.
async fn follow_ranges(link: &Link, network: &Network, welcome: &mut pb::Welcome) -> anyhow::Result<bool> {
    let Some(cluster_cidr) = link.other_ranges(welcome) else { return Ok(false) };
    let all = Cidr::list(&cluster_cidr)?;
    if !Cidr::list(&welcome.pod_cidr)?
        .iter()
        .all(|own| all.iter().any(|range| range.contains(own.base()) && range.contains(own.last())))
    {
        return Ok(false);
    }
    network.set_ranges(all).await?;
    tracing::info!("the cluster's pods have {cluster_cidr} now");
    welcome.cluster_cidr = cluster_cidr;
    link.keep_welcome(welcome)
        .unwrap_or_else(|error| tracing::warn!("the cluster's ranges could not be kept: {error}"));
    Ok(true)
}

/// Gives pods their links, or has plugins do it.
pub struct PodLinks(pub Network, pub Option<Arc<Plugins>>);

impl PodNetwork for PodLinks {
    fn attach(
        &self,
        pod: PodIdentity,
        netns: PathBuf,
        ports: Vec<HostPort>,
        [ingress_bandwidth, egress_bandwidth]: [Option<u64>; 2],
    ) -> BoxFuture<'static, Result<Vec<IpAddr>, skiff_pods::NodeError>> {
        let (network, plugins) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            let host_ports = ports
                .into_iter()
                .filter_map(|p| {
                    Some(skiff_network::HostPort {
                        host_ip: p.host_ip.parse().ok(),
                        host_port: p.host_port,
                        container_port: p.container_port,
                        protocol: skiff_network::Protocol::named(Some(&p.protocol))?,
                    })
                })
                .collect();
            let wishes = Wishes { host_ports, ingress_bandwidth, egress_bandwidth };
            let attached = match plugins {
                Some(plugins) => plugins.attach([&pod.namespace, &pod.name, &pod.uid], &netns, wishes).await,
                None => network.attach(&pod.uid, &netns, wishes).await,
            };
            attached.map_err(|e| format!("{e:#}").into())
        })
    }
    fn detach(&self, uid: String) -> BoxFuture<'static, Result<(), skiff_pods::NodeError>> {
        let (network, plugins) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            let detached = match plugins {
                Some(plugins) => plugins.detach(&uid).await,
                None => network.detach(&uid).await,
            };
            detached.map_err(|e| format!("{e:#}").into())
        })
    }
}

/// Asks the servers for service account tokens.
pub struct Tokens(pub Link);

impl TokenSource for Tokens {
    fn service_account_token(
        &self,
        request: TokenRequest,
    ) -> BoxFuture<'static, Result<String, skiff_pods::NodeError>> {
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
            .map_err(Into::into)
        })
    }
}

/// Follows the tables: every new level goes to the pods at once, to routes, rules, names and Ingresses, and then counts as applied.
pub async fn follow(
    link: Link,
    (network, dataplane, pods): (Network, DataPlane, Arc<Statics>),
    node: String,
    mut welcome: pb::Welcome,
    routed: Routed,
) {
    network.shortcoming().inspect(|said| tracing::warn!("{said}"));
    let mut tables = link.tables();
    let mut derived = Derived::new(node.clone(), ranges(&welcome));
    let mut in_force = InForce { routed, ..InForce::default() };
    let (announced, applied) = (watch::Sender::default(), watch::Sender::default());
    tokio::spawn(acknowledge(link.clone(), network.clone(), dataplane.clone(), applied.subscribe()));
    tokio::spawn(announce(network.clone(), announced.subscribe()));
    loop {
        let now = tables.borrow_and_update().clone();
        if now.desired.synced {
            match follow_ranges(&link, &network, &mut welcome).await {
                Ok(true) => (derived, in_force.rules) = (Derived::new(node.clone(), ranges(&welcome)), None),
                Ok(false) => {}
                Err(e) => tracing::warn!("the cluster's new ranges could not be taken up: {e:#}"),
            }
            derived.follow(&now, &addresses(&link.advertised()));
            // First what isolates a pod, then the pod. One of which nothing could be said gets no packet through until it is.
            let isolated = in_force.isolate(&network, &derived).await;
            if isolated == Ok(true)
                && let Err(e) = reached::keep(link.dir(), now.desired.revision)
            {
                tracing::warn!("{e:#}");
            }
            pods.hear(&now.desired);
            dataplane.publish(now.clone());
            in_force.warn(&link, &derived);
            if in_force.reach(&network, &derived).await.is_err() || isolated.is_err() {
                tokio::select! {
                    () = tokio::time::sleep(RETRY) => continue,
                    changed = tables.changed() => if changed.is_err() { return } else { continue },
                }
            }
            let ips: BTreeSet<_> = derived.announced.values().flatten().copied().collect();
            announced.send_if_modified(|before| std::mem::replace(before, ips) != *before);
            applied.send_replace(now.desired.revision);
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY), if in_force.lacks_routes => {}
            changed = tables.changed() => if changed.is_err() { return },
        }
    }
}

/// Tells the servers of each revision that is in force, once nothing is under way to the endpoints that it took away.
async fn acknowledge(link: Link, network: Network, dataplane: DataPlane, mut applied: watch::Receiver<u64>) {
    while applied.changed().await.is_ok() {
        let revision = *applied.borrow_and_update();
        if let Err(error) = network.settle().await {
            tracing::warn!("connections to endpoints that went away stay tracked until they time out: {error:#}");
        }
        dataplane.caught_up().await;
        link.set_applied(revision);
    }
}

/// Answers for the addresses of load balancers, as long as somebody says which.
async fn announce(network: Network, mut wanted: watch::Receiver<BTreeSet<IpAddr>>) {
    let mut said = None;
    loop {
        let ips = wanted.borrow_and_update().clone();
        let some = !ips.is_empty();
        let failure = network.announce(ips).await.err().map(|error| format!("{error:#}"));
        if failure != said {
            said = failure.inspect(|why| tracing::warn!("a load balancer is not reached here, trying again: {why}"));
        }
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(skiff_network::ANNOUNCE_EVERY), if some => {}
        }
    }
}

/// What the kernel was told last.
#[derive(Default)]
struct InForce {
    peers: Option<Arc<Vec<Peer>>>,
    routed: Routed,
    lacks_routes: bool,
    rules: Option<ServiceState>,
    policies: Option<Policies>,
    policy_warnings: BTreeMap<String, PodEvent>,
}

impl InForce {
    /// Reports the policy warnings that are new.
    fn warn(&mut self, link: &Link, derived: &Derived) {
        let new = derived.policy_warnings.iter().filter(|(uid, event)| self.policy_warnings.get(*uid) != Some(event));
        new.for_each(|(_, event)| link.report(Report::Event(event.clone())));
        self.policy_warnings.clone_from(&derived.policy_warnings);
    }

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
            // One node's odd address holds up no Service.
            let routed = network.set_nodes(derived.peers.to_vec()).await;
            if let Err(e) = &routed
                && !self.lacks_routes
            {
                tracing::warn!("routes to the other nodes could not be set, trying again: {e:#}");
            }
            self.routed.send_if_modified(|before| before.replace(derived.peers.clone()) != *before);
            self.lacks_routes = routed.is_err();
            self.peers = routed.is_ok().then(|| derived.peers.clone());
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
fn addresses(servers: &[String]) -> Vec<IpAddr> {
    servers.iter().filter_map(|server| Some(server.parse::<std::net::SocketAddr>().ok()?.ip())).collect()
}
