//! Connects the agent's components: applies cached API objects to pods, network, DNS and Ingress, and implements the
//! pod manager's network and token traits.

use super::Options;
use super::dataplane::DataPlane;
use super::derived::DerivedNetworkState;
use super::link::Link;
use super::policy_revision;
use super::probes::RoutedPeers;
use super::statics::StaticPods;
use anyhow::Context as _;
use futures_util::future::BoxFuture;
use skiff_network::cni::CniPlugins;
use skiff_network::policies::state::Policies;
use skiff_network::{Cidr, Config, Network, Overlay, Peer, PodNetworkOptions, Ranges, ServiceState};
use skiff_pods::{HostPort, PodEvent, PodIdentity, PodNetwork, Report, TokenRequest, TokenSource};
use skiff_proto::fleet as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Retry delay for a failed network step.
const RETRY: Duration = Duration::from_millis(500);

/// Starts the node's network with the cluster's CIDRs.
pub async fn network(
    options: &Options,
    dir: &Path,
    node_ips: &[IpAddr],
    welcome: &pb::Welcome,
) -> anyhow::Result<Network> {
    let all = |text: &str| Cidr::list(text).context("parsing the cluster's CIDRs from the server");
    let like = |pods: Cidr, text: &str| {
        let family = all(text)?.into_iter().filter(|range| range.is_of_family(pods.base()));
        let found = family.max_by_key(|range| range.contains(pods.base()));
        found.with_context(|| {
            format!("this node's pod CIDR is {pods}, but the cluster has only {text}: configure the same CIDRs on every server")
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
        extra_cidrs: all(&welcome.cluster_cidr)?,
        plugins: options.network.cni_dir.is_some(),
    };
    anyhow::ensure!(
        !config.plugins || config.overlay != Overlay::Wireguard,
        "--overlay wireguard cannot distinguish CNI interfaces from the physical network: omit --cni-dir, or use a plugin that encrypts"
    );
    tokio::task::spawn_blocking(move || Network::start(config)).await?.context("starting the node's network")
}

/// Returns the cluster's pod and Service CIDRs.
fn ranges(welcome: &pb::Welcome) -> Vec<Cidr> {
    [&welcome.cluster_cidr, &welcome.service_cidr].into_iter().flat_map(|all| Cidr::list(all)).flatten().collect()
}

/// Applies changed cluster CIDRs and returns true if it did. CIDRs that do not cover this node's pod CIDR are ignored.
async fn update_ranges(link: &Link, network: &Network, welcome: &mut pb::Welcome) -> anyhow::Result<bool> {
    let Some(cluster_cidr) = link.changed_ranges(welcome) else { return Ok(false) };
    let all = Cidr::list(&cluster_cidr)?;
    if !Cidr::list(&welcome.pod_cidr)?
        .iter()
        .all(|own| all.iter().any(|range| range.contains(own.base()) && range.contains(own.last())))
    {
        return Ok(false);
    }
    network.set_ranges(all).await?;
    tracing::info!("the cluster's pod CIDRs are now {cluster_cidr}");
    welcome.cluster_cidr = cluster_cidr;
    link.save_welcome(welcome).unwrap_or_else(|error| tracing::warn!("could not store the cluster's CIDRs: {error}"));
    Ok(true)
}

/// Sets up pod interfaces, directly or through CNI plugins.
pub struct PodLinks(pub Network, pub Option<Arc<CniPlugins>>);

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
                        protocol: skiff_network::Protocol::from_name(Some(&p.protocol))?,
                    })
                })
                .collect();
            let wishes = PodNetworkOptions { host_ports, ingress_bandwidth, egress_bandwidth };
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

/// Requests service account tokens from the servers.
pub struct ServerTokenSource(pub Link);

