//! The servers of the data plane process: cluster DNS, the Ingress and Gateway proxy, and health check ports.

use super::dns::Dns;
use super::health::{CONNECTION_TIMEOUT, HealthCheckServers};
use super::protocol::{Config, Status, Update};
use super::state::DataPlaneState;
use nix::sys::resource::{Resource, getrlimit};
use skiff_dns::Zone;
use skiff_health::observed::{FailingBackend, FailingTask, FullProxy};
use skiff_ingress::{ClientLimits, Crowding, Failures, ListenerStatus, Ports, Sockets, Table};
use skiff_network::Cidr;
use std::sync::Arc;
use tokio::sync::watch;

pub struct Services {
    config: Config,
    pub sockets: Sockets,
    state: DataPlaneState,
    zone: watch::Sender<Arc<Zone>>,
    table: watch::Sender<Arc<Table>>,
    /// The error while DNS cannot listen.
    dns: Result<Dns, String>,
    pub proxy: Arc<skiff_ingress::Server>,
    /// As last logged.
    listening: ListenerStatus,
    /// None while draining.
    checks: Option<HealthCheckServers>,
}

impl Services {
    /// Starts serving `state`, reusing inherited sockets where they match.
    pub async fn start(config: Config, sockets: Sockets, state: DataPlaneState) -> Services {
        let trusted_proxies: Vec<Cidr> = config.proxy_protocol_from.iter().flat_map(|range| range.parse()).collect();
        let trusted_proxies = Arc::new(move |from| trusted_proxies.iter().any(|range| range.contains(from)));
        let ports = Ports { http: config.http_port, https: config.https_port };

        let zone = watch::Sender::new(Arc::new(state.zone.clone()));
        let table = watch::Sender::default();
        publish_table(&table, &state.ingress);
        let proxy = skiff_ingress::Server::start_on(
            sockets.clone(),
            ports,
            client_limits(&config),
            trusted_proxies,
            config.ingress.headers(),
            table.subscribe(),
        );

        let mut checks = HealthCheckServers::new(sockets.clone(), config.health_port, state.is_node_eligible());
        checks.update(&state.health);

        let proxy = Arc::new(proxy);
        let checks = Some(checks);
        let listening = ListenerStatus::default();
        let dns = Err(String::new());
        let mut services = Services { config, sockets, state, zone, table, dns, proxy, listening, checks };
        services.start_dns().await;
        services.free_dns_port();
        services
    }

    /// Applies an update to new requests.
    pub fn apply(&mut self, update: &Update) {
        self.state.apply(update);
        self.zone.send_replace(Arc::new(self.state.zone.clone()));
        publish_table(&self.table, &self.state.ingress);
        self.free_dns_port();
        if let Some(checks) = &mut self.checks {
            checks.update(&self.state.health);
            checks.node.send_modify(|node| node.is_eligible = self.state.is_node_eligible());
        }
    }

    pub fn set_rules_failing(&self, seconds: u32) {
        if let Some(checks) = &self.checks {
            checks.node.send_modify(|node| node.rules_failing_seconds = seconds);
        }
    }

    /// Periodic work: opens the DNS sockets if they are not open, reloads resolv.conf, and logs ports that cannot be
    /// opened.
    pub async fn maintain(&mut self) -> anyhow::Result<()> {
        self.sockets.close_unclaimed();
        self.log_port_conflicts();
        if self.dns.is_err() {
            self.start_dns().await;
            self.free_dns_port();
        }

        match &mut self.dns {
            Ok(dns) => dns.maintain(),
            Err(error) => anyhow::bail!("{error}"),
        }
    }

    async fn start_dns(&mut self) {
        let started = Dns::start(&self.config, &self.sockets, self.zone.subscribe()).await;
        self.dns = started.map_err(|error| format!("cluster DNS cannot listen on {}: {error:#}", self.config.dns_ip));
    }

    fn free_dns_port(&mut self) {
        if self.state.is_dns_port_wanted
            && let Ok(dns) = &mut self.dns
        {
            dns.free_standard_port(&self.config, &self.sockets, self.zone.subscribe());
        }
    }

    /// A taken port fails no task, because the node's `IngressReady` condition reports it.
    fn log_port_conflicts(&mut self) {
        let status = self.proxy.listening().borrow().clone();
        for error in status.errors.iter().filter(|error| !self.listening.errors.contains(error)) {
            tracing::warn!("cannot serve Ingresses, retrying: {error}");
        }
        for error in status.gateway_errors.iter().filter(|error| !self.listening.gateway_errors.contains(error)) {
            tracing::warn!("cannot serve a Gateway, retrying: {error}");
        }
        for error in status.relay_errors.iter().filter(|error| !self.listening.relay_errors.contains(error)) {
            tracing::warn!("a published {error}");
        }
        self.listening = status;
    }

