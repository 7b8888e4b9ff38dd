//! The servers of the data plane process: cluster DNS, the Ingress and Gateway proxy, and health check ports.

use super::dns::Dns;
use super::health::{ASKED_WITHIN, Checks};
use super::protocol::{Config, Status, Update};
use super::served::Served;
use skiff_dns::Zone;
use skiff_ingress::{Bounds, Listening, Ports, Sockets, Table};
use skiff_network::Cidr;
use std::sync::Arc;
use tokio::sync::watch;

pub struct Services {
    config: Config,
    pub sockets: Sockets,
    served: Served,
    zone: watch::Sender<Arc<Zone>>,
    table: watch::Sender<Arc<Table>>,
    /// The error while DNS cannot listen.
    dns: Result<Dns, String>,
    proxy: Arc<skiff_ingress::Server>,
    /// As last logged.
    listening: Listening,
    /// None while draining.
    checks: Option<Checks>,
}

impl Services {
    /// Starts serving `served`, on the inherited ones among `sockets` where they fit.
    pub async fn start(config: Config, sockets: Sockets, served: Served) -> Services {
        let relays: Vec<Cidr> = config.proxy_protocol_from.iter().flat_map(|range| range.parse()).collect();
        let relays = Arc::new(move |from| relays.iter().any(|range| range.contains(from)));
        let ports = Ports { http: config.http_port, https: config.https_port };
        let (zone, table) = (watch::Sender::new(Arc::new(served.zone.clone())), watch::Sender::default());
        publish_table(&table, &served.ingress);
        let proxy =
            skiff_ingress::Server::start_on(sockets.clone(), ports, Bounds::default(), relays, table.subscribe());
        let mut checks = Checks::new(sockets.clone());
        checks.follow(&served.health);
        let (proxy, checks, listening, dns) = (Arc::new(proxy), Some(checks), Listening::default(), Err(String::new()));
        let mut services = Services { config, sockets, served, zone, table, dns, proxy, listening, checks };
        services.maintain().await;
        services
    }

    /// Serves new requests by this update.
    pub fn apply(&mut self, update: &Update) {
        self.served.apply(update);
        self.zone.send_replace(Arc::new(self.served.zone.clone()));
        publish_table(&self.table, &self.served.ingress);
        if let Some(checks) = &mut self.checks {
            checks.follow(&self.served.health);
        }
    }

    /// Periodic work: opens the DNS sockets if they are not open, reloads resolv.conf, and logs ports that cannot be opened.
    pub async fn maintain(&mut self) {
        match &mut self.dns {
            Ok(dns) => dns.maintain(),
            Err(logged) => {
                let started = Dns::start(&self.config, &self.sockets, self.zone.subscribe()).await;
                let started =
                    started.map_err(|e| format!("cluster DNS cannot listen on {}: {e:#}", self.config.dns_ip));
                if let Some(error) = started.as_ref().err().filter(|error| **error != *logged) {
                    tracing::error!("{error}; retrying");
                }
                self.dns = started;
            }
        }
        let now = self.proxy.listening().borrow().clone();
        for error in now.refused.iter().filter(|error| !self.listening.refused.contains(error)) {
            tracing::warn!("cannot serve Ingresses, retrying: {error}");
        }
        for error in now.refused_to_gateways.iter().filter(|error| !self.listening.refused_to_gateways.contains(error))
        {
            tracing::warn!("cannot serve a Gateway, retrying: {error}");
        }
        self.listening = now;
    }

    pub fn status(&self, config: String) -> Status {
        let listening = self.proxy.listening().borrow().clone();
        Status {
            config,
            dns_problems: self.dns.as_ref().map_or_else(|error| vec![error.clone()], |dns| dns.server.complaints()),
            // A port that some Gateway does not get must not cost the Ingresses their addresses.
            is_ingress_ready: listening.refused.is_empty(),
            ingress_message: describe(&listening),
            responses: self.proxy.answered().to_vec(),
        }
    }

    /// Stops accepting; the future completes when everything in flight has finished. Updates still apply meanwhile.
    pub fn drain(&mut self) -> impl Future<Output = ()> + use<> {
        self.checks = None;
        self.sockets.close_unclaimed();
        let (dns, proxy) =
            (std::mem::replace(&mut self.dns, Err("cluster DNS is stopping".into())), self.proxy.clone());
        let has_checks = !self.served.health.is_empty();
        async move {
            let dns = futures_util::future::OptionFuture::from(dns.ok().map(Dns::drain));
            let checks = futures_util::future::OptionFuture::from(has_checks.then(|| tokio::time::sleep(ASKED_WITHIN)));
            tokio::join!(dns, checks, proxy.drain());
        }
    }
}

fn publish_table(to: &watch::Sender<Arc<Table>>, table: &Table) {
    to.send_if_modified(|before| {
        let changed = **before != *table;
        if changed {
            for (secret, why) in &table.certificates.refused {
                if before.certificates.refused.get(secret) != Some(why) {
                    tracing::warn!("the certificate in Secret {secret} is unusable: {why}");
                }
            }
            *before = Arc::new(table.clone());
        }
        changed
    });
}

fn describe(listening: &Listening) -> String {
    let ports: Vec<_> = listening.ports.iter().map(ToString::to_string).collect();
    let served = (!ports.is_empty()).then(|| format!("Ingresses are served on {}", ports.join(" and ")));
    let refused = listening.refused.iter().chain(&listening.refused_to_gateways).cloned();
    refused.chain(served).chain(listening.gateways.clauses()).collect::<Vec<_>>().join("; ")
}
