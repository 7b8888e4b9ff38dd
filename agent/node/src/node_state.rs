//! Applies the state from the servers to pods, routes, rules, DNS and Ingresses, and acknowledges each revision.

use crate::context::Agent;
use crate::link::Link;
use crate::metrics;
use crate::network::derived::DerivedNetworkState;
use crate::network::{dead_nodes, tunnels};
use crate::tables::Tables;
use anyhow::Context as _;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_network::policies::state::Policies;
use skiff_network::{Cidr, Network, Peer, ServiceState};
use skiff_pods::{PodEvent, Report};
use skiff_proto::fleet as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::Instrument as _;

/// Retry delay for a failed network step.
const RETRY: Duration = Duration::from_millis(500);

/// Applies each new version of the tables.
pub async fn reconcile(agent: &Agent) -> TaskResult {
    if let Some(warning) = agent.network.degraded_warning() {
        tracing::warn!("{warning}");
    }

    let mut tables = agent.link.tables();
    let mut dead = agent.dead_nodes.subscribe();
    let mut unreachable = agent.unreachable_nodes.subscribe();
    let mut state = AppliedState {
        agent,
        welcome: agent.welcome.clone(),
        derived: DerivedNetworkState::new(agent.options.node.clone(), ranges(&agent.welcome)),
        peers: None,
        rules: None,
        policies: None,
        policy_warnings: BTreeMap::new(),
    };

    loop {
        let now = tables.wait_for(|tables| tables.desired.synced).await?.clone();
        let now = dead_nodes::without_endpoints(now, &dead.borrow_and_update());
        let now = dead_nodes::preferring_others(now, &unreachable.borrow_and_update());
        let span = tracing::debug_span!("reconcile", revision = now.desired.revision);
        let has_failed = tasks::report(state.apply(&now).instrument(span).await).is_none();

        tokio::select! {
            () = tokio::time::sleep(RETRY), if has_failed => {}
            changed = tables.changed() => changed?,
            changed = dead.changed() => changed?,
            changed = unreachable.changed() => changed?,
        }
    }
}

/// Acknowledges each applied revision to the servers, once no traffic is in flight to the endpoints that it removed.
pub async fn acknowledge(agent: &Agent) -> TaskResult {
    let mut applied = agent.applied_revision.subscribe();
    loop {
        let revision = *applied.borrow_and_update();
        if let Some(revision) = revision {
            let settled = agent.network.settle().await;
            tasks::report(settled.context("conntrack entries for removed endpoints remain until they time out"));

            agent.dataplane.caught_up().await;
            agent.link.set_applied(revision);
        }
        applied.changed().await?;
    }
}

/// Announces the load balancer addresses that this node holds.
pub async fn announce(agent: &Agent) -> TaskResult {
    let mut wanted = agent.announced_ips.subscribe();
    loop {
        let ips = wanted.borrow_and_update().clone();
        let has_ips = !ips.is_empty();
        let announced = agent.network.announce(ips).await.context("cannot announce a load balancer address");
        let has_failed = tasks::report(announced).is_none();

        tokio::select! {
            changed = wanted.changed() => changed?,
            () = tokio::time::sleep(skiff_network::ANNOUNCE_INTERVAL), if has_ips || has_failed => {}
        }
    }
}

/// The state that was last programmed into the kernel.
struct AppliedState<'a> {
    agent: &'a Agent,
    welcome: pb::Welcome,
    derived: DerivedNetworkState,
    peers: Option<Arc<Vec<Peer>>>,
    rules: Option<ServiceState>,
    policies: Option<Policies>,
    policy_warnings: BTreeMap<String, PodEvent>,
}

