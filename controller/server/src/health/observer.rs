//! Collects what this server knows into the observations for one evaluation.

use super::certificates::Certificates;
use super::own;
use crate::operations::stored::Stored;
use crate::state::features::Health;
use crate::state::health_inputs::Peer;
use crate::{ServerState, backup, virtual_ip};
use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use skiff_daemon::tasks;
use skiff_health::observed::{INTERVAL, ServerHealth};
use skiff_health_controller::observations::{Contact, Node, Observations, Role, Server};
use skiff_reconcile::sites::Site;
use skiff_store::MemberId;
use skiff_view::{Key, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A node's report is outdated once three later ones are missing.
const REPORT_LIFETIME: Duration = INTERVAL.saturating_mul(4);
const READ_TIMEOUT: Duration = Duration::from_secs(1);

type Sites = Arc<BTreeMap<Key, Site>>;

#[derive(Default)]
pub struct Observer {
    certificates: Certificates,
    leaderless_since: Option<Instant>,
    /// The voters that are behind: their applied index, and since when they have had it.
    behind: BTreeMap<MemberId, (u64, Instant)>,
}

impl Observer {
    /// Leaves out the sites, which may take long to list. The certificates are those of the last evaluation's sites.
    pub async fn observe(&mut self, server: &Arc<Health>, last_sites: &Sites) -> Observations {
        let backups = tokio::time::timeout(READ_TIMEOUT, backup::cluster_status(&server.backups)).await;
        let backups = tasks::report(backups.context("no response").flatten().context("reading the state of backups"));

        // The leader's task for maintenance reports an error.
        let stored = tokio::time::timeout(READ_TIMEOUT, Stored::read_locally(server)).await;
        let record = if let Ok(Ok(stored)) = stored { stored.record } else { Default::default() };

        let view = server.view.read();
        let secrets = last_sites.values().flat_map(|site| &site.secrets).collect();
        let certificates = self.certificates.of_secrets(server, &view, secrets).await;

        let own_health = own::health(server);
        Observations {
            now: Timestamp::now(),
            server: server.options.name.clone(),
            role: self.role(server, &own_health),
            servers: self.servers(server, own_health),
            nodes: nodes(server, &view),
            view: View::clone(&view),
            sites: Sites::default(),
            virtual_ip: server.virtual_ip.get().map(|ip| virtual_ip::api::status(server, &server.health_inputs, ip)),
            probes: server.health_inputs.probes.borrow().clone(),
            prospects: server.health_inputs.prospects.borrow().clone(),
            credential_excesses: server.health_inputs.credential_excesses.borrow().clone(),
            backups,
            certificates,
            ca_expiry: self.certificates.ca_expiry(server.cluster_ca.bundle()),
            are_tenants_outdated: false,
            planned: skiff_maintenance::planned(&record, &view, Timestamp::now()),
        }
    }

    fn role(&mut self, server: &Health, own_health: &ServerHealth) -> Role {
        self.leaderless_since = (!own_health.has_leader).then(|| self.leaderless_since.unwrap_or_else(Instant::now));

        match self.leaderless_since {
            Some(since) => Role::Leaderless(since.elapsed()),
            None if *server.is_ready.borrow() && server.view.read().revision > 0 => Role::InQuorum,
            None => Role::Starting,
        }
    }

    fn servers(&mut self, server: &Health, own_health: ServerHealth) -> BTreeMap<String, Server> {
        let peers = server.health_inputs.peers.borrow().clone();
        let reported = |peer: &Peer| if let Peer::Reports(report) = peer { report.health.committed_index } else { 0 };
        let committed = peers.values().map(reported).fold(own_health.committed_index, u64::max);
        let own_health = Arc::new(own_health);

        let was_behind = std::mem::take(&mut self.behind);
        let mut servers = BTreeMap::new();
        for member in server.store.members() {
            let mut reports = |health: &Arc<ServerHealth>, clock_offset| {
                let applied = health.applied_index;
                let earlier = was_behind.get(&member.id).filter(|(known, _)| *known == applied);
                let since = earlier.map_or_else(Instant::now, |(_, since)| *since);
                if applied < committed && !member.learner {
                    self.behind.insert(member.id, (applied, since));
                }
                Contact::Reports { health: health.clone(), clock_offset, stuck_for: since.elapsed() }
            };

            let contact = match peers.get(&member.id) {
                _ if member.id == server.store.id() => reports(&own_health, SignedDuration::ZERO),
                Some(Peer::Reports(report)) => reports(&report.health, report.clock_offset()),
                Some(Peer::SilentSince(since)) => Contact::Silent(since.elapsed()),
                Some(Peer::Older) | None => Contact::Unobserved,
            };
            servers.insert(member.name, Server { is_voter: !member.learner, contact });
        }
        servers
    }
}

fn nodes(server: &ServerState, view: &View) -> BTreeMap<String, Node> {
    let now = Instant::now();
    let reports = server.heartbeats.health.of_nodes(|name| view.nodes.get(&Key::new("", name)).is_some());

    let observe = |name: &String| {
        let report = reports.get(name).filter(|report| now.duration_since(report.at) < REPORT_LIFETIME);
        Node {
            absence: server.heartbeats.absence(name, now),
            stopped_for: server.heartbeats.stopped_for(name, now),
            health: report.map(|report| report.health.clone()),
            clock_offset: report.map(|report| report.clock_offset()).unwrap_or_default(),
        }
    };
    view.nodes.iter().map(|(key, _)| (key.name.clone(), observe(&key.name))).collect()
}