    pub fn status(&self, config: String) -> Status {
        let listening = self.proxy.listening().borrow().clone();
        Status {
            config,
            dns_problems: self
                .dns
                .as_ref()
                .map_or_else(|error| vec![error.clone()], |dns| dns.server.upstream_errors()),
            resolver_outages: self.dns.iter().flat_map(|dns| dns.server.outages()).collect(),
            // A port conflict of a Gateway must not remove the Ingresses' addresses.
            is_ingress_ready: listening.errors.is_empty(),
            ingress_message: describe(&listening),
            responses: self.proxy.response_counts().to_vec(),
            failures_json: self.failures_json(),
            full_proxy_json: self.full_proxy_json(),
            offloaded_ms: skiff_ingress::offloaded_time().as_millis() as u64,
            metrics: skiff_ingress::hold_metrics(),
        }
    }

    fn full_proxy_json(&self) -> Vec<u8> {
        let reports: Vec<_> = self.proxy.crowding().into_iter().map(to_report).collect();
        if reports.is_empty() { Vec::new() } else { skiff_json::json!(reports).to_string().into_bytes() }
    }

    fn failures_json(&self) -> Vec<u8> {
        let describe = |(address, failures)| FailingBackend { address, all_fail: failures == Failures::All };
        let backends: Vec<_> = self.proxy.failing_backends().into_iter().map(describe).collect();
        let tasks = FailingTask::among("data-plane", &skiff_daemon::tasks::statuses());

        if backends.is_empty() && tasks.is_empty() {
            return Vec::new();
        }
        skiff_json::json!((backends, tasks)).to_string().into_bytes()
    }

    /// Stops accepting; the future completes when everything in flight has finished. Updates still apply meanwhile.
    pub fn drain(&mut self) -> impl Future<Output = ()> + use<> {
        self.checks = None;
        self.sockets.close_unclaimed();

        let dns = std::mem::replace(&mut self.dns, Err("cluster DNS is stopping".into()));
        let proxy = self.proxy.clone();
        let has_checks = !self.state.health.is_empty();
        async move {
            let dns = futures_util::future::OptionFuture::from(dns.ok().map(Dns::drain));
            let checks =
                futures_util::future::OptionFuture::from(has_checks.then(|| tokio::time::sleep(CONNECTION_TIMEOUT)));
            tokio::join!(dns, checks, proxy.drain());
        }
    }
}

fn client_limits(config: &Config) -> ClientLimits {
    let memory_bytes = crate::machine::memory_kib().map_or(0, |kib| kib.unsigned_abs() << 10);
    let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
    let limits = config.ingress.limits(memory_bytes, usize::try_from(descriptors).unwrap_or(usize::MAX));

    tracing::debug!(memory_bytes, descriptors, connections = limits.connections, "chose the proxy's capacity");
    limits
}

fn to_report(crowding: Crowding) -> FullProxy {
    let Crowding { capacity, site, held, closed_idle, closed_slow, is_rejecting } = crowding;
    let site = site.unwrap_or_default();
    let wildcard = if site.name.starts_with('.') { "*" } else { "" };

    FullProxy {
        capacity,
        site: format!("{wildcard}{}", site.name),
        namespace: site.namespace,
        held,
        closed_idle,
        closed_slow,
        is_rejecting,
    }
}

fn publish_table(sender: &watch::Sender<Arc<Table>>, table: &Table) {
    sender.send_if_modified(|published| {
        let has_changed = **published != *table;
        if has_changed {
            for (secret, reason) in &table.certificates.invalid {
                if published.certificates.invalid.get(secret) != Some(reason) {
                    tracing::warn!("the certificate in Secret {secret} is unusable: {reason}");
                }
            }
            *published = Arc::new(table.clone());
        }
        has_changed
    });
}

fn describe(listening: &ListenerStatus) -> String {
    let ports: Vec<_> = listening.ports.iter().map(ToString::to_string).collect();
    let summary = (!ports.is_empty()).then(|| format!("Ingresses are served on {}", ports.join(" and ")));
    let errors = listening.errors.iter().chain(&listening.gateway_errors).cloned();
    errors.chain(summary).chain(listening.gateways.clauses()).collect::<Vec<_>>().join("; ")
}