impl TokenSource for ServerTokenSource {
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

/// Applies each new version of the tables to pods, routes, rules, DNS and Ingresses, then marks its revision as
/// applied.
pub async fn reconcile(
    link: Link,
    (network, dataplane, pods): (Network, DataPlane, Arc<StaticPods>),
    node: String,
    mut welcome: pb::Welcome,
    routed: RoutedPeers,
) {
    network.degraded_warning().inspect(|logged| tracing::warn!("{logged}"));
    let mut tables = link.tables();
    let mut derived = DerivedNetworkState::new(node.clone(), ranges(&welcome));
    let mut programmed = AppliedState { routed, ..AppliedState::default() };
    let (announced, applied) = (watch::Sender::default(), watch::Sender::default());
    tokio::spawn(acknowledge(link.clone(), network.clone(), dataplane.clone(), applied.subscribe()));
    tokio::spawn(announce(network.clone(), announced.subscribe()));
    loop {
        let now = tables.borrow_and_update().clone();
        if now.desired.synced {
            match update_ranges(&link, &network, &mut welcome).await {
                Ok(true) => {
                    (derived, programmed.rules) = (DerivedNetworkState::new(node.clone(), ranges(&welcome)), None)
                }
                Ok(false) => {}
                Err(e) => tracing::warn!("could not apply the cluster's new CIDRs: {e:#}"),
            }
            derived.update(&now, &addresses(&link.advertised()));
            // Apply isolation before starting a pod. A pod without an evaluated policy gets no traffic until it has
            // one.
            let isolated = programmed.isolate(&network, &derived).await;
            if isolated == Ok(true)
                && let Err(e) = policy_revision::save(link.dir(), now.desired.revision)
            {
                tracing::warn!("{e:#}");
            }
            pods.update(&now.desired);
            dataplane.publish(now.clone());
            programmed.warn(&link, &derived);
            let (begun, rules) =
                (std::time::Instant::now(), programmed.apply_routes_and_rules(&network, &derived).await);
            crate::metrics::RULE_SYNCS.observe(&[], begun.elapsed());
            if rules.is_err() || isolated.is_err() {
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
            () = tokio::time::sleep(RETRY), if programmed.lacks_routes => {}
            changed = tables.changed() => if changed.is_err() { return },
        }
    }
}

/// Acknowledges each applied revision to the servers, once no traffic is in flight to the endpoints that it removed.
async fn acknowledge(link: Link, network: Network, dataplane: DataPlane, mut applied: watch::Receiver<u64>) {
    while applied.changed().await.is_ok() {
        let revision = *applied.borrow_and_update();
        if let Err(error) = network.settle().await {
            tracing::warn!("conntrack entries for removed endpoints remain until they time out: {error:#}");
        }
        dataplane.caught_up().await;
        link.set_applied(revision);
    }
}

/// Announces load balancer addresses until the sender is dropped.
async fn announce(network: Network, mut wanted: watch::Receiver<BTreeSet<IpAddr>>) {
    let mut logged = None;
    loop {
        let ips = wanted.borrow_and_update().clone();
        let some = !ips.is_empty();
        let failure = network.announce(ips).await.err().map(|error| format!("{error:#}"));
        if failure != logged {
            logged =
                failure.inspect(|reason| tracing::warn!("cannot announce a load balancer address, retrying: {reason}"));
        }
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(skiff_network::ANNOUNCE_INTERVAL), if some => {}
        }
    }
}

/// The state that was last programmed into the kernel.
#[derive(Default)]
struct AppliedState {
    peers: Option<Arc<Vec<Peer>>>,
    routed: RoutedPeers,
    lacks_routes: bool,
    rules: Option<ServiceState>,
    policies: Option<Policies>,
    policy_warnings: BTreeMap<String, PodEvent>,
}

impl AppliedState {
    /// Reports new policy warnings.
    fn warn(&mut self, link: &Link, derived: &DerivedNetworkState) {
        let new = derived.policy_warnings.iter().filter(|(uid, event)| self.policy_warnings.get(*uid) != Some(event));
        new.for_each(|(_, event)| link.report(Report::Event(event.clone())));
        self.policy_warnings.clone_from(&derived.policy_warnings);
    }

    /// Applies NetworkPolicies to this node's pods. Returns true if they changed.
    async fn isolate(&mut self, network: &Network, derived: &DerivedNetworkState) -> Result<bool, ()> {
        let others = self.policies.as_ref() != Some(&derived.policies);
        if others {
            if let Err(e) = network.set_policies(derived.policies.clone()).await {
                tracing::warn!("could not apply NetworkPolicy rules, retrying: {e:#}");
                return Err(());
            }
            self.policies = Some(derived.policies.clone());
        }
        Ok(others)
    }

    /// Applies changed routes and service rules.
    async fn apply_routes_and_rules(&mut self, network: &Network, derived: &DerivedNetworkState) -> Result<(), ()> {
        if self.peers.as_ref() != Some(&derived.peers) {
            // One node's bad address must not block Services.
            let routed = network.set_nodes(derived.peers.to_vec()).await;
            if let Err(e) = &routed
                && !self.lacks_routes
            {
                tracing::warn!("could not set routes to other nodes, retrying: {e:#}");
            }
            self.routed.send_if_modified(|before| before.replace(derived.peers.clone()) != *before);
            self.lacks_routes = routed.is_err();
            self.peers = routed.is_ok().then(|| derived.peers.clone());
        }
        if self.rules.as_ref() != Some(&derived.rules) {
            if let Err(e) = network.set_services(derived.rules.clone()).await {
                tracing::warn!("could not apply service rules, retrying: {e:#}");
                return Err(());
            }
            self.rules = Some(derived.rules.clone());
        }
        Ok(())
    }
}

/// Extracts the IP addresses from `host:port` strings, skipping host names.
fn addresses(servers: &[String]) -> Vec<IpAddr> {
    servers.iter().filter_map(|server| Some(server.parse::<std::net::SocketAddr>().ok()?.ip())).collect()
}
