//! Collects the names that should have records, and the addresses for each.

use crate::operations::stored::Stored;
use crate::state::Leader;
use crate::state::features::DnsRecords;
use crate::state::health_inputs::Peer;
use crate::virtual_ip;
use skiff_maintenance::Record;
use skiff_reconcile::records::{self, Host, Selection};
use skiff_routes::addresses::Reach;
use skiff_routes::dns::Settings;
use skiff_routes::operations::Request;
use skiff_routes::reboot::Step;
use skiff_store::Member;
use skiff_view::View;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// A lost machine sends heartbeats before its proxy listens, and may be lost again.
const RETURN_DELAY: Duration = Duration::from_secs(5);
/// If most nodes are silent, the fault may be the leader's, and may pass. The status of Ingresses then keeps them all.
const MAJORITY_LOST_AFTER: Duration = Duration::from_secs(30);
/// A virtual IP that has had no holder for this long cannot move, as when its provider is down.
const VACANCY_MAX: Duration = Duration::from_secs(10);

pub type Hosts = BTreeMap<String, Host>;

pub struct Wanted {
    pub hosts: Hosts,
    /// The machines that are about to reboot or to be removed, with their addresses.
    pub leaving: BTreeMap<String, BTreeSet<IpAddr>>,
}

#[derive(Default)]
pub struct Survey {
    /// The sites at a revision of the view.
    sites: (u64, Hosts),
    last_lost: BTreeMap<String, Instant>,
    vacant_since: Option<Instant>,
    /// Other machines have failed to reach the virtual IP, and none has reached it since.
    is_unreached: bool,
}

impl Survey {
    pub async fn wanted(&mut self, leader: &Leader<DnsRecords>, settings: &Settings) -> anyhow::Result<Wanted> {
        let server = &leader.server;
        let record = Stored::read_locally(server).await?.record;
        let view = server.view.read();
        if self.sites.0 != view.revision {
            self.sites = (view.revision, records::hosts(&view, |host| settings.zone_of(host).is_some()));
        }

        let liveness = leader.leading.liveness.borrow().clone();
        let is_partitioned = liveness.is_partitioned();
        let lost = liveness.0.keys().filter(|name| {
            if is_partitioned && !self.last_lost.contains_key(*name) {
                server.heartbeats.absence(name, Instant::now()) >= MAJORITY_LOST_AFTER
            } else if is_partitioned {
                !liveness.is_live(name)
            } else {
                liveness.lost_since(name).is_some()
            }
        });
        let lost: Vec<_> = lost.map(|name| (name.clone(), Instant::now())).collect();
        self.last_lost.extend(lost);
        self.last_lost.retain(|_, at| at.elapsed() < RETURN_DELAY);

        let members = server.store.members();
        let addresses_of = |name: &str| {
            let mut addresses = records::node_addresses(&view, name);
            addresses.extend(
                members.iter().find(|member| member.name == name).and_then(|member| api_address(&view, member)),
            );
            addresses
        };
        let leaving: BTreeMap<_, _> = leaving(&record).map(|name| (name.clone(), addresses_of(name))).collect();

        let mut selection = Selection::among(&view.nodes.iter().flat_map(|(key, _)| addresses_of(&key.name)).collect());
        selection.avoided = leaving.keys().chain(self.last_lost.keys()).flat_map(|name| addresses_of(name)).collect();
        if settings.lists_machines || self.is_virtual_ip_stranded(server) {
            selection.excluded.extend(server.virtual_ip.get());
        } else {
            selection.preferred = server.virtual_ip.get();
        }

        let mut hosts = self.sites.1.clone();
        hosts.extend(settings.api_name.clone().map(|name| (name, api_host(server, &view, &members))));
        for host in hosts.values_mut() {
            host.addresses = selection.choose(&host.addresses);
        }
        Ok(Wanted { hosts, leaving })
    }

    fn is_virtual_ip_stranded(&mut self, server: &DnsRecords) -> bool {
        let status = server.virtual_ip.get().map(|ip| virtual_ip::api::status(server, &server.health_inputs, ip));
        match status.as_ref().map(|status| &status.reach) {
            Some(Reach::Unreached) => self.is_unreached = true,
            Some(Reach::Reached) | None => self.is_unreached = false,
            Some(_) => {}
        }

        let is_vacant = status.is_some_and(|status| status.holders.is_empty());
        self.vacant_since = is_vacant.then(|| self.vacant_since.unwrap_or_else(Instant::now));
        self.is_unreached || self.vacant_since.is_some_and(|since| since.elapsed() > VACANCY_MAX)
    }
}

fn leaving(record: &Record) -> impl Iterator<Item = &String> {
    let rebooting = record.run().filter(|run| !run.is_over).and_then(|run| {
        let machine = run.machines.iter().find(|machine| machine.step.is_active())?;
        (run.stop.is_none() || machine.step != Step::Settling).then_some(&machine.name)
    });
    let removed = record.operations.iter().filter_map(|operation| match &operation.request {
        Some(Request::Removal { drain, .. }) if operation.activity().is_some() => Some(&drain.node),
        _ => None,
    });
    removed.chain(rebooting)
}

/// The API may listen only on the family of the advertised address.
fn api_address(view: &View, member: &Member) -> Option<IpAddr> {
    let advertised = member.client_addr.parse::<SocketAddr>().ok()?.ip();
    let of_node =
        records::node_addresses(view, &member.name).into_iter().find(|ip| ip.is_ipv4() == advertised.is_ipv4());
    Some(of_node.unwrap_or(advertised))
}

fn api_host(server: &DnsRecords, view: &View, members: &[Member]) -> Host {
    let peers = server.health_inputs.peers.borrow();
    let is_up = |member: &&Member| !member.learner && !matches!(peers.get(&member.id), Some(Peer::SilentSince(_)));

    let addresses = members.iter().filter(is_up).filter_map(|member| api_address(view, member));
    Host { addresses: addresses.chain(server.virtual_ip.get()).collect(), ..Host::default() }
}