impl AppliedState<'_> {
    /// Runs every step, also after one has failed, and returns the most serious error.
    async fn apply(&mut self, now: &Arc<Tables>) -> anyhow::Result<()> {
        let agent = self.agent;
        let cidrs = self.apply_cidrs().await.context("could not apply the cluster's new CIDRs");
        self.derived.update(now, &addresses(&agent.link.advertised()));

        // Apply isolation before starting a pod. A pod without an evaluated policy gets no traffic until it has one.
        let policies = self.apply_policies(now.desired.revision).await.context("could not apply NetworkPolicy rules");
        agent.statics.update(&now.desired);
        agent.dataplane.publish(now.clone());
        self.report_policy_warnings();

        // Before the routes, so that a machine that joins an encrypted cluster sends nothing in clear text.
        let order = agent.encryption.order(self.derived.encryption, self.derived.do_servers_encrypt);
        let encryption = agent.encryption.follow(&agent.network, order).await;

        let begun = Instant::now();
        let routes = self.apply_routes(now).await.context("could not set routes to other nodes");
        let rules = self.apply_rules().await.context("could not apply service rules");
        metrics::RULE_SYNCS.observe(&[], begun.elapsed());
        agent.dataplane.report_rule_sync(rules.is_ok());
        policies.and(rules)?;

        // One node's bad address must not block Services, so the revision is applied also without its route.
        let ips: BTreeSet<_> = self.derived.announced.values().flatten().copied().collect();
        agent.announced_ips.send_if_modified(|before| std::mem::replace(before, ips) != *before);
        agent.applied_revision.send_replace(Some(now.desired.revision));
        encryption.context("could not change the encryption of pod traffic").and(routes).and(cidrs)
    }

    async fn apply_cidrs(&mut self) -> anyhow::Result<()> {
        if update_ranges(&self.agent.link, &self.agent.network, &mut self.welcome).await? {
            self.derived = DerivedNetworkState::new(self.agent.options.node.clone(), ranges(&self.welcome));
            self.rules = None;
        }
        Ok(())
    }

    async fn apply_policies(&mut self, revision: u64) -> anyhow::Result<()> {
        let policies = &self.derived.policies;
        if self.policies.as_ref() == Some(policies) {
            return Ok(());
        }

        tracing::debug!("applying NetworkPolicy rules: pods or policies have changed");
        self.agent.network.set_policies(policies.clone()).await?;
        self.policies = Some(policies.clone());
        self.agent.policy_revision.send_replace(Some(revision));
        Ok(())
    }

    fn report_policy_warnings(&mut self) {
        for (uid, event) in &self.derived.policy_warnings {
            if self.policy_warnings.get(uid) != Some(event) {
                self.agent.link.report(Report::Event(event.clone()));
            }
        }
        self.policy_warnings.clone_from(&self.derived.policy_warnings);
    }

    async fn apply_routes(&mut self, now: &Tables) -> anyhow::Result<()> {
        let peers = &self.derived.peers;
        if self.peers.as_ref() == Some(peers) {
            return Ok(());
        }

        tracing::debug!(peers = peers.len(), "applying routes: the other nodes have changed");
        tunnels::adopt(self.agent, now).await?;
        let routed = self.agent.network.set_nodes(peers.to_vec()).await;
        self.agent.routed_peers.send_if_modified(|before| before.replace(peers.clone()) != *before);
        self.peers = routed.is_ok().then(|| peers.clone());
        routed
    }

    async fn apply_rules(&mut self) -> anyhow::Result<()> {
        let rules = &self.derived.rules;
        if self.rules.as_ref() == Some(rules) {
            return Ok(());
        }

        tracing::debug!("applying Service rules: Services or endpoints have changed");
        self.agent.network.set_services(rules.clone()).await?;
        self.rules = Some(rules.clone());
        Ok(())
    }
}

/// Returns the cluster's pod and Service CIDRs.
fn ranges(welcome: &pb::Welcome) -> Vec<Cidr> {
    [&welcome.cluster_cidr, &welcome.service_cidr].into_iter().flat_map(|cidrs| Cidr::list(cidrs)).flatten().collect()
}

/// Applies changed cluster CIDRs and returns true if it did. CIDRs that do not cover this node's pod CIDR are ignored.
async fn update_ranges(link: &Link, network: &Network, welcome: &mut pb::Welcome) -> anyhow::Result<bool> {
    let Some(cluster_cidr) = link.changed_ranges(welcome) else { return Ok(false) };
    let cluster_ranges = Cidr::list(&cluster_cidr)?;

    if !Cidr::list(&welcome.pod_cidr)?.iter().all(|pod_range| {
        cluster_ranges.iter().any(|range| range.contains(pod_range.base()) && range.contains(pod_range.last()))
    }) {
        return Ok(false);
    }

    network.set_ranges(cluster_ranges).await?;
    tracing::info!("the cluster's pod CIDRs are now {cluster_cidr}");
    welcome.cluster_cidr = cluster_cidr;
    link.save_welcome(welcome).unwrap_or_else(|error| tracing::warn!("could not store the cluster's CIDRs: {error}"));
    Ok(true)
}

/// Extracts the IP addresses from `host:port` strings, skipping host names.
fn addresses(servers: &[String]) -> Vec<IpAddr> {
    servers.iter().filter_map(|server| Some(server.parse::<std::net::SocketAddr>().ok()?.ip())).collect()
}
